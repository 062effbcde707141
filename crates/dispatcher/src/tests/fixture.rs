//! Starts a dispatcher for one term, submits tasks, and waits for them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use proto::api::{Submission, Submitted};
use proto::level::Levels;
use proto::task::{TaskSpec, TaskState, TaskView};
use proto::{ClusterId, Epoch, FencingToken, TaskId};
use task_store::Retention;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::fake::{FakeRunner, Network};
use super::memory::{MemoryLog, TestLease};
use crate::config::Config;
use crate::{Dispatcher, Dispatching, Handle, MemberInfo};

pub(super) const FENCE: Duration = Duration::from_secs(30);

pub(super) struct Term {
    pub(super) dispatcher: Dispatcher<Dispatching>,
    pub(super) handle: Handle,
    pub(super) lease: Arc<TestLease>,
    pub(super) members: watch::Sender<Arc<Vec<MemberInfo>>>,
}

pub(super) fn members_of(runners: &[FakeRunner]) -> Arc<Vec<MemberInfo>> {
    let member = |runner: &FakeRunner| MemberInfo {
        node: runner.node.clone(),
        address: runner.node.to_string(),
        incarnation: runner.incarnation,
        labels: Default::default(),
    };
    Arc::new(runners.iter().map(member).collect())
}

pub(super) async fn lead(
    log: &MemoryLog,
    clock: impl clock::Clock + 'static,
    epoch: u64,
    runners: &[FakeRunner],
) -> Term {
    lead_with(log, clock, epoch, runners, |_| ()).await
}

pub(super) async fn lead_with(
    log: &MemoryLog,
    clock: impl clock::Clock + 'static,
    epoch: u64,
    runners: &[FakeRunner],
    change: impl FnOnce(&mut Config),
) -> Term {
    lead_on(Box::new(log.clone()), clock, epoch, runners, change).await
}

pub(super) async fn lead_on(
    storage: Box<dyn crate::storage::Storage>,
    clock: impl clock::Clock + 'static,
    epoch: u64,
    runners: &[FakeRunner],
    change: impl FnOnce(&mut Config),
) -> Term {
    let mut config = Config {
        node: "leader".parse().expect("valid"),
        fence_after: FENCE,
        drift: Duration::from_millis(500),
        heartbeat: Duration::from_secs(1),
        retention: Retention { count: 100, age: Duration::from_secs(1_000), ..Retention::default() },
        disconnect_tolerance_max: Duration::from_secs(3_600),
        ledger: None,
        archive_backlog_bytes: None,
        values: None,
        queue_tasks_max: 50,
        payload_inline_max: 64,
        priority_ageing: Duration::from_secs(60),
        priority_overtakes_max: 1,
        on_failure: crate::OnFailure { command: None, retries: 2 },
        levels: tokio::sync::watch::channel(Arc::new(Levels { cluster: 2, members: Vec::new() })).1,
        absent: tokio::sync::watch::channel(Default::default()).1,
        output: crate::LiveOutput::default(),
        guards_reboots: false,
        verified_clock: Default::default(),
        append_bytes_max: 2_048,
        clock: Arc::new(clock),
        rng_seed: 1,
        stalls: lifecycle::StallDetector::default(),
        metrics: crate::Metrics::default(),
        failpoints: failpoints::Failpoints::none(),
    };
    change(&mut config);
    let token = FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(epoch) };
    let lease = Arc::new(TestLease(AtomicBool::new(true)));
    let (members, seen) = watch::channel(members_of(runners));
    let network = Network::of(runners);
    let dispatcher = Dispatcher::assemble(config, token, lease.clone(), storage, seen, network);
    let dispatcher = dispatcher.recover(CancellationToken::new()).await.expect("recovers");
    let handle = dispatcher.handle();
    Term { dispatcher, handle, lease, members }
}

pub(super) fn task(id: u64, kind: &str) -> Submission {
    Submission { id: TaskId::from_u128(u128::from(id) << 96), spec: TaskSpec::new(kind, vec![]) }
}

pub(super) async fn submit(handle: &Handle, task: Submission) -> TaskId {
    let id = task.id;
    assert_eq!(handle.submit(vec![task]).await, Ok(vec![Submitted::Accepted { id }]));
    id
}

/// Polls for a condition while driving the runners. Time is paused, so the wait takes no real time.
pub(super) async fn until(
    handle: &Handle,
    runners: &[FakeRunner],
    id: TaskId,
    done: impl Fn(&TaskView) -> bool,
) -> TaskView {
    for _ in 0..1_000 {
        for runner in runners {
            runner.beat(handle).await;
            runner.report(handle).await;
        }
        let view = handle.show(id.to_string()).await.expect("it exists");
        if done(&view) {
            return view;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("never: {:#?}", handle.show(id.to_string()).await);
}

pub(super) fn is(state: TaskState) -> impl Fn(&TaskView) -> bool {
    move |view| view.state == state
}
