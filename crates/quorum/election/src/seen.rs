//! Handling of events on the session.

use std::time::Duration;

use clock::Instant;
use proto::Epoch;

use super::{
    Candidacy, Effect, Election, LeaderSeen, ResignReason, Resignation, SERVE_EXTENSION_FACTOR, Seen,
    Session, Settings, State, Survey, Tenure,
};

impl Election {
    /// Handles an event on the current session. Returns whether the event brought a new [`Survey`].
    pub(super) fn seen(&mut self, seen: Seen, now: Instant, out: &mut Vec<Effect>) -> bool {
        let retry_at = now + self.settings.retry;
        match seen {
            Seen::Joined { sequence } => {
                self.session = Session::Joined { sequence, disconnected_since: None };
                self.survey_due = now;
            }
            Seen::JoinFailed => self.session = Session::Joining { pending: None, retry_at },
            Seen::Connected => self.reconnected(now, out),
            Seen::Disconnected => self.disconnected(now),
            // While joining, there is no session that could expire.
            Seen::Ended if self.sequence().is_some() => self.session_over(true, now, out),
            Seen::Ended => {}
            Seen::Leader(leader) => {
                self.watched = true;
                self.leader_is(leader, now, out);
                self.survey_due = now;
            }
            Seen::Stir => self.survey_due = now,
            Seen::Surveyed(survey) => {
                self.surveyed(*survey, now, out);
                return true;
            }
            Seen::SurveyFailed => {
                self.survey_pending = None;
                self.survey_due = retry_at;
            }
            Seen::Registered => {
                self.candidacy = Candidacy::Present { since: now, retry_at: now };
                self.survey_due = now;
            }
            Seen::Restored { sequence: now_ours } => {
                if let Session::Joined { sequence, .. } = &mut self.session {
                    *sequence = now_ours;
                }
            }
            Seen::RegisterRejected => {
                self.candidacy = Candidacy::Absent { retry_at: now + self.settings.refresh };
            }
            Seen::RegisterFailed => self.candidacy = Candidacy::Absent { retry_at },
            Seen::Withdrawn => self.candidacy = Candidacy::Absent { retry_at: now },
            Seen::WithdrawFailed => self.candidacy = Candidacy::Present { since: now, retry_at },
            Seen::Claimed { epoch } => self.claimed(epoch, now, out),
            Seen::ClaimFailed { unknown } => {
                if matches!(self.state, State::Claiming { .. }) {
                    self.state = State::Follower;
                    self.survey_due = now;
                    if unknown {
                        out.push(Effect::Audit);
                    }
                }
            }
            Seen::LeaseHeld { epoch } => self.lease(epoch, true, now),
            Seen::LeaseLapsed { epoch } => self.lease(epoch, false, now),
            Seen::LeaseLost { epoch, reason } => {
                if self.tenure().is_some_and(|tenure| tenure.epoch == epoch) {
                    self.resign(epoch, ResignReason::Deposed(reason), now, out);
                }
            }
            Seen::ResumeChecked { epoch, unchanged } => self.resume_checked(epoch, unchanged, now, out),
            Seen::Released { epoch } => self.released(epoch, now),
            Seen::ReleaseFailed { epoch } => {
                if let State::Resigning(resignation) = &mut self.state
                    && resignation.epoch == epoch
                {
                    resignation.release_failed(retry_at);
                }
            }
            Seen::TermsWritten { ok } => {
                self.terms_pending = None;
                self.terms_retry = now + self.settings.retry;
                if ok {
                    self.survey_due = now;
                    if let Some(tenure) = self.tenure_mut() {
                        tenure.recorded = tenure.serving.is_some();
                    }
                }
            }
        }
        false
    }

    pub(super) fn disconnected(&mut self, now: Instant) {
        if let Session::Joined { disconnected_since, .. } = &mut self.session {
            disconnected_since.get_or_insert(now);
        }
        self.suspend(now);
    }

    /// Handles the reconnection of a session. The state of the election is read again, because requests may have been lost
    /// and known data may be outdated.
    pub(super) fn reconnected(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let Session::Joined { disconnected_since, .. } = &mut self.session else { return };
        if disconnected_since.take().is_some() {
            self.survey_due = now;
            out.push(Effect::Audit);
        }
    }

    pub(super) fn lease(&mut self, epoch: Epoch, held: bool, now: Instant) {
        let Some(tenure) = self.tenure_mut().filter(|tenure| tenure.epoch == epoch) else { return };
        tenure.lease_held = held;
        if !held {
            self.suspend(now);
        }
    }

    /// Updates the known leader, as reported by the watch on the znode `leader` or by a later read.
    pub(super) fn leader_is(&mut self, leader: Option<LeaderSeen>, now: Instant, out: &mut Vec<Effect>) {
        if let Some(leader) = &leader {
            let epoch = leader.record.epoch;
            self.leader_epoch = self.leader_epoch.max(Some(epoch));
            self.leaderless_since = None;
            self.yielding_until = None;
            if let Some(mine) = self.tenure().map(|tenure| tenure.epoch)
                && epoch > mine
            {
                let by = &leader.record.node;
                self.resign(
                    mine,
                    ResignReason::Deposed(format!("{by} is the leader in epoch {epoch}")),
                    now,
                    out,
                );
            }
            self.tickets.retain(|ticket| {
                let over = ticket.gave_up.is_some_and(|gave_up| epoch > gave_up);
                if over {
                    let outcome = Ok(leader.record.node.clone());
                    out.push(Effect::HandoverDone { ticket: ticket.ticket, outcome });
                }
                !over
            });
        } else {
            self.leaderless_since.get_or_insert(now);
        }
        self.leader = leader;
    }

    pub(super) fn surveyed(&mut self, survey: Survey, now: Instant, out: &mut Vec<Effect>) {
        let started = self.survey_pending.take().map_or(now, |pending| pending.since);
        self.holds.learn(&survey.terms, now);
        if survey.candidates.iter().any(|other| !other.mine && other.reach.is_some_and(|reach| reach.stalled))
        {
            self.stall_seen = Some(now);
        }
        // Usually the watch has already reported the leader. The epochs show whether the survey is newer: each epoch has one
        // leader, and `epoch` was read before `leader`.
        let watched = self.leader.as_ref().map(|leader| leader.record.epoch);
        match (&survey.leader, watched) {
            // No node can lead until an operator acts, so clear the known leader. The ensemble may have been replaced, which
            // makes epochs incomparable: if the watch missed the deletion of `leader`, the stale leader would otherwise remain
            // indefinitely. If there is a leader, the next survey without an obstacle shows it.
            _ if survey.obstacle.is_some() => {
                self.leader_epoch = None;
                self.leader_is(None, now, out);
            }
            (Some(found), _) if Some(found.record.epoch) > self.leader_epoch => {
                self.leader_is(Some(found.clone()), now, out);
            }
            (None, Some(epoch)) if u64::try_from(survey.epoch).is_ok_and(|version| version >= epoch.0) => {
                self.leader_is(None, now, out);
            }
            (None, None) if self.leaderless_since.is_none() => self.leader_is(None, now, out),
            _ => {}
        }
        if let Candidacy::Present { since, .. } = self.candidacy
            && since < started
            // A survey with an obstacle has not read the candidates.
            && survey.obstacle.is_none()
            && !survey.candidates.iter().any(|candidate| candidate.mine)
        {
            self.candidacy = Candidacy::Absent { retry_at: now };
        }
        self.survey = Some(survey);
        self.survey_due = self.survey_due.min(now + self.survey_pause(now));
    }

    /// Returns the time until the next survey, unless an event triggers an earlier one.
    pub(super) fn survey_pause(&mut self, now: Instant) -> Duration {
        let Settings { claim_grace, .. } = *self.settings;
        // Nodes that are not candidates need the data only for status reports, so the watch on `leader` and rare surveys suffice.
        let stands = matches!(self.candidacy, Candidacy::Present { .. });
        let refresh = self.settings.refresh * if stands { 1 } else { 6 };
        let impatient = if self.leader.is_none() {
            let mine = self.line(now).into_iter().enumerate().find(|(_, ranked)| ranked.mine);
            let turn = mine.and_then(|(rank, ranked)| self.claim_at(rank, &ranked));
            // Once this node's turn has come, each survey is a chance to claim. One per grace period is enough.
            turn.filter(|turn| *turn > now).map_or(claim_grace, |turn| turn.since(now).min(claim_grace))
        } else if !self.leader_serves() || !self.tickets.is_empty() {
            claim_grace
        } else {
            // xorshift needs a state other than 0.
            self.jitter = self.jitter.max(1);
            self.jitter ^= self.jitter << 13;
            self.jitter ^= self.jitter >> 7;
            self.jitter ^= self.jitter << 17;
            refresh.mul_f64(0.75 + (self.jitter % 1_000) as f64 / 2_000.0)
        };
        impatient.max(Duration::from_millis(1)).min(refresh.mul_f64(1.25))
    }

    pub(super) fn claimed(&mut self, epoch: Epoch, now: Instant, out: &mut Vec<Effect>) {
        let expected = matches!(self.state, State::Claiming { .. });
        if !expected && !matches!(self.state, State::Follower) {
            return;
        }
        let tenure = Tenure {
            epoch,
            serve_by: now + self.settings.serve_deadline,
            extension_left: self.settings.serve_deadline * SERVE_EXTENSION_FACTOR,
            serving: None,
            recorded: false,
            lease_held: true,
            better_since: None,
            series: None,
        };
        if expected && self.ready && !self.stopping {
            out.push(Effect::StartLease { epoch });
            self.state = State::Elected(tenure);
            if !self.connected() {
                self.suspend(now);
            }
        } else {
            // The term was never announced, so it has fenced nothing.
            self.state =
                State::Resigning(Resignation::without_effects(epoch, now + self.settings.response_timeout));
        }
    }

    pub(super) fn resume_checked(
        &mut self,
        checked: Epoch,
        unchanged: Option<bool>,
        now: Instant,
        out: &mut Vec<Effect>,
    ) {
        let connected = self.connected();
        let State::Suspended { tenure, since, check, .. } = &mut self.state else { return };
        if tenure.epoch != checked || check.take().is_none() {
            return;
        }
        match unchanged {
            Some(true) if tenure.lease_held && connected => {
                self.state = State::Elected(tenure.resumed(*since, now));
            }
            Some(false) => {
                let why = ResignReason::Deposed(
                    "the `leader` or `epoch` znode changed while the term was suspended".into(),
                );
                self.resign(checked, why, now, out);
            }
            // The check is repeated once the lease is valid again.
            Some(true) => {}
            None => *check = Some(now + self.settings.retry),
        }
    }

    /// Handles the end of the session. `dead` is set if ZooKeeper has expired the session. Otherwise this node has abandoned it,
    /// and the driver closes it.
    pub(super) fn session_over(&mut self, dead: bool, now: Instant, out: &mut Vec<Effect>) {
        if let Some(epoch) = self.tenure().map(|tenure| tenure.epoch) {
            let why = if dead { "the session expired" } else { "the session was abandoned" };
            self.resign(epoch, ResignReason::SessionLost(why.into()), now, out);
        }
        match &mut self.state {
            State::Claiming { .. } => self.state = State::Follower,
            State::Resigning(resignation) => resignation.session_gone(),
            _ => {}
        }
        self.session = Session::Joining { pending: None, retry_at: now };
        self.candidacy = Candidacy::Absent { retry_at: now };
        self.survey_pending = None;
        self.terms_pending = None;
        self.watched = false;
    }
}
