//! Large arguments and results of Rust programs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use harness::until;
use proto::value::{MARKER, Reference, VALUE_BYTES_MAX};
use proto::{PAYLOAD_BYTES_MAX, TaskId};
use serde::{Deserialize, Serialize};
use taskd::client::Task;
use taskd::worker::{Client, Context, ErrorKind, Kind, TaskState, Worker};
use tokio::sync::Semaphore;

use super::{Double, SOON, double, soon, start};
use crate::released::release::Release;
use crate::support::Cluster;
use crate::support::node::TASKD;

mod leader_change;

/// Returns its text the given number of times.
#[derive(Serialize, Deserialize)]
struct Repeat(String, usize);

impl Kind for Repeat {
    const NAME: &str = "repeat";
    type Output = String;
}

async fn repeat(_: Context, Repeat(text, times): Repeat) -> anyhow::Result<String> {
    Ok(text.repeat(times))
}

/// Returns a text of at least this size in which no two parts are equal.
fn document(bytes: usize) -> String {
    let mut text = String::new();
    while text.len() < bytes {
        text += &format!("{}{}", text.len(), "é".repeat(500));
    }
    text
}

fn general_client(address: &str) -> taskd::client::Client {
    taskd::client::Client::new(address.parse().unwrap())
}

/// Returns the file with the first part of a value.
fn first_part(archive: &Path, reference: impl AsRef<[u8]>) -> PathBuf {
    let id = Reference::parse(reference).unwrap().id;
    let random = format!("{:032x}", id.random);
    archive.join(format!("{}/values/{}/{random}-{}.0", id.cluster, &random[..2], id.epoch))
}

/// Waits until the explanation of a task's state contains `text`.
async fn explained(address: &str, task: TaskId, text: &str) {
    let client = general_client(address);
    let why = async || format!("{:?}", client.task(task).why().await.unwrap());
    until(text, SOON, async || why().await.contains(text).then_some(())).await;
}

#[tokio::test]
async fn large_values_pass_between_clients_and_workers() {
    /// Receives the arguments of a failed task.
    #[derive(Serialize, Deserialize)]
    struct Report(String, usize);

    impl Kind for Report {
        const NAME: &str = "report";
        type Output = ();
    }

    let dir = tempfile::tempdir().unwrap();
    let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let report = move |context: Context, Report(text, _)| {
        sender.send((context.failed_task().unwrap().id, text)).unwrap();
        async { anyhow::Ok(()) }
    };
    let checked = async |context, request: Repeat| {
        anyhow::ensure!(request.1 > 0, "nothing to repeat");
        repeat(context, request).await
    };
    let (node, client) = start(dir.path(), |node| node.handler(checked).handler(report)).await;
    let text = document(PAYLOAD_BYTES_MAX);
    let first = client.enqueue(&Repeat(text.clone(), 9)).await.unwrap();
    assert!(soon(first.result()).await.unwrap() == text.repeat(9));

    // The general client submits a task that has a large payload and a large input.
    let general = general_client(node.address());
    let payload = serde_json::json!({ "args": [1], "pass": "result", "headers": { "padding": text } });
    let dependent = Task::new(Repeat::NAME, &payload).unwrap().worker(true).after(first.id());
    let dependent = general.submit(dependent).await.unwrap();
    soon(dependent.wait()).await.unwrap();
    assert!(dependent.result::<String>().await.unwrap() == text.repeat(9));
    assert!(dependent.status().await.unwrap().result.unwrap().starts_with(MARKER));

    let failing = Repeat(text.clone(), 0);
    let failing = client.enqueue_with(&failing, |task| task.on_failure_kind(Report::NAME)).await.unwrap();
    assert!(soon(reports.recv()).await.unwrap() == (failing.id(), text));
    assert!(node.stop().await.is_clean());
}

#[tokio::test]
async fn small_results_are_uploaded_if_they_exceed_the_inputs_of_a_dependent() {
    #[derive(Serialize, Deserialize)]
    struct Total(Vec<String>);

    impl Kind for Total {
        const NAME: &str = "total";
        type Output = usize;
    }

    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let parts = client.enqueue_all(&[(); 16].map(|()| Repeat("x".to_owned(), 250_000))).await.unwrap();
    let task = Task::new(Total::NAME, &serde_json::json!({ "pass": "results" })).unwrap().worker(true);
    let task = parts.into_iter().fold(task, |task, part| task.after(part.unwrap().id()));
    let id = general_client(node.address()).submit(task).await.unwrap().id();
    let total = async |_, Total(texts)| anyhow::Ok(texts.iter().map(String::len).sum());
    let _worker = Worker::new(client.clone()).handler(repeat).handler(total).start().await.unwrap();
    assert_eq!(soon(client.task::<Total>(id).result()).await.unwrap(), 4_000_000);
    node.stop().await;
}

#[tokio::test]
#[ignore = "long: encodes and parses 32 MiB of JSON several times"]
async fn values_are_limited_to_32_mib() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let _worker = Worker::new(client.clone()).handler(repeat).start().await.unwrap();
    let limit = VALUE_BYTES_MAX as usize;
    let text = "x".repeat(limit - r#"{"args":["",1]}"#.len());
    let requests = [
        Repeat(text.clone(), 1),
        Repeat(format!("{text}x"), 1),
        Repeat("x".to_owned(), limit - 2),
        Repeat("x".to_owned(), limit - 1),
    ];
    let tasks = client.enqueue_all(&requests).await.unwrap();
    let [largest_payload, payload_above, largest_result, result_above] = tasks.try_into().unwrap();
    assert!(soon(largest_payload.unwrap().result()).await.unwrap() == text);
    assert_eq!(soon(largest_result.unwrap().result()).await.unwrap().len(), limit - 2);
    for (error, kind) in [
        (payload_above.unwrap_err(), ErrorKind::Invalid),
        (soon(result_above.unwrap().result()).await.unwrap_err(), ErrorKind::TaskFailed),
    ] {
        assert_eq!(error.kind(), kind);
        assert!(error.to_string().contains("33554433 bytes, maximum 33554432"), "{error}");
    }
    node.stop().await;
}

#[tokio::test]
async fn without_storage_the_errors_name_the_setting() {
    let cluster = Cluster::embedded(|config| config.set_quoted("archive.url", "")).started().await;
    let client = Client::new(&cluster.addresses()).unwrap();
    let _worker = Worker::new(client.clone()).handler(repeat).start().await.unwrap();
    let rejected = client.enqueue(&Repeat(document(PAYLOAD_BYTES_MAX), 1)).await.unwrap_err();
    let large = Repeat("x".to_owned(), PAYLOAD_BYTES_MAX);
    let task = client.enqueue_with(&large, |task| task.retries(5)).await.unwrap();
    let failed = soon(task.result()).await.unwrap_err();
    for (error, kind) in [(rejected, ErrorKind::Invalid), (failed, ErrorKind::TaskFailed)] {
        assert_eq!(error.kind(), kind);
        assert!(error.to_string().contains("archive.url"), "{error}");
    }
    assert_eq!(task.status().await.unwrap().attempts.len(), 1);
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn before_an_upgrade_is_finished_the_errors_name_the_next_step() {
    let release = Release::all().into_iter().find(|release| release.level() == 6).unwrap();
    let Some(old) = release.program_or_skip() else { return };
    let mut cluster = Cluster::embedded(|_| ());
    for (program, hint) in [(old, "requires taskd 0.7.0"), (TASKD.into(), "finish-upgrade")] {
        cluster.node_mut("n1").program = program;
        cluster = cluster.started().await;
        let client = Client::new(&cluster.addresses()).unwrap();
        let worker = Worker::new(client.clone()).handler(repeat).start().await.unwrap();
        let requests =
            [(document(PAYLOAD_BYTES_MAX), 1), ("x".to_owned(), PAYLOAD_BYTES_MAX), ("x".to_owned(), 2)];
        let tasks = client.enqueue_all(&requests.map(|(text, times)| Repeat(text, times))).await.unwrap();
        let [large_payload, large_result, small] = tasks.try_into().unwrap();
        for error in [large_payload.unwrap_err(), soon(large_result.unwrap().result()).await.unwrap_err()] {
            assert!(error.to_string().contains(hint), "{error}");
        }
        assert_eq!(soon(small.unwrap().result()).await.unwrap(), "xx");
        worker.drain().stop().await.into_result().unwrap();
        assert!(cluster.node_mut("n1").stop().await.0.success());
    }
}

#[tokio::test]
async fn a_lost_value_is_reported_and_reaches_no_handler() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let (node, client) = start(dir.path(), |node| node).await;
    let request = Repeat(document(PAYLOAD_BYTES_MAX), 1);
    let enqueue = async || client.enqueue_with(&request, |task| task.retries(5)).await.unwrap();
    let [missing, corrupt, intact] = [enqueue().await, enqueue().await, enqueue().await];
    fs::remove_file(first_part(&archive, missing.status().await.unwrap().spec.payload)).unwrap();
    let file = first_part(&archive, corrupt.status().await.unwrap().spec.payload);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace('1', "2")).unwrap();

    let _worker = Worker::new(client.clone()).handler(repeat).start().await.unwrap();
    for (task, cause) in [(missing, "missing"), (corrupt, "corrupt")] {
        let error = soon(task.result()).await.unwrap_err();
        let failed = error.failed_task().unwrap();
        assert!(failed.message.contains(cause) && !failed.message.contains(MARKER), "{error}");
        assert_eq!((failed.state, task.status().await.unwrap().attempts.len()), (TaskState::Failed, 1));
    }
    assert!(soon(intact.result()).await.unwrap() == request.0);
    fs::remove_file(first_part(&archive, intact.status().await.unwrap().result.unwrap())).unwrap();
    assert_eq!(soon(intact.result()).await.unwrap_err().kind(), ErrorKind::NotFound);
    node.stop().await;
}

#[tokio::test]
async fn a_storage_outage_uses_no_retry_and_delays_no_small_task() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let unmounted = dir.path().join("unmounted");
    let (node, client) = start(dir.path(), |node| node).await;
    let text = document(PAYLOAD_BYTES_MAX);
    let large_payload = client.enqueue(&Repeat(text.clone(), 0)).await.unwrap();
    fs::rename(&archive, &unmounted).unwrap();
    fs::write(&archive, "").unwrap();

    let runs = Arc::new(Semaphore::new(0));
    let counted = async |runs: Arc<Semaphore>, context, request| {
        runs.add_permits(1);
        repeat(context, request).await
    };
    let worker = Worker::new(client.clone()).concurrency(1).handler_with(Arc::clone(&runs), counted);
    let _worker = worker.handler(double).start().await.unwrap();
    explained(node.address(), large_payload.id(), "cannot download the arguments").await;
    let large_result = client.enqueue(&Repeat("x".to_owned(), PAYLOAD_BYTES_MAX)).await.unwrap();
    soon(runs.acquire()).await.unwrap().forget();
    let small = client.enqueue(&Double { value: 2 }).await.unwrap();
    assert_eq!(soon(small.result()).await.unwrap(), 4);
    assert_eq!(large_result.status().await.unwrap().state, TaskState::Running);
    let impatient = |task: Task| task.submit_within(std::time::Duration::from_millis(200));
    let rejected = client.enqueue_with(&Repeat(text, 1), impatient).await.unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::Unavailable, "{rejected}");

    fs::remove_file(&archive).unwrap();
    fs::rename(&unmounted, &archive).unwrap();
    // Neither task has a retry.
    assert_eq!(soon(large_result.result()).await.unwrap().len(), PAYLOAD_BYTES_MAX);
    assert_eq!(soon(large_payload.result()).await.unwrap(), "");
    assert_eq!(runs.available_permits(), 1, "each handler has run once");
    node.stop().await;
}
