//! Turns the results of calls, observations of the cluster and the daemon's reports into events for the election.

use std::time::Duration;

use election::{Event, Generation, Seen};
use tokio::task::JoinError;
use tokio::time::Instant as Timer;

use super::{Driver, Held, TaskResult};
use crate::calls::epoch_of;
use crate::join;
use crate::offset::{Compared, setting_of};
use crate::watchers::Observation;

/// Three times the longest random delay before the members are read after a change of leader. The delay keeps all nodes
/// from reading at the same moment.
const MEMBERS_SPREAD: Duration = Duration::from_secs(3);

impl Driver {
    pub(super) fn feed_seen(&mut self, generation: Generation, seen: Seen) {
        // Surveys also count, so that a lower bound on the epoch is known even while there is no leader.
        let epoch = match &seen {
            Seen::Leader(Some(leader)) => Some(leader.record.epoch),
            Seen::Surveyed(survey) if survey.obstacle.is_none() => Some(epoch_of(survey.epoch)),
            _ => None,
        };
        if generation == self.election.generation() {
            self.seen_epoch = self.seen_epoch.max(epoch);
        }
        if let Seen::Released { epoch } = &seen {
            let now = self.options.clock.now();
            self.options.coord.failpoints.record(now, || format!("released epoch={}", epoch.0));
        }
        if matches!(seen, Seen::Leader(_)) {
            self.members_due = self.members_due.min(Timer::now() + self.spread(MEMBERS_SPREAD));
        }
        if matches!(seen, Seen::RegisterRejected) {
            let max = self.options.eligible_max;
            self.last_error = Some(format!(
                "this node is not a candidate because the limit of {max} candidates has been reached"
            ));
        } else if matches!(seen, Seen::Registered) {
            self.last_error = None;
        }
        self.feed(Event::Seen(generation, seen));
    }

    pub(super) fn done(&mut self, done: Result<TaskResult, JoinError>) {
        match done {
            Ok(TaskResult::Seen(generation, seen)) => self.feed_seen(generation, seen),
            Ok(TaskResult::Claimed(generation, seen, sent)) => {
                self.claim_sent = Some(sent);
                self.feed_seen(generation, seen);
            }
            Ok(TaskResult::Joined(generation, joined)) => self.joined(generation, joined),
            Ok(TaskResult::Members(generation, members)) => self.take_members(generation, members),
            Ok(TaskResult::NodesChanged) => self.members_due = Timer::now(),
            Ok(TaskResult::TlsWritten(generation, written)) => self.tls_written(generation, written),
            Ok(TaskResult::Own(generation, restores_at_request, own)) => {
                self.audited(generation, restores_at_request, &own)
            }
            Ok(TaskResult::AuditFailed(generation)) if generation == self.election.generation() => {
                self.audit_due = Some(Timer::now() + Duration::from_secs(1));
            }
            Ok(TaskResult::RestoreFailed(generation)) if generation == self.election.generation() => {
                self.restore.ended();
                self.audit_due = Some(Timer::now() + Duration::from_secs(1));
            }
            Ok(TaskResult::Restored(generation, path, sequence))
                if generation == self.election.generation() =>
            {
                self.restore.ended();
                if let Some(held) = &mut self.held {
                    held.calls.member.path = path;
                    held.calls.member.sequence = sequence;
                }
                self.members_due = Timer::now();
                self.feed_seen(generation, Seen::Restored { sequence });
            }
            Ok(
                TaskResult::Restored(..)
                | TaskResult::RestoreFailed(_)
                | TaskResult::AuditFailed(_)
                | TaskResult::Nothing,
            ) => {}
            // The election's own deadline handles the missing response.
            Err(error) if error.is_panic() => tracing::error!(%error, "a quorum request panicked"),
            Err(_) => {}
        }
    }

    pub(super) fn observed(&mut self, observation: Observation) {
        match observation {
            Observation::Seen(generation, seen) => self.feed_seen(generation, seen),
            Observation::Members(generation) if generation == self.election.generation() => {
                self.members_due = Timer::now();
            }
            Observation::Reports(generation) if self.election.may_be_candidate() => {
                self.feed_seen(generation, Seen::Stir);
            }
            Observation::Members(_) | Observation::Reports(_) => {}
            Observation::Cluster(generation, node) if generation == self.election.generation() => {
                self.take_cluster(node.as_ref());
            }
            Observation::Clock(generation, compared) if generation == self.election.generation() => {
                self.compare_clocks(compared);
            }
            Observation::Maintenance(generation, nodes) if generation == self.election.generation() => {
                self.maintenance = Some(nodes);
            }
            Observation::Cluster(..) | Observation::Clock(..) | Observation::Maintenance(..) => {}
        }
    }

    pub(super) fn compare_clocks(&mut self, compared: Compared) {
        self.offset.compared(compared);
        self.judge_clock();
    }

    fn judge_clock(&mut self) {
        let before = self.offset.off_ms().is_some();
        self.offset.decide(setting_of(&self.options.clock), self.reported.majority_clock);
        let is_off = self.offset.off_ms().is_some();
        if is_off != before {
            self.feed(Event::ClockOff(is_off));
        }
    }

    /// Adopts the cluster's level from `node`, the cluster's record. If this node does not support the level, the next
    /// survey reports that.
    fn take_cluster(&mut self, node: Option<&coord::Node>) {
        let soon = Timer::now() + self.spread(MEMBERS_SPREAD);
        let Some(Held { calls, .. }) = &mut self.held else { return };
        let known = calls.member.cluster;
        match join::check_cluster(node, Some(known.uuid), calls.layout.cluster()) {
            Ok(seen) => {
                if seen.level != known.level {
                    tracing::info!("cluster feature level changed from {} to {}", known.level, seen.level);
                }
                (calls.member.cluster, self.is_replaced) = (seen, false);
                // The protection of the data may also have changed.
                self.members_due = self.members_due.min(soon);
            }
            Err(error) => {
                self.is_replaced |= error.is_replaced();
                self.feed_seen(self.election.generation(), Seen::Stir);
            }
        }
    }

    pub(super) fn take_reported(&mut self) {
        let next = self.inbox.reported.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.reported, next.clone());
        // Handled first, because the following reports would otherwise be treated as a graceful end of the term.
        if let Some(reason) = next.given_up.clone().filter(|_| before.given_up.is_none()) {
            self.feed(Event::GiveUp { reason });
        }
        if let Some((epoch, _)) = next.progress.filter(|_| next.progress != before.progress) {
            self.feed(Event::Progress(epoch));
        }
        if let Some(epoch) = next.serving.filter(|_| next.serving != before.serving) {
            self.feed(Event::Serving(epoch));
        }
        if let Some((_, reason)) = next.resign.filter(|_| self.reported.resign != before.resign) {
            self.feed(Event::Resign { reason });
        }
        if let Some(epoch) = next.ended.filter(|_| next.ended != before.ended) {
            self.feed(Event::EffectsEnded(epoch));
        }
        if next.slow_link != before.slow_link {
            self.feed(Event::SlowLink(next.slow_link));
        }
        if next.majority_clock != before.majority_clock {
            self.judge_clock();
        }
        self.update_readiness();
    }
}
