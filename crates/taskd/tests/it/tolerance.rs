//! A task with a disconnect tolerance outlives the fence while its node has no leader.

use std::fs;

use harness::until;

use crate::support::{Cluster, SOON, lines, none_left};

#[tokio::test]
async fn only_the_tolerant_attempt_survives_the_absence_of_its_daemon() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.set_quoted("tasks.heartbeat", "250ms");
        config.set_quoted("tasks.kill_grace", "200ms");
        config.set_quoted("tasks.fence_after", "3s");
        config.set_quoted("tasks.disconnect_tolerance_max", "1h");
    })
    .await;
    let rejected = cluster.cli(&["task", "submit", "--disconnect-tolerance", "61m", "--", "true"]).await;
    assert!(rejected.code != 0 && rejected.stderr.contains("tasks.disconnect_tolerance_max"), "{rejected:?}");

    let [tolerant, plain] = ["tolerant", "plain"].map(|name| cluster.dir.path().join(name));
    let [tolerant_arg, plain_arg] = [&tolerant, &plain].map(|path| path.to_str().unwrap());
    let script = r#"echo started >>"$0"; while [ -e "$0" ]; do sleep 0.1; done"#;
    let id = cluster.submit(&["--disconnect-tolerance", "1h", "--", "sh", "-c", script, tolerant_arg]).await;
    cluster.submit(&["--on-lost", "fail", "--", "sh", "-c", script, plain_arg]).await;
    let have_started = async || (!lines(&tolerant).is_empty() && !lines(&plain).is_empty()).then_some(());
    until("both tasks have started", SOON, have_started).await;

    let attempt = cluster.task(&id).await["attempt_count"].as_u64().unwrap();
    cluster.nodes[0].kill();
    none_left(plain_arg, SOON).await;
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    fs::remove_file(&tolerant).unwrap();
    let task = cluster.reaches(&id, &["succeeded"]).await;
    assert_eq!(task["attempt_count"], attempt, "{task:#}");
    assert_eq!(task["spec"]["rules"]["disconnect_tolerance_ms"], 3_600_000, "{task:#}");
}
