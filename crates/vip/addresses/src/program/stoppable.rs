//! Runs a program that must not outlive a condition or this process.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::vip::ServiceName;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::{Account, Group, RunError, Tail, outcome, read_until_exit, spawn, start};
use crate::{guard, huge_pages};

/// The limits of a program that may run only while this machine has a service's addresses.
#[derive(Clone, Copy, Debug)]
pub struct Limits<'a> {
    /// The time after which the program is killed.
    pub timeout: Duration,
    /// The guard, which kills the program if this process hangs until the service's lease expires.
    pub guard: &'a guard::Handle,
    /// The service to which the program belongs.
    pub service: &'a ServiceName,
}

/// Like [`run_hook`](super::run_hook), but also kills the process group when `stop` completes, or when this
/// process dies or hangs. Returns `None` in the first case. After a kill or a failure, returns only once the
/// group is gone.
///
/// # Cancel safety
/// The process group is killed.
pub async fn run_until(
    account: Option<&Account>,
    argv: &[String],
    env: &[(&str, &str)],
    withheld: &[String],
    Limits { timeout, guard, service }: Limits<'_>,
    mut stop: BoxFuture<'_, ()>,
) -> Option<Result<(), RunError>> {
    if stop.as_mut().now_or_never().is_some() {
        return None;
    }
    let (mut group, mut output) = match huge_pages::allowed_during(|| start(account, argv, env, withheld)) {
        Ok(started) => started,
        Err(error) => return Some(Err(RunError::Start(error))),
    };
    let watched = group.leader.map(|leader| guard.watch_hook(service, leader));
    let mut monitor = start_monitor(&group)
        .inspect_err(
            |error| tracing::warn!(%error, "cannot start /bin/sh; a hook may outlive a crash of taskd"),
        )
        .ok();
    // Waiting for a child closes its input, unless that was taken.
    let lifeline = monitor.as_mut().and_then(|monitor| monitor.stdin.take());
    let mut tail = Tail::default();
    let result = tokio::select! {
        biased;
        () = stop => None,
        status = read_until_exit(&mut group, &mut output, &mut tail) => Some(outcome(status, &tail)),
        () = sleep(timeout) => Some(Err(RunError::TimedOut { timeout, last_line: tail.last_line() })),
    };
    if matches!(result, Some(Ok(()))) {
        // The program may have started a service, which stays.
        drop(watched);
        if let Some(monitor) = &mut monitor {
            drop(monitor.kill().await);
        }
        return result;
    }
    group.kill();
    // If the program has exited, the monitor kills its remaining children.
    drop(lifeline);
    // The group's ID can be reused once its processes are reaped.
    drop(watched);
    if let Some(monitor) = &mut monitor {
        drop(tokio::time::timeout(timeout, monitor.wait()).await);
    }
    group.gone().await;
    result
}

/// Adds a shell to the group that kills the group when its input is closed, as happens when this process
/// dies.
fn start_monitor(group: &Group) -> io::Result<Child> {
    let leader = group.leader.ok_or(io::ErrorKind::NotFound)?;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "read -r _; kill -s KILL 0"]).env_clear().current_dir("/");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    spawn(command.process_group(leader.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_group_is_killed_when_the_monitor_loses_this_process() {
        let (mut group, _output) = start(None, &["sleep".to_owned(), "100".to_owned()], &[], &[]).unwrap();
        let mut monitor = start_monitor(&group).unwrap();
        assert!(group.child.try_wait().unwrap().is_none());
        drop(monitor.stdin.take());
        let status = tokio::time::timeout(Duration::from_secs(30), group.child.wait()).await;
        assert_eq!(status.unwrap().unwrap().code(), None);
    }
}
