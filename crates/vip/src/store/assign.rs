//! The leader's writes: assigning a service, and removing one that is no longer configured.

use config_store::error::{CONTENDED_MAX, stale};
use coord::{Mode, Op, ReadBack, Term as Leading, Undo, Write, WriteError};
use proto::NodeId;
use proto::vip::ServiceName;

use super::{Assignment, Garbage, ReadError, Store, StoreError, Term, document};

/// Error of a write that only the leader may make. Unless stated otherwise, the write may have succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// This node is no longer the leader, or cannot prove that it is. Nothing was written.
    #[error("this node is no longer the leader")]
    NotLeading,
    /// A document could not be read or written in the coordination service.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Outcome of removing everything that is stored about a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The service is removed completely.
    Done,
    /// A node holds the service. Nothing was removed: assign the service to no node, and try again after its release.
    Held,
    /// The service has no holder, but the last one did not release it. Its addresses may exist until the grace has passed.
    /// Nothing was removed.
    NotFree {
        /// Node that held the service last, or `None` if it is not known.
        node: Option<NodeId>,
        /// Time to wait before the next attempt, counted from when the service was first seen without a holder.
        grace: std::time::Duration,
    },
}

impl Store {
    /// Writes which nodes should hold a service, provided that this node is still the leader. Creates the documents of a new
    /// service, and restores a deleted `term` as [`Term::Unknown`]. Returns the version of the assignment, which stays the same
    /// if nothing changed.
    ///
    /// # Errors
    /// See [`AssignError`].
    ///
    /// # Cancel safety
    /// The assignment is written or not.
    pub async fn assign(&self, leading: &Leading, assignment: &Assignment) -> Result<i32, AssignError> {
        let service = &assignment.service;
        let (dir, path) = (self.layout.vip(service), self.layout.vip_assignment(service));
        let term_path = self.layout.vip_term(service);
        let data = document::encode(assignment);
        for _ in 0..CONTENDED_MAX {
            let [present, term] = self.read([&path, &term_path]).await?;
            if let Some(present) = present.as_ref().filter(|present| present.data == data)
                && term.is_some()
            {
                return Ok(present.stat.version);
            }
            let mut ops = vec![leading.fence.check()];
            let new = present.is_none() && term.is_none() && self.exists(&dir).await?.is_none();
            if new {
                ops.push(persistent(dir.clone(), Vec::new()));
            }
            if term.is_none() {
                // A new service never had a holder. If only the term is missing, some node may have the addresses.
                let first = if new { Term::Free { node: None, release: None } } else { Term::Unknown };
                ops.push(persistent(term_path.clone(), document::encode(&first)));
            }
            let version = match present {
                Some(present) => {
                    let version = present.stat.version;
                    ops.push(Op::Set { path: path.clone(), data: data.clone(), version: Some(version) });
                    coord::next_version(version)
                }
                None => {
                    ops.push(persistent(path.clone(), data.clone()));
                    0
                }
            };
            let read_back = ReadBack::Data { path: path.clone(), data: data.clone() };
            if self.fenced(leading, ops, read_back, || format!("write {path}")).await? {
                return Ok(version);
            }
        }
        Err(StoreError::Contended { path }.into())
    }

    /// Removes everything that is stored about a service without a holder, provided that this node is still the leader. The
    /// service has to be released, unless `waited` is true because it has had no holder for as long as its addresses can exist.
    ///
    /// # Errors
    /// See [`AssignError`].
    ///
    /// # Cancel safety
    /// The service is removed or not.
    pub async fn remove(
        &self,
        leading: &Leading,
        service: &ServiceName,
        waited: bool,
    ) -> Result<Removal, AssignError> {
        let dir = self.layout.vip(service);
        let (path, term_path) = (self.layout.vip_assignment(service), self.layout.vip_term(service));
        for _ in 0..CONTENDED_MAX {
            let [assignment, term] = self.read([&path, &term_path]).await?;
            if self.exists(&self.layout.vip_holder(service)).await?.is_some() {
                return Ok(Removal::Held);
            }
            let Some(stat) = self.exists(&dir).await? else { return Ok(Removal::Done) };
            let last = document::term(term.as_ref()).map_or(Term::Unknown, |found| found.value);
            if !waited {
                let grace = last.wait();
                match last {
                    Term::Free { .. } => {}
                    Term::Held { node, .. } => return Ok(Removal::NotFree { node: Some(node), grace }),
                    Term::Unknown => return Ok(Removal::NotFree { node: None, grace }),
                }
            }
            let mut ops = vec![leading.fence.check()];
            // Every take writes the term, so none can succeed in between. A holder that existed would also keep its parent from
            // being deleted.
            for (path, node) in [(&path, &assignment), (&term_path, &term)] {
                let delete =
                    |node: &coord::Node| Op::Delete { path: path.clone(), version: Some(node.stat.version) };
                ops.extend(node.as_ref().map(delete));
            }
            ops.push(Op::Delete { path: dir.clone(), version: Some(stat.version) });
            let read_back = ReadBack::Gone { path: dir.clone() };
            if self.fenced(leading, ops, read_back, || format!("remove {dir}")).await? {
                return Ok(Removal::Done);
            }
        }
        Err(StoreError::Contended { path: dir }.into())
    }

    /// Returns which nodes should hold a service, as last written by a leader.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn assignment(&self, service: &ServiceName) -> Result<Option<Assignment>, ReadError> {
        let path = self.layout.vip_assignment(service);
        let node = self.link.get(&path).await?;
        Ok(document::assignment(&path, service, node.as_ref())?.map(|found| found.value))
    }

    /// Returns whether the last holder of a service has released it, or may still have its addresses.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn term(&self, service: &ServiceName) -> Result<Option<Term>, ReadError> {
        let path = self.layout.vip_term(service);
        let node = self.link.get(&path).await?;
        Ok(document::term(node.as_ref()).map(|found| found.value))
    }

    /// Returns all services about which anything is stored, even if they are no longer configured. Skips entries whose name is
    /// not valid for a service.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn services(&self) -> Result<Vec<ServiceName>, ReadError> {
        let dir = self.layout.vips();
        let names = match self.link.children(&dir).await {
            Ok(names) => names,
            Err(error) if error.failure == coord::CallFailure::NoNode => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let service = |name: &String| {
            let service = name.parse().map_err(|error: proto::InvalidId| Garbage {
                path: format!("{dir}/{name}"),
                reason: error.to_string(),
            });
            service.inspect_err(|garbage| tracing::warn!(%garbage, "ignoring an invalid service entry")).ok()
        };
        Ok(names.iter().filter_map(service).collect())
    }

    async fn read<const N: usize>(
        &self,
        paths: [&String; N],
    ) -> Result<[Option<coord::Node>; N], StoreError> {
        let mut nodes = [const { None }; N];
        for (node, path) in nodes.iter_mut().zip(paths) {
            *node = self.link.get(path).await?;
        }
        Ok(nodes)
    }

    async fn exists(&self, path: &str) -> Result<Option<coord::Stat>, StoreError> {
        Ok(self.link.exists(path).await?)
    }

    /// Executes writes, provided that this node is still the leader. Returns false if a document changed since it was read.
    async fn fenced(
        &self,
        leading: &Leading,
        ops: Vec<Op>,
        read_back: ReadBack,
        what: impl Fn() -> String,
    ) -> Result<bool, AssignError> {
        if !leading.lease.permits("vip") {
            return Err(AssignError::NotLeading);
        }
        let write = Write { ops, read_back, undo: Undo::Keep };
        match self.link.write(write, self.link.call_deadline()).await {
            Ok(_) => Ok(true),
            // The fence is the first operation.
            Err(WriteError::Rejected { op: 0, .. }) => Err(AssignError::NotLeading),
            Err(error) if stale(&error) => Ok(false),
            Err(source) => Err(StoreError::Write { what: what(), source }.into()),
        }
    }
}

fn persistent(path: String, data: Vec<u8>) -> Op {
    Op::Create { path, data, mode: Mode::Persistent }
}
