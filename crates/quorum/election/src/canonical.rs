//! The canonical form of an [`Election`], with which a model checker recognizes states that differ only in time.
//!
//! The election only uses differences between instants and the `now` of [`Election::step`], and each rule considers a limited
//! span of the past. All instants can therefore be shifted together, and those older than any span can be clamped.
//! [`Election::canonical`] does both. It also resets the jitter, which only spreads the surveys of many nodes.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use clock::Instant;

use super::{Candidacy, Election, Generation, Session, State};

/// Shifts instants by the difference between `now` and `to`.
struct Frame {
    now: Instant,
    to: Instant,
}

impl Frame {
    /// Shifts an instant, and clamps it to at most `span` before `to`, because no rule distinguishes older instants.
    fn keep(&self, instant: &mut Instant, span: Duration) {
        if *instant == Instant::from_nanos(u64::MAX) {
            return;
        }
        *instant = if *instant >= self.now {
            self.to + instant.since(self.now)
        } else {
            self.to - self.now.since(*instant).min(span)
        };
    }

    /// Shifts a deadline. If the deadline has passed, it becomes `to`, because it does not matter when it passed.
    fn due(&self, instant: &mut Instant) {
        self.keep(instant, Duration::ZERO);
    }
}

impl Election {
    /// Shifts all instants from `now` to `to`, so that the election behaves at `to` as it would have at `now`, apart from jitter.
    /// `line_max` is the maximum number of candidates.
    ///
    /// The session's generation becomes 1. The caller must change earlier generations in undelivered events to 0.
    pub fn canonical(&mut self, now: Instant, to: Instant, line_max: u32) {
        let frame = Frame { now, to };
        let settings = self.settings.clone();
        let unit = Duration::from_nanos(1);
        self.generation = Generation(1);
        self.jitter = settings.seed;
        match &mut self.session {
            Session::Joining { pending, retry_at } => {
                pending.iter_mut().for_each(|until| frame.due(until));
                frame.due(retry_at);
            }
            Session::Joined { disconnected_since, .. } => {
                disconnected_since.iter_mut().for_each(|since| frame.keep(since, settings.give_up));
            }
        }
        // Three rules depend on when serving began: the handover to a better candidate, the clearing of failed terms, and the
        // limit on a suspension.
        let served = settings.forgive_after.max(settings.hysteresis).max(settings.serve_deadline);
        let is_active = matches!(self.state, State::Elected(_));
        match &mut self.state {
            State::Follower | State::Left => {}
            State::Claiming { until } => frame.due(until),
            State::Elected(tenure) | State::Suspended { tenure, .. } => {
                frame.due(&mut tenure.serve_by);
                tenure.serving.iter_mut().for_each(|since| frame.keep(since, served));
                tenure.series.take_if(|series| is_active && series.resumed + settings.serve_deadline <= now);
                tenure
                    .series
                    .iter_mut()
                    .for_each(|series| frame.keep(&mut series.resumed, settings.serve_deadline));
                if let Some((_, since)) = &mut tenure.better_since {
                    frame.keep(since, settings.hysteresis);
                }
            }
            State::Resigning(resignation) => {
                resignation.instants().for_each(|instant| frame.due(instant));
            }
        }
        if let State::Suspended { since, until, check, .. } = &mut self.state {
            frame.due(until);
            frame.keep(since, settings.suspend_max);
            check.iter_mut().for_each(|until| frame.due(until));
        }
        // The age of a candidacy is only compared with that of a pending survey.
        let surveying = settings.response_timeout + unit;
        match &mut self.candidacy {
            Candidacy::Absent { retry_at } => frame.due(retry_at),
            Candidacy::Registering { until } | Candidacy::Withdrawing { until } => frame.due(until),
            Candidacy::Present { since, retry_at } => {
                let span = if self.survey_pending.is_some() { surveying + unit } else { unit };
                frame.keep(since, span);
                frame.due(retry_at);
            }
        }
        if let Some(pending) = &mut self.survey_pending {
            frame.keep(&mut pending.since, surveying);
            frame.due(&mut pending.until);
        }
        let delay = self.claim_delay();
        if let Some(since) = &mut self.leaderless_since {
            frame.keep(since, settings.claim_grace * line_max + delay);
        }
        frame.due(&mut self.survey_due);
        self.holds.instants().for_each(|until| frame.keep(until, settings.forgive_after));
        self.tickets.iter_mut().for_each(|ticket| frame.due(&mut ticket.until));
        self.yielding_until.iter_mut().for_each(|until| frame.due(until));
        self.stall_seen.iter_mut().for_each(|at| frame.keep(at, settings.forgive_after));
        frame.due(&mut self.terms_retry);
        self.terms_pending.iter_mut().for_each(|until| frame.due(until));
    }

    /// Returns all fields except the settings, which never change.
    #[expect(clippy::type_complexity, reason = "a list of all fields, so that a new one cannot be forgotten")]
    fn key(
        &self,
    ) -> (
        (&Generation, &Session, &State, &Candidacy, [bool; 6]),
        (&Option<super::LeaderSeen>, Option<proto::Epoch>, Option<Instant>, &Option<super::Survey>),
        (Instant, Option<super::Pending>, &super::HoldDowns, &[super::Ticket], Option<Instant>),
        (Option<proto::Epoch>, Option<Instant>, Instant, Option<Instant>, u64),
    ) {
        let Self {
            settings: _,
            generation,
            session,
            state,
            candidacy,
            clock_off,
            candidate_off,
            slow_link,
            ready,
            stopping,
            watched,
            leader,
            leader_epoch,
            leaderless_since,
            survey,
            survey_due,
            survey_pending,
            holds,
            tickets,
            yielding_until,
            effects_ended,
            stall_seen,
            terms_retry,
            terms_pending,
            jitter,
        } = self;
        (
            (
                generation,
                session,
                state,
                candidacy,
                [*clock_off, *candidate_off, *slow_link, *ready, *stopping, *watched],
            ),
            (leader, *leader_epoch, *leaderless_since, survey),
            (*survey_due, *survey_pending, holds, tickets, *yielding_until),
            (*effects_ended, *stall_seen, *terms_retry, *terms_pending, *jitter),
        )
    }
}

/// Compares all fields except the settings, which are assumed to be the same.
impl PartialEq for Election {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Election {}

impl Hash for Election {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}
