//! A leader without the archive's volume starts no second archive, and reports no result as expired.

use std::fs;

use harness::until;
use serde_json::json;

use super::fallback::{archive_and_purge, prints};
use crate::http::ask_with;
use crate::support::{Cluster, SOON, free_addresses};

#[tokio::test]
async fn a_leader_waits_for_its_volume_until_an_operator_accepts_the_loss() {
    let (dir, http) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let (volume, away) = (dir.path().join("archive"), dir.path().join("away"));
    let mut cluster = Cluster::start_with(1, |config| {
        archive_and_purge(config, &volume);
        config.set_quoted("http.listen", &http);
    })
    .await;
    let address = cluster.nodes[0].address.clone();
    let archived = async |id: &str| prints(&address, &["task", "why", id], 0, "the task is archived").await;
    let wait = async |ids: &[&str]| {
        ask_with(&http, "POST /v1/tasks/wait", &[], &json!({ "ids": ids, "wait_ms": 0 }).to_string()).await
    };
    let before = cluster.submit(&["--", "true"]).await;
    archived(&before).await;
    let id = cluster.nodes[0].status().await.unwrap()["cluster"].as_str().unwrap().to_owned();
    let hint = format!("mount its volume, or run taskd archive adopt {id}");

    // Without its marker file, the node has no more information than a new one.
    cluster.nodes[0].stop().await;
    fs::remove_file(cluster.nodes[0].data_dir.join("archive-seen")).unwrap();
    fs::rename(&volume, &away).unwrap();
    cluster.nodes[0].spawn();
    prints(&address, &["archive", "status"], 3, &hint).await;
    let during = cluster.submit(&["--", "true"]).await;
    cluster.reaches(&during, &["succeeded"]).await;
    assert_eq!(wait(&[&before]).await.status, 504);
    let partial = wait(&[&before, &during]).await.json();
    assert_eq!(partial["tasks"].as_array().unwrap().len(), 1, "{partial}");
    assert_eq!(partial["tasks"][0]["id"], during.as_str());
    prints(&address, &["task", "logs", "--follow", &before], 6, "unavailable").await;
    assert!(!volume.exists());

    fs::rename(&away, &volume).unwrap();
    prints(&address, &["archive", "status"], 0, "2 records").await;
    until("the result is readable", SOON, async || (wait(&[&before]).await.status == 200).then_some(()))
        .await;

    fs::rename(&volume, &away).unwrap();
    prints(&address, &["archive", "status"], 3, &hint).await;
    let after = cluster.submit(&["--", "true"]).await;
    cluster.cli(&["archive", "adopt", &id]).await.refused(2, &["lose the history", "--yes"]);
    prints(&address, &["archive", "adopt", &id, "--yes"], 0, "adopted").await;
    archived(&after).await;
    prints(&address, &["archive", "status"], 0, "ok").await;

    let day = fs::read_dir(volume.join(&id).join("tasks")).unwrap().next().unwrap().unwrap().path();
    for file in fs::read_dir(day).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    until("the list is reported as incomplete", SOON, async || {
        let list = cluster.cli(&["task", "list", "--history", "-o", "json"]).await;
        (list.stdout.contains("\"warnings\"") && list.stderr.contains("may be incomplete")).then_some(())
    })
    .await;
}
