//! Containers: znodes that the server deletes after their last child is gone.
//!
//! This module finds and deletes them; the core schedules it.

use std::ops::Bound;

use super::{Caller, Edit, State, TxnBody, Written};
use crate::wire::Reply;

/// Result of a search for a container to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// Path of a container that is due for deletion.
    Found(String),
    /// No container up to this path is due for deletion, but later paths were not examined yet.
    Behind(String),
    /// No container is due for deletion, and all were examined.
    Ended,
}

impl State {
    /// Returns whether there is a container without children.
    #[must_use]
    pub fn has_empty_containers(&self) -> bool {
        !self.tree.empty_containers().is_empty()
    }

    /// Examines up to `count` empty containers after the path `behind`, until one of them is due for deletion. A container
    /// is due if it has had a child, or if it was last changed before `unused_since_ms`.
    #[must_use]
    pub fn search_containers(&self, behind: &str, unused_since_ms: Option<i64>, count: usize) -> Search {
        let mut rest =
            self.tree.empty_containers().range::<str, _>((Bound::Excluded(behind), Bound::Unbounded));
        let mut last = None;
        for path in rest.by_ref().take(count) {
            let node = self.tree.find(path).map(|slot| self.tree.node(slot));
            let is_due = node.is_some_and(|node| {
                node.cversion > 0 || unused_since_ms.is_some_and(|since_ms| node.mtime < since_ms)
            });
            if is_due {
                return Search::Found(path.to_string());
            }
            last = Some(path);
        }
        match last {
            Some(last) if rest.next().is_some() => Search::Behind(last.to_string()),
            _ => Search::Ended,
        }
    }

    /// Deletes an empty container on behalf of the server, without a session or a permission check. Returns `None` if the
    /// path has no empty container.
    pub fn delete_container(&mut self, path: &str, time_ms: i64) -> Option<Written> {
        self.tree.empty_containers().get(path)?;
        let edit = Edit::Delete { path: path.to_owned() };
        let at = self.locate(&edit).ok()?;
        let caller = Caller { session: 0, ids: &[], cxid: 0, time_ms };
        let origin = self.origin(&caller);
        let undo = self.apply(origin, at, &edit);
        let mut changes = Vec::with_capacity(2);
        self.push_changes(origin.zxid, at, &edit, &undo, &mut changes);
        Some(Written { changes, ..self.spend(&caller, TxnBody::Edits(vec![edit]), Ok(Reply::Empty)) })
    }
}
