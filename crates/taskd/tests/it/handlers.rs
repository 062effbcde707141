//! Typed handlers and leader services, with a node in this process.

mod connection_file;
mod crashes;
mod failed_stop;
mod fake_node;
mod identity;
mod link;
mod output;
mod production;
mod stop;
mod values;

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use harness::until;
use proto::operate::{NodeState, OperateOrder};
use serde::{Deserialize, Serialize};
use taskd::worker::{Client, Context, ErrorKind, Handle, Kind, TaskState, Worker};
use taskd::{Builder, Config, Leadership, Node, NodeHandle};
use tokio::task::JoinSet;

use crate::encryption::{bundle, now_ms};
use crate::support::Cluster;

const SOON: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Double {
    value: u32,
}

impl Kind for Double {
    const NAME: &str = "double";
    type Output = u32;
}

/// An earlier version of [`Double`].
#[derive(Serialize, Deserialize)]
struct OldDouble {
    value: u8,
}

impl Kind for OldDouble {
    const NAME: &str = "double";
    type Output = u32;
}

async fn double(_: Context, request: Double) -> Result<u32, Box<dyn Error + Send + Sync>> {
    Ok(request.value.checked_mul(2).ok_or("overflow")?)
}

/// Waits for its cancellation, unless it has a checkpoint.
#[derive(Serialize, Deserialize)]
struct Resume;

impl Kind for Resume {
    const NAME: &str = "resume";
    type Output = u32;
}

async fn resume(context: Context, _: Resume) -> anyhow::Result<u32> {
    if let Some(checkpoint) = context.last_checkpoint()? {
        return Ok(checkpoint);
    }
    context.progress(50, "waiting");
    context.cancelled().await;
    context.checkpoint(&7)?;
    context.check()?;
    Ok(0)
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.unwrap()
}

async fn start(dir: &Path, register: impl FnOnce(Builder) -> Builder) -> (NodeHandle, Client) {
    // A task that waits for a lease to expire fails its test.
    start_with(dir, 4 * SOON, register).await
}

async fn start_with(
    dir: &Path,
    lease: Duration,
    register: impl FnOnce(Builder) -> Builder,
) -> (NodeHandle, Client) {
    let mut config = Config::embedded("n1".parse().unwrap());
    config.node.data_dir = dir.to_owned();
    config.node.listen = "127.0.0.1:0".parse().unwrap();
    config.coordination.embedded_listen = "127.0.0.1:0".parse().unwrap();
    config.tasks.fence_after = lease;
    config.tasks.heartbeat = config.tasks.heartbeat.min(lease / 10);
    config.stop.deadline = Duration::from_secs(10);
    let mut node = register(Node::builder(config)).start().await.unwrap();
    soon(node.ready()).await;
    let client = Client::new(node.address()).unwrap();
    (node, client)
}

/// Returns a builder that runs a node of `cluster` in this process.
fn embed(cluster: &Cluster, id: &str) -> Builder {
    let file = cluster.node(id).config_path();
    let mut config = taskd::config::load(Some(file), &Default::default()).unwrap();
    config.exec.allow = false;
    Node::builder(config)
}

async fn running(client: &Client) -> Handle<Resume> {
    let task = client.enqueue(&Resume).await.unwrap();
    until("the progress", SOON, async || task.status().await.unwrap().progress).await;
    task
}

#[tokio::test]
async fn a_handler_runs_without_a_cluster() {
    assert_eq!(resume(Context::for_test().with_checkpoint(&3), Resume).await.unwrap(), 3);
    let token = taskd::worker::CancellationToken::new();
    token.cancel();
    let context = Context::for_test().with_cancellation(token);
    assert!(resume(context.clone(), Resume).await.is_err());
    assert_eq!(context.last_checkpoint(), Ok(Some(7)));
}

#[tokio::test]
async fn a_handler_receives_the_nominal_time_of_its_schedule() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, mut times) = tokio::sync::mpsc::channel(1);
    let report = move |context: Context, _: Resume| {
        let _ = sender.try_send(context.nominal_time().cloned());
        async { anyhow::Ok(0) }
    };
    let (node, _) = start(dir.path(), |node| node.handler(report)).await;
    let mut task = proto::task::TaskSpec::new(Resume::NAME, br#"{"args":[]}"#.to_vec());
    task.rules.get_or_insert_default().worker = true;
    let mut spec = Box::new(proto::schedule::ScheduleSpec::new("* * * * * *", task));
    spec.zone = "Asia/Tokyo".to_owned();
    let (name, id) = ("report".parse().unwrap(), proto::ScheduleId::from_u128(1));
    let add = proto::schedule::ScheduleOrder::Add { name, id, spec, replace: false };
    let admin = taskd::client::Client::new(node.address().parse().unwrap());
    admin.schedule_order(add).await.unwrap();
    let nominal = soon(times.recv()).await.unwrap().unwrap();
    assert_eq!((&*nominal.zone, nominal.date()), ("Asia/Tokyo", &nominal.local_time[..10]));
    node.stop().await;
}

#[tokio::test]
async fn more_handles_wait_than_a_connection_has_requests() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, client) = start(dir.path(), |node| node).await;
    let requests: Vec<_> = (0..1_500).map(|value| Double { value }).collect();
    let mut waits = JoinSet::new();
    for (value, task) in (0..).zip(client.enqueue_all(&requests).await.unwrap()) {
        waits.spawn(async move { assert_eq!(task.unwrap().result().await.unwrap(), 2 * value) });
    }
    let failing = client.enqueue(&Double { value: u32::MAX }).await.unwrap();
    let worker = Worker::new(client.clone()).concurrency(500).handler(double).start().await.unwrap();
    soon(waits.join_all()).await;
    let error = soon(failing.result()).await.unwrap_err();
    let failed = error.failed_task().unwrap();
    assert_eq!((failed.state, failed.message.as_str()), (TaskState::Failed, "overflow"));
    let unknown = client.task::<Double>(taskd::client::draw_id());
    assert_eq!(soon(unknown.result()).await.unwrap_err().kind(), ErrorKind::NotFound);

    let report = tokio::select! {
        report = node.stopped() => panic!("{report:?}"),
        stopped = worker.drain().stop() => {
            stopped.into_result().unwrap();
            node.stop().await
        }
    };
    assert!(report.is_clean(), "{report:?}");
}

#[tokio::test]
async fn new_arguments_wait_for_a_new_worker_without_retries() {
    let dir = tempfile::tempdir().unwrap();
    let old = |_, _: OldDouble| async { anyhow::Ok(0) };
    let (node, client) = start(dir.path(), |node| node.handler(old)).await;
    let task = client.enqueue(&Double { value: 1_000 }).await.unwrap();
    let admin = taskd::client::Client::new(node.address().parse().unwrap());
    until("the reason", SOON, async || {
        format!("{:?}", admin.task(task.id()).why().await.unwrap()).contains("argument `value`").then_some(())
    })
    .await;
    let twice = Worker::new(client.clone()).handler(old).handler(double).start().await;
    assert_eq!(twice.unwrap_err().to_string(), "the kind double has more than one handler");
    let _worker = Worker::new(client).handler(double).start().await.unwrap();
    assert_eq!(soon(task.result()).await.unwrap(), 2_000);
    node.stop().await;
}

#[tokio::test]
async fn an_attempt_resumes_immediately_after_the_only_node_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node.handler(resume)).await;
    let id = running(&client).await.id();
    let report = node.stop().await;
    assert!(report.is_clean(), "{report:?}");
    let (node, client) = start(dir.path(), |node| node.handler(resume)).await;
    assert_eq!(soon(client.task::<Resume>(id).result()).await.unwrap(), 7);
    node.stop().await;
}

#[tokio::test]
async fn the_drain_of_a_node_includes_its_handlers() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node.handler(resume)).await;
    let admin = taskd::client::Client::new(node.address().parse().unwrap());
    let n1 = || "n1".parse().unwrap();
    let drain = |deadline_in_ms| OperateOrder::Drain {
        node: n1(),
        deadline_in_ms,
        absent: false,
        said: Default::default(),
    };
    let task = running(&client).await;
    let view = admin.operate(drain(None)).await.unwrap().now.nodes.remove(0);
    assert_eq!((view.state, view.attempts), (NodeState::Draining, 1));

    admin.operate(drain(Some(100))).await.unwrap();
    let is_drained = async || admin.operations().await.unwrap().nodes[0].state == NodeState::Drained;
    until("the drain", SOON, async || is_drained().await.then_some(())).await;
    assert!(tokio::time::timeout(Duration::from_secs(2), task.result()).await.is_err());

    admin.operate(OperateOrder::Undrain { node: n1() }).await.unwrap();
    assert_eq!(soon(task.result()).await.unwrap(), 7);
    node.stop().await;
}

#[tokio::test]
async fn a_leader_service_is_restarted_only_after_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let counters = Arc::new([const { AtomicU32::new(0) }; 3]);
    let shared = Arc::clone(&counters);
    let flaky = move |leadership: Leadership| {
        let counters = Arc::clone(&shared);
        async move {
            let [starts, stops, _] = &*counters;
            match starts.fetch_add(1, SeqCst) {
                0 => anyhow::bail!("an error"),
                1 => panic!("a bug"),
                _ => leadership.cancelled().await,
            }
            stops.fetch_add(1, SeqCst);
            Ok(())
        }
    };
    let shared = Arc::clone(&counters);
    let once = move |_| {
        shared[2].fetch_add(1, SeqCst);
        async { anyhow::Ok(()) }
    };
    let (node, _) = start(dir.path(), |node| node.while_leader(flaky).while_leader(once)).await;
    let [starts, stops, completions] = &*counters;
    until("the third start", SOON, async || (starts.load(SeqCst) >= 3).then_some(())).await;
    let report = node.stop().await;
    assert!(report.is_clean(), "{report:?}");
    assert_eq!((stops.load(SeqCst), completions.load(SeqCst)), (starts.load(SeqCst) - 2, 1));
}

#[tokio::test]
async fn the_handlers_of_an_excluded_node_get_no_task() {
    let dir = tempfile::tempdir().unwrap();
    let ca = certificates::Authority::new(now_ms()).unwrap();
    let rules = dir.path().join("access.toml");
    std::fs::write(&rules, "operator = [\"user:*\"]\ndenied = [\"cert:n2\"]\n").unwrap();
    let mut cluster = Cluster::prepare(2, |config| {
        config.set("tls.cert", &format!("{:?}", bundle(dir.path(), &ca, &config.id)));
        config.set("tls.peers", "\"accept\"");
        config.set("access.file", &format!("{rules:?}"));
    })
    .await;
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    let client = Client::new(&cluster.node("n1").address).unwrap();
    let task = client.enqueue(&Double { value: 2 }).await.unwrap();
    let node = embed(&cluster, "n2").handler(double).start().await.unwrap();
    let is_listed = async || cluster.cli(&["worker", "list"]).await.stdout.contains("n2-").then_some(());
    until("the worker reaches the leader", SOON, is_listed).await;
    assert!(tokio::time::timeout(Duration::from_secs(3), task.result()).await.is_err());

    std::fs::write(&rules, "operator = [\"user:*\"]\n").unwrap();
    cluster.node("n1").signal(nix::sys::signal::Signal::SIGHUP);
    assert_eq!(soon(task.result()).await.unwrap(), 4);
    node.stop().await;
}
