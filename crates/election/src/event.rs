//! Events that the election handles, and effects that it asks its driver to carry out.

use std::collections::BTreeMap;
use std::time::Duration;

use failpoints::Failpoints;
use proto::finding::Advice;
use proto::{Epoch, Incarnation, NodeId};

use crate::progress::Reach;
use crate::record::{LeaderRecord, Terms};

/// Number of a session of this node, counted from 1. Every answer carries the number of its session, so that late answers
/// from an earlier session are ignored.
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
    /// Id of this node.
    pub node: NodeId,
    /// Set if this node may lead.
    pub eligible: bool,
    /// Time that each candidate gets to claim leadership before the next candidate may.
    pub claim_grace: Duration,
    /// Time within which an elected node must start to serve, or else make [`Event::Progress`].
    pub serve_deadline: Duration,
    /// Time within which everything that was started for a term must end after the node has resigned.
    pub end_deadline: Duration,
    /// Time for which a candidate must have been better than the leader before the leader hands over to it.
    pub hysteresis: Duration,
    /// Time for which a term may be suspended before the node resigns. A term that has just replaced another gets longer.
    pub suspend_max: Duration,
    /// Time after which a disconnected session is given up, even if the client still tries to reconnect.
    pub give_up: Duration,
    /// Time within which the driver answers an [`Effect`], except for [`Effect::Join`].
    pub answer: Duration,
    /// Time within which the driver answers [`Effect::Join`].
    pub join: Duration,
    /// Delay before a failed step is tried again.
    pub retry: Duration,
    /// Interval at which the state of the election is read from ZooKeeper if no event asks for that earlier. This finds
    /// changes that no watch reports.
    pub refresh: Duration,
    /// Time for which a leader must have served before earlier failed terms are forgiven.
    pub forgive_after: Duration,
    /// Seed of the jitter that spreads the reads of many nodes over time.
    pub seed: u64,
    /// Faults injected by tests.
    pub failpoints: Failpoints,
}

/// Event that the election has to handle.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// An event on the session with this generation.
    Seen(Generation, Seen),
    /// This node has become able (`true`) or unable (`false`) to lead.
    Ready(bool),
    /// This node's wall clock was found to be wrong (`true`) or right again (`false`).
    ClockOff(bool),
    /// This node's link to ZooKeeper was found to be too slow for a leader (`true`), or no longer is (`false`).
    SlowLink(bool),
    /// The dispatcher of this term does not serve yet, but has made progress since it started or since the last such event.
    Progress(Epoch),
    /// The dispatcher of this term has started to serve.
    Serving(Epoch),
    /// Everything that was started for this term has ended.
    EffectsEnded(Epoch),
    /// An operator asks the leader to hand over leadership.
    Handover {
        /// Number that identifies the request in [`Effect::HandoverDone`].
        ticket: u64,
        /// Node to hand over to; `None` for the first candidate that can lead.
        to: Option<NodeId>,
    },
    /// This node must give up its term at once, although processes or addresses of the term may remain until this process
    /// ends.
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

/// Event on a session: an answer to an [`Effect`], or a change that was observed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Seen {
    /// Answer to [`Effect::Join`]: this node has joined the cluster, and its member znode exists.
    Joined {
        /// Sequence number of the member znode.
        sequence: u64,
    },
    /// Answer to [`Effect::Join`]: joining failed.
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
    /// Answer to [`Effect::Survey`]: the state of the election as it was read.
    Surveyed(Box<Survey>),
    /// Answer to [`Effect::Survey`]: reading failed.
    SurveyFailed,
    /// Answer to [`Effect::Register`]: the candidate znode exists.
    Registered,
    /// Answer to [`Effect::Register`]: the candidate znode was not created.
    RegisterFailed,
    /// Answer to [`Effect::Register`]: the maximum number of candidates is reached.
    RegisterRefused,
    /// Answer to [`Effect::Withdraw`]: the candidate znode is deleted.
    Withdrawn,
    /// Answer to [`Effect::Withdraw`]: the candidate znode may still exist.
    WithdrawFailed,
    /// Answer to [`Effect::Claim`]: this node has been elected.
    Claimed {
        /// Epoch of the new term.
        epoch: Epoch,
    },
    /// Answer to [`Effect::Claim`]: this node was not elected.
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
    /// The lease has ended for good, because the term has lost its authority.
    LeaseLost {
        /// Epoch of the lease's term.
        epoch: Epoch,
        /// Reason, for messages.
        reason: String,
    },
    /// Answer to [`Effect::CheckResume`].
    ResumeChecked {
        /// Epoch of the suspended term.
        epoch: Epoch,
        /// `true` if the znodes `leader` and `epoch` are unchanged, so that the term can resume; `None` if reading failed.
        unchanged: Option<bool>,
    },
    /// Answer to [`Effect::Release`]: the znode `leader` is deleted.
    Released {
        /// Epoch of the released term.
        epoch: Epoch,
    },
    /// Answer to [`Effect::Release`]: the znode `leader` may still exist.
    ReleaseFailed {
        /// Epoch of the term that was to be released.
        epoch: Epoch,
    },
    /// Answer to [`Effect::WriteTerms`].
    TermsWritten {
        /// Set if the write was committed. Otherwise it is unknown whether it was.
        ok: bool,
    },
}

/// Instruction to the driver, which connects the election to ZooKeeper. If an effect needs an answer, the driver gives it
/// within [`Settings::answer`], or for [`Effect::Join`] within [`Settings::join`].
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
        /// Set if the znode has to say that this node's wall clock is wrong.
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
    /// End the lease at once, so that nothing can act for the term any more.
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
    /// Answer a handover request.
    HandoverDone {
        /// Number of the request, from [`Event::Handover`].
        ticket: u64,
        /// The new leader, or the reason why the handover failed.
        outcome: Result<NodeId, HandoverError>,
    },
    /// Leave the cluster: delete the member znode and close the session. Everything else has ended already.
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
    /// Forget earlier failures of these nodes.
    Forgive {
        /// Nodes whose failures are forgotten.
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
    /// Id of the session that owns the znode, for messages.
    pub session: String,
}

/// State of the election as read from ZooKeeper. The reads are not atomic. But `epoch` is read first and a claim checks its
/// version, so a claim that rests on outdated data fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Survey {
    /// Version of the znode `epoch`, which grows with every claim.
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
    /// Id of the node.
    pub node: NodeId,
    /// Id that the node's daemon drew at random when it started.
    pub incarnation: Incarnation,
    /// Sequence number of the node's member znode.
    pub sequence: u64,
    /// Set if this node's current session owns the candidate znode.
    pub mine: bool,
    /// Set if the candidate reports that its wall clock is wrong. It then leads only if no other node can.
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
    /// The requested node leads already.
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
    NobodyReady,
    /// Another handover is under way.
    #[error("a handover is already in progress")]
    Busy,
    /// The leader resigned, but no successor was seen in time.
    #[error("the leader resigned, but no new leader was elected in time; check `taskd cluster status`")]
    TimedOut,
    /// The node is stopping, and cannot hand over in the usual way.
    #[error("this node is stopping")]
    Stopped,
}
