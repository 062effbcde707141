//! Read requests. They do not validate paths, since no znode has an invalid one. As in ZooKeeper, the empty path also means
//! the root.

use super::acl::redact;
use super::node::Node;
use super::tree::ROOT;
use super::{State, permitted};
use crate::wire::{Acl, Code, Id, Perms, Reply, Stat};

impl State {
    /// Returns the stat of a znode, without a permission check.
    #[must_use]
    pub fn stat(&self, path: &str) -> Option<Stat> {
        self.node_at(path).map(Node::stat)
    }

    /// Handles `Exists`, which needs no permission.
    ///
    /// # Errors
    /// [`Code::NoNode`]; [`Code::BadArguments`] for a path with a null character. No watch may be set on such a path.
    pub fn exists(&self, path: &str) -> Result<Reply, Code> {
        if path.contains('\0') {
            return Err(Code::BadArguments);
        }
        self.stat(path).map(Reply::Stat).ok_or(Code::NoNode)
    }

    /// Handles `GetData`, which needs `READ`.
    ///
    /// # Errors
    /// [`Code::NoNode`], [`Code::NoAuth`].
    pub fn data(&self, ids: &[Id], path: &str) -> Result<Reply, Code> {
        let node = self.readable(ids, path)?;
        Ok(Reply::Data { data: node.bytes(), stat: node.stat() })
    }

    /// Handles `GetAcl`, which needs `READ` or `ADMIN`. Without `ADMIN`, hashes of passwords are hidden.
    ///
    /// # Errors
    /// [`Code::NoNode`], [`Code::NoAuth`].
    pub fn acl(&self, ids: &[Id], path: &str) -> Result<Reply, Code> {
        let node = self.node_at(path).ok_or(Code::NoNode)?;
        let acl: Vec<Acl> = if permitted(&node.acl, Perms::ADMIN, ids) {
            node.acl.to_vec()
        } else if permitted(&node.acl, Perms::READ, ids) {
            redact(&node.acl)
        } else {
            return Err(Code::NoAuth);
        };
        Ok(Reply::Acl { acl, stat: node.stat() })
    }

    /// Handles `GetChildren`, which needs `READ`. The names are sorted; ZooKeeper returns them in no particular order.
    ///
    /// # Errors
    /// [`Code::NoNode`], [`Code::NoAuth`].
    pub fn children(&self, ids: &[Id], path: &str) -> Result<Reply, Code> {
        Ok(Reply::Children(names(self.readable(ids, path)?)))
    }

    /// Handles `GetChildren2`: like [`children`](Self::children), with the stat of the parent.
    ///
    /// # Errors
    /// [`Code::NoNode`], [`Code::NoAuth`].
    pub fn children2(&self, ids: &[Id], path: &str) -> Result<Reply, Code> {
        let node = self.readable(ids, path)?;
        Ok(Reply::Children2 { children: names(node), stat: node.stat() })
    }

    /// Handles `GetAllChildrenNumber`, which needs `READ` on the top znode only.
    ///
    /// # Errors
    /// [`Code::NoNode`], [`Code::NoAuth`].
    pub fn all_children_number(&self, ids: &[Id], path: &str) -> Result<Reply, Code> {
        let top = self.readable(ids, path)?;
        let count = match path {
            "/" => self.tree.len() - 1,
            // ZooKeeper stores the root under two names. For the empty name, it counts the other as a descendant.
            "" => self.tree.len(),
            _ => self.descendants(top),
        };
        Ok(Reply::Count(i32::try_from(count).unwrap_or(i32::MAX)))
    }

    /// Handles `GetEphemerals`: returns the session's paths that begin with the string `prefix`, or all if `prefix` is
    /// blank or `/`. The paths are sorted; ZooKeeper returns them in no particular order.
    #[must_use]
    pub fn ephemerals(&self, session: i64, prefix: &str) -> Reply {
        let trimmed = prefix.trim_matches(|c| c <= ' ');
        let all = matches!(trimmed, "" | "/");
        let paths = self.tree.ephemerals().get(&session).into_iter().flatten();
        Reply::Ephemerals(
            paths.filter(|path| all || path.starts_with(prefix)).map(ToString::to_string).collect(),
        )
    }

    /// Returns the paths of all ephemeral znodes by session, sorted, for the four-letter word `dump`.
    pub fn all_ephemerals(&self) -> impl Iterator<Item = (i64, impl Iterator<Item = &str>)> {
        self.tree.ephemerals().iter().map(|(session, paths)| (*session, paths.iter().map(|path| &**path)))
    }

    fn node_at(&self, path: &str) -> Option<&Node> {
        self.tree.find(path).map(|slot| self.tree.node(slot))
    }

    fn readable(&self, ids: &[Id], path: &str) -> Result<&Node, Code> {
        let node = self.node_at(path).ok_or(Code::NoNode)?;
        if permitted(&node.acl, Perms::READ, ids) { Ok(node) } else { Err(Code::NoAuth) }
    }

    fn descendants(&self, top: &Node) -> usize {
        let mut count = 0;
        let mut nodes = vec![top];
        while let Some(node) = nodes.pop() {
            count += node.child_count();
            nodes.extend(
                node.children().map(|(_, slot)| self.tree.node(slot)).filter(|node| node.children.is_some()),
            );
        }
        debug_assert!(count < self.tree.len(), "everything is below the root {ROOT:?}");
        count
    }
}

fn names(node: &Node) -> Vec<String> {
    let mut names = Vec::with_capacity(node.child_count());
    names.extend(node.children().map(|(name, _)| name.to_owned()));
    names
}
