//! The attempts that are running when an embedded node stops.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::until;
use serde::{Deserialize, Serialize};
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

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_node_repeats_no_attempt_that_has_returned() {
    for embedded_leads in [false, true] {
        let mut cluster = Cluster::prepare(2, |config| config.set("node.slots", "300")).await;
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
