use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::ConnId;

/// Type of a watch: how often it fires, and whether it covers the znodes below its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Fires once and is removed.
    Once,
    /// Fires for every event until it is removed.
    Persistent,
    /// Fires whenever a znode is created, changed or deleted at the path or below it, until the watch is removed.
    Recursive,
}

/// All watches of one kind, either on data or on children. A connection has at most one of them on each path.
#[derive(Debug, Default)]
pub(super) struct WatchTable {
    paths: HashMap<Arc<str>, Watchers>,
    held: HashMap<ConnId, Held>,
    watches: usize,
    /// Total bytes of the watched paths. A path watched by several connections counts several times.
    bytes: usize,
    /// Number of recursive watches for each length of a path. An event looks up only ancestors of these lengths, because
    /// looking up all ancestors would take time quadratic in the length of the path.
    recursive: BTreeMap<usize, usize>,
}

#[derive(Debug)]
enum Watchers {
    One(ConnId, Mode),
    Many(BTreeMap<ConnId, Mode>),
}

/// Paths watched by one connection.
#[derive(Debug, Default)]
struct Held {
    paths: HashSet<Arc<str>>,
    bytes: usize,
}

/// Error for a path that does not start with `/`, because ZooKeeper fails when it searches for the ancestors of such a path.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NoAncestors;

impl WatchTable {
    /// Sets a watch. If the connection already watches the path, the watch takes the new mode, even if that turns a
    /// persistent watch into a one-time watch.
    pub(super) fn add(&mut self, path: &str, conn: ConnId, mode: Mode) {
        let key = match self.paths.get_key_value(path) {
            Some((key, _)) => Arc::clone(key),
            None => Arc::from(path),
        };
        let former = match self.paths.get_mut(path) {
            Some(watchers) => watchers.insert(conn, mode),
            None => {
                self.paths.insert(Arc::clone(&key), Watchers::One(conn, mode));
                None
            }
        };
        if mode == Mode::Recursive {
            *self.recursive.entry(path.len()).or_default() += 1;
        }
        if former == Some(Mode::Recursive) {
            self.release_recursive(path.len());
        }
        if former.is_none() {
            self.watches += 1;
            self.bytes += path.len();
            let held = self.held.entry(conn).or_default();
            held.bytes += key.len();
            held.paths.insert(key);
        }
    }

    /// Removes a watch. Returns whether it existed.
    pub(super) fn remove(&mut self, path: &str, conn: ConnId) -> bool {
        self.remove_from_path(path, conn) && self.remove_from_held(path, conn)
    }

    /// Removes all watches of a connection, in time proportional to their number.
    pub(super) fn remove_connection(&mut self, conn: ConnId) {
        for path in self.held.remove(&conn).map(|held| held.paths).into_iter().flatten() {
            self.remove_from_path(&path, conn);
        }
    }

    /// Returns the connections to notify of an event at `path`, in ascending order, and removes their one-time watches.
    ///
    /// `children_changed` is set if the event reports a changed list of children. Recursive watches do not fire for such
    /// events.
    pub(super) fn trigger(&mut self, path: &str, children_changed: bool) -> Vec<ConnId> {
        let mut notified = self.trigger_at(path, children_changed);
        if !self.recursive.is_empty() && !children_changed {
            let own = notified.len();
            for ancestor in ancestors(path).filter(|ancestor| self.recursive.contains_key(&ancestor.len())) {
                let recursive = self.paths.get(ancestor).into_iter().flat_map(Watchers::iter);
                notified.extend(recursive.filter(|(_, mode)| *mode == Mode::Recursive).map(|(conn, _)| conn));
            }
            if notified.len() > own {
                notified.sort_unstable();
                notified.dedup();
            }
        }
        notified
    }

    /// Returns whether any connection watches `path`. This suffices for `checkWatches`, because ZooKeeper 3.8 does not check the
    /// watch's owner either.
    pub(super) fn is_watched(&self, path: &str) -> Result<bool, NoAncestors> {
        if path.is_empty() {
            return Ok(false);
        }
        if !path.contains('/') {
            return Err(NoAncestors);
        }
        if self.paths.contains_key(path) {
            return Ok(true);
        }
        // If there is any recursive watch, ZooKeeper also searches the ancestors, and fails on such a path.
        if !self.recursive.is_empty() && !path.starts_with('/') {
            return Err(NoAncestors);
        }
        Ok(false)
    }

    /// Returns the number of watches of a connection, and the total bytes of their paths.
    pub(super) fn held_by(&self, conn: ConnId) -> (usize, usize) {
        self.held.get(&conn).map_or((0, 0), |held| (held.paths.len(), held.bytes))
    }

    pub(super) fn watches(&self) -> usize {
        self.watches
    }

    /// Returns the total bytes of the watched paths. A path watched by several connections counts several times.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn connections(&self) -> usize {
        self.held.len()
    }

    /// Returns the connections that hold watches, in no particular order.
    pub(super) fn holders(&self) -> impl Iterator<Item = ConnId> {
        self.held.keys().copied()
    }

    pub(super) fn paths(&self) -> usize {
        self.paths.len()
    }

    fn trigger_at(&mut self, path: &str, children_changed: bool) -> Vec<ConnId> {
        let Some(watchers) = self.paths.get_mut(path) else { return Vec::new() };
        let notified = watchers
            .iter()
            .filter(|(_, mode)| *mode != Mode::Recursive || !children_changed)
            .map(|(conn, _)| conn)
            .collect();
        let mut spent = Vec::new();
        let empty = match watchers {
            Watchers::One(conn, mode) => {
                let once = *mode == Mode::Once;
                spent.extend(once.then_some(*conn));
                once
            }
            Watchers::Many(many) => {
                many.retain(|conn, mode| {
                    let once = *mode == Mode::Once;
                    spent.extend(once.then_some(*conn));
                    !once
                });
                many.is_empty()
            }
        };
        if empty {
            self.paths.remove(path);
        }
        self.watches -= spent.len();
        self.bytes -= spent.len() * path.len();
        for conn in spent {
            self.remove_from_held(path, conn);
        }
        notified
    }

    fn remove_from_path(&mut self, path: &str, conn: ConnId) -> bool {
        let Some(watchers) = self.paths.get_mut(path) else { return false };
        let (removed, empty) = match watchers {
            Watchers::One(only, mode) if *only == conn => (Some(*mode), true),
            Watchers::One(..) => (None, false),
            Watchers::Many(many) => (many.remove(&conn), many.is_empty()),
        };
        if empty {
            self.paths.remove(path);
        }
        if removed.is_some() {
            self.watches -= 1;
            self.bytes -= path.len();
        }
        if removed == Some(Mode::Recursive) {
            self.release_recursive(path.len());
        }
        removed.is_some()
    }

    fn release_recursive(&mut self, path_len: usize) {
        if let Some(count) = self.recursive.get_mut(&path_len) {
            *count -= 1;
            if *count == 0 {
                self.recursive.remove(&path_len);
            }
        }
    }

    fn remove_from_held(&mut self, path: &str, conn: ConnId) -> bool {
        let Some(held) = self.held.get_mut(&conn) else { return false };
        let removed = held.paths.remove(path);
        held.bytes -= if removed { path.len() } else { 0 };
        if held.paths.is_empty() {
            self.held.remove(&conn);
        }
        removed
    }
}

impl Watchers {
    fn insert(&mut self, conn: ConnId, mode: Mode) -> Option<Mode> {
        match self {
            Self::One(only, former) if *only == conn => Some(std::mem::replace(former, mode)),
            Self::One(only, only_mode) => {
                *self = Self::Many(BTreeMap::from([(*only, *only_mode), (conn, mode)]));
                None
            }
            Self::Many(many) => many.insert(conn, mode),
        }
    }

    fn iter(&self) -> impl Iterator<Item = (ConnId, Mode)> {
        let (one, many) = match self {
            Self::One(conn, mode) => (Some((*conn, *mode)), None),
            Self::Many(many) => (None, Some(many.iter().map(|(conn, mode)| (*conn, *mode)))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}

/// Returns the ancestors of an absolute path, nearest first, up to `/`.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| match path.rfind('/')? {
        _ if path.len() == 1 => None,
        0 => Some("/"),
        slash => Some(&path[..slash]),
    })
    .skip(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ConnId = ConnId(1);
    const B: ConnId = ConnId(2);

    #[test]
    fn ancestors_are_listed_nearest_first() {
        for (path, above) in [("/", &[][..]), ("/a", &["/"]), ("/a/b/c", &["/a/b", "/a", "/"])] {
            assert_eq!(ancestors(path).collect::<Vec<_>>(), above, "above {path}");
        }
    }

    #[test]
    fn each_mode_fires_for_its_events_and_paths() {
        // (mode, watched path, event path, is a child event, fires, remains)
        let rows = [
            (Mode::Once, "/a", "/a", false, true, false),
            (Mode::Once, "/a", "/a", true, true, false),
            (Mode::Once, "/a", "/a/b", false, false, true),
            (Mode::Persistent, "/a", "/a", false, true, true),
            (Mode::Persistent, "/a", "/a", true, true, true),
            (Mode::Persistent, "/a", "/a/b", false, false, true),
            (Mode::Recursive, "/a", "/a", false, true, true),
            (Mode::Recursive, "/a", "/a", true, false, true),
            (Mode::Recursive, "/a", "/a/b/c", false, true, true),
            (Mode::Recursive, "/a", "/a/b/c", true, false, true),
            (Mode::Recursive, "/a", "/ab", false, false, true),
            (Mode::Recursive, "/", "/a", false, true, true),
        ];
        for (mode, watched, at, about_children, heard, stays) in rows {
            let mut table = WatchTable::default();
            table.add(watched, A, mode);
            let row = format!("{mode:?} on {watched}, event at {at}");
            assert_eq!(table.trigger(at, about_children).len(), usize::from(heard), "{row}");
            assert_eq!(table.watches(), usize::from(stays), "{row}");
            assert_eq!(table.held_by(A), if stays { (1, watched.len()) } else { (0, 0) }, "{row}");
        }
    }

    #[test]
    fn a_second_watch_on_a_path_replaces_the_mode() {
        let mut table = WatchTable::default();
        table.add("/a", A, Mode::Recursive);
        table.add("/a", A, Mode::Once);
        assert_eq!((table.watches(), table.recursive.len()), (1, 0));
        assert_eq!(table.trigger("/a", true), [A]);
        assert_eq!(table.trigger("/a", true), []);

        table.add("/a", A, Mode::Once);
        table.add("/a", A, Mode::Persistent);
        assert_eq!(table.trigger("/a", false), [A]);
        assert_eq!(table.trigger("/a", false), [A]);
    }

    #[test]
    fn only_ancestors_of_watched_lengths_are_looked_up() {
        let mut table = WatchTable::default();
        table.add("/elsewhere", A, Mode::Recursive);
        // Looking up every ancestor of this path would take a minute of hashing.
        let deep = "/a".repeat(200_000);
        assert_eq!(table.trigger(&deep, false), []);
        table.add(&deep[..100_000], B, Mode::Recursive);
        table.add(&deep[..100_001], A, Mode::Recursive);
        assert_eq!(table.trigger(&deep, false), [B]);
        assert!(table.remove(&deep[..100_000], B));
        assert_eq!(table.trigger(&deep, false), []);
    }

    #[test]
    fn connections_are_notified_once_and_in_order() {
        let mut table = WatchTable::default();
        table.add("/a/b", B, Mode::Recursive);
        table.add("/", B, Mode::Recursive);
        table.add("/a", A, Mode::Recursive);
        table.add("/a/b", A, Mode::Once);
        assert_eq!(table.trigger("/a/b", false), [A, B]);
        assert_eq!(table.watches(), 3);
    }

    #[test]
    fn checking_finds_watches_of_any_connection_and_fails_on_relative_paths() {
        let mut table = WatchTable::default();
        table.add("/a", B, Mode::Once);
        assert_eq!(table.is_watched("/a"), Ok(true));
        assert_eq!(table.is_watched("/b"), Ok(false));
        assert_eq!(table.is_watched(""), Ok(false));
        assert_eq!(table.is_watched("a"), Err(NoAncestors));
        assert_eq!(table.is_watched("a/b"), Ok(false));
        table.add("/r", A, Mode::Recursive);
        assert_eq!(table.is_watched("a/b"), Err(NoAncestors));
        assert_eq!(table.is_watched("/a/b"), Ok(false));
    }

    #[test]
    fn removed_watches_leave_no_entries() {
        let mut table = WatchTable::default();
        for n in 0..100 {
            let path = format!("/p{}", n % 10);
            table.add(&path, ConnId(n), [Mode::Once, Mode::Persistent, Mode::Recursive][n as usize % 3]);
        }
        table.add("/kept", ConnId(3), Mode::Persistent);
        assert!(table.remove("/p3", ConnId(3)));
        assert_eq!(table.held_by(ConnId(3)), (1, "/kept".len()));
        assert!(!table.remove("/p3", ConnId(3)));
        assert!(!table.remove("/p4", ConnId(3)));
        for n in 0..100 {
            table.remove_connection(ConnId(n));
        }
        assert_eq!((table.watches(), table.bytes(), table.paths(), table.connections()), (0, 0, 0, 0));
        assert_eq!(table.recursive, BTreeMap::new());
    }
}
