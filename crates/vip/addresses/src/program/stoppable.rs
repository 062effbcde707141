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

/// The environment variable that identifies the processes of one run.
const ID_VARIABLE: &str = "TASKD_VIP_HOOK_ID";

/// Waits for the end of its input, and then kills each process whose environment contains `$1`, with the
/// group that it leads. It repeats that for processes that were starting.
const SWEEP: &str = r#"
read -r _
for _ in 1 2 3 4 5 6 7 8; do
    files=$(grep -lsF "$1" /proc/[0-9]*/environ)
    [ -n "$files" ] || break
    for file in $files; do
        pid=${file#/proc/}
        kill -s KILL -- "-${pid%/*}" "${pid%/*}"
    done
done
"#;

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

/// Like [`run_hook`](super::run_hook), but also kills the program's processes when `stop` completes, or when
/// this process dies or hangs. Returns `None` in the first case. After a kill or a failure, returns only once
/// they are gone.
///
/// # Cancel safety
/// The processes are killed.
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
    let id = format!("{:032x}", rand::random::<u128>());
    let env = [env, &[(ID_VARIABLE, &id)]].concat();
    let (mut group, mut output) = match huge_pages::allowed_during(|| start(account, argv, &env, withheld)) {
        Ok(started) => started,
        Err(error) => return Some(Err(RunError::Start(error))),
    };
    let watched = group.leader.map(|leader| guard.watch_hook(service, leader));
    let monitor = Monitor::start(&group, account, &id)
        .inspect_err(
            |error| tracing::warn!(%error, "cannot start /bin/sh; a hook may outlive a crash of taskd"),
        )
        .ok();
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
        if let Some(monitor) = monitor {
            monitor.dismiss().await;
        }
        return result;
    }
    group.kill();
    let killed = monitor.map(Monitor::kill_all);
    // The group's ID can be reused once its processes are reaped.
    drop(watched);
    if let Some(killed) = killed {
        drop(tokio::time::timeout(timeout, killed).await);
    }
    group.gone().await;
    result
}

/// Two shells that kill a program's processes, even after this process has died.
///
/// `member` belongs to the program's group, and kills it when its input is closed. `sweeper` waits until
/// `member` is gone for any reason, and then kills the processes that have left the group, as GNU `timeout`
/// does. It recognizes them by [`ID_VARIABLE`].
struct Monitor {
    member: Child,
    sweeper: Child,
}

impl Monitor {
    fn start(group: &Group, account: Option<&Account>, id: &str) -> io::Result<Self> {
        let leader = group.leader.ok_or(io::ErrorKind::NotFound)?;
        let (reader, writer) = io::pipe()?;
        let mut member = shell("read -r _; kill -s KILL 0");
        member.stdin(Stdio::piped()).stdout(writer).process_group(leader.as_raw());
        let mut sweeper = shell(SWEEP);
        sweeper.args(["sh", &format!("{ID_VARIABLE}={id}")]).stdin(reader).process_group(0);
        // Reading the environment of another user's process would require a capability.
        if let Some(account) = account {
            account.apply(sweeper.as_std_mut());
        }
        Ok(Self { member: spawn(&mut member)?, sweeper: spawn(&mut sweeper)? })
    }

    /// Ends the shells, and leaves the program's processes running.
    async fn dismiss(mut self) {
        // Waiting for a child closes its input, unless that was taken.
        let _input = self.member.stdin.take();
        drop(self.sweeper.kill().await);
        drop(self.member.kill().await);
    }

    /// Makes the shells kill the program's processes. The future waits until they have finished.
    fn kill_all(mut self) -> impl Future<Output = ()> {
        drop(self.member.stdin.take());
        async move {
            drop(self.member.wait().await);
            drop(self.sweeper.wait().await);
        }
    }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).env_clear().current_dir("/").stdout(Stdio::null()).stderr(Stdio::null());
    command
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn processes_in_other_groups_are_killed_with_the_program() {
        let within = Duration::from_secs(30);
        for is_group_killed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("pid");
            let inner = format!("echo \\$\\$ >{0}.new; mv {0}.new {0}; exec sleep 100", file.display());
            let argv = ["sh", "-c", &format!("timeout 100 env -i sh -c \"{inner}\"; :")].map(str::to_owned);
            let id = format!("{:032x}", rand::random::<u128>());
            let (mut group, _output) = start(None, &argv, &[(ID_VARIABLE, &id)], &[]).unwrap();
            let mut monitor = Monitor::start(&group, None, &id).unwrap();
            let pid =
                harness::until("the command runs", within, async || fs::read_to_string(&file).ok()).await;
            // The guard kills the group, and the death of this process closes the input.
            if is_group_killed {
                group.kill();
            } else {
                drop(monitor.member.stdin.take());
            }
            let stat = format!("/proc/{}/stat", pid.trim());
            let is_gone = || fs::read_to_string(&stat).map_or(true, |stat| stat.contains(") Z "));
            harness::until("the command is gone", within, async || is_gone().then_some(())).await;
            assert_eq!(group.child.wait().await.unwrap().code(), None);
        }
    }
}
