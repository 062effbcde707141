//! Three nodes of a release are upgraded one by one, and can be rolled back until the upgrade is finished.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use proto::level::THIRD;

use super::release::Release;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, free_addresses, run_at};

/// The feature level of the current version.
const LEVEL: u32 = tooling::released::PREVIOUS.format + 1;

/// Stops a node and starts it with another binary.
async fn replace(cluster: &mut Cluster, node: &str, program: &Path) {
    let node = cluster.node_mut(node);
    assert!(node.stop().await.0.success());
    node.program = program.to_owned();
    node.spawn();
    cluster.healthy(3).await;
}

async fn notes(cluster: &Cluster) -> String {
    cluster.node("n1").status().await.unwrap()["notes"].to_string()
}

/// The oldest release predates feature levels, so its nodes take other paths than those of any later release.
#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn nodes_are_upgraded_one_by_one_and_go_back_until_it_is_finished() {
    join_all([Release::oldest(), Release::previous()].iter().map(upgrade_and_finish)).await;
}

#[tokio::test]
#[ignore = "long: runs three nodes of each release"]
async fn upgrade_from_every_release_is_finished() {
    join_all(Release::all().iter().map(upgrade_and_finish)).await;
}

async fn upgrade_and_finish(release: &Release) {
    let Some(old) = release.program_or_skip() else { return };
    let new = Path::new(TASKD);
    let was = release.version();
    let now = env!("CARGO_PKG_VERSION");
    let level = release.level();
    let mut cluster = Cluster::prepare(3, |config| {
        super::named(config);
        config.set("tasks.on_stop", "\"leave\"");
    })
    .await;
    for node in &mut cluster.nodes {
        node.program = old.clone();
    }
    let mut cluster = cluster.started().await;
    let before = cluster.submit(&["--name", "before", "--", "true"]).await;
    cluster.reaches(&before, &["succeeded"]).await;
    let running = cluster.submit(&["--require", "node=n2", "--", "sleep", "1000"]).await;
    cluster.reaches(&running, &["running"]).await;
    assert_eq!(cluster.cli(&["node", "drain", "n9", "--absent"]).await.code, 0);

    let finish = async |cluster: &Cluster, node: &str, more: &[&str]| {
        run_at(&cluster.node(node).address, &[&["cluster", "finish-upgrade"], more].concat()).await
    };
    let http = free_addresses(1).remove(0);
    cluster.node_mut("n1").configure(|config| config.set_quoted("http.listen", &http)).unwrap();
    replace(&mut cluster, "n1", new).await;
    replace(&mut cluster, "n2", new).await;
    let next =
        format!("n1 and n2 run {now}, n3 runs {was}: upgrade n3, then run `taskd cluster finish-upgrade`");
    assert!(notes(&cluster).await.contains(&next), "{}", notes(&cluster).await);
    finish(&cluster, "n1", &[])
        .await
        .refused(1, &[&format!("nothing was changed: n3 runs {was}: upgrade n3")]);
    let asked = finish(&cluster, "n3", &[]).await;
    asked.refused(1, &[was, "upgrade"]);
    assert!(asked.took < Duration::from_secs(5), "{asked:?}");
    if level < THIRD {
        let worker_task = ["task", "submit", "--worker", "--kind", "shop.charge"];
        run_at(&cluster.node("n1").address, &worker_task)
            .await
            .refused(1, &["workers require feature level 3"]);
        run_at(&cluster.node("n3").address, &worker_task).await.refused(1, &["the request was not sent"]);
    }

    // One node is rolled back and upgraded again. The last one still counts while it is offline.
    replace(&mut cluster, "n2", &old).await;
    replace(&mut cluster, "n2", new).await;
    let view = cluster.task(&running).await;
    assert_eq!((&view["state"], &view["attempt_count"]), (&"running".into(), &1.into()), "{view:#}");
    assert!(cluster.node_mut("n3").stop().await.0.success());
    cluster.healthy(2).await;
    finish(&cluster, "n1", &[])
        .await
        .refused(1, &[&format!("n3 is offline and last ran {was}"), "--without n3"]);
    cluster.node_mut("n3").program = new.to_owned();
    cluster.node_mut("n3").spawn();
    cluster.healthy(3).await;
    let still = notes(&cluster).await;
    assert!(still.contains(&format!("all nodes run {now}: run `taskd cluster finish-upgrade`")), "{still}");
    let sync = r#"{"seq": 1, "name": "web", "kinds": [], "slots": 1}"#;
    let path = "POST /v1/workers/00112233445566778899aabbccddeeff/sync";
    let response = crate::http::ask_with(&http, path, &[], sync).await.body;
    assert_eq!(response.contains("workers require feature level 3"), level < THIRD, "{response}");

    let finished = finish(&cluster, "n2", &["-o", "json"]).await.json();
    let away = "n9 is offline; start it with this release, because older releases can no longer join";
    assert_eq!(finished, serde_json::json!({ "was": level, "level": LEVEL, "notes": [away] }));
    let again = finish(&cluster, "n3", &[]).await;
    assert!(
        again.code == 0 && again.stdout.contains(&format!("already at feature level {LEVEL}")),
        "{again:?}"
    );
    assert!(!notes(&cluster).await.contains(now), "nothing is left to do");

    // A rollback is now rejected with an explanation, and the data are intact.
    let node = cluster.node_mut("n3");
    node.stop().await;
    node.program = old;
    node.spawn();
    let (ended, _) = node.ended(SOON).await;
    assert_eq!(ended.code(), Some(78), "the configuration does not fit the cluster");
    let hint = if level == 1 { "run the release that the other nodes run" } else { "upgrade this node" };
    assert!(node.log().contains(hint));
    node.program = new.to_owned();
    node.spawn();
    cluster.healthy(3).await;
    assert_eq!(cluster.task(&before).await["state"], "succeeded");
    let after = cluster.submit(&["--", "true"]).await;
    cluster.reaches(&after, &["succeeded"]).await;
}
