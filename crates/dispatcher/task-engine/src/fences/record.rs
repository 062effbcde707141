//! The fences in the log: revokes the rights of silent runners, withdraws revocations, and counts the
//! recorded durations down.
//!
//! **Invariant:** every right of an unfinished attempt is covered by the usual duration, by its node's
//! planned restart, or by a revocation. All three are in one record, so any prefix of the log satisfies this.
//!
//! Below level 3 nothing is revoked, and the usual duration shrinks only as time passes: a runner of an
//! earlier release keeps its longest deadline, and may be absent now and start attempts later. From level 3
//! on, every runner surrenders a longer grant before it starts an attempt for a new leader, so only the
//! unfinished attempts count.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::{Attempts, millis};
use ordered::CollectMap as _;
use placement::{Fleet, Now};
use proto::{Incarnation, NodeId};
use task_store::{Meta, Revocation};

use super::Fences;

/// Upper bound on the revocations in the log, which keeps their record below 64 KiB. The fences of further
/// runners restart with each leader.
const REVOCATIONS_MAX: usize = 256;

/// Divisor of the term's age and of a remaining duration that gives the interval between two records of that
/// duration. A leader that crashes thus loses little of its countdown, and a fence of hours needs few
/// commits.
const COUNTDOWN_STEPS: u32 = 16;

/// The durations that cover all rights at one moment, in milliseconds.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) usual: u64,
    pub(crate) extended: BTreeMap<NodeId, u64>,
    pub(crate) revoked: Vec<Revocation>,
}

/// The amount by which a duration may have shrunk without being recorded again.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Precision {
    /// Every change is recorded.
    Exact,
    /// The interval between records follows from [`COUNTDOWN_STEPS`].
    Coarse,
}

impl Fences {
    /// Withdraws the revocations of incarnations without attempts. Returns the node of each withdrawal.
    #[must_use = "withdrawals must be written to the log"]
    pub(crate) fn withdraw_idle(&mut self, now: Now, attempts: &Attempts) -> Vec<NodeId> {
        let revoked = self.fence.revocations(now.at);
        let idle = revoked.filter(|(node, incarnation, _)| !attempts.has_any(node, *incarnation));
        let idle: Vec<_> = idle.map(|(node, incarnation, _)| (node.clone(), incarnation)).collect();
        for (node, incarnation) in &idle {
            self.fence.withdraw(node, *incarnation);
        }
        idle.into_iter().map(|(node, _)| node).collect()
    }

    /// Revokes the rights of the silent holders of attempts. `worker_limit` returns the silence that is
    /// normal for a holder if that holder is a worker.
    pub(crate) fn revoke_silent(
        &mut self,
        now: Now,
        attempts: &Attempts,
        fleet: &Fleet,
        worker_limit: impl Fn(&NodeId) -> Option<Duration>,
    ) {
        let room = REVOCATIONS_MAX.saturating_sub(self.fence.revocations(now.at).count());
        let silent: Vec<_> = attempts
            .by_incarnation()
            .filter(|(node, incarnation, _)| {
                self.is_revocable(now, node, *incarnation, fleet, worker_limit(node))
            })
            .take(room)
            .collect();
        for (node, incarnation, _) in silent {
            tracing::info!(target: "dispatcher::fences", %node, "node is not sending heartbeats; \
                 revoking its permission to run attempts, so that its fence remains in effect after a \
                 leader change");
            self.fence.revoke(node, incarnation);
        }
    }

    /// Returns true if the incarnation is not revoked yet, and has been silent for long enough while this
    /// leader was serving.
    fn is_revocable(
        &self,
        now: Now,
        node: &NodeId,
        incarnation: Incarnation,
        fleet: &Fleet,
        worker_limit: Option<Duration>,
    ) -> bool {
        let fence = &self.fence;
        let silence = fence.silence(node, incarnation, now.at);
        let serving = fence.serving_for(now.at);
        let is_member = fleet.get(node).is_some_and(|runner| runner.member == Some(incarnation));
        // Even a short term must be able to revoke a node that had failed before the term began.
        let limit = match silence {
            None if !is_member => self.heartbeat_interval(),
            _ => worker_limit.unwrap_or(self.fresh),
        };
        !fence.is_revoked(node, incarnation)
            && silence.map_or(serving, |silence| silence.min(serving)) > limit
    }

    /// Returns the record to write if a revocation was added or removed, or if a duration has grown, has
    /// reached its final value, or has shrunk by more than `precision` ignores. The remainder of a revoked
    /// incarnation's next tolerance is such a duration. `has_revocations` is true from level 3 on.
    pub(crate) fn due_record(
        &self,
        now: Now,
        precision: Precision,
        meta: &Meta,
        attempts: &Attempts,
        has_revocations: bool,
    ) -> Option<Record> {
        let Record { usual, extended, revoked } = self.current_record(now, attempts, has_revocations);
        let age = self.fence.term_age(now.at);
        let step = |left: Duration| match precision {
            Precision::Exact => Duration::ZERO,
            Precision::Coarse => self.heartbeat_interval().max(age.min(left) / COUNTDOWN_STEPS),
        };
        let is_stale = |stored: u64, left: u64, last: u64| {
            let step = millis(step(Duration::from_millis(left)));
            left != stored && (left > stored || left == last || stored - left >= step)
        };
        let is_tolerance_stale = |old: &Revocation, new: &Revocation| {
            let elapsed = Duration::from_millis(old.elapsed_ms);
            let next = attempts.tolerance_after(&new.node, new.incarnation, elapsed).map(millis);
            next.is_some_and(|ms| {
                is_stale(ms.saturating_sub(old.elapsed_ms), ms.saturating_sub(new.elapsed_ms), 0)
            })
        };
        let stale = is_stale(millis(meta.usual()), usual, millis(self.fence_after))
            || meta.extended().zip(extended.values()).any(|((_, old), left)| is_stale(millis(old), *left, 0))
            || meta.revoked().len() != revoked.len()
            || meta.revoked().iter().zip(&revoked).any(|(old, new)| {
                (&old.node, old.incarnation, old.cluster) != (&new.node, new.incarnation, new.cluster)
                    || is_stale(old.left_ms, new.left_ms, 0)
                    || is_tolerance_stale(old, new)
            });
        stale.then_some(Record { usual, extended, revoked })
    }

    fn current_record(&self, now: Now, attempts: &Attempts, has_revocations: bool) -> Record {
        let fence = &self.fence;
        let holders = attempts.by_incarnation();
        let earlier = holders.map(|(node, incarnation, _)| fence.earlier_left(node, incarnation, now.at));
        let absent = if has_revocations { Duration::ZERO } else { fence.inherited_left(now.at) };
        let cluster = self.token.cluster;
        let revoked = fence.revocations(now.at).map(|(node, incarnation, left)| Revocation {
            node: node.clone(),
            incarnation,
            cluster,
            left_ms: millis(left),
            // Rounded down, because it is a lower bound.
            elapsed_ms: fence
                .elapsed(node, incarnation, now.at)
                .map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(0)),
        });
        Record {
            usual: millis(earlier.fold(self.fence_after.max(absent), Duration::max)),
            extended: fence.extensions(now.at).map(|(node, left)| (node.clone(), millis(left))).collect_map(),
            revoked: revoked.collect(),
        }
    }
}
