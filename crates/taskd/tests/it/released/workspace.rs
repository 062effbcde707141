//! A run that waited for an approval under a release continues with its workspace and its cleanups.

use std::path::Path;

use proto::level::{FIFTH, FOURTH};

use super::release::Release;
use super::stored::Stored;
use crate::support::node::TASKD;

#[tokio::test]
async fn a_waiting_run_continues_with_its_files() {
    for release in Release::all().into_iter().filter(|release| release.level() >= FOURTH) {
        let mut stored = Stored::unpack(&release, Path::new(TASKD));
        stored.start(&release, false).await;
        let cluster = &stored.cluster;
        let listed = cluster.cli(&["task", "list", "--name", "waiting-run", "-o", "json"]).await.json();
        let run = listed["tasks"][0]["id"].as_str().unwrap();
        let approved = cluster.cli(&["task", "signal", run, "ship"]).await;
        assert_eq!(approved.code, 0, "{approved:?}");

        // The step `ship` reads the file that `build` wrote, and the cleanup fails if that file is missing.
        let view = cluster.reaches(run, &["succeeded", "failed"]).await;
        assert_eq!(view["state"], "succeeded", "{view:#}");
        assert!(view["result"].to_string().contains("built"), "{view:#}");
        let builds = cluster.cli(&["task", "list", "--run", run, "-o", "json"]).await.json();
        let is_build = |task: &&serde_json::Value| task["spec"]["rules"]["step"]["step"] == "build";
        let attempts = builds["tasks"].as_array().unwrap().iter().filter(is_build);
        assert_eq!(attempts.map(|task| &task["attempt_count"]).collect::<Vec<_>>(), [1], "{builds:#}");
    }
}

#[tokio::test]
async fn a_waiting_run_rolls_back_after_a_rejection() {
    for release in Release::all().into_iter().filter(|release| release.level() >= FIFTH) {
        let mut stored = Stored::unpack(&release, Path::new(TASKD));
        stored.start(&release, false).await;
        let cluster = &stored.cluster;
        let listed = cluster.cli(&["task", "list", "--name", "waiting-rollout", "-o", "json"]).await.json();
        let run = listed["tasks"][0]["id"].as_str().unwrap();
        let rejected = cluster.cli(&["task", "signal", run, "verified", "--reject"]).await;
        assert_eq!(rejected.code, 0, "{rejected:?}");

        cluster.reaches(run, &["failed"]).await;
        let output = cluster.cli(&["job", "logs", run, "uninstall"]).await;
        assert!(output.stdout.contains("rolled back"), "{output:?}");
    }
}
