//! The division of the buffers' memory among kinds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::AttemptId;

use super::buffer::Rank;

#[derive(Debug, Default)]
struct Kind {
    bytes: usize,
    buffers: BTreeSet<(Rank, AttemptId)>,
}

/// The sizes of all buffers. The largest kind gives up space first, so every kind can keep an equal share.
#[derive(Debug, Default)]
pub(super) struct Budget {
    bytes: usize,
    kinds: BTreeMap<Arc<str>, Kind>,
    by_size: BTreeSet<(usize, Arc<str>)>,
}

impl Budget {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, name: &Arc<str>, key: (Rank, AttemptId), bytes: usize) {
        self.bytes += bytes;
        self.change(name, |kind| {
            kind.bytes += bytes;
            kind.buffers.insert(key);
        });
    }

    /// Reverts [`add`](Self::add).
    pub(super) fn remove(&mut self, name: &Arc<str>, key: (Rank, AttemptId), bytes: usize) {
        self.bytes -= bytes;
        self.change(name, |kind| {
            kind.bytes -= bytes;
            kind.buffers.remove(&key);
        });
    }

    fn change(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Kind)) {
        let kind = self.kinds.entry(Arc::clone(name)).or_default();
        self.by_size.remove(&(kind.bytes, Arc::clone(name)));
        change(kind);
        if kind.buffers.is_empty() {
            self.kinds.remove(name);
        } else {
            self.by_size.insert((kind.bytes, Arc::clone(name)));
        }
    }

    /// Returns the buffer that has to give up space next.
    pub(super) fn victim(&self) -> Option<AttemptId> {
        let (_, name) = self.by_size.last()?;
        self.kinds.get(name)?.buffers.first().map(|(_, id)| *id)
    }
}
