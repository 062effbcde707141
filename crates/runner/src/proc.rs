//! Process information from `/proc`. A process is identified by its ID and start time, since IDs are reused.
//!
//! Callers need proof that a process has *exited*, so a failed read, for example without a free file descriptor, is an error and
//! never an empty result.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::signal::Signal;
use rustix::process::{PidfdFlags, pidfd_open, pidfd_send_signal};

use crate::shim::wire::ProcessId;

/// Kernel flag of kernel threads, in field 9 of `/proc/<pid>/stat` (`include/linux/sched.h`).
const PF_KTHREAD: u32 = 0x0020_0000;

/// Upper bound on the processes that a message lists. Further processes are only counted.
const NAMED_MAX: usize = 5;

/// A process in the process table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) id: ProcessId,
    pub(crate) parent: i32,
    /// True for a zombie, which no longer executes anything.
    pub(crate) dead: bool,
    /// True for a kernel thread.
    pub(crate) kernel: bool,
}

/// Returns the identity of the process that has this id now; none if there is no such process.
pub(crate) fn identify(pid: i32) -> io::Result<Option<ProcessId>> {
    Ok(row(Path::new("/proc"), pid)?.map(|row| row.id))
}

/// Returns true if this process still runs. A later process with the same id does not count.
pub(crate) fn is_alive(id: ProcessId) -> io::Result<bool> {
    Ok(row(Path::new("/proc"), id.pid)?.is_some_and(|row| row.id == id && !row.dead))
}

/// Returns a pidfd, a descriptor that becomes readable when the process exits. None if the process has already exited, or if the
/// kernel has no pidfds.
pub(crate) fn pin(id: ProcessId) -> io::Result<Option<OwnedFd>> {
    let Some(pid) = rustix::process::Pid::from_raw(id.pid) else { return Ok(None) };
    let pinned = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(rustix::io::Errno::SRCH | rustix::io::Errno::NOSYS) => return Ok(None),
        pinned => pinned?,
    };
    // The pidfd belongs to the intended process only if that process still exists after the call.
    Ok(is_alive(id)?.then_some(pinned))
}

/// Returns the id of the machine's current boot; none where the system hides it.
pub(crate) fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim_end().to_owned())
}

/// Returns all visible processes of this machine.
pub(crate) fn table() -> io::Result<Vec<Row>> {
    table_in(Path::new("/proc"))
}

fn table_in(proc: &Path) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for entry in fs::read_dir(proc)? {
        if let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) {
            rows.extend(row(proc, pid)?);
        }
    }
    Ok(rows)
}

/// Returns the running processes below `roots`, without the roots.
pub(crate) fn descendants(roots: &[i32], table: &[Row]) -> Vec<ProcessId> {
    let mut children: HashMap<i32, Vec<&Row>> = HashMap::new();
    for row in table {
        children.entry(row.parent).or_default().push(row);
    }
    let (mut work, mut seen, mut found) = (roots.to_vec(), HashSet::new(), Vec::new());
    while let Some(pid) = work.pop() {
        for row in children.get(&pid).into_iter().flatten().filter(|row| seen.insert(row.id)) {
            work.push(row.id.pid);
            if !row.dead {
                found.push(row.id);
            }
        }
    }
    found
}

/// Returns the environment with which a process was started: NUL-terminated `NAME=value` entries. Empty for a process that has
/// exited, or belongs to another user.
///
/// Returns none while the process is in `exec`: for a moment it has neither the old nor the new environment. This is common right
/// after a child was started.
pub(crate) fn environment(pid: i32) -> io::Result<Option<Vec<u8>>> {
    environment_in(Path::new("/proc"), pid)
}

fn environment_in(proc: &Path, pid: i32) -> io::Result<Option<Vec<u8>>> {
    let process = proc.join(pid.to_string());
    let Some(shown) = unless_hidden(fs::read(process.join("environ")))? else { return Ok(Some(Vec::new())) };
    if !shown.is_empty() {
        return Ok(Some(shown));
    }
    // A thread that has exited shows no environment, even if other threads of the process still run.
    for thread in unless_hidden(fs::read_dir(process.join("task")))?.into_iter().flatten() {
        let Some(thread) = unless_hidden(thread)? else { continue };
        let shown = unless_hidden(fs::read(thread.path().join("environ")))?.unwrap_or_default();
        if !shown.is_empty() {
            return Ok(Some(shown));
        }
    }
    let Some(stat) = unless_hidden(fs::read(process.join("stat")))? else { return Ok(Some(Vec::new())) };
    if is_between_programs(&String::from_utf8_lossy(&stat)) {
        return Ok(None);
    }
    // The process may have received its environment since the first read.
    Ok(Some(unless_hidden(fs::read(process.join("environ")))?.unwrap_or_default()))
}

/// Converts the error for a process that has exited or is hidden into none.
fn unless_hidden<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        read => read.map(Some),
    }
}

/// Returns the name of a process; none if it has exited or is hidden.
pub(crate) fn name(pid: i32) -> Option<String> {
    let name = fs::read(format!("/proc/{pid}/comm")).ok()?;
    Some(String::from_utf8_lossy(&name).trim().to_owned())
}

/// Lists processes for a message: "process 7 (sleep, user root)". A long list ends with the number of omitted processes.
pub(crate) fn names(processes: &[ProcessId]) -> String {
    let name = |id: &ProcessId| {
        let dir = Path::new("/proc").join(id.pid.to_string());
        let command = name(id.pid).unwrap_or_default();
        // Show the user's ID, not the name: a lookup in a remote directory service could block.
        let user = fs::metadata(&dir).map_or_else(|_| "?".to_owned(), |dir| dir.uid().to_string());
        let user = if user == "0" { "root" } else { &user };
        format!("process {} ({command}, user {user})", id.pid)
    };
    let mut names: Vec<String> = processes.iter().take(NAMED_MAX).map(name).collect();
    if processes.len() > NAMED_MAX {
        names.push(format!("{} more", processes.len() - NAMED_MAX));
    }
    names.join(", ")
}

/// Sends a signal to this process. Does nothing if the process has exited, even if a later process has the same ID.
pub(crate) fn signal_exactly(id: ProcessId, signal: Signal) -> io::Result<()> {
    let Some(pid) = rustix::process::Pid::from_raw(id.pid) else { return Ok(()) };
    // Pins the process that has the id now, so that the id cannot be reused between the check and the signal.
    let pinned = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(rustix::io::Errno::SRCH) => return Ok(()),
        // Kernels before 5.3 have no pidfds.
        Err(rustix::io::Errno::NOSYS) => None,
        pinned => Some(pinned?),
    };
    if row(Path::new("/proc"), id.pid)?.is_none_or(|row| row.id != id) {
        return Ok(());
    }
    let sent = match (pinned, rustix::process::Signal::from_named_raw(signal as i32)) {
        (Some(pinned), Some(signal)) => pidfd_send_signal(&pinned, signal).map_err(io::Error::from),
        _ => nix::sys::signal::kill(nix::unistd::Pid::from_raw(id.pid), signal).map_err(io::Error::from),
    };
    match sent {
        Err(error) if is_gone(&error) => Ok(()),
        sent => sent,
    }
}

fn row(proc: &Path, pid: i32) -> io::Result<Option<Row>> {
    // With `hidepid`, `/proc` hides other users' processes. This process could not signal them either.
    let Some(stat) = unless_hidden(fs::read(proc.join(pid.to_string()).join("stat")))? else {
        return Ok(None);
    };
    // The process's name can contain any bytes.
    match parse(pid, &String::from_utf8_lossy(&stat)) {
        Some(row) => Ok(Some(row)),
        None => Err(io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse /proc/{pid}/stat"))),
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

/// Parses `/proc/<pid>/stat`. The second field is the process's name in parentheses, which can itself contain spaces and
/// parentheses.
fn parse(pid: i32, stat: &str) -> Option<Row> {
    let mut fields = stat[stat.rfind(')')? + 1..].split_ascii_whitespace();
    let exited = matches!(fields.next()?, "Z" | "X");
    let parent = fields.next()?.parse().ok()?;
    // The flags are field 9; the parent was field 4.
    let flags: u32 = fields.nth(4)?.parse().ok()?;
    // The number of threads is field 20.
    let threads: u32 = fields.nth(10)?.parse().ok()?;
    let started = fields.nth(1)?.parse().ok()?;
    // A process whose main thread has exited appears as a zombie, even while its other threads run.
    Some(Row {
        id: ProcessId { pid, started },
        parent,
        dead: exited && threads <= 1,
        kernel: flags & PF_KTHREAD != 0,
    })
}

/// Returns true if the process runs and its code or its environment is not set (fields 3, 26 and 51): the kernel is loading a new
/// program for it.
fn is_between_programs(stat: &str) -> bool {
    let mut fields = stat[stat.rfind(')').map_or(0, |end| end + 1)..].split_ascii_whitespace();
    let is_alive = fields.next().is_some_and(|state| !matches!(state, "Z" | "X"));
    // The kernel sets the end of the environment twice, first to its start. It sets the start of the code only after that.
    let (code_start, environment_end) = (fields.nth(22), fields.nth(24));
    is_alive && (code_start == Some("0") || environment_end == Some("0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_lines_with_hostile_names() {
        let stat = "7 (a) Z (b) S 3 7 7 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 424242 1000 10 1 1";
        let row = parse(7, stat).unwrap();
        assert_eq!((row.parent, row.id.started, row.dead), (3, 424_242, false));
        assert!(parse(7, "7 (x").is_none());
    }

    #[test]
    fn a_process_without_its_first_thread_is_not_dead() {
        for (threads, dead) in [(1, true), (2, false)] {
            let stat = format!("7 (a) Z 3 7 7 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 {threads} 0 42 0 0 0 0");
            let row = parse(7, &stat).unwrap();
            assert_eq!((row.id.started, row.dead), (42, dead));
        }
    }

    #[test]
    fn a_look_that_fails_shows_nobody_gone() {
        let proc = tempfile::tempdir().unwrap();
        fs::create_dir(proc.path().join("7")).unwrap();
        assert!(table_in(proc.path()).unwrap().is_empty(), "7 went while the table was read");
        let stat = proc.path().join("7/stat");
        fs::write(&stat, b"7 (\xff) S 3 7 7 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 42 0 0 0 0").unwrap();
        assert_eq!(table_in(proc.path()).unwrap().len(), 1, "names are bytes");
        fs::remove_file(&stat).unwrap();
        fs::create_dir(&stat).unwrap();
        assert!(table_in(proc.path()).is_err());
        assert!(table_in(&proc.path().join("absent")).is_err());
    }

    #[test]
    fn a_process_that_starts_has_an_environment_soon_and_not_none() {
        for _ in 0..50 {
            let mut child =
                std::process::Command::new("sleep").arg("1000").env("PROC_TEST", "1").spawn().unwrap();
            let pid = child.id().cast_signed();
            let until = std::time::Instant::now() + std::time::Duration::from_secs(10);
            let shown = loop {
                if let Some(shown) = environment(pid).unwrap() {
                    break shown;
                }
                assert!(std::time::Instant::now() < until, "it never showed one");
            };
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(shown.split(|byte| *byte == 0).any(|entry| entry == b"PROC_TEST=1"));
        }
    }

    #[test]
    fn an_environment_is_also_that_of_another_thread_and_none_between_programs() {
        let proc = tempfile::tempdir().unwrap();
        let process = proc.path().join("7");
        assert_eq!(environment_in(proc.path(), 7).unwrap(), Some(Vec::new()), "it is gone");
        fs::create_dir_all(process.join("task/8")).unwrap();
        fs::write(process.join("environ"), "").unwrap();
        for (state, end, shown) in [("R", 0, None), ("R", 9, Some(Vec::new())), ("Z", 0, Some(Vec::new()))] {
            let until_49 = ["1"; 46].join(" ");
            fs::write(process.join("stat"), format!("7 (a b) {state} {until_49} 0 {end} 0")).unwrap();
            assert_eq!(environment_in(proc.path(), 7).unwrap(), shown, "{state} {end}");
        }
        let (until_25, until_49) = (["1"; 22].join(" "), ["1"; 23].join(" "));
        fs::write(process.join("stat"), format!("7 (a) R {until_25} 0 {until_49} 9 9 0")).unwrap();
        assert_eq!(environment_in(proc.path(), 7).unwrap(), None, "the program is still being loaded");
        fs::write(process.join("task/8/environ"), "A=1\0").unwrap();
        assert_eq!(environment_in(proc.path(), 7).unwrap(), Some(b"A=1\0".to_vec()));
    }

    #[test]
    fn processes_are_named_with_their_users_and_many_are_counted() {
        let me = identify(std::process::id().cast_signed()).unwrap().unwrap();
        let user = nix::unistd::geteuid();
        let user = if user.is_root() { "root".to_owned() } else { user.to_string() };
        let comm = fs::read_to_string("/proc/self/comm").unwrap();
        let own = format!("process {} ({}, user {user})", me.pid, comm.trim());
        assert_eq!(names(&[me]), own);
        let many = names(&[me; 7]);
        assert!(many.ends_with(", 2 more") && many.matches(&own).count() == 5, "{many}");
    }

    #[test]
    fn a_recycled_number_is_somebody_else() {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let id = identify(child.id().cast_signed()).unwrap().unwrap();
        signal_exactly(ProcessId { started: id.started + 1, ..id }, Signal::SIGKILL).unwrap();
        assert_eq!(child.try_wait().unwrap(), None);
        signal_exactly(id, Signal::SIGKILL).unwrap();
        assert!(!child.wait().unwrap().success());
        signal_exactly(id, Signal::SIGKILL).unwrap();
    }

    #[test]
    fn descendants_of_descendants_without_the_dead() {
        let row = |pid, parent, dead| Row { id: ProcessId { pid, started: 1 }, parent, dead, kernel: false };
        let table = [row(2, 1, false), row(3, 2, true), row(4, 3, false), row(5, 1, false), row(1, 1, false)];
        let mut pids: Vec<_> = descendants(&[2], &table).iter().map(|id| id.pid).collect();
        pids.sort_unstable();
        assert_eq!(pids, [4]);
    }
}
