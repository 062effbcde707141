//! Attempts that outlive the node's grant: by promises, by a disconnect tolerance, and on a node that is alone.
//!
//! The runner's clock moves only when a test moves it. All times are seconds since the start of the test.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::{BootClock, Clock, Instant, ManualClock};
use futures::future::BoxFuture;
use nix::sys::signal::Signal;
use promises::{Access, Ledger, Promisers, Promises, Settings, SharedLedger};
use proto::failsafe::{Denial, Peer, Subject};
use proto::runner::{Presence, RunnerError, Start};
use proto::task::{AttemptEnd, Rules, TaskSpec};
use proto::{AttemptId, Grant, Incarnation};
use runner::{InvalidPayload, Options, Right, Runner, Task, TaskService, Work};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::common::{
    EPOCH, Link, Node, PATIENCE, Sleeper, attempt, eventually, options, sh, shim_pid, signal, token,
};

const FENCE: Duration = Duration::from_secs(1_000);
const TOLERANCE_MS: u64 = 500_000;

type Response = oneshot::Sender<Result<Instant, Denial>>;

/// The other nodes, whose responses the test provides.
#[derive(Debug, Default)]
struct Peers(Mutex<Vec<Response>>);

impl Promisers for Peers {
    fn request_promises(
        &self,
        subjects: Vec<Subject>,
        attempts: Vec<proto::AttemptId>,
    ) -> BoxFuture<'_, Promises> {
        assert!(!attempts.is_empty());
        assert_eq!(subjects, [Subject::Attempts("n1".parse().unwrap())]);
        let (response, received) = oneshot::channel();
        self.0.lock().unwrap().push(response);
        Box::pin(async { received.await.into_iter().collect() })
    }
}

/// A service that exposes the `Right` of each attempt, and ignores its cancellation.
#[derive(Clone, Debug, Default)]
struct Rights(Arc<Mutex<HashMap<AttemptId, Right>>>);

impl TaskService for Rights {
    fn prepare(&self, task: Task) -> Result<Work, InvalidPayload> {
        self.0.lock().unwrap().insert(task.attempt, task.right);
        Ok(Work::InProcess(Box::pin(std::future::pending())))
    }
}

fn in_process() -> TaskSpec {
    TaskSpec::new("rights", vec![])
}

fn tolerant(spec: TaskSpec, stop_grace_ms: Option<u64>) -> TaskSpec {
    let rules = Rules { disconnect_tolerance_ms: Some(TOLERANCE_MS), stop_grace_ms, ..Rules::default() };
    TaskSpec { rules: Some(rules.into()), ..spec }
}

struct Scene {
    dir: tempfile::TempDir,
    link: Link,
    clock: Arc<ManualClock>,
    start: Instant,
    ledger: SharedLedger,
    peers: Arc<Peers>,
    rights: Rights,
}

impl Scene {
    fn new(roster: &[&str]) -> Self {
        let (clock, link) = (Arc::new(ManualClock::default()), Link::new());
        clock.advance(Duration::from_nanos(BootClock.now().as_nanos()));
        link.with(|leader| leader.fence_after = FENCE);
        let ledger = SharedLedger::new(Ledger::new(Settings {
            node: "n1".parse().unwrap(),
            incarnation: Incarnation::from_u128(1),
            fence: FENCE,
            drift: Duration::ZERO,
            leader_promise: Duration::from_secs(15),
        }));
        let (dir, start) = (tempfile::tempdir().unwrap(), clock.now());
        let scene =
            Self { dir, link, clock, start, ledger, peers: Arc::default(), rights: Rights::default() };
        scene.set_roster(roster);
        scene
    }

    fn set_roster(&self, nodes: &[&str]) {
        let peer = Peer { address: "127.0.0.1:1".to_owned(), identity: 1 };
        let peers = nodes.iter().map(|node| (node.parse().unwrap(), peer.clone())).collect();
        self.ledger.lock().set_roster(Some((token(EPOCH).cluster, peers)));
    }

    fn options(&self, incarnation: u128) -> Options {
        let mut options = options(self.dir.path(), &self.link, incarnation);
        options.adopt = true;
        options.clock = self.clock.clone();
        options.services = options.services.with("rights", self.rights.clone());
        options.failsafe = Some(Access { ledger: self.ledger.clone(), promisers: self.peers.clone() });
        options
    }

    async fn boot(&self) -> Node {
        Node::boot(self.options(1), &self.link).await
    }

    fn at(&self, seconds: f64) -> Instant {
        self.start + Duration::from_secs_f64(seconds)
    }

    fn advance_to(&self, seconds: f64) {
        self.clock.advance(self.at(seconds).since(self.clock.now()));
    }

    async fn request(&self) -> Response {
        eventually("a request for promises", || self.peers.0.lock().unwrap().pop()).await
    }

    /// Waits until the runner has handled all earlier events.
    async fn settle(&self) {
        let beats = || self.link.with(|leader| leader.beats.len());
        let before = beats();
        eventually("two heartbeats", || (beats() >= before + 2).then_some(())).await;
    }

    /// Returns the deadline that an attempt inside the daemon sees.
    fn right(&self, n: u128) -> Instant {
        self.clock.now() + self.rights.0.lock().unwrap()[&attempt(n)].left()
    }

    /// Returns the deadline that the attempt's shim enforces.
    fn shim_deadline(&self, n: u128) -> Instant {
        let dir =
            std::fs::File::open(self.dir.path().join(format!("runner/attempts/{}", attempt(n)))).unwrap();
        let mut shim = UnixStream::connect(format!("/proc/self/fd/{}/ctl", dir.as_raw_fd())).unwrap();
        shim.set_read_timeout(Some(PATIENCE)).unwrap();
        shim.write_all(b"\"describe\"\n").unwrap();
        let status = BufReader::new(shim).lines().next().unwrap().unwrap();
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        Instant::from_nanos(status["deadline_ns"].as_u64().unwrap())
    }

    async fn shim_receives(&self, n: u128, seconds: f64) {
        eventually("the shim's deadline", || (self.shim_deadline(n) == self.at(seconds)).then_some(())).await;
    }

    /// Stops the attempt's shim for longer than the gap that counts as a suspend. Returns by how much its deadline has grown.
    async fn suspend_shim(&self, n: u128) -> Duration {
        let (shim, before) = (shim_pid(self.dir.path(), attempt(n)), self.shim_deadline(n));
        signal(shim, Signal::SIGSTOP);
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        signal(shim, Signal::SIGCONT);
        self.shim_deadline(n).since(before)
    }

    async fn lost(&self, n: u128) -> String {
        match self.link.end_of(attempt(n)).await {
            AttemptEnd::Lost { reason } => reason,
            end => panic!("attempt {n} was not lost: {end:?}"),
        }
    }
}

#[tokio::test]
async fn promises_extend_the_attempts_that_ran_at_the_request_and_have_not_lapsed() {
    let scene = Scene::new(&["n1", "n2"]);
    let node = scene.boot().await;
    node.start(attempt(1), in_process()).await;
    scene.settle().await;
    assert!(scene.peers.0.lock().unwrap().is_empty(), "the leader responds");

    scene.link.with(|leader| leader.answers = false);
    scene.advance_to(1.0);
    let response = scene.request().await;
    node.start(attempt(2), in_process()).await;
    response.send(Ok(scene.at(2_000.0))).unwrap();
    scene.settle().await;
    assert_eq!([scene.right(1), scene.right(2)], [scene.at(2_000.0), scene.at(1_000.0)]);

    scene.advance_to(999.5);
    scene.lost(2).await;
    assert_eq!(node.confirm(attempt(1)).await, Presence::Running);
    assert_eq!(node.handle.may_run_until(), Some(scene.at(2_000.0)));
    let start = Start { attempt: attempt(3), spec: in_process(), checkpoint: None, context: None };
    assert_eq!(node.try_start(node.batch(vec![start])).await, Err(RunnerError::WrongGrant { current: None }));

    let denial = Denial { reason: "n2 is not responding".to_owned(), is_superseded: false };
    scene.request().await.send(Err(denial)).unwrap();
    scene.settle().await;
    scene.advance_to(1_001.0);
    let late = scene.request().await;
    scene.advance_to(1_999.5);
    late.send(Ok(scene.at(3_000.0))).unwrap();
    let reason = scene.lost(1).await;
    assert!(reason.ends_with(": n2 is not responding"), "{reason}");
    assert_eq!(node.handle.may_run_until(), None);
    node.stop().await;
}

#[tokio::test]
async fn a_tolerant_attempt_outlives_the_grant_and_is_extended_unless_the_leader_rejects_it() {
    let scene = Scene::new(&[]);
    let node = Node::boot(Options { failsafe: None, ..scene.options(1) }, &scene.link).await;
    node.start(attempt(1), in_process()).await;
    node.start(attempt(2), tolerant(in_process(), None)).await;
    node.start(attempt(3), tolerant(in_process(), Some(600_000))).await;
    scene.settle().await;
    scene.link.with(|leader| leader.answers = false);
    scene.advance_to(999.5);
    scene.lost(1).await;
    assert_eq!(node.handle.status().borrow().grant, None);
    assert_eq!([2, 3].map(|n| scene.right(n)), [scene.at(1_500.0); 2]);

    scene.link.with(|leader| {
        (leader.answers, leader.grant, leader.end) = (true, Grant::next(leader.grant), vec![attempt(3)]);
    });
    node.has_grant().await;
    scene.settle().await;
    assert_eq!([2, 3].map(|n| scene.right(n)), [scene.at(2_499.5), scene.at(1_500.0)]);
    assert_eq!(scene.link.with(|leader| leader.beats.last().unwrap().deadline_in_ms), Some(1_000_000));

    scene.link.with(|leader| leader.answers = false);
    scene.advance_to(1_499.5);
    assert_eq!(scene.lost(3).await, "the leader abandoned the attempt", "the deadline cuts the grace short");
    assert_eq!(node.confirm(attempt(2)).await, Presence::Running);
    scene.advance_to(2_499.0);
    scene.lost(2).await;
    node.stop().await;
}

#[tokio::test]
async fn an_adopted_attempt_keeps_its_tolerance_and_needs_no_heartbeat_for_promises() {
    let (scene, sleeper) = (Scene::new(&["n1", "n2"]), Sleeper::new(701));
    let node = scene.boot().await;
    node.start(attempt(1), tolerant(sh(&sleeper.command()), None)).await;
    sleeper.runs(1).await;
    assert_eq!(scene.shim_deadline(1), scene.at(1_500.0));
    let _ = node.runner.drain().leave(PATIENCE).await;

    scene.link.with(|leader| (leader.answers, leader.beats) = (false, vec![]));
    let runner = Runner::new(scene.options(2)).boot(CancellationToken::new()).await.unwrap();
    assert_eq!(runner.handle().may_run_until(), Some(scene.at(1_500.0)));
    scene.advance_to(700.0);
    scene.request().await.send(Ok(scene.at(1_700.0))).unwrap();
    scene.shim_receives(1, 1_700.0).await;

    runner.handle().observe(token(EPOCH));
    let first = eventually("a heartbeat", || scene.link.with(|leader| leader.beats.first().cloned())).await;
    assert_eq!(first.deadline_in_ms, Some(300_000), "the leader adds the tolerance");
    scene.link.with(|leader| leader.answers = true);
    scene.shim_receives(1, 2_200.0).await;
    let _ = runner.drain().stop(PATIENCE).await;
    assert!(sleeper.is_gone());
}

#[tokio::test]
async fn a_suspend_costs_no_attempt_while_the_node_is_alone() {
    for (before, after) in [(&["n1"][..], &["n1", "n2"][..]), (&["n1", "n2"], &["n1"])] {
        let scene = Scene::new(&["n1"]);
        let node = scene.boot().await;
        node.start(attempt(1), in_process()).await;
        scene.settle().await;
        assert_eq!(scene.ledger.lock().bound_until(), Instant::default(), "the leader responds");

        scene.advance_to(5_000.0);
        assert_eq!(scene.right(1), scene.at(6_000.0), "the work can resume before the loop");
        scene.settle().await;
        assert_eq!(node.handle.may_run_until(), Some(scene.at(6_000.0)));

        // The node must be alone both before and after a suspend.
        scene.set_roster(before);
        scene.link.with(|leader| leader.grant = Grant::next(leader.grant));
        node.has_grant().await;
        assert_eq!(node.confirm(attempt(1)).await, Presence::Running);
        scene.link.with(|leader| leader.answers = false);
        scene.settle().await;
        scene.set_roster(after);
        scene.advance_to(10_000.0);
        scene.lost(1).await;
        node.stop().await;
    }
}

#[tokio::test]
async fn the_shim_of_a_lone_node_discounts_a_suspend_until_the_daemon_leaves() {
    let (scene, sleeper) = (Scene::new(&["n1"]), Sleeper::new(702));
    let node = scene.boot().await;
    node.start(attempt(1), sh(&sleeper.command())).await;
    sleeper.runs(1).await;
    assert!(scene.suspend_shim(1).await >= Duration::from_millis(500));
    let _ = node.runner.drain().leave(PATIENCE).await;
    assert_eq!(scene.suspend_shim(1).await, Duration::ZERO);
}
