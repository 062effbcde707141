//! Detection of a rollback, and recovery from it. After a rollback, ZooKeeper holds an older state of the cluster than a node has
//! seen: it was restored from a backup, or has lost the end of its log.
//!
//! ```text
//!             a node's mark is not in            an operator                the longest fence has passed:
//!             the stored history                 accepts the loss           raise the epoch, delete `leader`
//!   Normal ───────────────────────────▶ Pending ─────────────────▶ Accepted ────────────────────────────────▶ Normal
//! ```
//!
//! Each node keeps a *mark* on its own disk: the newest point of the cluster's history that it has seen ([`marks`]). It compares
//! the mark with ZooKeeper before it joins, before it claims leadership, and after the task log has changed ([`verify`]). Each
//! leader records where its term begins, so a mark is also found missing after new terms have overtaken it ([`history`]).
//!
//! The first node with evidence commits one transaction. It records the rollback, raises the epoch, replaces `leader` with a
//! persistent placeholder, and invalidates the terms of the virtual IPs. This deposes the leader and makes every claim fail, also
//! those of earlier releases. All further state of the recovery is in ZooKeeper, so any node can complete it ([`accept`]).
//!
//! **Invariant:** a node acts as the leader, and passes a leader's grant to its runner, only after the epoch is on its disk.
//!
//! **Invariant:** a mark advances only to a state that contains it, or past an accepted rollback. It does not advance while a
//! rollback is unresolved, so restoring the newest data also resolves the rollback.
//!
//! **Invariant:** the placeholder is deleted only by a node that has seen it, on one connection, for the longest fence that any node
//! has reported. That includes disconnect tolerances, unless an operator has guaranteed that no such task is running.

mod accept;
mod file;
mod history;
mod marks;
mod verify;

use clock::Instant;
use proto::finding::Advice;

pub use self::marks::Marks;
pub(crate) use self::marks::Status;
pub(crate) use self::verify::Verifier;
pub use self::verify::VerifyError;

/// A rollback of the cluster's state that is not resolved yet. No node can lead meanwhile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// Evidence of the first node that detected the rollback, as a clause: "n2 has seen epoch 5, but the stored epoch is 4".
    pub evidence: String,
    /// Time at which the cluster resumes at the latest. `None` until an operator has accepted the loss.
    pub resumes_at: Option<Instant>,
}

impl Rollback {
    /// The command that accepts the loss.
    pub const COMMAND: &str = proto::message::ACCEPT_ROLLBACK;

    /// The prefix of every description of a rollback.
    pub const PROBLEM: &str = "the cluster's state was rolled back";

    /// Describes the rollback, without the hint.
    pub fn problem(&self) -> String {
        format!("{} ({})", Self::PROBLEM, self.evidence)
    }

    /// Describes the rollback as an obstacle to leadership.
    pub(crate) fn obstacle(&self) -> Advice {
        let problem = self.problem();
        match self.resumes_at {
            None => Advice::new(&problem, format!("restore the latest data, or run {}", Self::COMMAND)),
            Some(_) => Advice::new(&problem, "the data loss was accepted; wait for earlier attempts to stop"),
        }
    }
}
