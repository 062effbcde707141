//! A stop grace that is longer than the fence.

use std::time::Duration;

use nix::sys::signal::Signal;
use proto::Grant;
use proto::task::{AttemptEnd, Rules, TaskSpec};
use runner::{InvalidPayload, Options, Task, TaskService, Work};
use tokio::time::Instant;

use crate::common::{Link, Node, Sleeper, attempt, eventually, options, sh, shim_pid, signal};

const FENCE_AFTER: Duration = Duration::from_secs(2);

fn with_grace(spec: TaskSpec) -> TaskSpec {
    let rules = Rules { stop_grace_ms: Some(600_000), ..Rules::default() };
    TaskSpec { rules: Some(rules.into()), ..spec }
}

fn ignoring_sigterm(sleeper: &Sleeper) -> TaskSpec {
    with_grace(sh(&format!("trap '' TERM; {}", sleeper.command())))
}

/// A service that ignores its cancellation.
#[derive(Debug)]
struct Endless;

impl TaskService for Endless {
    fn prepare(&self, _: Task) -> Result<Work, InvalidPayload> {
        Ok(Work::InProcess(Box::pin(std::future::pending())))
    }
}

#[tokio::test]
async fn heartbeats_extend_a_stop_grace_and_the_fence_ends_it() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let [stuck, unsupervised, ready] = [611, 612, 613].map(Sleeper::new);
    link.with(|leader| leader.fence_after = FENCE_AFTER);
    let mut options = options(dir.path(), &link, 1);
    options.services = options.services.with("endless", Endless);
    let node = Node::boot(options, &link).await;
    let cleans_up =
        |work: &str| with_grace(sh(&format!("trap 'sleep 2.2; echo cleaned; exit' TERM; {work} & wait")));
    node.start(attempt(1), cleans_up(&ready.command())).await;
    node.start(attempt(2), TaskSpec { run_timeout_ms: Some(1_000), ..cleans_up("sleep 100") }).await;
    node.start(attempt(3), ignoring_sigterm(&stuck)).await;
    node.start(attempt(4), ignoring_sigterm(&unsupervised)).await;
    node.start(attempt(5), with_grace(TaskSpec::new("endless", vec![]))).await;
    ready.runs(1).await;
    stuck.runs(1).await;
    unsupervised.runs(1).await;
    let cancelled = [1, 3, 4, 5].map(attempt);
    for attempt in cancelled {
        node.cancel(attempt).await;
    }
    // A leader also lists canceled attempts in every heartbeat response.
    link.with(|leader| leader.end = cancelled.to_vec());
    for (n, end) in [(1, AttemptEnd::Cancelled), (2, AttemptEnd::TimedOut)] {
        assert_eq!(link.end_of(attempt(n)).await, end);
        assert_eq!(node.text(attempt(n)).await, "cleaned\n");
    }
    assert!(!stuck.is_gone() && !unsupervised.is_gone() && link.outcome(attempt(5)).is_none());

    signal(shim_pid(dir.path(), attempt(4)), Signal::SIGSTOP);
    link.with(|leader| leader.answers = false);
    let silent = Instant::now();
    // A new grant does not restore the grace of attempts whose fence has expired.
    eventually("the expiry", || node.handle.status().borrow().grant.is_none().then_some(())).await;
    link.with(|leader| (leader.answers, leader.grant) = (true, Grant::next(leader.grant)));
    let are_gone = || stuck.is_gone() && unsupervised.is_gone() && link.outcome(attempt(5)).is_some();
    eventually("the end", || are_gone().then_some(())).await;
    assert!(silent.elapsed() < FENCE_AFTER, "gone only after {:?}", silent.elapsed());
    for n in 3..=5 {
        assert_eq!(link.end_of(attempt(n)).await, AttemptEnd::Cancelled);
    }
    node.stop().await;
}

#[tokio::test]
async fn an_adopted_attempt_keeps_its_grace_unless_the_leader_rejects_it() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let [confirmed, rejected] = [621, 622].map(Sleeper::new);
    let options = |life| Options { adopt: true, ..options(dir.path(), &link, life) };
    link.with(|leader| leader.fence_after = FENCE_AFTER + Duration::from_secs(1));
    let node = Node::boot(options(1), &link).await;
    node.start(attempt(1), ignoring_sigterm(&confirmed)).await;
    node.start(attempt(2), ignoring_sigterm(&rejected)).await;
    confirmed.runs(1).await;
    rejected.runs(1).await;
    let _ = node.runner.drain().leave(Duration::from_secs(1)).await;
    let deadline = Instant::now() + link.with(|leader| leader.fence_after);

    link.with(|leader| leader.end = vec![attempt(2)]);
    let node = Node::boot(options(2), &link).await;
    node.cancel(attempt(1)).await;
    let boot = link.with(|leader| leader.beats[0].capacity.boot.map(|boot| boot.id));
    assert!(boot.is_some(), "the runner reports the machine's boot");
    assert_eq!(link.with(|leader| leader.beats.last().unwrap().capacity.boot.map(|boot| boot.id)), boot);
    eventually("the end", || rejected.is_gone().then_some(())).await;
    assert!(Instant::now() < deadline, "the previous daemon's fence has expired");
    assert!(!confirmed.is_gone());
    // The shutdown deadline also limits the grace.
    let stopped = node.runner.drain().stop(Duration::from_secs(2)).await;
    assert!(confirmed.is_gone() && stopped.report().is_clean(), "{:?}", stopped.report());
}
