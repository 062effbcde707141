//! The pipelines in `examples/pipelines`, on three nodes.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use harness::until;

use super::row;
use super::runs::{apply, states, succeeds};
use crate::support::{Cluster, SOON, lines};

const COLD_BACKUP: &str = include_str!("../../../../../examples/pipelines/cold-backup.toml");
const ROLLING_RESTART: &str = include_str!("../../../../../examples/pipelines/rolling-restart.toml");
const ETL: &str = include_str!("../../../../../examples/pipelines/etl.toml");
const BRANCH: &str = include_str!("../../../../../examples/pipelines/branch.toml");
const UPGRADE: &str = include_str!("../../../../../examples/pipelines/upgrade.toml");

/// A replacement for `systemctl` that records its calls, and that does not return from `stop` while the file `hang` exists.
const SYSTEMCTL: &str = r#"#!/bin/sh
cd "${0%/*}"; echo "$1 $TASKD_NODE" >>calls; echo "$1" >data/state
[ "$1" != stop ] || [ ! -e hang ] || exec sleep 600
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_cold_backup_restarts_its_service_and_copies_only_while_that_is_stopped() {
    let cluster = Cluster::start(3).await;
    let dir = cluster.dir.path();
    fs::create_dir(dir.join("data")).unwrap();
    fs::write(dir.join("systemctl"), SYSTEMCTL).unwrap();
    fs::set_permissions(dir.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let text = COLD_BACKUP.replace("systemctl", dir.join("systemctl").to_str().unwrap());
    apply(&cluster, &text).await;
    let [data, target] = ["data", "target"].map(|name| format!("{name}={}", dir.join(name).display()));
    let calls = async |count: usize| {
        let calls = dir.join("calls");
        until("systemctl is called", SOON, async || {
            (calls.exists() && lines(&calls).len() == count).then_some(())
        })
        .await;
    };

    fs::write(dir.join("hang"), "").unwrap();
    let id = &cluster.submit(&["--job", "cold-backup", "--param", &data, "--param", &target]).await;
    calls(1).await;
    succeeds(&cluster, &["task", "cancel", id]).await;
    cluster.cli(&["job", "status", id, "--wait"]).await.refused(125, &["cancelled"]);
    assert_eq!(states(&cluster, id).await, ["cancelled", "cancelled", "succeeded", "cancelled"]);

    succeeds(&cluster, &["task", "retry", id]).await;
    calls(3).await;
    succeeds(&cluster, &["task", "cancel", "--skip-cleanup", id]).await;
    let skipped = "step stop was not undone on n2, because cleanup start was skipped";
    cluster.cli(&["job", "status", id, "--wait"]).await.refused(125, &[skipped]);

    // The copy fails, because the target does not exist.
    fs::remove_file(dir.join("hang")).unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    cluster.cli(&["job", "status", id, "--wait"]).await.refused(2, &["step copy failed"]);

    apply(
        &cluster,
        &text.replace("'tar -C", "'mkdir \"$TASKD_PARAM_TARGET\"; tar -C").replace("gzip -f", "test -s"),
    )
    .await;
    let plan = succeeds(&cluster, &["job", "resume", id, "--current-definition", "--dry-run"]).await.stdout;
    assert_eq!(
        [&row(&plan, "stop")[1..], &row(&plan, "copy")[1..]],
        [["unchanged", "run"], ["changed", "run"]]
    );
    succeeds(&cluster, &["job", "resume", id, "--current-definition"]).await;
    let status = succeeds(&cluster, &["job", "status", id, "--wait"]).await.stdout;
    assert_eq!(row(&status, "start")[1..4], ["(undoes", "stop)", "succeeded"]);
    assert_eq!(lines(&dir.join("calls")), ["stop n2", "start n2"].repeat(4));
    let archive = fs::read(dir.join(format!("target/{id}.tar"))).unwrap();
    assert!(String::from_utf8_lossy(&archive).contains("stop\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_published_only_if_it_has_changed() {
    let cluster = Cluster::start(3).await;
    apply(&cluster, BRANCH).await;
    let dir = cluster.dir.path();
    let [source, target] = ["source", "target"].map(|name| format!("{name}={}", dir.join(name).display()));
    fs::write(dir.join("target"), "0").unwrap();
    for (content, backup, expected) in [
        ("0", "backup=true", ["succeeded", "skipped", "skipped", "succeeded"]),
        ("1", "backup=true", ["failed", "succeeded", "succeeded", "succeeded"]),
        ("2", "backup=false", ["failed", "skipped", "succeeded", "succeeded"]),
    ] {
        fs::write(dir.join("source"), content).unwrap();
        let run =
            ["job", "run", "publish", "--wait", "--param", &source, "--param", &target, "--param", backup];
        let ran = succeeds(&cluster, &run).await;
        assert_eq!(states(&cluster, ran.stdout.trim()).await, expected);
        assert_eq!(row(&ran.stderr, "compare").contains(&"(allowed)"), content != "0", "{ran:?}");
        let result = cluster.task(ran.stdout.trim()).await["result"].to_string();
        assert!(result.contains("checksum") && result.contains("target"), "{result}");
    }
    assert_eq!(["target", "target.old"].map(|name| fs::read_to_string(dir.join(name)).unwrap()), ["2", "0"]);
}

/// A replacement for `systemctl` and `balancer` that records its calls, and fails the check on a node that has a file `broken-NODE`.
const RECORDER: &str = r#"#!/bin/sh
cd "${0%/*}"; echo "$1 $2 $TASKD_NODE" >>calls
[ "$1" != is-active ] || [ ! -e "broken-$TASKD_NODE" ]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_checks_its_nodes_first_and_resumes_at_the_failed_one() {
    let cluster = Cluster::start(3).await;
    let (dir, recorder) = (cluster.dir.path(), cluster.dir.path().join("recorder"));
    fs::write(&recorder, RECORDER).unwrap();
    fs::set_permissions(&recorder, fs::Permissions::from_mode(0o755)).unwrap();
    let program = format!("{recorder:?}");
    apply(&cluster, &ROLLING_RESTART.replace("\"systemctl\"", &program).replace("\"balancer\"", &program))
        .await;

    succeeds(&cluster, &["node", "drain", "n2"]).await;
    let ran = cluster.cli(&["job", "run", "rolling-restart", "--param", "hosts=n3,n1,n2", "--wait"]).await;
    let id = ran.stdout.trim();
    ran.refused(125, &["the run requires all of its nodes, but n2 is drained"]);
    assert!(!dir.join("calls").exists());

    succeeds(&cluster, &["node", "undrain", "n2"]).await;
    fs::write(dir.join("broken-n1"), "").unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    let status = cluster.cli(&["job", "status", id, "--wait"]).await;
    status.refused(1, &["step check failed on n1", "1 of 3 nodes succeeded"]);
    assert_eq!(
        ["n3", "n1", "n2"].map(|node| row(&status.stdout, &format!("check@{node}"))[1]),
        ["succeeded", "failed", "skipped"]
    );

    fs::remove_file(dir.join("broken-n1")).unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    succeeds(&cluster, &["job", "status", id, "--wait"]).await;
    let turn = |node| {
        [format!("disable {node}"), "restart shop".into(), "is-active shop".into(), format!("enable {node}")]
            .map(|call| format!("{call} {node}"))
    };
    assert_eq!(lines(&dir.join("calls")), ["n3", "n1", "n1", "n2"].map(turn).concat());
}

/// A replacement for the upgrade's programs that records each action with the installed release, and fails while the file
/// `broken-ACTION` exists.
const SHOP_TOOL: &str = r#"#!/bin/sh
echo "$1 $(basename "$(readlink current)")" >>calls
[ ! -e "broken-$1" ]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_upgrade_is_rolled_back_and_resuming_takes_another_dump() {
    let cluster = Cluster::start(2).await;
    let shop = cluster.dir.path().join("shop");
    let [old, new] = ["1.0.0", "1.1.0"].map(|version| shop.join("releases").join(version));
    [&old, &new].into_iter().for_each(|release| fs::create_dir_all(release).unwrap());
    symlink(&old, shop.join("current")).unwrap();
    let tool = new.join("manage").display().to_string();
    fs::write(&tool, SHOP_TOOL).unwrap();
    fs::set_permissions(&tool, fs::Permissions::from_mode(0o755)).unwrap();
    let text = UPGRADE.replace("/srv/shop", shop.to_str().unwrap()).replace("systemctl", &tool);
    apply(&cluster, &text.replace("pg_dump", &format!("{tool} dump"))).await;
    let take_calls = || {
        let calls = lines(&shop.join("calls"));
        fs::remove_file(shop.join("calls")).unwrap();
        calls
    };

    fs::write(shop.join("broken-migrate"), "").unwrap();
    let ran = cluster.cli(&["job", "run", "upgrade", "--param", "version=1.1.0", "--wait"]).await;
    let id = ran.stdout.trim();
    ran.refused(1, &["step migrate failed"]);
    assert_eq!(take_calls(), ["stop 1.0.0", "dump 1.0.0", "migrate 1.1.0", "restart 1.0.0", "start 1.0.0"]);

    // The check fails after the service has started, so the rollback comes last.
    let upgraded = ["stop 1.0.0", "dump 1.0.0", "migrate 1.1.0", "start 1.1.0", "is-active 1.1.0"];
    fs::rename(shop.join("broken-migrate"), shop.join("broken-is-active")).unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    cluster.cli(&["job", "status", id, "--wait"]).await.refused(1, &["step check failed"]);
    assert_eq!(take_calls(), [&upgraded[..], &["restart 1.0.0"]].concat());

    fs::remove_file(shop.join("broken-is-active")).unwrap();
    succeeds(&cluster, &["task", "retry", id]).await;
    succeeds(&cluster, &["job", "status", id, "--wait"]).await;
    assert_eq!(take_calls(), upgraded);
    assert_eq!(fs::canonicalize(shop.join("current")).unwrap(), fs::canonicalize(new).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backfill_processes_each_day_in_its_own_workspace() {
    let cluster = Cluster::start(3).await;
    let (dir, days) = (cluster.dir.path(), ["2020-02-28", "2020-02-29", "2020-03-01"]);
    ["orders", "totals"].into_iter().for_each(|name| fs::create_dir(dir.join(name)).unwrap());
    for (number, day) in days.iter().enumerate() {
        fs::write(dir.join(format!("orders/{day}.csv")), format!("bob,{number}\nada,5\nbob,10\n")).unwrap();
    }
    apply(&cluster, &ETL.replace("/srv/shop", dir.to_str().unwrap())).await;
    let range = ["--from", "2020-02-29", "--to", "2020-03-02", "--parallel", "2"];
    succeeds(&cluster, &[&["schedule", "backfill", "daily-orders"], &range[..]].concat()).await;
    let backfill = until("the backfill finishes", SOON, async || {
        let schedule = succeeds(&cluster, &["schedule", "show", "daily-orders", "-o", "json"]).await.json();
        Some(schedule["backfill"].clone()).filter(|backfill| backfill["finished_ms"].is_u64())
    })
    .await;
    assert_eq!(backfill["succeeded"], 3, "{backfill}");
    for (number, day) in days.iter().enumerate() {
        assert_eq!(
            lines(&dir.join(format!("totals/{day}.csv"))),
            ["ada,5".to_owned(), format!("bob,1{number}")]
        );
    }
}
