//! Deletes the probe znodes of former nodes, which accumulate where machines are replaced under new names.
//!
//! A probe znode has no content, and nodes of every release recreate a missing one. Deleting one that is in use
//! therefore only repeats a probe, so the deletion needs no fence.

use std::collections::BTreeSet;
use std::time::Duration;

use coord::{CallError, Op, ReadBack, Undo, Write};
use proto::NodeId;

use crate::calls::Calls;

/// Minimum time between two passes, and the time limit of one.
pub(crate) const PRUNE_PERIOD: Duration = Duration::from_secs(60);

/// Upper bound on the znodes that one pass examines.
const PASS_ZNODES_MAX: usize = 64;

/// Age below which a znode that was never written may belong to a joining node, in milliseconds.
const JOINING_MS: u64 = 3_600_000;

impl Calls {
    /// Deletes some probe znodes of nodes that are not `known`.
    pub(crate) async fn prune_probes(&self, known: &BTreeSet<NodeId>) -> Result<(), CallError> {
        let names = self.link.children(&self.layout.probes()).await?;
        let nodes = names.iter().filter_map(|name| name.parse::<NodeId>().ok());
        let unknown: Vec<_> = nodes.filter(|node| !known.contains(node)).take(PASS_ZNODES_MAX).collect();
        for node in unknown {
            let path = self.layout.probe(&node);
            let Some(stat) = self.link.exists(&path).await? else { continue };
            let age_ms = self.options.clock.wall().0.abs_diff(stat.ctime_ms.unsigned_abs());
            if stat.version == 0 && age_ms < JOINING_MS {
                continue;
            }
            let ops = vec![Op::Delete { path: path.clone(), version: Some(stat.version) }];
            let write = Write { ops, read_back: ReadBack::Gone { path }, undo: Undo::Keep };
            if let Err(error) = self.link.write(write, self.options.coord.call_deadline).await {
                tracing::debug!(%node, %error, "cannot delete the probe znode of a former node");
            }
        }
        Ok(())
    }
}
