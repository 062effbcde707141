//! The subprocesses and futures of a handler end with its attempt.

use std::process::Stdio;
use std::time::Duration;

use proto::worker::{SyncResponse, WorkerEnd, WorkerOutcome, WorkerStart};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{Leader, attempt, start};
use crate::{Client, Context, Kind};

/// Prints the PID of a grandchild. Both processes ignore SIGTERM.
const STUBBORN: &str = "trap '' TERM; sleep 100 & echo $!; wait";

#[derive(Serialize, Deserialize)]
pub(super) enum Parent {
    /// Starts [`STUBBORN`], and saves its output as the checkpoint. So do the next two.
    Fails,
    Waits,
    /// Blocks its own thread, and starts a process whenever one has exited.
    Blocks,
    /// Saves the exit code of a process that handles SIGTERM.
    Terminates,
    /// Spawns a future that saves a checkpoint in a slow destructor, and returns an error.
    Spawns,
}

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
    let ends = tokio::join!(run(Parent::Fails, false), run(Parent::Waits, true), run(Parent::Blocks, true));
    let expected = [WorkerOutcome::Failed, WorkerOutcome::Cancelled, WorkerOutcome::Cancelled];
    for (end, outcome) in <[_; 3]>::from(ends).into_iter().zip(expected) {
        assert_eq!(end.outcome, outcome);
        let pid = end.checkpoint.unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        assert!(stat.is_empty() || stat.contains(") Z ") || stat.contains(") X "), "{stat}");
    }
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
    std::sync::Arc::make_mut(&mut context.details).traceparent = Some(traceparent.to_owned());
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
    assert!(context.command("true").unwrap_err().to_string().contains("the attempt has ended"));
    assert!(context.spawn(async {}).await.is_err());
}
