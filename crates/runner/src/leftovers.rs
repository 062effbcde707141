//! Terminates processes that an earlier daemon left, and verifies that they have exited.
//!
//! Attempts whose shim still responds are adopted instead. For the others, the shim first gets a command to terminate its process
//! tree, which it tracks most accurately. Then the remaining processes are killed until none is left. They are the recorded ones,
//! their descendants, all members of the attempt's control group, and all with the attempt's directory in their environment. A
//! process is never killed by its ID alone: its start time must match the recorded one.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use atomic_file::if_exists;
use nix::sys::signal::Signal;
use proto::AttemptId;

use crate::adopt::Adopted;
use crate::cgroup::Group;
use crate::pids::Position;
use crate::proc;
use crate::shim::wire::{LINE_BYTES_MAX, Order, ProcessId, ShimState, ShimStatus, StartFile, line};
use crate::store;

/// Environment variable with the path of the attempt's directory. A task's program and its descendants inherit it, unless a
/// process clears its environment.
pub(crate) const MARKER: &str = "TASKD_ATTEMPT_DIR";

/// Upper bound on waiting for a process that is loading its program, and cannot be assigned to an attempt until then. A process
/// that takes longer counts as unrelated, because it may hang on a dead file server, which must not block the boot.
const STARTING_MAX: Duration = Duration::from_secs(1);
const STARTING_STEP: Duration = Duration::from_millis(1);

/// An attempt whose processes may still exist.
#[derive(Clone, Debug)]
pub(crate) struct Leftover {
    pub(crate) attempt: AttemptId,
    pub(crate) dir: PathBuf,
    marker: Vec<u8>,
    shim: Option<ProcessId>,
    tree: Option<ProcessId>,
    group: Option<Group>,
    /// False if the attempt's directory must not be accessed: see [`store::is_intact`].
    pub(crate) is_intact: bool,
    pid_position: Option<Position>,
    stop_grace_ms: Option<u64>,
    tolerance_ms: Option<u64>,
    workspace: Option<crate::workspaces::WorkspaceDir>,
}

impl Leftover {
    /// Cancels the attempt's start if its shim has not read the start file yet. Reads from the disk which processes may exist.
    /// Blocking.
    pub(crate) fn take(attempt: AttemptId, dir: PathBuf) -> io::Result<Self> {
        cancel_start(&dir)?;
        // Read only after the cancellation: a shim writes its state, and then checks whether its start was canceled.
        let state: Option<ShimState> = store::read_whole(&dir.join(store::SHIM_STATE))?;
        // After a restart of the machine, the recorded IDs and start times can belong to other processes.
        let state = state.filter(|state| state.boot == proc::boot_id());
        let (shim, tree) = state.map_or((None, None), |state| (Some(state.shim), state.tree));
        // Control groups do not survive a restart of the machine.
        let order: Option<StartFile> = store::read_whole(&dir.join(store::START_CANCELLED))?;
        let stop_grace_ms = order.as_ref().and_then(|order| order.stop_grace_ms);
        let tolerance_ms = order.as_ref().and_then(|order| order.tolerance_ms);
        let workspace = order.as_ref().and_then(|order| order.task.context.as_ref()?.workspace.clone());
        let (group, pid_position) = order.map_or((None, None), |order| (order.group, order.pid_position));
        Ok(Self {
            shim,
            tree,
            group,
            pid_position,
            stop_grace_ms,
            tolerance_ms,
            workspace,
            is_intact: true,
            ..Self::without_records(attempt, dir)
        })
    }

    /// Creates a leftover whose processes are known only by their environment.
    pub(crate) fn without_records(attempt: AttemptId, dir: PathBuf) -> Self {
        let marker = [MARKER.as_bytes(), b"=", dir.as_os_str().as_bytes()].concat();
        Self {
            attempt,
            dir,
            marker,
            shim: None,
            tree: None,
            group: None,
            pid_position: None,
            stop_grace_ms: None,
            tolerance_ms: None,
            workspace: None,
            is_intact: false,
        }
    }

    /// Queries the shim for the deadline of its process tree. Returns none if the shim does not respond within `within`, for
    /// example because it is stopped or belongs to an old release. Blocking.
    pub(crate) fn query_shim(&self, within: Duration) -> io::Result<Option<Adopted>> {
        let Some(shim) = self.shim.filter(|shim| proc::is_alive(*shim).unwrap_or(false)) else {
            return Ok(None);
        };
        let until = Instant::now() + within;
        let mut link = connect(&self.dir)?;
        link.set_write_timeout(Some(within))?;
        link.write_all(&line(&Order::Describe)?)?;
        let (mut received, mut chunk) = (Vec::new(), [0; 4096]);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || received.len() > LINE_BYTES_MAX {
                return Ok(None);
            }
            link.set_read_timeout(Some(left))?;
            match link.read(&mut chunk)? {
                0 => return Ok(None),
                count => received.extend_from_slice(&chunk[..count]),
            }
            // Other reports can arrive before the response.
            let whole = received.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let mut lines = received[..whole].split(|byte| *byte == b'\n');
            let status = lines.find_map(|line| serde_json::from_slice::<ShimStatus>(line).ok());
            if let Some(status) = status {
                link.set_nonblocking(true)?;
                let until = clock::Instant::from_nanos(status.deadline_ns);
                return Ok(Some(Adopted {
                    attempt: self.attempt,
                    shim,
                    link,
                    until,
                    pid_position: self.pid_position,
                    stop_grace_ms: self.stop_grace_ms,
                    tolerance_ms: self.tolerance_ms,
                    workspace: self.workspace.clone(),
                }));
            }
        }
    }

    /// Sends the shim a command, if it is listening. Blocks only briefly.
    pub(crate) fn send_command(&self, order: &Order) {
        if !self.is_intact {
            return;
        }
        let sent = connect(&self.dir).and_then(|mut stream| {
            stream.set_nonblocking(true)?;
            stream.write_all(&line(order)?)
        });
        if let Err(error) = sent {
            tracing::debug!(attempt = %self.attempt, %error, "cannot notify the shim");
        }
    }
}

/// Cancels the start of an attempt. Returns true if no shim has read the start file, and none will. Blocking; works even if this
/// process has no file descriptors left.
pub(crate) fn cancel_start(dir: &Path) -> io::Result<bool> {
    match fs::rename(dir.join(store::START), dir.join(store::START_CANCELLED)) {
        // On a read-only file system, a shim that has not read the start file cannot write its state either, and exits.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
        // Only a task that has started can have tampered with the directory.
        Err(error) if store::is_tampering(&error) => return Ok(false),
        renamed => store::ignore_absent(renamed)?,
    }
    // A shim writes its state, and then checks whether its start was canceled.
    Ok(if_exists(dir.join(store::SHIM_STATE).symlink_metadata())?.is_none())
}

/// Sends a shim its final deadline, toward which suspended time counts. Fails if the shim does not receive it. Blocks only briefly.
pub(crate) fn extend(dir: &Path, until: clock::Instant) -> io::Result<()> {
    let mut stream = connect(dir)?;
    stream.set_nonblocking(true)?;
    stream.write_all(&line(&Order::Extend { deadline_ns: until.as_nanos(), is_alone: false })?)
}

/// Returns all processes of these attempts that still run. Blocking: reads all of `/proc` once, and waits up to [`STARTING_MAX`]
/// for processes that are just loading a program.
pub(crate) fn survivors(leftovers: &[Leftover]) -> io::Result<Vec<ProcessId>> {
    let table = proc::table()?;
    let markers: HashSet<&[u8]> = leftovers.iter().map(|leftover| leftover.marker.as_slice()).collect();
    let recorded: HashSet<ProcessId> =
        leftovers.iter().flat_map(|leftover| [leftover.shim, leftover.tree]).flatten().collect();
    let me = std::process::id().cast_signed();
    let marked =
        |environment: &[u8]| environment.split(|byte| *byte == 0).any(|entry| markers.contains(entry));
    let mut found = Vec::new();
    let mut starting = Vec::new();
    for row in table.iter().filter(|row| !row.dead && !row.kernel && row.id.pid != me) {
        if recorded.contains(&row.id) {
            found.push(row.id);
            continue;
        }
        match proc::environment(row.id.pid)? {
            Some(environment) if marked(&environment) => found.push(row.id),
            Some(_) => {}
            None => starting.push(row.id),
        }
    }
    // A process that is loading a program shows no environment, so it cannot be ruled out yet.
    let until = Instant::now() + STARTING_MAX;
    while !starting.is_empty() && Instant::now() < until {
        std::thread::sleep(STARTING_STEP);
        for id in std::mem::take(&mut starting) {
            match proc::environment(id.pid)? {
                Some(environment) if marked(&environment) => found.push(id),
                Some(_) => {}
                None => starting.push(id),
            }
        }
    }
    for group in leftovers.iter().filter_map(|leftover| leftover.group.as_ref()) {
        for pid in group.pids()? {
            found.extend(proc::identify(pid)?);
        }
    }
    let roots: Vec<i32> = found.iter().map(|id| id.pid).collect();
    found.extend(proc::descendants(&roots, &table));
    found.retain(|id| id.pid != me);
    found.sort_unstable_by_key(|id| (id.pid, id.started));
    found.dedup();
    Ok(found)
}

/// Kills all processes of these attempts, and returns how many there were. Must be repeated until it returns 0. Blocking.
pub(crate) fn kill(leftovers: &[Leftover]) -> io::Result<usize> {
    for (attempt, group) in groups(leftovers) {
        if let Err(error) = group.kill() {
            tracing::debug!(%attempt, %error, "cannot kill the attempt's cgroup");
        }
    }
    let shims: HashSet<ProcessId> = leftovers.iter().filter_map(|leftover| leftover.shim).collect();
    let mut survivors = self::survivors(leftovers)?;
    if !survivors.is_empty() && survivors.iter().all(|process| shims.contains(process)) {
        // A process whose parent died during the scan is not listed below it. Scan again before the shim, which adopts such
        // orphans, is killed.
        survivors = self::survivors(leftovers)?;
    }
    if survivors.is_empty() {
        remove_groups(leftovers);
    }
    for process in next_to_kill(&survivors, &shims) {
        if let Err(error) = proc::signal_exactly(process, Signal::SIGKILL) {
            tracing::debug!(pid = process.pid, %error, "cannot kill the process");
        }
    }
    Ok(survivors.len())
}

/// Removes the control groups of attempts without processes. Blocking.
pub(crate) fn remove_groups(leftovers: &[Leftover]) {
    for (attempt, group) in groups(leftovers) {
        if let Err(error) = group.remove() {
            tracing::debug!(%attempt, %error, "cannot remove the attempt's cgroup");
        }
    }
}

fn groups(leftovers: &[Leftover]) -> impl Iterator<Item = (AttemptId, &Group)> {
    leftovers.iter().filter_map(|leftover| Some((leftover.attempt, leftover.group.as_ref()?)))
}

/// Returns the processes to kill in this round. Shims come last, when no other process is left, because orphans can only be found
/// as children of their shim.
fn next_to_kill(survivors: &[ProcessId], shims: &HashSet<ProcessId>) -> Vec<ProcessId> {
    let (shims, others): (Vec<ProcessId>, Vec<ProcessId>) =
        survivors.iter().partition(|process| shims.contains(process));
    if others.is_empty() { shims } else { others }
}

/// Upper bound on the path of a socket, in bytes.
const SOCKET_PATH_MAX: usize = 107;

/// Creates a listening socket in an attempt's directory.
pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    at_socket(dir, UnixListener::bind)
}

/// Connects to the shim of an attempt.
pub(crate) fn connect(dir: &Path) -> io::Result<UnixStream> {
    at_socket(dir, UnixStream::connect)
}

/// Calls `work` with the path of an attempt's socket. Supports paths above the length limit of sockets.
fn at_socket<T>(dir: &Path, work: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = dir.join(store::SOCKET);
    if path.as_os_str().len() <= SOCKET_PATH_MAX {
        return work(path);
    }
    let dir = File::open(dir)?;
    work(format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), store::SOCKET).into())
}

#[cfg(test)]
mod tests {
    use proto::TaskId;

    use super::*;

    #[test]
    fn records_of_another_start_of_the_machine_name_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let attempt = AttemptId { task: TaskId::from_u128(1), number: 1 };
        let me = proc::identify(std::process::id().cast_signed()).unwrap().unwrap();
        let recorded = || Leftover::take(attempt, dir.path().to_owned()).unwrap().shim;
        for (boot, found) in [(proc::boot_id(), Some(me)), (Some("another".to_owned()), None)] {
            let state = ShimState { boot, shim: me, tree: None, started_ms: None };
            store::write_new(&dir.path().join(store::SHIM_STATE), &state).unwrap();
            assert_eq!(recorded(), found);
        }
        fs::write(dir.path().join(store::SHIM_STATE), "").unwrap();
        assert_eq!(recorded(), None, "a loss of power left it empty");
    }

    #[test]
    fn who_carries_the_directory_is_found_whatever_its_name() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(std::ffi::OsStr::from_bytes(b"caf\xe9"));
        let mut child = std::process::Command::new("sleep").arg("1000").env(MARKER, &dir).spawn().unwrap();
        let attempt = AttemptId { task: TaskId::from_u128(1), number: 1 };
        let leftover = Leftover::take(attempt, dir).unwrap();
        assert_eq!(kill(std::slice::from_ref(&leftover)).unwrap(), 1);
        assert!(!child.wait().unwrap().success());
        assert_eq!(kill(&[leftover]).unwrap(), 0);
    }

    #[test]
    fn shims_are_killed_last() {
        let [shim, task] = [7, 8].map(|pid| ProcessId { pid, started: 1 });
        let shims = HashSet::from([shim]);
        assert_eq!(next_to_kill(&[shim, task], &shims), [task]);
        assert_eq!(next_to_kill(&[shim], &shims), [shim]);
    }
}
