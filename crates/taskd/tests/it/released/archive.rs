//! The archive of a release stays readable, and the release can read what the current binary adds to it.

use std::collections::BTreeMap;
use std::path::Path;

use harness::until;
use serde_json::Value;

use super::release::Release;
use super::stored::{Stored, differences};
use crate::support::node::TASKD;
use crate::support::{SOON, run_release};

/// The names of the tasks that `make-data.sh` purges from the task log.
const PURGED: [&str; 3] = ["archived", "archived-failure", "archived-worker"];

/// Whether a node starts with the index that its predecessor has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Index {
    Kept,
    Rebuilt,
}

/// Returns the record and the output of each task that exists only in the archive, by name.
pub(super) async fn history(program: &Path, stored: &Stored) -> Value {
    let task = async |args: &[&str]| {
        run_release(program, &[&["task", "--addr", &stored.address], args].concat()).await
    };
    indexed(stored, 1).await;
    let mut tasks = BTreeMap::new();
    for name in PURGED {
        let page = task(&["list", "--history", "--name", name, "-o", "json"]).await.json();
        let listed = page["tasks"].as_array().unwrap().iter().find(|task| task["spec"]["name"] == name);
        let id = listed.unwrap_or_else(|| panic!("the history lacks {name}: {page}"))["id"].as_str().unwrap();
        let mut view = task(&["show", id, "-o", "json"]).await.json();
        assert_eq!(view["archived"], true, "{view:#}");
        view["output"] = task(&["logs", id]).await.stdout.into();
        tasks.insert(name, view);
    }
    tasks.into_iter().collect()
}

/// Waits until the index is complete and has at least `records_min` records. Returns their number.
async fn indexed(stored: &Stored, records_min: u64) -> u64 {
    until("the archive is indexed", SOON, async || {
        let ran = stored.cluster.cli(&["archive", "status", "-o", "json"]).await;
        let status: Value = serde_json::from_str(&ran.stdout).ok()?;
        assert_eq!(status["corrupt_files"], serde_json::json!([]));
        let is_complete = status["unindexed_files"] == 0 && status["backlog_tasks"] == 0;
        status["records"].as_u64().filter(|records| is_complete && *records >= records_min)
    })
    .await
}

/// For each step, starts a node on the release's data, compares its archive, and adds a task.
async fn check_archive(release: &Release, steps: &[(&Path, Index)]) {
    let recorded: Value = serde_json::from_str(&release.read("history.json")).unwrap();
    let mut stored = Stored::unpack(release, Path::new(TASKD));
    let flush = ("TASKD_ARCHIVE__FLUSH_INTERVAL".to_owned(), "100ms".to_owned());
    stored.cluster.nodes[0].environment.extend([flush]);
    let mut records = 1;
    for &(program, index) in steps {
        let node = &mut stored.cluster.nodes[0];
        node.program = program.to_owned();
        if index == Index::Rebuilt {
            removal::remove(node.data_dir.join("archive-index")).unwrap();
        }
        stored.start(release, true).await;
        records = indexed(&stored, records).await;
        let mut missed = Vec::new();
        differences(&recorded, &history(program, &stored).await, "the archive", "", &[], &mut missed);
        release.opens_whole(&missed);

        stored.cluster.submit(&["--wait", "--", "echo", "added"]).await;
        records = indexed(&stored, records + 1).await;
        assert!(stored.cluster.nodes[0].stop().await.0.success());
    }
}

/// Each binary builds an index from the files, and opens the other one's index.
async fn upgrade_and_roll_back(release: &Release) {
    let Some(old) = release.program_or_skip() else { return };
    let new = Path::new(TASKD);
    let steps = [(new, Index::Rebuilt), (&old, Index::Kept), (&old, Index::Rebuilt), (new, Index::Kept)];
    check_archive(release, &steps).await;
}

#[tokio::test]
async fn archive_of_every_release_is_readable() {
    for release in Release::all().into_iter().filter(Release::has_archive) {
        check_archive(&release, &[(Path::new(TASKD), Index::Rebuilt)]).await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released program is for x86-64")]
async fn an_archive_is_readable_after_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back(&Release::previous()).await;
}

#[tokio::test]
#[ignore = "long: starts four nodes for each release"]
async fn archive_is_readable_after_a_rollback_to_every_release() {
    for release in Release::all().into_iter().filter(Release::has_archive) {
        upgrade_and_roll_back(&release).await;
    }
}
