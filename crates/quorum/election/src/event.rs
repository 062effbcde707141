//! Events that the election handles, and effects that its driver executes.

use std::collections::BTreeMap;
use std::time::Duration;

use failpoints::Failpoints;
use proto::finding::Advice;
use proto::{Epoch, Incarnation, NodeId};

use crate::progress::Reach;
use crate::record::{LeaderRecord, Terms};

/// The number of a session of this node, starting at 1. Every response carries its session's number, so that late responses from
/// an earlier session are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl std::fmt::Display for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Configuration of an [`Election`](crate::Election).
#[derive(Clone, Debug)]
pub struct Settings {
    /// ID of this node.
    pub node: NodeId,
    /// Set if this node may lead.
    pub eligible: bool,
    /// Time that each candidate gets to claim leadership before the next candidate may.
    pub claim_grace: Duration,
    /// Time within which an elected node must start serving or report [`Event::Progress`].
    pub serve_deadline: Duration,
    /// Time within which all of a term's work must stop after the node has resigned.
    pub end_deadline: Duration,
    /// Time for which a candidate must have been better than the leader before the leader hands over to it.
    pub hysteresis: Duration,
    /// Time for which a term may be suspended before the node resigns. The limit is longer early in a term that replaced another.
    pub suspend_max: Duration,
    /// Time after which a disconnected session is abandoned, even if the client is still trying to reconnect.
    pub give_up: Duration,
    /// Time within which the driver responds to an [`Effect`], except for [`Effect::Join`].
    pub response_timeout: Duration,
    /// Time within which the driver responds to [`Effect::Join`].
    pub join: Duration,
    /// Delay before a failed step is retried.
    pub retry: Duration,
    /// Interval at which the state of the election is read from ZooKeeper, unless an event triggers an earlier read. This detects
    /// changes that no watch reports.
    pub refresh: Duration,
    /// Time for which a leader must have served before earlier failed terms are cleared.
    pub forgive_after: Duration,
    /// Seed of the jitter that spreads the reads of many nodes over time.
    pub seed: u64,
    /// Faults injected by tests.
    pub failpoints: Failpoints,
}

/// An input to the election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// An event on the session with this generation.
    Seen(Generation, Seen),
    /// This node has become able (`true`) or unable (`false`) to lead.
    Ready(bool),
    /// This node's wall clock was found to be skewed (`true`) or correct again (`false`).
    ClockOff(bool),
    /// This node's link to ZooKeeper was found to be too slow for a leader (`true`), or no longer is (`false`).
    SlowLink(bool),
    /// This term's dispatcher is not serving yet, but has made progress since it started or since the last such event.
    Progress(Epoch),
    /// This term's dispatcher has started serving.
    Serving(Epoch),
    /// All of this term's work has stopped.
    EffectsEnded(Epoch),
    /// An operator has requested a handover of leadership.
    Handover {
        /// Number that identifies the request in [`Effect::HandoverDone`].
        ticket: u64,
        /// Node to hand over to; `None` for the first candidate that can lead.
        to: Option<NodeId>,
    },
    /// This node must abandon its term immediately, although the term's processes or addresses may remain until the daemon exits.
    GiveUp {
        /// Reason, for messages.
        reason: String,
    },
    /// This node must resign, because its dispatcher cannot continue the term.
    Resign {
        /// Reason, for messages.
        reason: String,
    },
    /// This node must leave the cluster.
    Stop,
    /// A deadline may have passed, see [`Election::deadline`](crate::Election::deadline).
    Tick,
}

/// An event on a session: a response to an [`Effect`], or an observed change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Seen {
    /// Response to [`Effect::Join`]: this node has joined the cluster, and its member znode exists.
    Joined {
        /// Sequence number of the member znode.
        sequence: u64,
    },
    /// Response to [`Effect::Join`]: joining failed.
    JoinFailed,
    /// This node's member znode was lost and has been created again.
    Restored {
        /// Sequence number of the new member znode.
        sequence: u64,
    },
    /// The session is connected, for the first time or again.
    Connected,
    /// The session is disconnected. It may or may not have expired.
    Disconnected,
    /// The session has expired.
    Ended,
    /// The watch on the znode `leader` reports its content; `None` if the znode does not exist.
    Leader(Option<LeaderSeen>),
    /// Something may have changed in ZooKeeper, so that the state of the election must be read again.
    Stir,
    /// Response to [`Effect::Survey`]: the state of the election as it was read.
    Surveyed(Box<Survey>),
    /// Response to [`Effect::Survey`]: the read failed.
    SurveyFailed,
    /// Response to [`Effect::Register`]: the candidate znode exists.
    Registered,
    /// Response to [`Effect::Register`]: the candidate znode was not created.
    RegisterFailed,
    /// Response to [`Effect::Register`]: the maximum number of candidates is reached.
    RegisterRejected,
    /// Response to [`Effect::Withdraw`]: the candidate znode is deleted.
    Withdrawn,
    /// Response to [`Effect::Withdraw`]: the candidate znode may still exist.
    WithdrawFailed,
    /// Response to [`Effect::Claim`]: this node has been elected.
    Claimed {
        /// Epoch of the new term.
        epoch: Epoch,
    },
    /// Response to [`Effect::Claim`]: this node was not elected.
    ClaimFailed {
        /// Set if it is unknown whether the claim was committed. If it was, the claim is undone later.
        unknown: bool,
    },
    /// The lease is valid: a recent write to ZooKeeper has proved that the session is alive.
    LeaseHeld {
        /// Epoch of the lease's term.
        epoch: Epoch,
    },
    /// The lease has lapsed: no write to ZooKeeper has proved in time that the session is alive.
    LeaseLapsed {
        /// Epoch of the lease's term.
        epoch: Epoch,
    },
    /// The lease is permanently lost, because the term has lost its authority.
    LeaseLost {
        /// Epoch of the lease's term.
        epoch: Epoch,
        /// Reason, for messages.
        reason: String,
    },
    /// Response to [`Effect::CheckResume`].
    ResumeChecked {
        /// Epoch of the suspended term.
        epoch: Epoch,
        /// `true` if the znodes `leader` and `epoch` are unchanged, so that the term can resume; `None` if reading failed.
        unchanged: Option<bool>,
    },
    /// Response to [`Effect::Release`]: the znode `leader` is deleted.
    Released {
        /// Epoch of the released term.
        epoch: Epoch,
    },
    /// Response to [`Effect::Release`]: the znode `leader` may still exist.
    ReleaseFailed {
        /// Epoch of the term that was to be released.
        epoch: Epoch,
    },
    /// Response to [`Effect::WriteTerms`].
    TermsWritten {
        /// Set if the write was committed. Otherwise its outcome is unknown.
        ok: bool,
    },
}

/// An instruction to the driver, which connects the election to ZooKeeper. If an effect needs a response, the driver delivers it
/// within [`Settings::response_timeout`], or for [`Effect::Join`] within [`Settings::join`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Close the previous session, and join the cluster with a new session.
    Join {
        /// Generation of the new session.
        generation: Generation,
    },
    /// Read the state of the election from ZooKeeper: call `sync`, then read `epoch`, `leader`, the candidates, `priority`
    /// and `terms`, in this order.
    Survey,
    /// Create the znode that makes this node a candidate.
    Register {
        /// Whether the znode must report that this node's wall clock is skewed.
        clock_off: bool,
    },
    /// Delete the znode that makes this node a candidate.
    Withdraw,
    /// Claim leadership in one `multi`: check this node's candidate znode, create the znode `leader`, and write the znode
    /// `epoch` if it has the expected version.
    Claim {
        /// Expected version of the znode `epoch`.
        expect: i32,
    },
    /// Start the lease of a new term, counted from the time at which the claim was sent.
    StartLease {
        /// Epoch of the term.
        epoch: Epoch,
    },
    /// Revoke the lease immediately, so that no component can act for the term anymore.
    DropLease {
        /// Epoch of the term.
        epoch: Epoch,
    },
    /// Check whether the znodes `leader` and `epoch` are still those of this term and session, so that a suspended term can
    /// resume.
    CheckResume {
        /// Epoch of the term.
        epoch: Epoch,
    },
    /// Delete the znode `leader`, so that another node can claim leadership.
    Release {
        /// Epoch of the term.
        epoch: Epoch,
        /// Changes to commit together with the deletion.
        how: Release,
    },
    /// Change the record of terms in the znode `terms`, provided that `epoch` is still that of this term.
    WriteTerms {
        /// Epoch of the term that writes.
        epoch: Epoch,
        /// The change.
        change: TermsChange,
    },
    /// Compare the ephemeral znodes of the session with the expected ones. Delete unexpected znodes, and restore a missing
    /// member znode.
    Audit,
    /// Respond to a handover request.
    HandoverDone {
        /// Number of the request, from [`Event::Handover`].
        ticket: u64,
        /// The new leader, or the reason why the handover failed.
        outcome: Result<NodeId, HandoverError>,
    },
    /// Leave the cluster: delete the member znode and close the session. Everything else has already stopped.
    Leave,
}

/// Changes that are committed together with the deletion of the znode `leader`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Release {
    /// No other change.
    Plain,
    /// Record in the znode `terms` that the term failed, so that this node may not claim leadership for a time.
    Failed {
        /// Reason, for messages.
        reason: String,
    },
    /// Name `to` as the next leader in the znode `epoch`, and delete this node's candidate znode.
    Handover {
        /// Node that is to claim leadership next.
        to: NodeId,
    },
}

/// Change to the record of terms in the znode `terms`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TermsChange {
    /// Record that the term has started to serve.
    Serving,
    /// Clear the recorded failures of these nodes.
    Forgive {
        /// Nodes whose failures are cleared.
        nodes: Vec<NodeId>,
    },
}

/// The leader according to the znode `leader`, and the session that owns this znode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaderSeen {
    /// Content of the znode.
    pub record: LeaderRecord,
    /// Set if this node's current session owns the znode.
    pub mine: bool,
    /// ID of the session that owns the znode, for messages.
    pub session: String,
}

/// The state of the election as read from ZooKeeper. The reads are not atomic, but `epoch` is read first and a claim checks its
/// version, so a claim based on stale data fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Survey {
    /// Version of the znode `epoch`, which increases with every claim.
    pub epoch: i32,
    /// Node that the znode `epoch` names as the next leader after a handover.
    pub target: Option<NodeId>,
    /// The current leader.
    pub leader: Option<LeaderSeen>,
    /// Reason why no node can lead until an operator acts.
    pub obstacle: Option<Advice>,
    /// The candidates, in no particular order.
    pub candidates: Vec<Candidate>,
    /// Priorities of the nodes. A node that is not listed has priority 0. Candidates with a higher priority are preferred as
    /// leader.
    pub priorities: BTreeMap<NodeId, i32>,
    /// Record of recent terms, and of the last failed term of each node.
    pub terms: Terms,
}

impl Survey {
    /// Returns whether leadership can be claimed: there is neither a leader nor an obstacle.
    pub fn is_free(&self) -> bool {
        self.leader.is_none() && self.obstacle.is_none()
    }
}

/// A candidate as read from ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// ID of the node.
    pub node: NodeId,
    /// Random ID that the node's daemon generated when it started.
    pub incarnation: Incarnation,
    /// Sequence number of the node's member znode.
    pub sequence: u64,
    /// Set if this node's current session owns the candidate znode.
    pub mine: bool,
    /// Set if the candidate reports that its wall clock is skewed. It then leads only if no other node can.
    pub clock_off: bool,
    /// The candidate's report about its connections, if it has published one.
    pub reach: Option<Reach>,
}

/// Error from a handover request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HandoverError {
    /// This node is not the leader, and only the leader can hand over.
    #[error("this node is not the leader{}", .leader.as_ref().map(|node| format!("; the leader is {node}")).unwrap_or_default())]
    NotLeading {
        /// The current leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The requested node is already the leader.
    #[error("{0} is already the leader")]
    AlreadyLeads(NodeId),
    /// The requested node cannot take over.
    #[error("{node} cannot take over: {why}")]
    NotACandidate {
        /// The requested node.
        node: NodeId,
        /// Reason, as a clause.
        why: String,
    },
    /// No other node is ready to lead.
    #[error("no other node is ready to lead")]
    NoCandidateReady,
    /// Another handover is in progress.
    #[error("a handover is already in progress")]
    Busy,
    /// The leader resigned, but no successor was seen in time.
    #[error("the leader resigned, but no new leader was elected in time; check `taskd cluster status`")]
    TimedOut,
    /// The node is stopping, and cannot hand over in the usual way.
    #[error("this node is stopping")]
    Stopped,
}
