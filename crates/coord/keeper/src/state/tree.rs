//! The tree of znodes, and the four kinds of changes to it, each of which can be undone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::acl::AclTable;
use super::data::Data;
use super::node::{Node, Owner};
use super::slab::{Slab, Slot};
use super::{AclList, path};

/// Slot of the root, which is created first and never deleted.
pub(super) const ROOT: Slot = Slot(0);

/// The tree of znodes, and indexes derived from it.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    slab: Slab,
    acls: AclTable,
    /// Paths of the ephemeral znodes by session. Sessions without ephemeral znodes are omitted.
    ephemerals: BTreeMap<i64, BTreeSet<Box<str>>>,
    /// Paths of the containers without children.
    empty_containers: BTreeSet<Box<str>>,
    /// Total of the UTF-16 units of all paths and the bytes of all data.
    size: i64,
}

/// Data for undoing a change to the tree. Several changes must be undone in reverse order.
#[derive(Debug)]
pub(super) enum Undo {
    Create { cversion: i32, pzxid: i64 },
    Delete { pzxid: i64, node: Box<Node> },
    SetData(NewData),
    SetAcl { acl: AclList, version: i32 },
}

/// Content of a znode to create.
#[derive(Debug)]
pub(super) struct NewNode {
    pub(super) data: Option<Data>,
    pub(super) acl: AclList,
    pub(super) owner: Owner,
    pub(super) parent_cversion: i32,
    pub(super) zxid: i64,
    pub(super) time_ms: i64,
}

/// Data of a znode, and the fields that change with it. Describes a new value, or the old value when a write is undone.
#[derive(Debug)]
pub(super) struct NewData {
    pub(super) data: Option<Data>,
    pub(super) version: i32,
    pub(super) zxid: i64,
    pub(super) time_ms: i64,
}

impl Tree {
    /// Creates a tree that has only a root.
    pub(super) fn with_root(mut root: Node) -> Self {
        let mut tree = Self {
            slab: Slab::default(),
            acls: AclTable::default(),
            ephemerals: BTreeMap::new(),
            empty_containers: BTreeSet::new(),
            size: 1 + len(root.data_len()),
        };
        root.acl = tree.acls.intern(&root.acl);
        tree.slab.insert(root);
        tree
    }

    /// Returns the number of znodes, including the root.
    pub(super) const fn len(&self) -> usize {
        self.slab.len()
    }

    /// Returns the storage of the znodes. All other fields of the tree are derived from it.
    pub(super) const fn slab(&self) -> &Slab {
        &self.slab
    }

    pub(super) const fn size(&self) -> i64 {
        self.size
    }

    pub(super) const fn ephemerals(&self) -> &BTreeMap<i64, BTreeSet<Box<str>>> {
        &self.ephemerals
    }

    pub(super) const fn empty_containers(&self) -> &BTreeSet<Box<str>> {
        &self.empty_containers
    }

    pub(super) fn node(&self, slot: Slot) -> &Node {
        self.slab.get(slot)
    }

    #[cfg(test)]
    pub(super) fn node_mut(&mut self, slot: Slot) -> &mut Node {
        self.slab.get_mut(slot)
    }

    /// Finds the znode at a path. `None` also for invalid paths; the empty path means the root.
    pub(super) fn find(&self, path: &str) -> Option<Slot> {
        if matches!(path, "" | "/") {
            return Some(ROOT);
        }
        path.strip_prefix('/')?.split('/').try_fold(ROOT, |slot, name| self.child(slot, name))
    }

    /// Finds a child by its name.
    pub(super) fn child(&self, parent: Slot, name: &str) -> Option<Slot> {
        self.slab.get(parent).children.as_ref()?.get(name)
    }

    /// Creates a znode. The parent must not have a child with this name.
    pub(super) fn create(&mut self, parent: Slot, path: &str, new: NewNode) -> Undo {
        self.add(parent, path, Node::new(new.data, new.acl, new.owner, new.zxid, new.time_ms));
        let node = self.slab.get_mut(parent);
        let undo = Undo::Create { cversion: node.cversion, pzxid: node.pzxid };
        // After an overflow the new count is less than the old one. ZooKeeper then treats the change as stale, and updates
        // neither the count nor the zxid.
        if new.parent_cversion > node.cversion {
            node.cversion = new.parent_cversion;
            node.pzxid = new.zxid;
        }
        undo
    }

    /// Deletes a znode without children.
    pub(super) fn delete(&mut self, parent: Slot, path: &str, zxid: i64) -> Undo {
        let node = self.take(parent, path);
        let parent_node = self.slab.get_mut(parent);
        let pzxid = parent_node.pzxid;
        parent_node.pzxid = pzxid.max(zxid);
        Undo::Delete { pzxid, node: Box::new(node) }
    }

    /// Replaces the data of a znode.
    pub(super) fn set_data(&mut self, slot: Slot, new: NewData) -> Undo {
        let node = self.slab.get_mut(slot);
        let before = node.data_len();
        let undo = Undo::SetData(NewData {
            data: std::mem::replace(&mut node.data, new.data),
            version: std::mem::replace(&mut node.version, new.version),
            zxid: std::mem::replace(&mut node.mzxid, new.zxid),
            time_ms: std::mem::replace(&mut node.mtime, new.time_ms),
        });
        self.size += len(node.data_len()) - len(before);
        undo
    }

    /// Replaces the ACL of a znode.
    pub(super) fn set_acl(&mut self, slot: Slot, acl: &AclList, version: i32) -> Undo {
        let acl = self.acls.intern(acl);
        let node = self.slab.get_mut(slot);
        let was = std::mem::replace(&mut node.acl, acl);
        let undo = Undo::SetAcl { acl: was.clone(), version: std::mem::replace(&mut node.aversion, version) };
        self.acls.release(&was);
        undo
    }

    /// Undoes a change to the znode at `path`. `at` is the slot that was passed when the change was made.
    pub(super) fn undo(&mut self, at: Slot, path: &str, undo: Undo) {
        match undo {
            Undo::Create { cversion, pzxid } => {
                self.take(at, path);
                let parent = self.slab.get_mut(at);
                parent.cversion = cversion;
                parent.pzxid = pzxid;
            }
            Undo::Delete { pzxid, node } => {
                self.add(at, path, *node);
                self.slab.get_mut(at).pzxid = pzxid;
            }
            Undo::SetData(was) => {
                self.set_data(at, was);
            }
            Undo::SetAcl { acl, version } => {
                self.set_acl(at, &acl, version);
            }
        }
    }

    /// Inserts a znode whose fields are complete. The parent must not have a child with this name.
    pub(super) fn add(&mut self, parent: Slot, path: &str, mut node: Node) -> Slot {
        node.acl = self.acls.intern(&node.acl);
        self.size += path::units(path) + len(node.data_len());
        if let Some(session) = node.owner.as_session() {
            self.ephemerals.entry(session).or_default().insert(path.into());
        } else if node.owner.is_container() {
            self.empty_containers.insert(path.into());
        }
        let slot = self.slab.insert(node);
        let above = self.slab.get_mut(parent);
        if above.owner.is_container() && above.children.is_none() {
            self.empty_containers.remove(path::parent(path));
        }
        let children = above.children.get_or_insert_default();
        let new = Arc::make_mut(children).insert(path::name(path), slot);
        assert!(new, "{path:?} is there already");
        slot
    }

    fn take(&mut self, parent: Slot, path: &str) -> Node {
        let above = self.slab.get_mut(parent);
        let children = above.children.as_mut().expect("the parent of a znode has children");
        let slot =
            Arc::make_mut(children).remove(path::name(path)).expect("the znode is a child of its parent");
        if children.len() == 0 {
            above.children = None;
            if above.owner.is_container() {
                self.empty_containers.insert(path::parent(path).into());
            }
        }
        let node = self.slab.remove(slot);
        self.size -= path::units(path) + len(node.data_len());
        if let Some(session) = node.owner.as_session()
            && let Some(paths) = self.ephemerals.get_mut(&session)
        {
            paths.remove(path);
            if paths.is_empty() {
                self.ephemerals.remove(&session);
            }
        } else if node.owner.is_container() {
            self.empty_containers.remove(path);
        }
        self.acls.release(&node.acl);
        node
    }
}

fn len(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
