//! Environment variables from files in `exec.secrets`.

use harness::until;

use super::runs::succeeds;
use crate::support::{Cluster, SOON, lines};

#[tokio::test(flavor = "multi_thread")]
async fn variables_are_read_overridden_masked_and_inherited() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("base.env", "\u{feff}# Base\r\nexport KEY='sword$fish'\r\nA=1\r\nB=1\r\nC=1\r\nD=1\r\n"),
        ("site.env", "B=2\nC=2\nD=2\n"),
        ("reserved.env", "KEY=swordfish\nTASKD_DATE=swordfish\n"),
        ("d", "4\n"),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", dir.path())).await;
    let files = ["--env-file=base.env", "--env-file=site.env", "--env=C=3", "--secret=D=d"];
    let submit = [&["task", "submit", "--wait"], &files[..], &["--", "sh", "-c", "echo $KEY $A$B$C$D"]];
    assert_eq!(succeeds(&cluster, &submit.concat()).await.stdout, "sword$fish 1234\n");

    let log = cluster.dir.path().join("hooks");
    let hook = format!("--on-failure=echo \"key=$KEY\" >>{}", log.display());
    let rows = [
        ("base.env", "exit 1; output: bad key ********** 1", "key=sword$fish"),
        ("reserved.env", "line 2: names that start with TASKD_ are reserved", "key="),
        ("missing.env", "file not found in", "key="),
    ];
    for (index, (file, cause, inherited)) in rows.into_iter().enumerate() {
        let id = cluster
            .submit(&["--env-file", file, &hook, "--", "sh", "-c", "echo bad key $KEY $A; exit 1"])
            .await;
        let task = cluster.reaches(&id, &["failed"]).await;
        let why = cluster.cli(&["task", "why", &id]).await.stdout;
        assert!(why.contains(cause) && !format!("{why}{task}").contains("sword"), "{why}");
        assert_eq!(
            until("the hook has run", SOON, async || lines(&log).get(index).cloned()).await,
            inherited
        );
    }
}
