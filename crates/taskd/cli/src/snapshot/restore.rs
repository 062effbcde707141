//! Creates a cluster from a snapshot.
//!
//! A fencing token consists of a cluster ID and an epoch. The restored cluster gets a new ID, so tokens of the old one are
//! invalid in it. Its epoch nevertheless starts well above the saved one. This protects storage that compares only epochs, and
//! ensures that every new term is above the epochs in the log, as replay requires.

use std::time::Duration;

use coord::{Layout, Link, Mode, Op, ReadBack, Undo, Write, WriteError};
use ordered::OrderByKey as _;
use proto::ClusterId;
use quorum::{FEATURE_LEVEL, FORMAT};
use serde_json::Value;

use super::file::{Copy, Snapshot};
use crate::db::survey::Survey;
use crate::db::{self, unread};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

/// The amount by which a restore increases the epoch, to exceed the terms that began after the snapshot was saved.
const EPOCH_LEAP: u64 = 1_000;

/// The maximum number of operations in one transaction. The next constant bounds its size, which ZooKeeper limits to 1 MiB.
const STEPS_MAX: usize = 500;
const STEP_BYTES_MAX: usize = 512 * 1024;

/// Timeout of one transaction in ZooKeeper.
const WITHIN: Duration = Duration::from_secs(10);

/// The maximum number of attempts at a transaction, which is retried if its response was lost.
const TRIES: usize = 20;

/// The additional wait for old tasks to terminate, because their nodes' clocks may be slow. Twice the value that a leader uses.
const DRIFT: Duration = Duration::from_secs(2);

/// The cluster that a restore has created.
#[derive(Debug)]
pub(super) struct Restored {
    pub(super) cluster: ClusterId,
    pub(super) epoch: u64,
    pub(super) nodes: usize,
}

/// The options for replacing an existing cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Over {
    /// Permits deleting the existing cluster.
    pub(super) replaces: bool,
    /// Whether the restore first waits until no task of the existing cluster can still be running.
    pub(super) waits: bool,
    /// The longest time for which a node may run tasks without leader contact, according to the snapshot.
    pub(super) fence: Duration,
}

/// Creates the cluster. `appended` is called after any wait, and returns nodes to add to the snapshot's.
pub(super) async fn restore(
    link: &Link,
    layout: &Layout,
    snapshot: &Snapshot,
    over: Over,
    appended: impl FnOnce() -> Vec<Copy>,
) -> Result<Restored, Failure> {
    let root = layout.root();
    // Build the new cluster record first, so that an unsupported snapshot changes nothing.
    let cluster = ClusterId::from_u128(rand::random());
    let record = reborn(cluster, snapshot)?;
    let mut epoch = snapshot.header.epoch;
    link.sync("/").await.map_err(|error| unread(&error))?;
    let there = children(link, root).await?;
    if !there.is_empty() {
        reject_running_nodes(link, layout).await?;
        if !over.replaces {
            let message = format!(
                "{root} is not empty (it contains {}): restore into another root, or save its cluster with \
                 `taskd snapshot save` and add --force to delete it",
                there.join(", ")
            );
            return Err(Failure::new(Exit::Failure, message));
        }
        // The existing cluster may have a higher epoch than the snapshot.
        let now = db::read(link, layout).await.ok();
        epoch = epoch.max(now.as_ref().and_then(|found| found.epoch).unwrap_or(0));
        if over.waits {
            let granted = now.map_or(Duration::ZERO, |found| Survey::of(&found).fence());
            wait(over.fence.max(granted)).await;
            reject_running_nodes(link, layout).await?;
        }
        wipe(link, layout).await?;
    }
    link.ensure(root).await.map_err(|error| unread(&error))?;
    let epoch = epoch + EPOCH_LEAP;
    raise_epoch(link, layout, epoch).await?;
    let mut batch = Batch::default();
    let mut nodes = 1;
    for node in snapshot.nodes.iter().chain(&appended()) {
        match node.path.as_str() {
            "cluster" | "epoch" => {}
            // The znode's data marks the log as initialized. It may be written only after the first segment.
            "tasks" if !node.data.is_empty() => {
                batch.create(link, format!("{root}/tasks"), Vec::new()).await?;
                batch.set(link, format!("{root}/tasks"), node.data.clone()).await?;
                nodes += 1;
            }
            path => {
                batch.create(link, format!("{root}/{path}"), node.data.clone()).await?;
                nodes += 1;
            }
        }
    }
    batch.flush(link).await?;
    // Last, because nodes join as soon as this record exists.
    batch.create(link, layout.cluster(), record).await?;
    batch.flush(link).await?;
    reject_running_nodes(link, layout).await?;
    Ok(Restored { cluster, epoch, nodes: nodes + 1 })
}

/// Waits until no task of the old cluster can still be running. A node terminates its tasks after `fence` without leader contact,
/// so this also covers tasks that are not in the snapshot.
async fn wait(fence: Duration) {
    if fence.is_zero() {
        return;
    }
    let span = fence + DRIFT;
    output::eprint_line(&format!(
        "waiting {} for any tasks of the old cluster to terminate; use --stopped to skip this wait",
        text::span(span)
    ));
    tokio::time::sleep(span).await;
}

/// Returns the snapshot's cluster record with the new cluster ID. The feature level is retained, because the task log may depend
/// on it.
fn reborn(cluster: ClusterId, snapshot: &Snapshot) -> Result<Vec<u8>, Failure> {
    let record = snapshot.get("cluster");
    let record = record.ok_or_else(|| Failure::new(Exit::Failure, "the snapshot has no cluster record"))?;
    let wrong = || Failure::new(Exit::Failure, "cannot parse the snapshot's cluster record");
    let mut record: Value = serde_json::from_slice(record).map_err(|_| wrong())?;
    let fields = record.as_object_mut().ok_or_else(wrong)?;
    let number = |name: &str| fields.get(name).and_then(Value::as_u64).unwrap_or(0);
    if number("format") > FORMAT.into() || number("feature_level") > FEATURE_LEVEL.into() {
        let by = &snapshot.header.by;
        let message = format!(
            "this release does not support the snapshot's cluster format or feature level: restore it \
             with taskd {by} or later"
        );
        return Err(Failure::new(Exit::Failure, message));
    }
    fields.insert("uuid".to_owned(), serde_json::json!(cluster));
    fields.insert("restored_from".to_owned(), serde_json::json!(snapshot.header.cluster));
    serde_json::to_vec(&record).map_err(|_| wrong())
}

/// Fails if a node of the existing cluster is still connected to the coordination service.
async fn reject_running_nodes(link: &Link, layout: &Layout) -> Result<(), Failure> {
    let mut running = children(link, &layout.members()).await?;
    running.extend(children(link, &layout.candidates()).await?);
    // A persistent `leader` is the placeholder of an unresolved rollback, which a restore may replace.
    let leader = link.exists(&layout.leader()).await.map_err(|error| unread(&error))?;
    if leader.is_some_and(|stat| stat.ephemeral_owner.is_some()) {
        running.push("a leader".to_owned());
    }
    if running.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} has live members ({} ephemeral nodes): stop every node first. If a node was killed, wait \
         a few seconds for its session to expire, and try again",
        layout.root(),
        running.len()
    );
    Err(Failure::new(Exit::Failure, message))
}

async fn children(link: &Link, path: &str) -> Result<Vec<String>, Failure> {
    if link.exists(path).await.map_err(|error| unread(&error))?.is_none() {
        return Ok(Vec::new());
    }
    link.children(path).await.map_err(|error| unread(&error))
}

/// Deletes everything under the cluster's root. Begins with the record that a node needs to join, so that no node joins
/// meanwhile.
async fn wipe(link: &Link, layout: &Layout) -> Result<(), Failure> {
    let root = layout.root();
    for _ in 0..TRIES {
        let mut paths = Vec::new();
        let mut open = vec![root.to_owned()];
        while let Some(dir) = open.pop() {
            for name in children(link, &dir).await? {
                open.push(format!("{dir}/{name}"));
                paths.push(format!("{dir}/{name}"));
            }
        }
        if paths.is_empty() {
            return Ok(());
        }
        // Children before their parents.
        paths.order_by_key(|path| (*path != layout.cluster(), std::cmp::Reverse(path.matches('/').count())));
        for chunk in paths.chunks(STEPS_MAX) {
            let Some(last) = chunk.last() else { continue };
            let ops = chunk.iter().map(|path| Op::Delete { path: path.clone(), version: None }).collect();
            // A node may have been deleted concurrently; the next iteration finds the remaining ones.
            drop(write(link, ops, ReadBack::Gone { path: last.clone() }).await);
        }
    }
    Err(Failure::new(Exit::Failure, format!("cannot empty {root}: another process keeps writing to it")))
}

/// Raises the cluster's epoch to `epoch`. The epoch is the version of a ZooKeeper node, which grows by one with each write, so
/// that node is written as often as necessary.
async fn raise_epoch(link: &Link, layout: &Layout, epoch: u64) -> Result<(), Failure> {
    let path = layout.epoch();
    link.ensure(&path).await.map_err(|error| unread(&error))?;
    let mut failed = 0;
    loop {
        let stat = link.exists(&path).await.map_err(|error| unread(&error))?;
        let now = stat.map_or(0, |stat| u64::try_from(stat.version).unwrap_or(0));
        let left = usize::try_from(epoch.saturating_sub(now)).unwrap_or(usize::MAX);
        if left == 0 {
            return Ok(());
        }
        let set = Op::Set { path: path.clone(), data: Vec::new(), version: None };
        let ops = vec![set; left.min(STEPS_MAX)];
        // The next iteration reads the version again, because a response may have been lost.
        if let Err(error) = write(link, ops, ReadBack::Data { path: path.clone(), data: Vec::new() }).await {
            failed += 1;
            if failed == TRIES {
                return Err(unwritten(&path, &error));
            }
        }
    }
}

async fn write(link: &Link, ops: Vec<Op>, read_back: ReadBack) -> Result<(), WriteError> {
    link.write(Write { ops, read_back, undo: Undo::Keep }, WITHIN).await.map(drop)
}

fn unwritten(path: &str, error: &WriteError) -> Failure {
    let message = format!(
        "cannot write {path}: {}. The restore is incomplete: run it again with --force",
        text::with_causes(error)
    );
    Failure::new(Exit::Failure, message)
}

/// Operations that are collected, and then committed in one transaction.
#[derive(Debug, Default)]
struct Batch {
    ops: Vec<Op>,
    bytes: usize,
}

impl Batch {
    async fn create(&mut self, link: &Link, path: String, data: Vec<u8>) -> Result<(), Failure> {
        let bytes = path.len() + data.len();
        self.add(link, Op::Create { path, data, mode: Mode::Persistent }, bytes).await
    }

    async fn set(&mut self, link: &Link, path: String, data: Vec<u8>) -> Result<(), Failure> {
        let bytes = path.len() + data.len();
        self.add(link, Op::Set { path, data, version: None }, bytes).await
    }

    async fn add(&mut self, link: &Link, op: Op, bytes: usize) -> Result<(), Failure> {
        if self.ops.len() == STEPS_MAX || self.bytes + bytes > STEP_BYTES_MAX {
            self.flush(link).await?;
        }
        self.bytes += bytes;
        self.ops.push(op);
        Ok(())
    }

    async fn flush(&mut self, link: &Link) -> Result<(), Failure> {
        let ops = std::mem::take(&mut self.ops);
        self.bytes = 0;
        let Some(Op::Create { path, data, .. } | Op::Set { path, data, .. }) = ops.last().cloned() else {
            return Ok(());
        };
        let done = write(link, ops, ReadBack::Data { path: path.clone(), data }).await;
        done.map_err(|error| unwritten(&path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::file::Header;

    #[test]
    fn a_cluster_keeps_its_level_and_one_beyond_this_release_is_refused() {
        let snapshot = |format: u32, level: u32| {
            let record = serde_json::json!({ "uuid": "0", "format": format, "feature_level": level });
            let (cluster, by) = (ClusterId::from_u128(7), "0.9.0".to_owned());
            Snapshot {
                header: Header { saved_ms: 5, by, root: "/taskd".to_owned(), cluster, epoch: 3 },
                nodes: vec![Copy { path: "cluster".to_owned(), data: record.to_string().into_bytes() }],
            }
        };
        for (format, level) in [(1, 1), (2, 1), (FORMAT, FEATURE_LEVEL)] {
            let record = reborn(ClusterId::from_u128(8), &snapshot(format, level)).unwrap();
            let record: Value = serde_json::from_slice(&record).unwrap();
            assert_eq!((&record["format"], &record["feature_level"]), (&format.into(), &level.into()));
        }
        for (format, level) in [(FORMAT, FEATURE_LEVEL + 1), (FORMAT + 1, 1)] {
            let refused = reborn(ClusterId::from_u128(8), &snapshot(format, level)).unwrap_err();
            assert!(format!("{refused:?}").contains("taskd 0.9.0 or later"), "{refused:?}");
        }
    }
}
