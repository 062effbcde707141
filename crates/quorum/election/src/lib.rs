//! Leader election without I/O: takes events and the time, and returns effects for a driver to execute. It is deterministic,
//! because it reads no clock and uses only ordered maps.
//!
//! ```text
//!             claim                 claimed                 must serve by its deadline
//! Follower ──────────▶ Claiming ─────────────▶ Elected ─────────────────────────────┐
//!    ▲  ▲                 │                     │    ▲                              │
//!    │  └─────────────────┘        disconnected │    │ same session, same           │ not serving, not ready,
//!    │    rejected, unknown         or lapsed   ▼    │ leader owner, same epoch     │ requested, handover, stop
//!    │                                        Suspended                             │
//!    │                                          │ deposed, too long, session lost   │
//!    │   work stopped, `leader` deleted         ▼                                   │
//!    └────────────────────────────────────── Resigning ◀────────────────────────────┘
//!                                            (any state, after a stop request) ──▶ Left
//! ```
//!
//! [`Election::step`] first applies an event to the state, and then performs every step that is due in the new state
//! (`Election::advance`). The order of events therefore does not matter, and a lost event only causes a delay until the next
//! deadline. An effect that needs a response is not requested again while one is pending.
//!
//! The driver is `quorum` in production, a simulation in this crate's tests, and a model checker in `model`. It reports events,
//! executes the effects, and sends [`Event::Tick`] at each deadline.
//!
//! # Invariants
//!
//! These hold for the election together with its driver. Comments and tests refer to them by number.
//!
//! 1. Each epoch has at most one leader.
//! 2. Nothing acts for a term after the end of its lease.
//! 3. Events from an earlier session change nothing.
//! 4. Every state except `Left` has a deadline, see [`Election::deadline`].
//! 5. A stop completes from every state.
//! 6. Each resource is shut down exactly once.
//! 7. After each reconnect, the ephemeral znodes of the session are compared with the expected ones.
//! 8. The time from election to serving is limited to `serve_deadline` without progress, and to a multiple of it in any case.
//! 9. The driver never waits for another component.
//! 10. An ephemeral znode is deleted early only after everything that it fences has stopped.
//! 11. An impaired leader hands over if, and only if, another candidate reports better connectivity; see [`Reach`].
//! 12. A node that has resigned and cannot delete `leader` abandons its session, which deletes the znode.

#[cfg(feature = "canonical")]
mod canonical;
mod event;
mod order;
mod progress;
mod queries;
mod record;
mod resign;
mod seen;
mod suspension;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use failpoints::Bug;
use proto::{Epoch, NodeId};

pub use event::{
    Candidate, Effect, Event, Generation, HandoverError, LeaderSeen, Release, Seen, Settings, Survey,
    TermsChange,
};
pub use order::{HoldDowns, Ranked};
pub use progress::Reach;
pub use record::{FailedTerm, HoldDown, InvalidUuid, LeaderRecord, MemberUuid, TermRecord, Terms};
pub use resign::{ResignReason, Resignation};

/// The maximum extension of the serving deadline through progress, as a multiple of [`Settings::serve_deadline`]. With the
/// default, this allows 5 minutes, after which another node may well be faster.
const SERVE_EXTENSION_FACTOR: u32 = 29;

/// The delay of a claim by a node with a slow link to ZooKeeper, as a multiple of [`Settings::serve_deadline`]. The delay is
/// limited, because a leader that commits only small writes still keeps running tasks alive.
const SLOW_LINK_DELAY: u32 = 2;

/// State of the leader election on one node.
#[derive(Clone, Debug)]
pub struct Election {
    settings: Arc<Settings>,
    generation: Generation,
    session: Session,
    state: State,
    candidacy: Candidacy,
    /// Set if this node's wall clock is skewed. `candidate_off` is the value published in this node's candidate znode.
    clock_off: bool,
    candidate_off: bool,
    /// Set while this node's link to ZooKeeper is too slow for a leader.
    slow_link: bool,
    ready: bool,
    stopping: bool,
    /// Set once the watch on the znode `leader` has reported in the current session.
    watched: bool,
    leader: Option<LeaderSeen>,
    /// Highest epoch in which this node has seen a leader.
    leader_epoch: Option<Epoch>,
    leaderless_since: Option<Instant>,
    survey: Option<Survey>,
    survey_due: Instant,
    survey_pending: Option<Pending>,
    holds: HoldDowns,
    tickets: Vec<Ticket>,
    /// Time until which this node does not register as a candidate after a handover, so that the chosen node can claim
    /// leadership.
    yielding_until: Option<Instant>,
    effects_ended: Option<Epoch>,
    /// Last time at which the log of an earlier leader was known to be stalled.
    stall_seen: Option<Instant>,
    terms_retry: Instant,
    terms_pending: Option<Instant>,
    jitter: u64,
}

/// The time at which an effect was issued, and the deadline for its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Pending {
    since: Instant,
    until: Instant,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Session {
    /// There is no session. This node is joining the cluster, or will try again.
    Joining {
        pending: Option<Instant>,
        retry_at: Instant,
    },
    Joined {
        sequence: u64,
        disconnected_since: Option<Instant>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State {
    Follower,
    Claiming { until: Instant },
    Elected(Tenure),
    Suspended { tenure: Tenure, since: Instant, until: Instant, check: Option<Instant> },
    Resigning(Resignation),
    Left,
}

/// A term held by this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Tenure {
    epoch: Epoch,
    serve_by: Instant,
    /// The remaining time by which progress can extend `serve_by`.
    extension_left: Duration,
    serving: Option<Instant>,
    /// Set once the znode `terms` records that this term is serving.
    recorded: bool,
    lease_held: bool,
    /// A candidate that would be a better leader than this node, and the time since which it has been better.
    better_since: Option<(NodeId, Instant)>,
    /// The most recent suspensions of this term.
    series: Option<suspension::Series>,
}

/// State of this node's candidate znode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Candidacy {
    Absent { retry_at: Instant },
    Registering { until: Instant },
    Present { since: Instant, retry_at: Instant },
    Withdrawing { until: Instant },
}

/// A pending handover request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Ticket {
    ticket: u64,
    to: Option<NodeId>,
    until: Instant,
    /// Epoch of the term that this node resigned from to fulfill the request.
    gave_up: Option<Epoch>,
}

/// Role of this node in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The node is not the leader, and all work of its earlier terms has stopped.
    Follower,
    /// The node is the leader, and may act while its lease is valid.
    Elected(Epoch),
    /// The node holds a term but must not act, because the session is disconnected or the lease has lapsed.
    Suspended(Epoch),
    /// The node is resigning, and is waiting for the term's work to stop.
    Resigning(Epoch),
}

impl Election {
    /// Creates the election of a node that has just joined the cluster. `generation` and `sequence` belong to its first
    /// session and to its member znode.
    pub fn new(settings: Settings, generation: Generation, sequence: u64, now: Instant) -> Self {
        Self {
            jitter: settings.seed,
            settings: Arc::new(settings),
            generation,
            session: Session::Joined { sequence, disconnected_since: None },
            state: State::Follower,
            candidacy: Candidacy::Absent { retry_at: now },
            clock_off: false,
            candidate_off: false,
            slow_link: false,
            ready: false,
            stopping: false,
            watched: false,
            leader: None,
            leader_epoch: None,
            leaderless_since: None,
            survey: None,
            survey_due: now,
            survey_pending: None,
            holds: HoldDowns::default(),
            tickets: Vec::new(),
            yielding_until: None,
            effects_ended: None,
            stall_seen: None,
            terms_retry: now,
            terms_pending: None,
        }
    }

    /// Handles an event and returns the effects to execute. Events of earlier sessions are ignored.
    pub fn step(&mut self, event: Event, now: Instant) -> Vec<Effect> {
        let mut out = Vec::new();
        if matches!(self.state, State::Left) {
            return out;
        }
        let mut fresh = false;
        match event {
            Event::Seen(generation, _) if generation != self.generation => return out,
            Event::Seen(_, seen) => fresh = self.seen(seen, now, &mut out),
            Event::Ready(ready) => {
                self.ready = ready;
                self.survey_due = self.survey_due.min(now);
            }
            Event::ClockOff(off) => self.clock_off = off,
            Event::SlowLink(slow) => {
                self.slow_link = slow;
                self.survey_due = self.survey_due.min(now);
            }
            Event::Progress(epoch) => self.progress(epoch, now),
            Event::Serving(epoch) => self.serving(epoch, now),
            Event::EffectsEnded(epoch) => {
                self.effects_ended = self.effects_ended.max(Some(epoch));
            }
            Event::Handover { ticket, to } => self.request_handover(ticket, to, now, &mut out),
            Event::Resign { reason } => {
                if let Some(epoch) = self.tenure().map(|tenure| tenure.epoch) {
                    self.resign(epoch, ResignReason::Asked(reason), now, &mut out);
                }
            }
            Event::GiveUp { reason } => self.give_up(reason, now, &mut out),
            Event::Stop => self.stopping = true,
            Event::Tick => {}
        }
        self.advance(now, fresh, &mut out);
        out
    }

    /// Returns the latest time for the next [`Event::Tick`]; `None` after the node has left.
    pub fn deadline(&self) -> Option<Instant> {
        if matches!(self.state, State::Left) {
            return None;
        }
        let mut due = Vec::new();
        match &self.session {
            Session::Joining { pending, retry_at } => due.push(pending.unwrap_or(*retry_at)),
            // Closing a session releases everything that its ephemeral znodes fence, so that work must stop first (invariant 10).
            // Until then, the deadlines of the resignation apply.
            Session::Joined { disconnected_since: Some(since), .. } => {
                if !matches!(&self.state, State::Resigning(resignation) if !resignation.ended) {
                    due.push(*since + self.settings.give_up);
                }
            }
            Session::Joined { disconnected_since: None, .. } => {
                due.push(self.survey_pending.map_or(self.survey_due, |pending| pending.until));
                match self.candidacy {
                    Candidacy::Absent { retry_at } => {
                        if self.wants_candidacy() && self.yielding_until.is_none() {
                            due.push(retry_at);
                        }
                    }
                    Candidacy::Present { retry_at, .. } => {
                        if !self.keeps_candidate() {
                            due.push(retry_at);
                        }
                    }
                    Candidacy::Registering { until } | Candidacy::Withdrawing { until } => due.push(until),
                }
            }
        }
        match &self.state {
            State::Follower | State::Left => {}
            State::Claiming { until } => due.push(*until),
            State::Elected(tenure) => {
                if tenure.serving.is_none() {
                    due.push(tenure.serve_by);
                }
                if tenure.serving.is_some() && !tenure.recorded {
                    due.push(self.terms_pending.unwrap_or(self.terms_retry));
                }
            }
            State::Suspended { until, check, .. } => {
                due.push(*until);
                due.extend(*check);
            }
            State::Resigning(resignation) => due.push(resignation.deadline()),
        }
        due.extend(self.tickets.iter().map(|ticket| ticket.until));
        due.extend(self.yielding_until);
        due.into_iter().min()
    }

    fn tenure(&self) -> Option<&Tenure> {
        match &self.state {
            State::Elected(tenure) | State::Suspended { tenure, .. } => Some(tenure),
            _ => None,
        }
    }

    fn tenure_mut(&mut self) -> Option<&mut Tenure> {
        match &mut self.state {
            State::Elected(tenure) | State::Suspended { tenure, .. } => Some(tenure),
            _ => None,
        }
    }

    fn connected(&self) -> bool {
        matches!(self.session, Session::Joined { disconnected_since: None, .. })
    }

    /// Extends the deadline for serving. Otherwise, a cluster whose nodes are all slower than the deadline would elect one after
    /// another indefinitely.
    fn progress(&mut self, epoch: Epoch, now: Instant) {
        let wanted = now + self.settings.serve_deadline;
        if let Some(tenure) = self.tenure_mut().filter(|tenure| tenure.epoch == epoch) {
            let more = wanted.since(tenure.serve_by).min(tenure.extension_left);
            tenure.serve_by = tenure.serve_by + more;
            tenure.extension_left -= more;
        }
    }

    fn serving(&mut self, epoch: Epoch, now: Instant) {
        if let Some(tenure) = self.tenure_mut().filter(|tenure| tenure.epoch == epoch) {
            tenure.serving.get_or_insert(now);
        }
    }

    fn wants_candidacy(&self) -> bool {
        let able = match &self.state {
            State::Resigning(resignation) => resignation.stays_candidate(),
            _ => true,
        };
        // A node that needs an operator's intervention is not a candidate. It may even be connected to another cluster's
        // ensemble.
        let barred = self.survey.as_ref().is_some_and(|survey| survey.obstacle.is_some());
        able && !barred && self.ready && self.settings.eligible && !self.stopping
    }

    /// Returns whether this node's candidate znode may remain. Other nodes rely on its content never changing, so it is replaced
    /// when the clock's skew flag changes, except during a claim or a resignation, which may depend on it.
    fn keeps_candidate(&self) -> bool {
        let counted_on = matches!(self.state, State::Claiming { .. } | State::Resigning(_));
        self.wants_candidacy() && (self.candidate_off == self.clock_off || counted_on)
    }

    /// Performs every step that is due in the current state.
    fn advance(&mut self, now: Instant, fresh: bool, out: &mut Vec<Effect>) {
        self.advance_tickets(now, out);
        self.advance_term(now, fresh, out);
        self.advance_resignation(now, out);
        self.advance_session(now, out);
        self.advance_candidacy(now, out);
        self.advance_survey(now, out);
        if fresh {
            self.maybe_claim(now, out);
        }
        self.maybe_leave(out);
    }

    fn advance_session(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if let Session::Joined { disconnected_since: Some(since), .. } = self.session
            && since + self.settings.give_up <= now
        {
            if let Some(epoch) = self.tenure().map(|tenure| tenure.epoch) {
                self.resign(epoch, ResignReason::SessionLost("the session was abandoned".into()), now, out);
            }
            if !self.effects_may_live() {
                self.session_over(false, now, out);
            }
        }
        let Session::Joining { pending, retry_at } = &mut self.session else { return };
        if pending.is_some_and(|until| until <= now) {
            *pending = None;
        }
        if pending.is_none() && *retry_at <= now && !self.stopping {
            self.generation.0 += 1;
            *pending = Some(now + self.settings.join);
            out.push(Effect::Join { generation: self.generation });
        } else if pending.is_none() && *retry_at <= now {
            *retry_at = now + self.settings.retry;
        }
    }

    fn advance_candidacy(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if self.yielding_until.is_some_and(|until| until <= now) {
            self.yielding_until = None;
        }
        let retry_at = now + self.settings.retry;
        let until = now + self.settings.response_timeout;
        let (wanted, kept) = (self.wants_candidacy(), self.keeps_candidate());
        match &mut self.candidacy {
            // Without a response, the candidate znode may or may not exist. Registering and withdrawing both work in either case.
            Candidacy::Registering { until } if *until <= now => {
                self.candidacy = Candidacy::Present { since: now, retry_at };
                self.survey_due = now;
            }
            Candidacy::Withdrawing { until } if *until <= now => {
                self.candidacy = Candidacy::Present { since: now, retry_at };
            }
            _ => {}
        }
        if !self.connected() {
            return;
        }
        match self.candidacy {
            Candidacy::Absent { retry_at } if wanted && retry_at <= now && self.yielding_until.is_none() => {
                self.candidacy = Candidacy::Registering { until };
                self.candidate_off = self.clock_off;
                out.push(Effect::Register { clock_off: self.clock_off });
            }
            Candidacy::Present { retry_at, .. } if !kept && retry_at <= now => {
                self.candidacy = Candidacy::Withdrawing { until };
                out.push(Effect::Withdraw);
            }
            _ => {}
        }
    }

    fn advance_survey(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if self.survey_pending.is_some_and(|pending| pending.until <= now) {
            self.survey_pending = None;
            self.survey_due = now;
        }
        if self.connected() && self.survey_pending.is_none() && self.survey_due <= now {
            self.survey_pending = Some(Pending { since: now, until: now + self.settings.response_timeout });
            // Any later request for a survey needs a new one, because this one may miss the change that caused the request.
            self.survey_due = Instant::from_nanos(u64::MAX);
            out.push(Effect::Survey);
        }
    }

    /// Claims leadership if it is this node's turn. Called right after a survey, so that the claim is based on recent data.
    fn maybe_claim(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let free = matches!(self.state, State::Follower)
            && self.ready
            && !self.stopping
            && self.connected()
            && self.watched
            && self.leader.is_none()
            && matches!(self.candidacy, Candidacy::Present { .. });
        let Some(survey) = self.survey.as_ref().filter(|survey| free && survey.is_free()) else {
            return;
        };
        let expect = survey.epoch;
        let mine = self.line(now).into_iter().enumerate().find(|(_, ranked)| ranked.mine);
        let Some((rank, ranked)) = mine else { return };
        if self.claim_at(rank, &ranked).is_some_and(|turn| turn <= now) {
            self.state = State::Claiming { until: now + self.settings.response_timeout };
            if rank == 0 && self.settings.failpoints.injects(Bug::ImpliedLeadership) {
                // Injected fault: the first candidate leads without a committed claim.
                let implied = Epoch(u64::try_from(expect).unwrap_or_default() + 1);
                return self.claimed(implied, now, out);
            }
            out.push(Effect::Claim { expect });
        }
    }

    fn maybe_leave(&mut self, out: &mut Vec<Effect>) {
        let quiet = matches!(self.state, State::Follower)
            && (matches!(self.candidacy, Candidacy::Absent { .. })
                || matches!(self.session, Session::Joining { .. }));
        if self.stopping && quiet {
            for ticket in self.tickets.drain(..) {
                let outcome = Err(event::HandoverError::Stopped);
                out.push(Effect::HandoverDone { ticket: ticket.ticket, outcome });
            }
            self.state = State::Left;
            out.push(Effect::Leave);
        }
    }
}
