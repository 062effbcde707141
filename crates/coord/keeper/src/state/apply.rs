//! Application of edits to the tree, for new writes and for transactions replayed from the log.

use super::data::Data;
use super::node::Owner;
use super::slab::Slot;
use super::tree::{NewData, NewNode, Undo};
use super::{Change, ChangeKind, Edit, NodeKind, Session, State, Txn, TxnBody, path};

/// Error from replaying a transaction that does not fit the state. It shows that the log and the snapshot do not belong
/// together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// A transaction is missing or repeated.
    #[error("transaction {found:#x} is out of sequence after {last:#x}")]
    OutOfOrder {
        /// Zxid of the last transaction that was replayed.
        last: i64,
        /// Zxid of the next transaction in the log.
        found: i64,
    },
    /// The transaction changes a missing znode, or creates an existing one.
    #[error("cannot apply transaction {zxid:#x} to {path:?}: {what}")]
    Contradiction {
        /// Zxid of the transaction.
        zxid: i64,
        /// Path of the znode.
        path: String,
        /// Description of the contradiction.
        what: &'static str,
    },
}

/// The transaction that an edit belongs to: its zxid, its time and the session that made it.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) zxid: i64,
    pub(super) time_ms: i64,
    pub(super) session: i64,
}

impl State {
    /// Applies a transaction from the log.
    ///
    /// # Errors
    /// [`ReplayError`] if the transaction does not fit the state. The state must not be used any more then, because part of
    /// the transaction may have been applied.
    pub fn replay(&mut self, txn: &Txn) -> Result<(), ReplayError> {
        if txn.zxid != self.last_zxid + 1 {
            return Err(ReplayError::OutOfOrder { last: self.last_zxid, found: txn.zxid });
        }
        let origin = Origin { zxid: txn.zxid, time_ms: txn.time_ms, session: txn.session };
        match &txn.body {
            TxnBody::CreateSession { timeout_ms, password } => {
                self.sessions.insert(txn.session, Session { timeout_ms: *timeout_ms, password: *password });
            }
            TxnBody::CloseSession { paths } => {
                for path in paths {
                    let at = self.parent_of(path, true).map_err(|what| contradiction(txn, path, what))?;
                    self.tree.delete(at, path, txn.zxid);
                }
                self.sessions.remove(&txn.session);
            }
            TxnBody::Error { .. } => {}
            TxnBody::Edits(edits) => {
                for edit in edits {
                    let at = self.locate(edit).map_err(|what| contradiction(txn, edit.path(), what))?;
                    self.apply(origin, at, edit);
                }
            }
        }
        self.last_zxid = txn.zxid;
        Ok(())
    }

    /// Applies an edit, and returns the data for undoing it. `at` is the slot that [`locate`](Self::locate) returns: that of
    /// the parent if a znode is created or deleted, and otherwise that of the znode itself.
    pub(super) fn apply(&mut self, origin: Origin, at: Slot, edit: &Edit) -> Undo {
        let Origin { zxid, time_ms, session } = origin;
        match edit {
            Edit::Create { path, data, acl, kind, parent_cversion } => {
                let new = NewNode {
                    data: data.as_deref().map(Data::new),
                    acl: acl.clone(),
                    owner: match kind {
                        NodeKind::Persistent => Owner::NONE,
                        NodeKind::Ephemeral => Owner::session(session),
                        NodeKind::Container => Owner::CHILDREN,
                    },
                    parent_cversion: *parent_cversion,
                    zxid,
                    time_ms,
                };
                self.tree.create(at, path, new)
            }
            Edit::Delete { path } => self.tree.delete(at, path, zxid),
            Edit::SetData { data, version, .. } => {
                let data = data.as_deref().map(Data::new);
                self.tree.set_data(at, NewData { data, version: *version, zxid, time_ms })
            }
            Edit::SetAcl { acl, version, .. } => self.tree.set_acl(at, acl, *version),
        }
    }

    /// Adds to `changes` every change of an applied edit for which watches can fire.
    pub(super) fn push_changes(
        &self,
        zxid: i64,
        at: Slot,
        edit: &Edit,
        undo: &Undo,
        changes: &mut Vec<Change>,
    ) {
        let acl_at = &self.tree.node(at).acl;
        let (kind, acl) = match (edit, undo) {
            (Edit::Create { acl, .. }, _) => (ChangeKind::Created, acl),
            (Edit::Delete { .. }, Undo::Delete { node, .. }) => (ChangeKind::Deleted, &node.acl),
            (Edit::SetData { .. }, _) => (ChangeKind::DataChanged, acl_at),
            (Edit::SetAcl { .. } | Edit::Delete { .. }, _) => return,
        };
        changes.push(Change { path: edit.path().to_owned(), kind, zxid, acl: acl.clone() });
        if kind != ChangeKind::DataChanged {
            changes.push(Change {
                path: path::parent(edit.path()).to_owned(),
                kind: ChangeKind::ChildrenChanged,
                zxid,
                acl: acl_at.clone(),
            });
        }
    }

    /// Returns the slot that [`apply`](Self::apply) takes together with an edit.
    ///
    /// # Errors
    /// A description of the contradiction, if the edit does not fit the state.
    pub(super) fn locate(&self, edit: &Edit) -> Result<Slot, &'static str> {
        match edit {
            Edit::Create { path, .. } => self.parent_of(path, false),
            Edit::Delete { path } => self.parent_of(path, true),
            Edit::SetData { path, .. } | Edit::SetAcl { path, .. } => {
                self.tree.find(path).ok_or("the znode does not exist")
            }
        }
    }

    /// Returns the slot of the parent of `path`. If `there` is set, the path must belong to a znode without children;
    /// otherwise it must be free, so that a znode can be created.
    fn parent_of(&self, path: &str, there: bool) -> Result<Slot, &'static str> {
        let is_valid = path != "/" && path::is_valid(path);
        let (parent, name) = path::split(path).filter(|_| is_valid).ok_or("invalid znode path")?;
        let parent = self.tree.find(parent).ok_or("the parent does not exist")?;
        let child = self.tree.child(parent, name);
        match child {
            None if self.tree.node(parent).owner.as_session().is_some() => Err("the parent is ephemeral"),
            None if there => Err("the znode does not exist"),
            Some(_) if !there => Err("the znode already exists"),
            Some(child) if self.tree.node(child).children.is_some() => Err("the znode has children"),
            _ => Ok(parent),
        }
    }
}

fn contradiction(txn: &Txn, path: &str, what: &'static str) -> ReplayError {
    ReplayError::Contradiction { zxid: txn.zxid, path: path.to_owned(), what }
}
