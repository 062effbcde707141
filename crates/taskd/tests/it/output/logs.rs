//! The logs of handlers while an attempt runs, after a change of leader, and in the history.

use super::*;
use crate::http::{ask_with, hear, open};
use crate::released::release::Release;
use crate::support::run_release;

const LOG: &str = "one\ntwo\n";

async fn log(caller: Caller<'_>, id: &str, query: &str) -> Answer {
    caller.get(&format!("/v1/tasks/{id}/output{query}")).await
}

/// Waits until the whole log can be read.
async fn has_log(caller: Caller<'_>, id: &str) {
    until("the log is complete", SOON, async || (log(caller, id, "").await.body == LOG).then_some(())).await;
}

/// Runs a task that writes [`LOG`].
async fn logged(node: Caller<'_>) -> Handler<'_> {
    let mut handler = Handler::start(node, node).await;
    handler.write("log", 0, LOG).await;
    handler.succeed(LOG.len(), 0).await;
    handler
}

#[tokio::test]
async fn a_log_is_followed_and_includes_the_text_that_arrives_after_the_end() {
    let cluster = start(2, |_| ()).await;
    let follower = Caller(cluster.nodes[1].http(), None);
    let mut handler = Handler::start(follower, follower).await;
    let id = &handler.id.clone();
    assert_eq!(log(follower, id, "").await.status, 404);
    let request = format!("GET /v1/tasks/{id}/output?follow=1");
    let mut following = open(follower.0, &request, &[], "").await;
    hear(&mut following, "200 OK").await;
    handler.write("log", 0, "one\n").await;
    hear(&mut following, "one\n").await;
    assert_eq!(log(follower, id, "").await.body, "one\n");

    handler.succeed(LOG.len(), 0).await;
    let (tail, ()) = tokio::join!(log(follower, id, "?tail=1"), async {
        follower.wait(id).await;
        handler.write("log", 4, "two\n").await;
    });
    assert_eq!(tail.body, "two\n");
    hear(&mut following, "two\n").await;
    let events = ask_with(follower.0, &request, &["Accept: text/event-stream"], "").await.body;
    assert!(events.contains(r#"{"text":"one\ntwo\n"}"#) && events.contains("event: end"), "{events}");
}

#[tokio::test]
async fn a_leader_archives_its_logs_when_it_hands_over_and_when_it_stops() {
    // No timer causes an upload.
    let mut cluster = start(2, |config| config.set_quoted("archive.flush_interval", "10m")).await;
    let address = cluster.nodes[0].http().to_owned();
    let node = Caller(&address, None);
    let Handler { worker, id, .. } = logged(node).await;
    let handover = cluster.cli(&["cluster", "handover", "--to", &cluster.nodes[1].id]).await;
    assert_eq!(handover.code, 0, "{handover:?}");
    has_log(node, &id).await;

    // The next log is split between both leaders, and the worker no longer has its beginning.
    node.submit(charge()).await;
    let mut handler = Handler::next(worker).await;
    handler.write("log", 0, "one\n").await;
    cluster.nodes[1].stop().await;
    handler.succeed(LOG.len(), 0).await;
    handler.write_oldest("log", 4, "two\n").await;
    has_log(node, &handler.id).await;
}

#[tokio::test]
async fn the_history_has_the_log_or_reports_why_it_is_missing() {
    let cluster = start(1, |config| purge_early(config, 0)).await;
    let node = Caller(cluster.nodes[0].http(), None);
    let Handler { mut worker, id, .. } = logged(node).await;
    is_archived(node, &id).await;
    has_log(node, &id).await;
    assert_eq!(log(node, &id, "?follow=1&tail=1").await.body, "two\n");
    assert!(cluster.cli(&["task", "logs", &id]).await.stdout.starts_with(LOG));

    for (log_bytes, reason) in [(0, "edition 0.7"), (9, "missing or incomplete")] {
        node.submit(charge()).await;
        let mut handler = Handler::next(worker).await;
        handler.succeed(log_bytes, 0).await;
        is_archived(node, &handler.id).await;
        let response = log(node, &handler.id, "?follow=1").await;
        assert!(response.status == 404 && response.body.contains(reason), "{response:?}");
        worker = handler.worker;
    }
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn the_previous_release_reads_an_archive_with_logs() {
    let Some(program) = Release::previous().program_or_skip() else { return };
    let mut writer = start(1, |config| purge_early(config, 0)).await;
    let node = Caller(writer.nodes[0].http(), None);
    let id = logged(node).await.id;
    is_archived(node, &id).await;
    let cluster_id = node.get("/v1/me").await.json()["cluster"].as_str().unwrap().to_owned();
    writer.nodes[0].stop().await;

    // A cluster that has enabled logs cannot be rolled back in place, so a new one adopts its archive.
    let mut reader = Cluster::embedded(|config| {
        config.set_quoted("archive.url", writer.nodes[0].data_dir.with_file_name("archive"));
        config.set_quoted("archive.flush_interval", "100ms");
    });
    reader.nodes[0].program.clone_from(&program);
    let reader = reader.started().await;
    let address = &reader.nodes[0].address;
    let run = async |args: &[&str]| run_release(&program, &[args, &["--addr", address]].concat()).await;
    until("the archive is adopted", SOON, async || {
        (run(&["archive", "adopt", &cluster_id, "--yes"]).await.code == 0).then_some(())
    })
    .await;
    let status = until("the archive is indexed", SOON, async || {
        let status = run(&["archive", "status", "-o", "json"]).await.json();
        (status["records"] == 1 && status["unindexed_files"] == 0).then_some(status)
    })
    .await;
    assert_eq!(status["corrupt_files"], json!([]));
    assert_eq!(run(&["task", "show", &id, "-o", "json"]).await.json()["state"], "succeeded");
}
