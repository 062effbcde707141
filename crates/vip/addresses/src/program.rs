//! Runs an external program without the daemon's capabilities, in its own process group and with a deadline, and captures the
//! tail of its output.

mod stoppable;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, User, geteuid};
use proto::task::environment::is_withheld;
use rustix::thread::{CapabilitySet, capabilities, clear_ambient_capability_set, set_capabilities};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::time;

pub use self::stoppable::{Limits, run_until};
use crate::huge_pages;

/// Number of bytes that are kept from the end of a program's output.
const TAIL_BYTES: usize = 2048;
/// Maximum length of a program's line of output in a message, in characters.
const LINE_CHARS_MAX: usize = 200;
/// Number of bytes per read of a program's output.
const CHUNK_BYTES: usize = 4096;
/// Upper bound on reads of a program's output after the program has exited, because its children may write forever. Twice the
/// size of a pipe.
const LAST_READS: usize = 2 * 64 * 1024 / CHUNK_BYTES;

/// Pause between two checks for children of a killed program.
const CHILDREN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Upper bound on checks for children of a killed program. Without an init process that reaps orphans, zombies remain and appear
/// to be running.
const CHILDREN_POLLS_MAX: u32 = 200;

/// Reason why a program failed. The message is a clause whose subject is the program.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The program could not be started.
    #[error("failed to start: {0}")]
    Start(io::Error),
    /// The program exited with a code other than 0, or was terminated by a signal.
    #[error("{}{}", describe_status(*status), suffix(last_line.as_deref()))]
    Failed {
        /// The exit status.
        status: ExitStatus,
        /// The last line of the program's output.
        last_line: Option<String>,
    },
    /// The program did not exit in time, and was killed.
    #[error("timed out after {} ms and was killed{}", timeout.as_millis(), suffix(last_line.as_deref()))]
    TimedOut {
        /// The time that the program was allowed to run.
        timeout: Duration,
        /// The last line of the program's output.
        last_line: Option<String>,
    },
    /// The exit status could not be read.
    #[error("has an unknown exit status: {0}")]
    Wait(io::Error),
}

/// Result of running a program.
#[derive(Debug)]
pub struct Ran {
    /// `Ok` if the program exited with code 0.
    pub result: Result<(), RunError>,
    /// The program's process group, if it was killed but may not be gone yet. Wait for it before the next run.
    pub stuck: Option<Group>,
}

/// The user that a program runs as.
#[derive(Clone, Debug)]
pub struct Account(User);

impl Account {
    /// Looks up a user by name or number in the system's user database. Blocking.
    ///
    /// # Errors
    /// The user does not exist, or this process may not run programs as that user.
    pub fn find(user: &str) -> io::Result<Self> {
        let found = match user.parse::<u32>() {
            Ok(id) => User::from_uid(id.into()),
            Err(_) => User::from_name(user),
        };
        match found? {
            None => Err(io::Error::new(io::ErrorKind::NotFound, "no such user")),
            Some(found) if geteuid().is_root() || found.uid == geteuid() => Ok(Self(found)),
            Some(_) => Err(io::Error::new(io::ErrorKind::PermissionDenied, "taskd is not running as root")),
        }
    }

    /// Makes `command` run as this user, without supplementary groups and with the user's own `HOME`, `USER`, `LOGNAME` and
    /// `SHELL`. Changes nothing if this process already runs as that user.
    fn apply(&self, command: &mut std::process::Command) {
        let Self(user) = self;
        if user.uid == geteuid() {
            return;
        }
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        command.env("HOME", &user.dir).env("USER", &user.name).env("LOGNAME", &user.name);
        command.env("SHELL", &user.shell);
    }
}

/// Like [`run_as`], as this process's user.
pub async fn run(argv: &[String], env: &[(&str, &str)], within: Duration) -> Ran {
    run_as(None, argv, env, &[], within).await
}

/// Runs the program and arguments in `argv` as `account`, or as this process's user if that is `None`. If the program has not
/// exited after `within`, it is killed, with its process group. The program does not inherit the variables in `withheld`.
///
/// # Cancel safety
/// The process group is killed.
pub async fn run_as(
    account: Option<&Account>,
    argv: &[String],
    env: &[(&str, &str)],
    withheld: &[String],
    within: Duration,
) -> Ran {
    supervise(start(account, argv, env, withheld), within).await
}

/// Like [`run_as`], for a program that may start a service. The program can use transparent huge pages even if this process has
/// disabled them for itself.
///
/// # Cancel safety
/// The process group is killed.
pub async fn run_hook(
    account: Option<&Account>,
    argv: &[String],
    env: &[(&str, &str)],
    withheld: &[String],
    within: Duration,
) -> Ran {
    supervise(huge_pages::allowed_during(|| start(account, argv, env, withheld)), within).await
}

async fn supervise(started: io::Result<(Group, pipe::Receiver)>, within: Duration) -> Ran {
    let (mut group, mut output) = match started {
        Ok(started) => started,
        Err(error) => return Ran { result: Err(RunError::Start(error)), stuck: None },
    };
    let mut tail = Tail::default();
    let ended = time::timeout(within, read_until_exit(&mut group, &mut output, &mut tail)).await;
    if let Ok(status) = ended {
        return Ran { result: outcome(status, &tail), stuck: None };
    }
    group.kill();
    let result = Err(RunError::TimedOut { timeout: within, last_line: tail.last_line() });
    Ran { result, stuck: Some(group) }
}

fn start(
    account: Option<&Account>,
    argv: &[String],
    env: &[(&str, &str)],
    withheld: &[String],
) -> io::Result<(Group, pipe::Receiver)> {
    let (program, args) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let (reader, writer) = io::pipe()?;
    let mut command = std::process::Command::new(program);
    command.args(args).current_dir("/").stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    // The daemon's own configuration may contain secrets.
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_withheld(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    for name in withheld {
        command.env_remove(name);
    }
    if let Some(account) = account {
        account.apply(&mut command);
    }
    command.envs(env.iter().copied());
    let mut command = Command::from(command);
    command.process_group(0);
    let child = spawn(&mut command)?;
    let leader = child.id().map(|pid| Pid::from_raw(pid.cast_signed()));
    let output = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    Ok((Group { child, leader }, output))
}

/// Starts the program from a separate thread that has dropped the inheritable capabilities, so that the program cannot change
/// addresses. On Linux each thread has its own capabilities; the daemon keeps its own, and can still start the guard with them.
fn spawn(command: &mut Command) -> io::Result<Child> {
    let runtime = Handle::current();
    let start = move || {
        let _inside = runtime.enter();
        drop_inheritable_capabilities()?;
        command.spawn()
    };
    thread::scope(|scope| {
        let started = thread::Builder::new().name("vip-program".to_owned()).spawn_scoped(scope, start)?;
        started.join().unwrap_or_else(|_| Err(io::Error::other("the spawning thread panicked")))
    })
}

fn drop_inheritable_capabilities() -> io::Result<()> {
    match clear_ambient_capability_set() {
        // Old kernels have no ambient set.
        Ok(()) | Err(rustix::io::Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }
    let mut own = capabilities(None)?;
    own.inheritable = CapabilitySet::empty();
    Ok(set_capabilities(None, own)?)
}

/// Reads the program's output until the program exits, because it would block on a full pipe. Does not wait for EOF, because the
/// program's children may keep the pipe open.
async fn read_until_exit(
    group: &mut Group,
    output: &mut pipe::Receiver,
    tail: &mut Tail,
) -> io::Result<ExitStatus> {
    let mut buffer = [0; CHUNK_BYTES];
    let mut open = true;
    let status = loop {
        tokio::select! {
            biased;
            status = group.child.wait() => break status,
            readable = output.readable(), if open => {
                open = readable.is_ok() && read(output, &mut buffer, tail);
                // Without this, continuous output would prevent the program's exit from being detected.
                tokio::task::yield_now().await;
            }
        }
    };
    for _ in 0..LAST_READS {
        match output.try_read(&mut buffer) {
            Ok(count) if count > 0 => tail.push(&buffer[..count]),
            _ => break,
        }
    }
    status
}

/// Reads the available output. Returns false at EOF or after an error.
fn read(output: &pipe::Receiver, buffer: &mut [u8], tail: &mut Tail) -> bool {
    match output.try_read(buffer) {
        Ok(0) => false,
        Ok(count) => {
            tail.push(&buffer[..count]);
            true
        }
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}

fn outcome(status: io::Result<ExitStatus>, tail: &Tail) -> Result<(), RunError> {
    match status.map_err(RunError::Wait)? {
        status if status.success() => Ok(()),
        status => Err(RunError::Failed { status, last_line: tail.last_line() }),
    }
}

fn describe_status(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exited with code {code}"),
        None => format!("terminated with {status}"),
    }
}

/// Formats the last line of a program's output for the end of a message.
fn suffix(last_line: Option<&str>) -> String {
    last_line.map(|line| format!(": {line}")).unwrap_or_default()
}

/// Process group of a program. Dropping it kills the group, except for children that moved to another one.
#[derive(Debug)]
pub struct Group {
    child: Child,
    leader: Option<Pid>,
}

impl Group {
    fn kill(&mut self) {
        // After the process was reaped, its ID may belong to another one.
        if let Some(pid) = self.child.id() {
            let _ = killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
    }

    /// Waits until the program and its children are gone. For the children it waits only about a second, because zombies may
    /// never be reaped.
    ///
    /// # Cancel safety
    /// Safe: call it again to continue.
    pub async fn gone(&mut self) {
        let _ = self.child.wait().await;
        let Some(leader) = self.leader else { return };
        for _ in 0..CHILDREN_POLLS_MAX {
            if killpg(leader, None) == Err(Errno::ESRCH) {
                return;
            }
            time::sleep(CHILDREN_POLL_INTERVAL).await;
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Last part of a program's output.
#[derive(Default)]
struct Tail(Vec<u8>);

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        let surplus = self.0.len().saturating_sub(TAIL_BYTES);
        self.0.drain(..surplus);
    }

    /// Returns the last line of the output, without control characters, and shortened if it is long.
    fn last_line(&self) -> Option<String> {
        let text = String::from_utf8_lossy(&self.0);
        let line = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
        let shown = line.chars().map(|c| if c.is_control() { ' ' } else { c });
        Some(text::shorten_chars(&shown.collect::<String>(), LINE_CHARS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, within: Duration) -> Ran {
        run(&["sh", "-c", script].map(str::to_owned), &[("TASKD_VIP_SERVICE", "iscsi")], within).await
    }

    #[tokio::test]
    async fn what_it_says_is_part_of_the_reason() {
        let long = Duration::from_secs(30);
        let rows = [
            ("exit 0", Ok(())),
            (
                "echo not this; echo portal $TASKD_VIP_SERVICE is down >&2; exit 3",
                Err("exited with code 3: portal iscsi is down"),
            ),
            ("printf 'a\\033[31mb'; exit 1", Err("exited with code 1: a [31mb")),
            // Far more than a pipe holds.
            ("head -c 1000000 /dev/zero; echo; echo end; exit 2", Err("exited with code 2: end")),
            ("kill -9 $$", Err("terminated with signal: 9 (SIGKILL)")),
            // A child that keeps the pipe open.
            ("sleep 5 & echo bye; exit 4", Err("exited with code 4: bye")),
        ];
        for (script, expected) in rows {
            let ran = shell(script, long).await;
            assert_eq!(
                ran.result.map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{script}"
            );
        }
        let ran = run(&["/nonexistent".to_owned()], &[], long).await;
        assert!(ran.result.unwrap_err().to_string().starts_with("failed to start"));
    }

    #[tokio::test]
    async fn it_runs_as_whom_it_is_told_to_with_that_users_variables() {
        if !geteuid().is_root() {
            return harness::skip("it takes root to run a program as somebody else");
        }
        let account = Account::find("nobody").unwrap();
        let script = "echo $(id -un) $(id -G | wc -w) $USER $LOGNAME $HOME; exit 1";
        let argv = ["sh", "-c", script].map(str::to_owned);
        let ran = run_as(Some(&account), &argv, &[], &[], Duration::from_secs(30)).await;
        let expected = format!("exited with code 1: nobody 1 nobody nobody {}", account.0.dir.display());
        assert_eq!(ran.result.unwrap_err().to_string(), expected);
        let error = Account::find("no-such-user").unwrap_err();
        assert_eq!(error.to_string(), "no such user");
    }

    #[tokio::test]
    async fn a_hook_does_not_inherit_disabled_huge_pages() {
        use nix::sys::prctl::{get_thp_disable, set_thp_disable};

        let argv = ["sh", "-c", "grep THP_enabled /proc/self/status; exit 1"].map(str::to_owned);
        let within = Duration::from_secs(30);
        set_thp_disable(false).unwrap();
        let default = run(&argv, &[], within).await.result.map_err(|error| error.to_string());
        set_thp_disable(true).unwrap();
        let hook = run_hook(None, &argv, &[], &[], within).await.result.map_err(|error| error.to_string());
        assert_eq!(hook, default);
        assert!(get_thp_disable().unwrap(), "the daemon's setting is restored");
    }

    #[tokio::test]
    async fn a_deadline_ends_the_whole_group() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("child");
        let script =
            format!("sleep 1000 & echo $! > {0}.tmp; mv {0}.tmp {0}; echo waiting; wait", file.display());
        let mut ran = shell(&script, Duration::from_millis(1500)).await;
        assert_eq!(ran.result.unwrap_err().to_string(), "timed out after 1500 ms and was killed: waiting");
        ran.stuck.take().unwrap().gone().await;
        let child = std::fs::read_to_string(file).unwrap();
        let stat = format!("/proc/{}/stat", child.trim());
        harness::until("the child is gone", Duration::from_secs(30), async || {
            let gone = std::fs::read_to_string(&stat).map_or(true, |stat| stat.contains(") Z "));
            gone.then_some(())
        })
        .await;
    }

    #[tokio::test]
    async fn a_withheld_variable_is_not_inherited() {
        let (argv, within) = (["/usr/bin/printenv", "PATH"].map(str::to_owned), Duration::from_secs(30));
        run(&argv, &[], within).await.result.unwrap();
        assert!(run_as(None, &argv, &[], &argv[1..], within).await.result.is_err());
    }
}
