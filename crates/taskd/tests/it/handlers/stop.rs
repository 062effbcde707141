//! The attempts that are running when an embedded node stops.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use failpoints::Failpoints;
use harness::until;
use serde::{Deserialize, Serialize};
use taskd::Leadership;
use taskd::service::{self, Service, TaskError};
use taskd::worker::{Client, Context, Kind, Worker};
use tokio::sync::Semaphore;

use super::{Double, SOON, embed, soon, start};
use crate::support::Cluster;

/// Returns the number of its attempt, and a text.
#[derive(Serialize, Deserialize)]
enum Work {
    /// Returns a text of this length when the stop begins.
    Early(usize),
    /// Returns after its cancellation.
    Late,
}

impl Kind for Work {
    const NAME: &str = "work";
    type Output = (u32, String);
}

async fn work(stopping: Arc<Semaphore>, context: Context, work: Work) -> anyhow::Result<(u32, String)> {
    context.progress(1, "started");
    let mut text = String::new();
    match work {
        _ if context.attempt() > 1 => {}
        Work::Early(bytes) => {
            drop(stopping.acquire().await);
            text = "x".repeat(bytes);
        }
        Work::Late => context.cancelled().await,
    }
    Ok((context.attempt(), text))
}

#[tokio::test]
async fn a_stop_repeats_only_the_attempts_that_return_after_their_cancellation() {
    let dir = tempfile::tempdir().unwrap();
    let stopping = Arc::new(Semaphore::new(0));
    let register = |node: taskd::Builder| node.handler_with(Arc::clone(&stopping), work);
    for rows in [&[(Work::Early(1), 1), (Work::Late, 2)], &[(Work::Early(200_000), 1), (Work::Early(1), 1)]] {
        stopping.forget_permits(usize::MAX);
        let (node, client) = start(dir.path(), register).await;
        let mut expected = Vec::new();
        for (work, attempts) in rows {
            let task = client.enqueue(work).await.unwrap();
            until("the start", SOON, async || task.status().await.unwrap().progress).await;
            expected.push((task.id(), *attempts));
        }
        let (report, ()) = tokio::join!(biased; node.stop(), async { stopping.add_permits(1) });
        assert!(report.is_clean(), "{report:?}");
        let (node, client) = start(dir.path(), register).await;
        for (id, attempts) in expected {
            assert_eq!(soon(client.task::<Work>(id).result()).await.unwrap().0, attempts);
        }
        node.stop().await;
    }
}

/// The payload and the checkpoint of an attempt.
type Start = (bool, Option<u32>);

/// Records the payload and the checkpoint of each attempt. With the payload `true`, the first attempt returns
/// after its cancellation.
#[derive(Clone, Default)]
struct Quiet {
    attempts: Arc<Mutex<Vec<Start>>>,
    proceed: taskd::worker::CancellationToken,
}

impl Service for Quiet {
    type Payload = bool;
    type Output = ();

    async fn run(&self, context: service::Context, is_late: bool) -> Result<(), TaskError> {
        let checkpoint = context.last_checkpoint()?;
        self.attempts.lock().unwrap().push((is_late, checkpoint));
        self.proceed.cancelled().await;
        if is_late && context.attempt() == 1 {
            context.cancelled().await;
            context.checkpoint(&7)?;
        }
        Ok(())
    }
}

#[tokio::test]
async fn the_outcomes_of_services_survive_the_stop_of_the_last_leader() {
    let dir = tempfile::tempdir().unwrap();
    let quiet = Quiet::default();
    let slow_disk = Failpoints::parse("hold:dispatcher.stop=2s").unwrap();
    let (node, _) =
        start(dir.path(), |node| node.service("quiet", quiet.clone()).failpoints(slow_disk)).await;
    let client = taskd::client::Client::new(node.address().parse().unwrap());
    let mut ids = Vec::new();
    for is_late in [false, true] {
        let task = taskd::client::Task::new("quiet", &is_late).unwrap().retries(1);
        ids.push(client.submit(task).await.unwrap().id());
    }
    until("the starts", SOON, async || (quiet.attempts.lock().unwrap().len() == 2).then_some(())).await;
    let proceed = async {
        let is_served = async || {
            let status = tokio::time::timeout(Duration::from_millis(300), client.task(ids[0]).status()).await;
            matches!(status, Ok(Ok(_)))
        };
        until("the stop of the dispatcher", SOON, async || (!is_served().await).then_some(())).await;
        quiet.proceed.cancel();
    };
    tokio::join!(node.stop(), proceed);

    let (node, _) = start(dir.path(), |node| node.service("quiet", quiet.clone())).await;
    let client = taskd::client::Client::new(node.address().parse().unwrap());
    for id in ids {
        assert_eq!(soon(client.task(id).wait()).await.unwrap().state, taskd::worker::TaskState::Succeeded);
    }
    assert_eq!(quiet.attempts.lock().unwrap()[2..], [(true, Some(7))]);
    node.stop().await;
}

#[tokio::test]
async fn a_stop_ends_the_worker_and_the_children_of_a_leader_service() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, mut children) = tokio::sync::mpsc::channel(1);
    let lead = move |leadership: Leadership| {
        let sender = sender.clone();
        async move {
            let process = leadership.command("sleep")?.arg("100").spawn()?;
            sender.send((process, leadership.spawn(std::future::pending::<()>()))).await?;
            leadership.cancelled().await;
            anyhow::Ok(())
        }
    };
    let mut monitor = None;
    let (node, client) = start(dir.path(), |node| {
        monitor = Some(node.worker_monitor());
        node.handler(super::double).while_leader(lead)
    })
    .await;
    let monitor = monitor.unwrap();
    soon(client.enqueue(&Double { value: 1 }).await.unwrap().result()).await.unwrap();
    assert!(monitor.status().is_healthy());
    let (mut process, spawned) = soon(children.recv()).await.unwrap();
    assert!(node.stop().await.is_clean());
    assert_eq!(process.try_wait().unwrap().unwrap().code(), None);
    assert!(spawned.await.is_err());
    let status = monitor.status();
    assert_eq!((status.connected, status.succeeded, status.unreported), (false, 1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_node_repeats_no_attempt_that_has_returned() {
    for embedded_leads in [false, true] {
        let mut cluster = Cluster::prepare(2, |config| {
            config.set("node.slots", "300");
            // A node that stops while there is no leader cannot report its results. On a slow machine, this
            // load would otherwise cost the leader its lease, or outlast the stop.
            config.set_quoted("coordination.session_timeout", "10s");
            config.set_quoted("stop.deadline", "20s");
        })
        .await;
        let returned = Arc::new(Mutex::new(Vec::new()));
        let count = |returned: Arc<Mutex<Vec<u32>>>, context: Context, Double { value }| async move {
            tokio::time::sleep(Duration::from_millis(u64::from(value % 50))).await;
            context.check()?;
            returned.lock().unwrap().push(value);
            anyhow::Ok(context.attempt())
        };
        if !embedded_leads {
            cluster.node_mut("n1").spawn();
            cluster.healthy(1).await;
        }
        let mut node =
            embed(&cluster, "n2").handler_with(Arc::clone(&returned), count).start().await.unwrap();
        soon(node.ready()).await;
        if embedded_leads {
            cluster.node_mut("n1").spawn();
        }
        cluster.healthy(2).await;
        let client = Client::new(&cluster.node("n1").address).unwrap();
        let requests: Vec<_> = (0..1_000).map(|value| Double { value }).collect();
        let stop = async {
            until("the first results", SOON, async || (returned.lock().unwrap().len() > 100).then_some(()))
                .await;
            node.stop().await
        };
        let (tasks, _) = tokio::join!(client.enqueue_all(&requests), stop);
        let worker = Worker::new(client).concurrency(300).handler_with(Arc::clone(&returned), count);
        let _worker = worker.start().await.unwrap();
        for task in tasks.unwrap() {
            soon(task.unwrap().result()).await.unwrap();
        }
        assert_eq!(returned.lock().unwrap().len(), requests.len());
    }
}
