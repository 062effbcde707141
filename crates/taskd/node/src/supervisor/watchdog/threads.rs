//! Measures how long the threads of this process wait for a CPU, from the kernel's scheduler statistics.
//!
//! A sleeping thread may be waiting for a lock that any other thread holds, so the most starved thread decides for all of them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use clock::Instant;

/// Time counts in full while no thread waits for a CPU for more than three quarters of it, so that a machine that is only busy
/// does not delay the detection of a hang. Beyond that, each unit of time in which a thread was not waiting counts this many times.
const SLOWDOWN_TOLERATED: u32 = 4;

/// The number of threads that are read, oldest first. It bounds the cost in an application that embeds a node.
const THREADS_MAX: usize = 256;

/// The kernel's counters for one thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counters {
    /// `R` if the thread is running or waiting for a CPU, `D` if it is waiting for a disk.
    state: char,
    nice: i32,
    major_faults: u64,
    /// The number of times that the thread has gone to sleep.
    sleeps: u64,
    /// CPU time. It excludes time stolen by a hypervisor that reports it.
    ran: Duration,
    /// The total of the completed waits for a CPU, including throttling by a cgroup.
    waited: Duration,
}

impl Counters {
    /// Returns `None` if the thread has exited, or if the kernel has no scheduler statistics.
    fn read(dir: &Path) -> Option<Self> {
        let read = |name| Some(String::from_utf8_lossy(&fs::read(dir.join(name)).ok()?).into_owned());
        Self::parse(&read("stat")?, &read("status")?, &read("schedstat")?)
    }

    /// Parses the files described in `proc_pid_stat(5)`, `proc_pid_status(5)` and the kernel's `sched-stats` document.
    fn parse(stat: &str, status: &str, schedstat: &str) -> Option<Self> {
        // The second field is the thread's name, which can contain spaces and parentheses.
        let field = |number: usize| stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3);
        let time = |index| schedstat.split_whitespace().nth(index)?.parse().ok().map(Duration::from_nanos);
        let sleeps = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some(Self {
            state: field(3)?.parse().ok()?,
            nice: field(19)?.parse().ok()?,
            major_faults: field(12)?.parse().ok()?,
            sleeps: sleeps.trim().parse().ok()?,
            ran: time(0)?,
            waited: time(1)?,
        })
    }

    /// Returns the part of the time `elapsed` since the reading `before` that does not count toward a hang.
    fn lost_since(&self, before: &Self, elapsed: Duration) -> Duration {
        // `waited` includes neither a wait that is still in progress, nor stolen time, nor paging.
        let is_runnable = before.state == 'R' && self.state == 'R' && self.sleeps == before.sleeps;
        let is_paging = self.state == 'D' && self.major_faults > before.major_faults;
        let unhindered = if is_runnable || is_paging {
            self.ran.saturating_sub(before.ran)
        } else {
            elapsed.saturating_sub(self.waited.saturating_sub(before.waited))
        };
        elapsed.saturating_sub(unhindered.saturating_mul(SLOWDOWN_TOLERATED))
    }
}

/// The counters of this process's threads at one time.
#[derive(Debug)]
pub(super) struct Threads {
    at: Instant,
    by_id: BTreeMap<OsString, Counters>,
}

impl Threads {
    /// Reads the counters. Omits threads with a lower priority than the caller, such as the archive's indexer, which are meant
    /// to wait on a busy machine.
    pub(super) fn read(now: Instant) -> Self {
        let own = Counters::read(Path::new("/proc/thread-self"));
        let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten().take(THREADS_MAX);
        let by_id = threads.filter_map(|thread| {
            let nice_max = own?.nice;
            let counters = Counters::read(&thread.path()).filter(|counters| counters.nice <= nice_max)?;
            Some((thread.file_name(), counters))
        });
        Self { at: now, by_id: by_id.collect() }
    }

    /// Returns the time that the most starved thread has lost since the reading `before`.
    pub(super) fn lost_since(&self, before: &Self) -> Duration {
        let elapsed = self.at.since(before.at);
        let lost =
            self.by_id.iter().filter_map(|(id, now)| Some(now.lost_since(before.by_id.get(id)?, elapsed)));
        lost.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_time_in_which_a_thread_could_not_run_is_lost() {
        let before =
            Counters { state: 'R', nice: 0, major_faults: 5, sleeps: 7, ran: ms(900), waited: ms(300) };
        let rows = [
            // Of 100 ms: state, major faults, sleeps, ran, waited, lost.
            ("deadlocked", 'S', 0, 0, 0, 0, 0),
            ("blocked on a disk", 'D', 0, 0, 0, 0, 0),
            ("spinning", 'R', 0, 0, 100, 0, 0),
            ("spinning on a busy machine", 'R', 0, 0, 25, 75, 0),
            ("mostly idle on a busy machine", 'R', 0, 9, 1, 40, 0),
            ("throttled", 'R', 0, 0, 1, 99, 96),
            ("throttled between sleeps", 'S', 0, 2, 1, 95, 80),
            ("still waiting for a CPU", 'R', 0, 0, 0, 0, 100),
            ("after a long wait", 'S', 0, 1, 1, 3_000, 100),
            ("stolen by the hypervisor", 'R', 0, 0, 5, 0, 80),
            ("paging", 'D', 12, 12, 2, 0, 92),
        ];
        for (name, state, faults, sleeps, ran, waited, lost) in rows {
            let now = Counters {
                state,
                nice: 0,
                major_faults: before.major_faults + faults,
                sleeps: before.sleeps + sleeps,
                ran: before.ran + ms(ran),
                waited: before.waited + ms(waited),
            };
            assert_eq!(now.lost_since(&before, ms(100)), ms(lost), "{name}");
        }
        let asleep = Counters { state: 'S', ..before };
        assert_eq!(before.lost_since(&asleep, ms(100)), ms(0), "just woken");
    }

    #[test]
    fn the_kernels_files_are_parsed() {
        let stat = "41 (a) b (c) D 1 41 41 0 -1 4194368 310 0 12 0 55 9 0 0 15 -5 11 0 8136 1 2\n";
        let status = "Name:\ta) b (c\nvoluntary_ctxt_switches:\t77\nnonvoluntary_ctxt_switches:\t3\n";
        let expected =
            Counters { state: 'D', nice: -5, major_faults: 12, sleeps: 77, ran: ms(640), waited: ms(2) };
        assert_eq!(Counters::parse(stat, status, "640000000 2000000 80\n"), Some(expected));
        assert_eq!(Counters::parse(stat, status, ""), None);
    }

    #[test]
    fn a_thread_with_a_lower_priority_is_omitted() {
        let id = || fs::read_link("/proc/thread-self").unwrap().file_name().unwrap().to_owned();
        let (started, is_started) = std::sync::mpsc::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let background = std::thread::spawn(move || {
            rustix::process::nice(1).unwrap();
            started.send(id()).unwrap();
            released.recv().unwrap_err();
        });
        let omitted = is_started.recv().unwrap();
        let threads = Threads::read(Instant::default());
        assert!(threads.by_id.contains_key(&id()) && !threads.by_id.contains_key(&omitted), "{threads:?}");
        drop(release);
        background.join().unwrap();
    }
}
