//! The subprocesses and futures of a handler end with its attempt.

use std::process::Stdio;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use clock::{Clock, ManualClock};
use executor::Executor;
use proto::worker::{SyncResponse, WorkerEnd, WorkerOutcome, WorkerStart};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};

use super::{Leader, attempt, start};
use crate::{Children, Client, Context, Kind};

/// Prints the PID of a grandchild. Both processes ignore SIGTERM.
const STUBBORN: &str = "trap '' TERM; sleep 100 & echo $!; wait";

/// Scripts that print the PID of a process outside their group.
const STRAYS: [&str; 4] = [
    "timeout 100 sh -c 'echo $$; exec sleep 100'; true",
    "setsid -f sh -c 'echo $$; exec sleep 100'",
    "env -i setsid -f sh -c '(sh -c \"echo \\$\\$; exec sleep 100\" &)'",
    "setsid -f bash -c 'ulimit -S -x hard; echo $$; exec sleep 100'",
];

#[derive(Serialize, Deserialize)]
pub(super) enum Parent {
    /// Starts [`STUBBORN`], and saves its output as the checkpoint. So do the next two.
    Fails,
    Waits,
    /// Blocks its own thread, and starts a process whenever one has exited.
    Blocks,
    /// Like `Fails`, but starts an entry of [`STRAYS`].
    Strays(usize),
    /// Saves the exit code of a process that handles SIGTERM.
    Terminates,
    /// Spawns a future that saves a checkpoint in a slow destructor, and returns an error.
    Spawns,
    /// Blocks its thread until the test arrives at [`RELEASE`].
    Hangs,
}

static RELEASE: Barrier = Barrier::new(2);

impl Kind for Parent {
    const NAME: &str = "parent";
    type Output = ();
}

struct SlowDrop(Context);

impl Drop for SlowDrop {
    fn drop(&mut self) {
        std::thread::sleep(Duration::from_millis(200));
        self.0.checkpoint("dropped").unwrap();
    }
}

/// Starts a script, and saves the number that it prints as the checkpoint.
async fn shell(context: &Context, script: &str) -> anyhow::Result<tokio::process::Child> {
    let mut child = context.command("sh")?.args(["-c", script]).stdout(Stdio::piped()).spawn()?;
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next_line().await?.unwrap();
    context.checkpoint(&line.parse::<u32>()?)?;
    Ok(child)
}

pub(super) async fn parent(context: Context, request: Parent) -> anyhow::Result<()> {
    match request {
        Parent::Fails => drop(shell(&context, STUBBORN).await?),
        Parent::Strays(index) => drop(shell(&context, STRAYS[index]).await?),
        Parent::Waits => drop(shell(&context, STUBBORN).await?.wait().await?),
        Parent::Blocks => {
            let mut command = context.command("sleep")?.into_std();
            command.arg("100");
            shell(&context, STUBBORN).await?;
            for _ in 0..4 {
                command.status()?;
            }
        }
        Parent::Terminates => {
            let script = "trap 'exit 7' TERM; echo 0; while :; do sleep 0.05; done 2>/dev/null";
            context.checkpoint(&shell(&context, script).await?.wait().await?.code())?;
        }
        Parent::Hangs => {
            context.progress(0, "hanging");
            RELEASE.wait();
        }
        Parent::Spawns => {
            let held = SlowDrop(context.clone());
            context.spawn(async move {
                let _held = held;
                std::future::pending::<()>().await;
            });
        }
    }
    anyhow::bail!("failed")
}

/// Runs an attempt, cancels it at its first checkpoint if `cancels`, and returns its end.
async fn run(request: Parent, cancels: bool) -> WorkerEnd {
    let mut leader = Leader::new();
    let payload = crate::payload::encode(&request, None).unwrap();
    let starts = vec![WorkerStart { kind: Parent::NAME.to_owned(), payload, ..start(1, None) }];
    leader.respond(SyncResponse { starts, ..leader.renewal() }).await;
    if cancels {
        let (_, reply) = leader.until(|request| !request.reports.is_empty()).await;
        reply.send(SyncResponse { cancel: vec![attempt(1)], ..leader.renewal() }).unwrap();
    }
    leader.until(|request| !request.ends.is_empty()).await.0.ends.remove(0)
}

#[tokio::test]
async fn descendants_are_gone_before_the_end_is_reported() {
    let rows = [(Parent::Fails, false), (Parent::Waits, true), (Parent::Blocks, true)];
    let rows = rows.into_iter().chain((0..STRAYS.len()).map(|index| (Parent::Strays(index), false)));
    let ends = rows.map(async |(request, cancels)| (run(request, cancels).await, cancels));
    for (end, cancels) in futures::future::join_all(ends).await {
        assert_eq!(end.outcome, if cancels { WorkerOutcome::Cancelled } else { WorkerOutcome::Failed });
        let pid = end.checkpoint.unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let is_zombie = stat.contains(") Z ") || stat.contains(") X ");
        assert!(stat.is_empty() || is_zombie && std::process::id() != 1, "{stat}");
    }
}

#[tokio::test]
async fn the_guard_enforces_the_lease_of_a_stopped_worker() {
    // No executor monitors this scope, as if its threads were stopped.
    let context = Context::for_test();
    let clock = ManualClock::default();
    *context.shared.expiry.lock() = clock.now() + Duration::from_secs(30);
    let executor = Executor::start(Arc::new(clock.clone()), Box::new(|_| {})).unwrap();
    let children = Children::new(&context.scope, executor, context.shared.clone());
    let mut outputs = Vec::new();
    for script in STRAYS {
        outputs.push(started(children.command(&context.scope, "sh".as_ref()).unwrap(), script).await);
    }
    clock.advance(Duration::from_secs(30));
    for output in outputs {
        assert_closes(output).await;
    }
}

/// Starts a script, and returns its output after the first line.
async fn started(mut shell: Command, script: &str) -> Lines<BufReader<ChildStdout>> {
    let mut child = shell.args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.next_line().await.unwrap().unwrap();
    lines
}

/// Waits until all processes that could write to the output are gone.
async fn assert_closes(mut output: Lines<BufReader<ChildStdout>>) {
    let end = tokio::time::timeout(Duration::from_secs(30), output.next_line()).await.unwrap();
    assert_eq!(end.unwrap(), None);
}

#[tokio::test]
async fn strays_end_with_a_killed_worker_and_other_processes_do_not() {
    const IS_WORKER: &str = "TEST_IS_WORKER";
    let context = Context::for_test();
    if std::env::var_os(IS_WORKER).is_some() {
        let mut outputs = Vec::new();
        for script in STRAYS {
            // Each process inherits this one's standard error.
            outputs.push(started(context.command("sh").unwrap(), script).await);
        }
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL).unwrap();
    }
    let mut other = context.command("sleep").unwrap().arg("100").spawn().unwrap();
    let mut worker = Command::new(std::env::current_exe().unwrap());
    worker.args(["--exact", std::thread::current().name().unwrap()]).env(IS_WORKER, "1");
    let output = tokio::time::timeout(Duration::from_secs(30), worker.output()).await.unwrap().unwrap();
    assert_eq!(output.status.code(), None, "{output:?}");
    assert_eq!(other.try_wait().unwrap(), None);
}

#[tokio::test]
async fn an_attempt_that_cannot_be_stopped_is_stuck() {
    let mut leader = Leader::new();
    let start = WorkerStart {
        kind: Parent::NAME.to_owned(),
        payload: crate::payload::encode(&Parent::Hangs, None).unwrap(),
        stop_grace_ms: Some(0),
        ..start(1, None)
    };
    leader.respond(SyncResponse { starts: vec![start], ..leader.renewal() }).await;
    let (_, reply) = leader.until(|request| !request.reports.is_empty()).await;
    reply.send(SyncResponse { cancel: vec![attempt(1)], ..leader.renewal() }).unwrap();
    let monitor = leader.monitor.clone();
    leader.until(|request| !request.problems.is_empty() && monitor.status().stuck == 1).await;
    assert!(!monitor.status().is_healthy());
    RELEASE.wait();
    let _pending = leader.until(|request| !request.ends.is_empty()).await;
    assert!(monitor.status().is_healthy());
}

#[tokio::test]
async fn a_cancellation_begins_with_sigterm() {
    assert_eq!(run(Parent::Terminates, true).await.checkpoint.as_deref(), Some("7"));
}

#[tokio::test]
async fn a_spawned_future_is_dropped_before_the_end_is_reported() {
    assert_eq!(run(Parent::Spawns, false).await.checkpoint.as_deref(), Some(r#""dropped""#));
}

#[tokio::test]
async fn a_spawned_future_returns_its_output_or_the_reason_for_none() {
    let mut context = Context::for_test();
    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    Arc::make_mut(&mut context.details).traceparent = Some(traceparent.to_owned());
    let client = Client::for_test();
    let own = client.clone();
    context.spawn(async move { own.enqueue(&Parent::Fails).await }).await.unwrap().unwrap();
    assert_eq!(client.submitted::<Parent>().unwrap()[0].traceparent.as_deref(), Some(traceparent));

    let panicked = context.spawn::<()>(async { panic!("a bug") }).await.unwrap_err();
    assert_eq!(panicked.to_string(), "a spawned future panicked: a bug");
    let aborted = context.spawn(std::future::pending::<()>());
    aborted.abort();
    assert!(aborted.await.is_err());
}

#[tokio::test]
async fn children_end_with_a_test_context() {
    let context = Context::for_test();
    let mut child = context.command("sleep").unwrap().arg("100").spawn().unwrap();
    let spawned = context.spawn(std::future::pending::<()>());
    drop(context);
    assert!(spawned.await.is_err());
    assert_eq!(child.wait().await.unwrap().code(), None);
}

#[tokio::test]
async fn nothing_starts_after_the_end() {
    let context = Context::for_test();
    context.scope.ended.cancel();
    assert!(context.command("true").unwrap_err().to_string().contains("has ended"));
    assert!(context.spawn(async {}).await.is_err());
}
