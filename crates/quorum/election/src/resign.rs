//! The lifecycle of a term: recording it, handing over, resigning, and deleting the znode `leader`.

use clock::Instant;
use failpoints::Bug;
use proto::{Epoch, NodeId};

use super::event::{Effect, HandoverError, Release, TermsChange};
use super::{Candidacy, Election, Ranked, State, Ticket};

/// Reason why a term ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ResignReason {
    /// The node did not start to serve in time.
    NotServing,
    /// The node is no longer ready to lead.
    NotReady,
    /// The dispatcher could not continue the term, for this reason. See [`Event::Resign`](crate::Event::Resign).
    Asked(String),
    /// The term had to be abandoned immediately, for this reason. See [`Event::GiveUp`](crate::Event::GiveUp).
    GivenUp(String),
    /// The node's leader components stopped unexpectedly.
    EffectsEnded,
    /// The node is handing over leadership.
    Handover {
        /// The intended successor.
        to: NodeId,
    },
    /// The node is impaired, and is handing over to a less impaired one.
    Outdone {
        /// The intended successor.
        to: NodeId,
        /// The impairment, as a clause.
        why: String,
    },
    /// The task log does not commit, so another node should try to lead.
    Stalled,
    /// Another node leads, or has changed the znodes `leader` or `epoch`. Contains the details, for messages.
    Deposed(String),
    /// The term was suspended for longer than [`Settings::suspend_max`](crate::Settings::suspend_max).
    SuspendedTooLong,
    /// The session expired or was abandoned.
    SessionLost(String),
    /// The node is leaving the cluster.
    Stopping,
}

impl ResignReason {
    /// Returns whether the lease must be revoked immediately, without waiting for the term's work to stop.
    fn at_once(&self) -> bool {
        matches!(self, Self::GivenUp(_) | Self::Deposed(_) | Self::SuspendedTooLong | Self::SessionLost(_))
    }

    /// Returns the intended successor, if this is a handover.
    pub fn successor(&self) -> Option<&NodeId> {
        match self {
            Self::Handover { to } | Self::Outdone { to, .. } => Some(to),
            _ => None,
        }
    }

    fn release(&self) -> Release {
        match self {
            Self::NotServing | Self::Stalled | Self::Asked(_) | Self::GivenUp(_) => {
                Release::Failed { reason: self.to_string() }
            }
            Self::Handover { to } | Self::Outdone { to, .. } => Release::Handover { to: to.clone() },
            _ => Release::Plain,
        }
    }
}

impl std::fmt::Display for ResignReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotServing => f.write_str("it did not start serving before the deadline"),
            Self::NotReady => f.write_str("it is no longer ready to lead"),
            Self::Asked(reason)
            | Self::GivenUp(reason)
            | Self::Deposed(reason)
            | Self::SessionLost(reason) => f.write_str(reason),
            Self::EffectsEnded => f.write_str("its leader components stopped unexpectedly"),
            Self::Handover { to } => write!(f, "it is handing over to {to}"),
            Self::Outdone { to, why } => write!(f, "{why}, so it is handing over to {to}"),
            Self::Stalled => f.write_str("its task log commits stalled"),
            Self::SuspendedTooLong => f.write_str("it was suspended for too long"),
            Self::Stopping => f.write_str("the node is stopping"),
        }
    }
}

/// The state of a resignation in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Resignation {
    /// Epoch of the term.
    pub epoch: Epoch,
    /// Reason why the term ends.
    pub why: ResignReason,
    /// Set once all of the term's work has stopped.
    pub ended: bool,
    /// Set if the term is abandoned before all of its work has stopped. The lease is then revoked and the znode `leader` is
    /// deleted anyway, and the node is not a candidate until the work has stopped.
    pub overdue: bool,
    /// Deadline by which all of the term's work must stop.
    pub until: Instant,
    lease_dropped: bool,
    /// Set once the znode `leader` is deleted, or the session that owned it has expired or was abandoned.
    leader_gone: bool,
    releasing: Option<Instant>,
    retry_at: Instant,
    /// Time at which the session is abandoned if the znode `leader` still exists. Set once the term's work has stopped.
    release_by: Option<Instant>,
    plain: bool,
}

impl Resignation {
    fn new(epoch: Epoch, why: ResignReason, until: Instant, now: Instant) -> Self {
        Self {
            epoch,
            why,
            ended: false,
            overdue: false,
            until,
            lease_dropped: false,
            leader_gone: false,
            releasing: None,
            retry_at: now,
            release_by: None,
            plain: false,
        }
    }

    /// Creates the resignation of a term that started no work, so that only the znode `leader` has to be deleted.
    pub(super) fn without_effects(epoch: Epoch, until: Instant) -> Self {
        let mut it = Self::new(epoch, ResignReason::Stopping, until, Instant::default());
        it.ended = true;
        it.lease_dropped = true;
        it.plain = true;
        it
    }

    pub(super) fn session_gone(&mut self) {
        self.leader_gone = true;
        self.releasing = None;
    }

    /// Records that the znode `leader` could not be deleted. The cause may be another change in the same transaction, such as a
    /// handover to a node that has crashed, so further attempts make no other change.
    pub(super) fn release_failed(&mut self, retry_at: Instant) {
        self.releasing = None;
        self.plain = true;
        self.retry_at = retry_at;
    }

    pub(super) fn stays_candidate(&self) -> bool {
        !self.overdue && !matches!(self.why, ResignReason::NotReady | ResignReason::Stopping)
    }

    #[cfg(feature = "canonical")]
    pub(super) fn instants(&mut self) -> impl Iterator<Item = &mut Instant> {
        [&mut self.until, &mut self.retry_at]
            .into_iter()
            .chain(&mut self.releasing)
            .chain(&mut self.release_by)
    }

    pub(super) fn deadline(&self) -> Instant {
        let next = match (self.releasing, self.ended || self.overdue) {
            (Some(until), _) => until,
            (None, true) => self.retry_at,
            (None, false) => self.until,
        };
        self.release_by.map_or(next, |by| by.min(next))
    }
}

impl Election {
    /// Starts resigning from the current term, if its epoch is `epoch`.
    pub(super) fn resign(&mut self, epoch: Epoch, why: ResignReason, now: Instant, out: &mut Vec<Effect>) {
        if self.tenure().is_none_or(|tenure| tenure.epoch != epoch) {
            return;
        }
        let mut resignation = Resignation::new(epoch, why, now + self.settings.end_deadline, now);
        if resignation.why.at_once() {
            resignation.lease_dropped = true;
            out.push(Effect::DropLease { epoch });
        }
        self.state = State::Resigning(resignation);
    }

    /// Abandons the current term immediately, even during a resignation. The lease is revoked and the znode `leader` is deleted
    /// without waiting for the term's work to stop. The session's other znodes must remain until it has stopped.
    pub(super) fn give_up(&mut self, reason: String, now: Instant, out: &mut Vec<Effect>) {
        if let Some(epoch) = self.tenure().map(|tenure| tenure.epoch) {
            self.resign(epoch, ResignReason::GivenUp(reason.clone()), now, out);
        }
        if let State::Resigning(resignation) = &mut self.state
            && !resignation.ended
        {
            (resignation.why, resignation.overdue) = (ResignReason::GivenUp(reason), true);
        }
    }

    /// Performs the steps due for a term that this node holds or claims.
    pub(super) fn advance_term(&mut self, now: Instant, fresh: bool, out: &mut Vec<Effect>) {
        if let State::Claiming { until } = self.state
            && until <= now
        {
            // The claim timed out. The audit determines whether it was committed.
            self.state = State::Follower;
            self.survey_due = now;
            out.push(Effect::Audit);
        }
        let Some(tenure) = self.tenure() else { return };
        let (epoch, serving, serve_by) = (tenure.epoch, tenure.serving, tenure.serve_by);
        if self.effects_ended >= Some(epoch) {
            return self.resign(epoch, ResignReason::EffectsEnded, now, out);
        }
        if self.stopping {
            return self.resign(epoch, ResignReason::Stopping, now, out);
        }
        if !self.ready {
            return self.resign(epoch, ResignReason::NotReady, now, out);
        }
        let connected = self.connected();
        if let State::Suspended { tenure, until, check, .. } = &mut self.state {
            if *until <= now {
                return self.resign(epoch, ResignReason::SuspendedTooLong, now, out);
            }
            if check.is_some_and(|until| until <= now) {
                *check = None;
            }
            if connected && tenure.lease_held && check.is_none() {
                *check = Some(now + self.settings.response_timeout);
                out.push(Effect::CheckResume { epoch });
            }
            return;
        }
        if serving.is_none() && serve_by <= now {
            return self.resign(epoch, ResignReason::NotServing, now, out);
        }
        self.record_term(now, out);
        if fresh {
            self.hand_over_if_requested(epoch, now, out);
            self.yield_to_better(now, out);
        }
    }

    /// Records in the znode `terms` that this term is serving. After `forgive_after`, also clears earlier failures.
    fn record_term(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if self.terms_pending.is_some_and(|until| until <= now) {
            self.terms_pending = None;
        }
        if self.terms_pending.is_some() || self.terms_retry > now {
            return;
        }
        let Some(tenure) = self.tenure() else { return };
        let Some(serving) = tenure.serving else { return };
        let epoch = tenure.epoch;
        let change = if !tenure.recorded {
            TermsChange::Serving
        } else if serving + self.settings.forgive_after <= now
            && let Some(nodes) = self.forgivable()
        {
            TermsChange::Forgive { nodes }
        } else {
            return;
        };
        self.terms_pending = Some(now + self.settings.response_timeout);
        out.push(Effect::WriteTerms { epoch, change });
    }

    /// Returns the nodes whose failures can be cleared: this node, because it is serving, and nodes that are no longer
    /// candidates.
    fn forgivable(&self) -> Option<Vec<NodeId>> {
        let survey = self.survey.as_ref()?;
        let stands = |node: &NodeId| survey.candidates.iter().any(|candidate| candidate.node == *node);
        let forgiven = |node: &&NodeId| **node == self.settings.node || !stands(node);
        let nodes: Vec<NodeId> = survey.terms.failed.keys().filter(forgiven).cloned().collect();
        (!nodes.is_empty()).then_some(nodes)
    }

    pub(super) fn request_handover(
        &mut self,
        ticket: u64,
        to: Option<NodeId>,
        now: Instant,
        out: &mut Vec<Effect>,
    ) {
        let rejection = if self.stopping {
            Some(HandoverError::Stopped)
        } else if !matches!(self.state, State::Elected(_)) {
            let leader = self.leader.as_ref().filter(|leader| !leader.mine);
            Some(HandoverError::NotLeading { leader: leader.map(|leader| leader.record.node.clone()) })
        } else if to.as_ref() == Some(&self.settings.node) {
            Some(HandoverError::AlreadyLeads(self.settings.node.clone()))
        } else if !self.tickets.is_empty() {
            Some(HandoverError::Busy)
        } else {
            None
        };
        if let Some(error) = rejection {
            out.push(Effect::HandoverDone { ticket, outcome: Err(error) });
            return;
        }
        let until = now + self.settings.end_deadline + self.settings.response_timeout.saturating_mul(2);
        self.tickets.push(Ticket { ticket, to, until, gave_up: None });
        self.survey_due = now;
    }

    pub(super) fn advance_tickets(&mut self, now: Instant, out: &mut Vec<Effect>) {
        self.tickets.retain(|ticket| {
            let late = ticket.until <= now;
            if late {
                let outcome = Err(HandoverError::TimedOut);
                out.push(Effect::HandoverDone { ticket: ticket.ticket, outcome });
            }
            !late
        });
    }

    /// Processes a pending handover request right after a survey: resigns in favor of a candidate, or rejects the request.
    fn hand_over_if_requested(&mut self, epoch: Epoch, now: Instant, out: &mut Vec<Effect>) {
        let Some(index) = self.tickets.iter().position(|ticket| ticket.gave_up.is_none()) else { return };
        let line = self.line(now);
        let mut others = line.iter().filter(|ranked| ranked.node != self.settings.node);
        // If this node's clock is also skewed, handing over to another such node does no harm.
        let is_off = |ranked: &Ranked| ranked.clock_off && !self.clock_off;
        let outcome = match &self.tickets[index].to {
            None => others
                .find(|ranked| ranked.held_until.is_none() && !is_off(ranked))
                .map(|ranked| ranked.node.clone())
                .ok_or(HandoverError::NoCandidateReady),
            Some(node) => match others.find(|ranked| ranked.node == *node) {
                None => Err(HandoverError::NotACandidate {
                    node: node.clone(),
                    why: "it is not a candidate (down, not ready or not eligible)".into(),
                }),
                Some(Ranked { held_until: Some(until), .. }) => Err(HandoverError::NotACandidate {
                    node: node.clone(),
                    why: format!(
                        "its last term failed, so it cannot lead for another {} s",
                        until.since(now).as_secs() + 1
                    ),
                }),
                Some(ranked) if is_off(ranked) => Err(HandoverError::NotACandidate {
                    node: node.clone(),
                    why: "its clock is skewed, so it becomes leader only if no other node can; see taskd \
                         cluster status for the offset"
                        .into(),
                }),
                Some(ranked) => Ok(ranked.node.clone()),
            },
        };
        match outcome {
            Ok(to) => {
                self.tickets[index].gave_up = Some(epoch);
                self.resign(epoch, ResignReason::Handover { to }, now, out);
            }
            Err(error) => {
                let ticket = self.tickets.remove(index).ticket;
                out.push(Effect::HandoverDone { ticket, outcome: Err(error) });
            }
        }
    }

    pub(super) fn advance_resignation(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let connected = self.connected();
        let (timeout, retry) = (self.settings.response_timeout, self.settings.retry);
        let State::Resigning(resignation) = &mut self.state else { return };
        let epoch = resignation.epoch;
        resignation.ended |= self.effects_ended >= Some(epoch);
        if !resignation.ended && resignation.until <= now {
            resignation.overdue = true;
        }
        let early = self.settings.failpoints.injects(Bug::EarlyDelete);
        if !resignation.ended && !resignation.overdue && !early {
            return;
        }
        if !resignation.lease_dropped {
            resignation.lease_dropped = true;
            out.push(Effect::DropLease { epoch });
        }
        // After a long suspension, the link has already had time to recover.
        let release_timeout =
            if resignation.why == ResignReason::SuspendedTooLong { retry } else { timeout + retry };
        if resignation.ended
            && !resignation.leader_gone
            && *resignation.release_by.get_or_insert(now + release_timeout) <= now
        {
            // A link can be good enough to keep the session alive but too lossy for a release, which would block all other nodes.
            self.session_over(false, now, out);
            return self.advance_resignation(now, out);
        }
        if resignation.releasing.is_some_and(|until| until <= now) {
            resignation.release_failed(now);
        }
        if !resignation.leader_gone && resignation.releasing.is_none() && resignation.retry_at <= now {
            if connected {
                resignation.releasing = Some(now + timeout);
                let how = if resignation.plain {
                    Release::Plain
                } else if !resignation.ended && !matches!(resignation.why, ResignReason::GivenUp(_)) {
                    let reason = format!(
                        "{}, and its leader components did not stop by the deadline",
                        resignation.why
                    );
                    Release::Failed { reason }
                } else {
                    resignation.why.release()
                };
                out.push(Effect::Release { epoch, how });
            } else {
                resignation.retry_at = now + retry;
            }
        } else if resignation.leader_gone && !resignation.ended && resignation.retry_at <= now {
            resignation.retry_at = now + retry;
        }
        if resignation.leader_gone && resignation.ended {
            self.state = State::Follower;
            self.survey_due = now;
        }
    }

    /// Records that the znode `leader` is deleted or belongs to another node.
    pub(super) fn released(&mut self, epoch: Epoch, now: Instant) {
        let State::Resigning(resignation) = &mut self.state else { return };
        if resignation.epoch != epoch {
            return;
        }
        let handed_over = resignation.why.successor().is_some() && !resignation.plain;
        resignation.leader_gone = true;
        resignation.releasing = None;
        if handed_over {
            // The candidate znode was deleted together with `leader`, which gives the target time to claim.
            self.candidacy = Candidacy::Absent { retry_at: now };
            self.yielding_until = Some(now + self.settings.claim_grace.saturating_mul(2));
        }
    }
}
