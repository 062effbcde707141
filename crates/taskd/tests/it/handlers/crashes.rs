//! A worker process that a handler aborts, and workers that disconnect during a long poll.

use std::process::Stdio;
use std::time::Duration;

use harness::until;
use serde::{Deserialize, Serialize};
use taskd::worker::{Client, Context, Kind, TaskState, Worker};
use tokio::process::Command;

use super::link::Link;
use super::{Double, SOON, double, soon, start, start_with};

/// The node's address. If it is set, the test's process is the worker.
const ADDRESS: &str = "TEST_WORKER_ADDRESS";

#[derive(Serialize, Deserialize)]
enum Job {
    /// Runs for as long as its process in the first attempt, and then returns its remaining retries.
    Healthy,
    Crash,
}

impl Kind for Job {
    const NAME: &str = "job";
    type Output = u32;

    fn options(&self, task: taskd::worker::Task) -> taskd::worker::Task {
        task.retries(1)
    }
}

async fn job(context: Context, job: Job) -> anyhow::Result<u32> {
    match job {
        // The effect of `panic = "abort"`, without a core dump.
        Job::Crash => nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL)?,
        Job::Healthy if context.attempt() == 1 => context.cancelled().await,
        Job::Healthy => {}
    }
    Ok(context.retries_left())
}

/// Runs the calling test as a worker, and restarts it whenever it exits.
async fn supervise(address: &str) {
    let test = std::thread::current().name().unwrap().to_owned();
    loop {
        let mut worker = Command::new(std::env::current_exe().unwrap());
        worker.args(["--exact", &test]).env(ADDRESS, address).stdout(Stdio::null()).kill_on_drop(true);
        worker.status().await.unwrap();
    }
}

#[tokio::test]
async fn only_the_crashing_task_uses_up_retries() {
    if let Ok(address) = std::env::var(ADDRESS) {
        return Worker::new(Client::new(&address).unwrap()).concurrency(8).handler(job).run().await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start_with(dir.path(), Duration::from_secs(3), |node| node).await;
    let jobs = [Job::Healthy, Job::Healthy, Job::Crash, Job::Healthy];
    let mut tasks: Vec<_> = client.enqueue_all(&jobs).await.unwrap().into_iter().flatten().collect();
    let crashing = tasks.remove(2);
    let check = async {
        let error = crashing.result().await.unwrap_err();
        assert_eq!(error.failed_task().unwrap().state, TaskState::Dead);
        for task in tasks {
            assert_eq!(task.result().await.unwrap(), 1);
        }
    };
    tokio::select! {
        () = supervise(node.address()) => {}
        checked = tokio::time::timeout(3 * SOON, check) => checked.unwrap(),
    }
    node.stop().await;
}

#[tokio::test]
async fn the_long_poll_of_a_killed_worker_gets_no_task() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let link = Link::start(node.address(), usize::MAX).await;
    let killed = Worker::new(Client::new(&link.address).unwrap()).handler(double).start().await.unwrap();
    let admin = taskd::client::Client::new(node.address().parse().unwrap());
    let has_slots = async || {
        let list = client::workers::list(&admin).await.unwrap();
        list.workers.iter().any(|worker| worker.slots > 0).then_some(())
    };
    until("the long poll", SOON, has_slots).await;
    // Like the exit of a process, this closes the connections without cancelling their requests.
    link.close().await;
    drop(killed);
    // Nothing shows the end of a poll. Without the disconnect, it would last for a second.
    tokio::time::sleep(Duration::from_millis(400)).await;
    let task = client.enqueue(&Double { value: 2 }).await.unwrap();
    let _worker = Worker::new(client).handler(double).start().await.unwrap();
    assert_eq!(soon(task.result()).await.unwrap(), 4);
    node.stop().await;
}
