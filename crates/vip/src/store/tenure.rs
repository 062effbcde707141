//! Taking a service and releasing it.
//!
//! ```text
//!            take: [assignment v, member, create holder, term w = held]
//!  term free ────────────────────────────────────────────────────────▶ term held, holder exists
//!      ▲                                                                 │          │ session over, or withdraw:
//!      └──────────────── release: [delete holder, term w+1 = free] ──────┘          │ [term w+1, delete holder]
//!                                                                                   ▼
//!                             next holder waits for the recorded grace ◀── term held, no holder
//! ```
//!
//! An unreadable `term`, or one that the leader had to restore after a deletion, counts as held with the longest grace
//! ([`GRACE_MAX`](super::GRACE_MAX)), and each take writes it anew. That is safe for three reasons. The holder loses its lease
//! with the first probe after the term has changed. No node can take the service while `holder` exists, so not before the
//! holder's session is over or its addresses are gone. And no address outlives the lease by more than the grace recorded for it.
//! The wait counts from the take, not from the edit, since some node may have held the service in between.
//!
//! A take records at least the grace that it has to wait itself, because its node may crash while earlier addresses still exist.
//! After the wait, and before it adds an address, the holder [retakes](Store::retake) the service with its configured grace.
//!
//! A holder in failsafe mode [resumes](Store::resume) its take in a new session, which creates `holder` again.
//!
//! The content of `term` is unique to each take and each release. A write whose response was lost is therefore recognized by it,
//! whatever happened to `holder` in the meantime.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Instant;
use coord::{CallError, Ended, Mode, Op, ReadBack, Rejection, Undo, Write, WriteError};
use proto::NodeId;
use proto::vip::ServiceName;
use uuid::Uuid;

use super::{Holder, ReadError, Store, StoreError, Term, document};

/// The parameters of a request to take a service.
#[derive(Clone, Debug)]
pub struct TakeRequest<'a> {
    /// Service that the node wants to take.
    pub service: &'a ServiceName,
    /// The node that wants the service, with a random ID for this request.
    pub holder: &'a Holder,
    /// Version of the service's assignment that the node has read. The node does not get the service if the assignment was
    /// changed since.
    pub assignment: i32,
    /// Path of the document that marks this node as a member of the cluster.
    pub member: &'a str,
    /// Time for which the service's addresses may outlive this node's lease. The next holder waits this long if the service is
    /// not released.
    pub grace: Duration,
}

/// Service that this session has taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// Service that was taken.
    pub service: ServiceName,
    /// Node that took the service.
    pub node: NodeId,
    /// Random ID of the request by which the node took the service.
    pub take: Uuid,
    /// Version of the service's document `term` after the node took the service; needed to release it.
    pub term_version: i32,
    /// Time that the node has to wait before it adds the addresses, counted from when it learns that it has the service. Zero if
    /// the last holder released the service.
    pub wait: Duration,
    /// Time that the next holder waits if this one does not release the service. No address may outlive the lease by more.
    pub grace: Duration,
    /// Time just before the request for the service was sent. The lease counts from here.
    pub sent: Instant,
}

/// Error of taking a service. Unless stated otherwise, the node may still have taken the service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakeError {
    /// A condition for taking the service is not met. Nothing was written.
    #[error("{0}")]
    Refused(TakeRejection),
    /// There was no response in time. If the node has taken the service, that is undone in the background, but the next holder
    /// has to wait as after a crash.
    #[error("timed out waiting for the coordination service")]
    Unknown,
    /// The session with the coordination service is over.
    #[error("{0}")]
    Ended(Ended),
    /// A document that has to be checked before the service is taken could not be read. Nothing was written.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The coordination service rejected the write for another reason. Nothing was written.
    #[error("failed to acquire the service: {0}")]
    Failed(Rejection),
}

/// Condition for taking a service that is not met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakeRejection {
    /// The list of nodes that should hold the service was changed or deleted.
    #[error("the service was reassigned")]
    Reassigned,
    /// The node that wants the service is no longer a member of the cluster.
    #[error("this node is not currently a cluster member")]
    NotMember,
    /// The service has a holder already.
    #[error("the service already has a holder")]
    Held,
    /// The service was taken or released while this request was prepared.
    #[error("another node acquired the service first")]
    Overtaken,
    /// The service's document `term` is missing. The leader will create it.
    #[error("the service is not initialized yet")]
    NoTerm,
}

/// Outcome of releasing a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The service is released.
    Done,
    /// The service did not belong to this holder any more. Nothing was written.
    NotOurs,
}

impl Taken {
    /// Returns the conditions that prove that this node still holds the service; each renewal of the lease checks them. The
    /// version of `term` is one of them, because a holder that was deleted and created again has the same version.
    pub fn authority(&self, layout: &coord::Layout) -> Vec<Op> {
        vec![
            Op::Check { path: layout.vip_holder(&self.service), version: 0 },
            Op::Check { path: layout.vip_term(&self.service), version: self.term_version },
        ]
    }
}

impl Store {
    /// Takes a service, provided that it has no holder, its assignment is unchanged and this node is a member of the cluster.
    ///
    /// # Errors
    /// See [`TakeError`].
    ///
    /// # Cancel safety
    /// A dropped call leaves no holder behind, but the next holder may have to wait as after a crash.
    pub async fn take(&self, request: TakeRequest<'_>) -> Result<Taken, TakeError> {
        let TakeRequest { service, holder, assignment, member, grace } = request;
        let Holder { node, take, .. } = holder;
        let paths = [
            self.layout.vip_assignment(service),
            member.to_owned(),
            self.layout.vip_holder(service),
            self.layout.vip_term(service),
        ];
        let [assignment_path, member_path, holder_path, term_path] = paths;
        let before = self.link.get(&term_path).await.map_err(ReadError::from)?;
        let Some(before) = document::term(before.as_ref()) else {
            return Err(TakeError::Refused(TakeRejection::NoTerm));
        };
        let wait = before.value.wait();
        let grace = grace.max(wait);
        let data = document::encode(&Term::Held { node: node.clone(), take: *take, grace });
        let ops = vec![
            Op::Check { path: assignment_path, version: assignment },
            Op::Check { path: member_path, version: 0 },
            Op::Create { path: holder_path, data: document::encode(holder), mode: Mode::Ephemeral },
            Op::Set { path: term_path.clone(), data: data.clone(), version: Some(before.version) },
        ];
        let read_back = ReadBack::Data { path: term_path, data };
        let sent = self.clock.now();
        let write = Write { ops, read_back, undo: Undo::DeleteOwn };
        match self.link.write(write, self.link.call_deadline()).await {
            Ok(_) => Ok(Taken {
                service: service.clone(),
                node: node.clone(),
                take: *take,
                term_version: coord::next_version(before.version),
                wait,
                grace,
                sent,
            }),
            Err(WriteError::Rejected { op, reason }) => Err(take_error(op, reason)),
            Err(WriteError::Unknown) => Err(TakeError::Unknown),
            Err(WriteError::Ended(ended)) => Err(TakeError::Ended(ended)),
        }
    }

    /// Replaces `taken` with a take that has the ID `take` and records `grace`, without a vacancy in between. Only allowed after
    /// this node has waited for [`Taken::wait`], and before it has added an address. The lease of `taken` is lost.
    ///
    /// # Errors
    /// See [`TakeError`]. This session may still be the holder, and has to [`disown`](Self::disown) the service.
    ///
    /// # Cancel safety
    /// As after an error.
    pub(crate) async fn retake(&self, taken: Taken, take: Uuid, grace: Duration) -> Result<Taken, TakeError> {
        let path = self.layout.vip_term(&taken.service);
        let data = document::encode(&Term::Held { node: taken.node.clone(), take, grace });
        let ops = vec![
            Op::Check { path: self.layout.vip_holder(&taken.service), version: 0 },
            Op::Set { path: path.clone(), data: data.clone(), version: Some(taken.term_version) },
        ];
        let (sent, term_version) = (self.clock.now(), coord::next_version(taken.term_version));
        let write = Write { ops, read_back: ReadBack::Data { path, data }, undo: Undo::Keep };
        match self.link.write(write, self.link.call_deadline()).await {
            Ok(_) => Ok(Taken { take, term_version, wait: Duration::ZERO, grace, sent, ..taken }),
            Err(WriteError::Rejected { reason, .. }) => Err(TakeError::Failed(reason)),
            Err(WriteError::Unknown) => Err(TakeError::Unknown),
            Err(WriteError::Ended(ended)) => Err(TakeError::Ended(ended)),
        }
    }

    /// Releases a service whose addresses are gone, so that the next holder need not wait. Only allowed after this node has
    /// waited for its own [`Taken::wait`]: before that, the previous holder may still have the addresses. `release` is a random
    /// ID for this call.
    ///
    /// # Errors
    /// See [`StoreError`]. The release may have succeeded; try again.
    ///
    /// # Cancel safety
    /// The service is released or not.
    pub async fn release(&self, taken: &Taken, release: Uuid) -> Result<Release, StoreError> {
        let Taken { service, node, term_version, .. } = taken;
        let (holder, term) = (self.layout.vip_holder(service), self.layout.vip_term(service));
        let free = Term::Free { node: Some(node.clone()), release: Some(release) };
        let data = document::encode(&free);
        let ops = vec![
            Op::Delete { path: holder, version: Some(0) },
            Op::Set { path: term.clone(), data: data.clone(), version: Some(*term_version) },
        ];
        self.give_up(service, ops, ReadBack::Data { path: term, data }).await
    }

    /// Releases a service before this node has waited for its own [`Taken::wait`]. The next holder has to wait instead, because
    /// the previous one may still have the addresses.
    ///
    /// # Errors
    /// See [`StoreError`]. The release may have succeeded; try again.
    ///
    /// # Cancel safety
    /// The service is released or not.
    pub async fn withdraw(&self, taken: &Taken) -> Result<Release, StoreError> {
        let Taken { service, term_version, .. } = taken;
        self.drop_holder(service, *term_version).await
    }

    /// Returns the services that this session holds according to the coordination service. Pass those that the caller does not
    /// track to [`disown`](Self::disown).
    ///
    /// # Errors
    /// The coordination service did not respond.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn own_holders(&self) -> Result<BTreeSet<ServiceName>, CallError> {
        let dir = self.layout.vips();
        self.link.sync(&dir).await?;
        let own = self.link.own_ephemerals(&dir).await?;
        let service =
            |path: &String| path.strip_prefix(&dir)?.strip_prefix('/')?.strip_suffix("/holder")?.parse().ok();
        Ok(own.iter().filter_map(service).collect())
    }

    /// Releases a service that this session holds although the node does not know that it has taken it. The next holder has to
    /// wait as after a crash.
    ///
    /// # Errors
    /// See [`StoreError`].
    ///
    /// # Cancel safety
    /// The holder is deleted or not.
    pub async fn disown(&self, service: &ServiceName) -> Result<Release, StoreError> {
        // Reads the term before the holder's owner: every take changes its version.
        let term = self.link.exists(&self.layout.vip_term(service)).await?;
        let holder = self.link.exists(&self.layout.vip_holder(service)).await?;
        let ours = holder.is_some_and(|stat| stat.ephemeral_owner == Some(self.link.session_id()));
        match term {
            _ if !ours => Ok(Release::NotOurs),
            Some(term) => self.drop_holder(service, term.version).await,
            // The term was deleted externally. No other node can take the service while this holder exists.
            None => {
                let path = self.layout.vip_holder(service);
                let (term, data) = (self.layout.vip_term(service), document::encode(&Term::Unknown));
                let ops = vec![
                    // Fails if the term exists again, so it proves that no node has taken the service since.
                    Op::Create { path: term, data, mode: Mode::Persistent },
                    Op::Delete { path: path.clone(), version: Some(0) },
                ];
                self.give_up(service, ops, ReadBack::Gone { path }).await
            }
        }
    }

    async fn drop_holder(&self, service: &ServiceName, term: i32) -> Result<Release, StoreError> {
        let holder = self.layout.vip_holder(service);
        let ops = vec![
            Op::Check { path: self.layout.vip_term(service), version: term },
            Op::Delete { path: holder.clone(), version: Some(0) },
        ];
        self.give_up(service, ops, ReadBack::Gone { path: holder }).await
    }

    async fn give_up(
        &self,
        service: &ServiceName,
        ops: Vec<Op>,
        read_back: ReadBack,
    ) -> Result<Release, StoreError> {
        let write = Write { ops: ops.clone(), read_back, undo: Undo::Keep };
        match self.link.write(write, self.link.call_deadline()).await {
            Ok(_) => Ok(Release::Done),
            Err(WriteError::Rejected { reason: Rejection::NoNode | Rejection::BadVersion, .. }) => {
                Ok(Release::NotOurs)
            }
            Err(source) => {
                let on = rejected_path(&ops, &source).map(|path| format!(" ({path})")).unwrap_or_default();
                Err(StoreError::Write { what: format!("release {service}{on}"), source })
            }
        }
    }
}

/// Returns why a service could not be taken, given the number `op` of the operation that the coordination service rejected.
fn take_error(op: usize, reason: Rejection) -> TakeError {
    use Rejection::{BadVersion, NoNode, NodeExists};
    let error = match (op, &reason) {
        (0, NoNode | BadVersion) => TakeRejection::Reassigned,
        (1, NoNode | BadVersion) => TakeRejection::NotMember,
        (2, NodeExists) => TakeRejection::Held,
        (2, NoNode) => TakeRejection::Reassigned,
        (3, NoNode | BadVersion) => TakeRejection::Overtaken,
        _ => return TakeError::Failed(reason),
    };
    TakeError::Refused(error)
}

/// Returns the path of the operation for which a write was rejected.
fn rejected_path<'a>(ops: &'a [Op], error: &WriteError) -> Option<&'a str> {
    match error {
        WriteError::Rejected { op, .. } => ops.get(*op).map(Op::path),
        WriteError::Unknown | WriteError::Ended(_) => None,
    }
}
