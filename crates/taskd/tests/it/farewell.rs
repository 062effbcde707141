//! Graceful shutdowns during a stream of tasks: no task waits for a node that has announced its shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::api::Submitted;
use proto::runner::NODE_STOPPED;
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use taskd::client::Client;

use crate::support::{Cluster, SOON};

/// Each of the three nodes is stopped once in each stop mode.
const STOPS: usize = 9;
const WAYS: [&str; 3] = ["kill", "drain", "leave"];
const SUBMITTERS: usize = 8;

/// Submits tasks sequentially, each after the previous one has finished. Returns their number, and every attempt that neither
/// succeeded nor was stopped with its node nor failed to start.
async fn stream(addresses: String, over: &AtomicBool) -> (usize, Vec<String>) {
    let client = Client::connect(addresses.parse().unwrap()).await.unwrap();
    let (mut count, mut odd) = (0, Vec::new());
    while !over.load(Ordering::Relaxed) {
        let submitted = client.submit_spec(TaskSpec::new("noop", vec![]), SOON).await.unwrap();
        // A submission whose response was lost with its node is retried, and finds the existing task.
        let (Submitted::Accepted { id } | Submitted::Existing { id, .. }) = submitted else {
            panic!("{submitted:?}")
        };
        let task = tokio::time::timeout(SOON, async {
            loop {
                let views = client.watch(vec![(id, u64::MAX)], Duration::from_secs(10)).await;
                if let Some(ended) =
                    views.ok().and_then(|mut views| views.pop()).filter(|it| it.state.is_final())
                {
                    return ended;
                }
            }
        });
        let Ok(task) = task.await else {
            panic!("task {id} does not end: {:?}", client.show(&id.to_string()).await);
        };
        count += 1;
        let ends = || task.attempts.iter().map(|attempt| attempt.end.clone());
        let successes = ends().flatten().filter(AttemptEnd::is_success).count();
        if (task.state, successes) != (TaskState::Succeeded, 1) {
            odd.push(format!("{task:?}"));
        }
        let expected = |end: &AttemptEnd| match end {
            AttemptEnd::Lost { reason } => {
                reason.starts_with("never started") || reason.starts_with(NODE_STOPPED)
            }
            end => end.is_success(),
        };
        odd.extend(ends().filter(|end| !end.as_ref().is_some_and(expected)).map(|end| format!("{end:?}")));
    }
    client.close().await;
    (count, odd)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: CPU-intensive"]
async fn tasks_stream_on_while_one_node_after_the_other_is_restarted() {
    // A task that waits for a fence does not finish within this test.
    let mut cluster = Cluster::prepare(3, |config| config.set("tasks.fence_after", "\"10m\"")).await;
    let way = |stop: usize| ("TASKD_TASKS__ON_STOP".to_owned(), WAYS[stop % WAYS.len()].to_owned());
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.environment.extend([way(number)]);
    }
    let mut cluster = cluster.started().await;
    let over = AtomicBool::new(false);
    let streams = (0..SUBMITTERS).map(|_| stream(cluster.addresses(), &over));
    let streams = futures::future::join_all(streams);
    let restarts = async {
        for stop in 0..STOPS {
            let node = &mut cluster.nodes[stop % 3];
            let (status, _) = node.stop().await;
            assert!(status.success(), "{}: {status}", node.id);
            // Each node uses every stop mode, starting with a different one.
            node.environment.extend([way(stop % 3 + stop / 3 + 1)]);
            node.spawn();
            cluster.healthy(3).await;
        }
        over.store(true, Ordering::Relaxed);
    };
    let (streams, ()) = tokio::join!(streams, restarts);
    let (counts, odd): (Vec<_>, Vec<_>) = streams.into_iter().unzip();
    let odd = odd.concat();
    eprintln!("{} tasks over {STOPS} stops", counts.iter().sum::<usize>());
    assert!(odd.is_empty(), "{odd:#?}");
    for node in &cluster.nodes {
        assert!(!node.log().contains("node lost"), "{} gave a node up that was stopped in order", node.id);
    }
}
