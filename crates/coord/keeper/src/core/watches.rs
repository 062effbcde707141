use super::watch::{Mode, NoAncestors, WatchTable};
use super::{ConnId, Core, Output, Settings, WatchCounts};
use crate::state::{Change, ChangeKind, permitted};
use crate::wire::{AddWatchMode, Code, EventKind, Perms, WatchedEvent, WatcherKind, event_frame};

/// Estimated memory of a watch in bytes, not counting its path. Used to find the connection whose watches take the most memory.
const WATCH_BYTES: usize = 128;

/// All watches on data and on children. A watch on the existence of a znode is stored as a watch on its data.
#[derive(Debug, Default)]
pub(super) struct Watches {
    pub(super) data: WatchTable,
    pub(super) child: WatchTable,
}

impl Watches {
    /// Sets a persistent watch, on data and on children.
    pub(super) fn add(&mut self, path: &str, conn: ConnId, mode: AddWatchMode) {
        let mode = match mode {
            AddWatchMode::Persistent => Mode::Persistent,
            AddWatchMode::PersistentRecursive => Mode::Recursive,
        };
        self.data.add(path, conn, mode);
        self.child.add(path, conn, mode);
    }

    /// Removes a connection's watches on a path. The client gets no event, because its library reports the removal itself.
    pub(super) fn remove(&mut self, path: &str, conn: ConnId, kind: WatcherKind) -> Result<(), Code> {
        let child = kind != WatcherKind::Data && self.child.remove(path, conn);
        let data = kind != WatcherKind::Children && self.data.remove(path, conn);
        if child || data { Ok(()) } else { Err(Code::NoWatcher) }
    }

    pub(super) fn check(&self, path: &str, kind: WatcherKind) -> Result<(), Code> {
        let tripped = |NoAncestors| Code::MarshallingError;
        let child = kind != WatcherKind::Data && self.child.is_watched(path).map_err(tripped)?;
        let data = kind != WatcherKind::Children && self.data.is_watched(path).map_err(tripped)?;
        if child || data { Ok(()) } else { Err(Code::NoWatcher) }
    }

    pub(super) fn remove_connection(&mut self, conn: ConnId) {
        self.data.remove_connection(conn);
        self.child.remove_connection(conn);
    }

    /// Returns whether a connection exceeds the limits on its watches or on the bytes of their paths.
    pub(super) fn exceeds(&self, conn: ConnId, settings: &Settings) -> bool {
        let ((data, data_bytes), (child, child_bytes)) = (self.data.held_by(conn), self.child.held_by(conn));
        data + child > settings.watches_per_connection_max
            || data_bytes + child_bytes > settings.watch_bytes_per_connection_max
    }

    /// Returns the connection whose watches take the most memory, if the watches of all connections together exceed the
    /// limits; otherwise `None`.
    pub(super) fn over_total_limit(&self, settings: &Settings) -> Option<ConnId> {
        if self.data.watches() + self.child.watches() <= settings.watches_max
            && self.data.bytes() + self.child.bytes() <= settings.watch_bytes_max
        {
            return None;
        }
        let weight = |conn| {
            let ((data, data_bytes), (child, child_bytes)) =
                (self.data.held_by(conn), self.child.held_by(conn));
            (data + child) * WATCH_BYTES + data_bytes + child_bytes
        };
        self.data.holders().chain(self.child.holders()).max_by_key(|conn| (weight(*conn), *conn))
    }

    pub(super) fn counts(&self) -> WatchCounts {
        WatchCounts {
            watches: self.data.watches() + self.child.watches(),
            data_connections: self.data.connections(),
            data_paths: self.data.paths(),
            data_watches: self.data.watches(),
        }
    }

    /// Returns the kind of event for a change, and the connections to notify.
    fn trigger(&mut self, change: &Change) -> (EventKind, Vec<ConnId>) {
        let path = &change.path;
        match change.kind {
            ChangeKind::Created => (EventKind::NodeCreated, self.data.trigger(path, false)),
            ChangeKind::DataChanged => (EventKind::NodeDataChanged, self.data.trigger(path, false)),
            ChangeKind::ChildrenChanged => (EventKind::NodeChildrenChanged, self.child.trigger(path, true)),
            ChangeKind::Deleted => {
                // A connection that watches both data and children gets one event.
                let mut notified = self.data.trigger(path, false);
                notified.extend(self.child.trigger(path, false));
                notified.sort_unstable();
                notified.dedup();
                (EventKind::NodeDeleted, notified)
            }
        }
    }
}

impl Core {
    /// Sends watch events for `changes`, in their order.
    ///
    /// A client that may not read the znode gets no event, but its one-time watch is still removed.
    pub(super) fn fire(&mut self, changes: &[Change], out: &mut Output) {
        for change in changes {
            let (kind, notified) = self.watches.trigger(change);
            if notified.is_empty() {
                continue;
            }
            let frame = event_frame(&WatchedEvent::new(kind, &change.path));
            for conn in notified {
                let may_read = |ids| permitted(&change.acl, Perms::READ, ids);
                if self.connections.get(&conn).is_some_and(|known| may_read(known.identities.as_slice())) {
                    self.send(conn, frame.clone(), out);
                }
            }
        }
    }
}
