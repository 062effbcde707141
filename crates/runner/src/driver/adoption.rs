//! Adopted attempts, which an earlier daemon left running.

use std::sync::Arc;

use clock::Instant;
use tokio::sync::watch;

use super::{Driver, LiveAttempt};
use crate::adopt::{self, Adopted};
use crate::attempt::Control;
use crate::service::Reports;
use crate::shim::KILL_ALLOWANCE;

impl Driver {
    /// Starts to supervise adopted attempts. Must be called before the first heartbeat, because every heartbeat must list them.
    pub(super) fn adopt(&mut self, adopted: Vec<Adopted>) {
        for living in adopted {
            let (attempt, until) = (living.attempt, living.until);
            let stop_grace = self.options.stop_grace(living.stop_grace_ms);
            let (end, end_seen) = watch::channel(None);
            let clock = Arc::clone(&self.options.clock);
            let control = Control { fence: self.deadline.subscribe(), end: end_seen, clock };
            let reports = Reports::default();
            let work = adopt::run(Arc::clone(&self.shims), living, reports.clone(), control);
            self.supervise("attempt supervision", attempt, work);
            let live = LiveAttempt {
                // Only commands outlive a daemon.
                kind: "exec".to_owned(),
                end,
                stop_grace,
                in_process: false,
                may_be_hook: true,
                reports,
                sent_reports: None,
                adopted_until: Some(until),
            };
            self.live.insert(attempt, live);
            self.earlier_deadlines.insert(attempt, until);
        }
    }

    /// Ends adopted attempts when the deadline that they have from the earlier daemon is near, and no leader has answered this
    /// daemon. Idempotent.
    pub(super) fn lapse_adopted(&mut self, now: Instant) {
        let early = self.options.fence_grace() + KILL_ALLOWANCE;
        let mut lapsed = Vec::new();
        for (attempt, live) in &mut self.live {
            if let Some(until) = live.adopted_until.filter(|until| now >= *until - early) {
                live.adopted_until = None;
                lapsed.push((*attempt, until));
            }
        }
        for (attempt, until) in lapsed {
            tracing::warn!(%attempt, "no response from a leader since the restart; terminating the adopted attempt");
            let reason =
                "the node was restarted and received no response from a leader before the fence deadline";
            self.fence_attempt(attempt, reason, until);
        }
    }

    /// Returns the time at which [`lapse_adopted`](Self::lapse_adopted) must be called.
    pub(super) fn adopted_lapse_at(&self) -> Option<Instant> {
        let until = self.live.values().filter_map(|live| live.adopted_until).min()?;
        Some(until - (self.options.fence_grace() + KILL_ALLOWANCE))
    }

    /// Records that a leader has answered a heartbeat that listed the adopted attempts. From now on they have the same deadline
    /// as all other attempts.
    pub(super) fn adoption_is_answered(&mut self) {
        for live in self.live.values_mut() {
            live.adopted_until = None;
        }
    }
}
