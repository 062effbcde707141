//! The rights of writers and readers.

use super::*;
use crate::http::workers::token;

const JOBS: &str = "[job.bill.step.charge]\nkind = \"shop.charge\"\n";

#[tokio::test]
async fn only_the_worker_writes_and_only_callers_that_may_read_the_output_read() {
    let dir = tempfile::tempdir().unwrap();
    let grants: [&[&str]; 8] = [
        &["ops"],
        &["reader"],
        &["app", "--submit", "shop.*"],
        &["other", "--submit", "shop.*"],
        &["work", "--work", "shop.*"],
        &["rival", "--work", "shop.*"],
        &["viewer", "--view", "bill"],
        &["starter", "--run", "bill"],
    ];
    let tokens = futures::future::join_all(grants.map(token)).await;
    let entries: String = tokens.iter().map(|(_, entry)| entry.as_str()).collect();
    let file = dir.path().join("access.toml");
    std::fs::write(&file, format!("operator = ['user:*', 'token:ops']\nreader = 'token:reader'\n{entries}"))
        .unwrap();
    let cluster = start(2, |config| {
        config.set_quoted("access.file", &file);
        purge_early(config, 0);
    })
    .await;
    let [ops, reader, app, other, work, rival, viewer, starter] =
        std::array::from_fn(|index| Caller(cluster.nodes[1].http(), Some(&tokens[index].0)));
    let first_event = async |caller, id: &str| Reader::new(caller, id).next().await.remove(0);

    let mut handler = Handler::start(app, work).await;
    assert_eq!(handler.send(app, "stream", 0, "forged").await.status, 403);
    assert_eq!(handler.send(rival, "stream", 0, "forged").await.json(), json!({ "next": [null] }));
    assert_eq!(handler.write("stream", 0, "text").await, 4);
    assert_eq!(work.ask("POST /v1/streams/read", json!({ "readers": [] })).await.status, 403);
    for is_purged in [false, true] {
        if is_purged {
            // The leader retains a task for a while after it was read, so this one has no readers yet.
            handler.succeed(0, 4).await;
            app.submit(charge()).await;
            handler = Handler::next(handler.worker).await;
            handler.succeed(0, 4).await;
            is_archived(ops, &handler.id).await;
        }
        let id = &handler.id;
        for caller in [ops, app] {
            assert!(["attempt", "gap"].contains(&&*first_event(caller, id).await), "{is_purged}");
        }
        assert_eq!(first_event(reader, id).await, "forbidden");
        for caller in [other, viewer, starter] {
            let request = json!({ "readers": [{ "id": id }, { "id": "7".repeat(32) }] });
            let pages = caller.ask("POST /v1/streams/read", request).await.json()["pages"].clone();
            assert_eq!(pages[0]["error"]["kind"], "not_found", "{pages}");
            assert_eq!(pages[0]["error"], pages[1]["error"], "a hidden task looks like a missing one");
        }
    }

    let jobs = dir.path().join("jobs.toml");
    std::fs::write(&jobs, JOBS).unwrap();
    let applied = cluster.cli(&["config", "apply", jobs.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let run = starter.ask("POST /v1/jobs/bill/runs", json!({})).await.json()["id"].clone();
    let step = Handler::next(handler.worker).await;
    step.write("stream", 0, "billed").await;
    for id in [run.as_str().unwrap(), &step.id] {
        for caller in [starter, viewer] {
            assert_eq!(Reader::new(caller, id).next().await, ["attempt", "text billed"]);
        }
        assert_eq!(first_event(app, id).await, "not_found");
    }
}
