//! Decides whether this node's wall clock is skewed. The reference is the majority of the nodes' clocks if
//! the daemon [reports](crate::Handle::set_majority_clock) one, and otherwise the coordination service's
//! clock.
//!
//! Schedules use the leader's wall clock, so a node whose clock is skewed should not lead while another node can. Neither
//! elections nor leases depend on a wall clock: skew only ranks a node last among the candidates.
//!
//! ZooKeeper records the time of each write. The first comparison uses the creation time of the member znode, before the node
//! becomes a candidate; later ones write to the node's own probe znode. From the start of each comparison, steps of the wall
//! clock are detected against the boot clock, which cannot be set.

use std::future::Future;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use clock::{Setting, SharedClock, VerifiedSetting, WallMs};
use election::Generation;
use tokio::time::sleep;

use crate::calls::Calls;
use crate::watchers::{Observation, Observations};

/// Interval at which the clocks of this node and the ZooKeeper servers are compared. In this time, a healthy clock
/// gains or loses less than 0.1 s.
const PERIOD: Duration = Duration::from_secs(300);

/// Interval of the comparisons while the clock is skewed. It is not shorter because all nodes use it if the ZooKeeper servers'
/// clock is the wrong one.
const PERIOD_OFF: Duration = Duration::from_secs(30);

/// Pause after a failed comparison. Short, because the clock may have been set since the last one that succeeded.
const RETRY: Duration = Duration::from_secs(2);

/// Interval of the check for a step of this node's wall clock. The check compares two local clocks, so it is cheap.
const STEP_PERIOD: Duration = Duration::from_secs(1);

/// Comparison of this node's clock with that of a ZooKeeper server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Compared {
    /// Milliseconds by which this node's clock is ahead; negative if it is behind.
    pub(crate) ahead_ms: i64,
    /// Setting of this node's clock when the comparison began.
    pub(crate) setting: Setting,
}

/// Returns the current setting of a wall clock.
pub(crate) fn setting_of(clock: &SharedClock) -> Setting {
    Setting::new(clock.now(), clock.wall())
}

/// Returns by how many milliseconds this node's clock is ahead of the server's; negative if it is behind. `stamped_ms`
/// is the server's time at some moment between `sent` and `received`. The result is the smallest difference that is
/// possible.
pub(crate) fn between(sent: WallMs, stamped_ms: i64, received: WallMs) -> i64 {
    let ahead = |wall: WallMs| i64::try_from(wall.0).unwrap_or(i64::MAX).saturating_sub(stamped_ms);
    // Either timestamp can be the earlier one, because the clock may have been set back in between.
    let (least, most) = (ahead(sent).min(ahead(received)), ahead(sent).max(ahead(received)));
    0_i64.clamp(least, most)
}

/// Decides whether this node's clock is skewed. A skewed clock counts as correct again only once it is well within the limit, so
/// that the decision does not flap.
#[derive(Debug)]
pub(crate) struct Offset {
    max: Duration,
    verified: VerifiedSetting,
    /// The latest comparison with the coordination service.
    service: Option<Compared>,
    off_ms: Option<i64>,
    service_off_ms: Option<i64>,
}

impl Offset {
    pub(crate) const fn new(max: Duration, verified: VerifiedSetting) -> Self {
        Self { max, verified, service: None, off_ms: None, service_off_ms: None }
    }

    /// Returns the milliseconds by which this node's clock is ahead (negative if behind), or `None` if it counts as correct.
    pub(crate) const fn off_ms(&self) -> Option<i64> {
        self.off_ms
    }

    /// Like [`off_ms`](Self::off_ms), for the coordination service's clock. `None` without a majority.
    pub(crate) const fn service_off_ms(&self) -> Option<i64> {
        self.service_off_ms
    }

    /// Records a comparison with the coordination service, for the next decision.
    pub(crate) const fn compared(&mut self, compared: Compared) {
        self.service = Some(compared);
    }

    /// Updates the decision. `own` is the current setting of this node's clock.
    pub(crate) fn decide(&mut self, own: Setting, majority: Option<Setting>) {
        let service_ahead_ms = self
            .service
            .zip(majority)
            .map(|(service, majority)| service.setting.ahead_of(majority).saturating_sub(service.ahead_ms));
        self.service_off_ms = service_ahead_ms.filter(|ms| self.is_skewed(*ms, self.service_off_ms));
        let with_majority = majority.map(|it| Compared { ahead_ms: own.ahead_of(it), setting: own });
        let Some(Compared { ahead_ms, setting }) = with_majority.or(self.service) else { return };
        if !self.is_skewed(ahead_ms, None) {
            self.verified.set(setting);
        }
        let is_off = self.is_skewed(ahead_ms, self.off_ms);
        let reference = if majority.is_some() { "the majority of nodes" } else { "the coordination service" };
        match (self.off_ms, is_off) {
            (None, true) => tracing::warn!(
                ahead_ms,
                "clock skew detected between this node and {reference}; this node will lead only if no \
                 other node can"
            ),
            (Some(_), false) => tracing::info!(ahead_ms, "this node's clock is back in sync"),
            _ => {}
        }
        self.off_ms = is_off.then_some(ahead_ms);
    }

    fn is_skewed(&self, ahead_ms: i64, previous_off_ms: Option<i64>) -> bool {
        let limit = if previous_off_ms.is_some() { self.max / 2 } else { self.max };
        Duration::from_millis(ahead_ms.unsigned_abs()) > limit
    }
}

/// Compares the clocks of this node and the ZooKeeper servers periodically, and immediately after this node's clock was set.
/// `known` is the comparison that was made when the node joined.
pub(crate) async fn follow(
    calls: Calls,
    generation: Generation,
    observations: Observations,
    known: Option<Compared>,
) {
    let clock = &calls.options.clock;
    let (calls, observations) = (&calls, &observations);
    repeat(clock, calls.options.clock_offset_max, known, |setting| async move {
        let sent = clock.wall();
        match calls.link.server_time_ms(&calls.layout.probe(&calls.options.node)).await {
            Ok(stamped_ms) => {
                let ahead_ms = between(sent, stamped_ms, clock.wall());
                let sent =
                    observations.send(Observation::Clock(generation, Compared { ahead_ms, setting })).await;
                if sent.is_ok() { Continue(Some(ahead_ms)) } else { Break(()) }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot compare clocks");
                Continue(None)
            }
        }
    })
    .await;
}

/// Calls `compare` whenever a comparison is due, until it returns `Break`. `compare` returns the milliseconds by which this
/// node's clock is ahead, or `None` if that could not be determined.
async fn repeat<F: Future<Output = ControlFlow<(), Option<i64>>>>(
    clock: &SharedClock,
    max: Duration,
    mut known: Option<Compared>,
    mut compare: impl FnMut(Setting) -> F,
) {
    loop {
        if let Some(Compared { ahead_ms, setting }) = known {
            let is_right = Duration::from_millis(ahead_ms.unsigned_abs()) <= max / 2;
            until_set(clock, setting, if is_right { PERIOD } else { PERIOD_OFF }).await;
        }
        let setting = setting_of(clock);
        let Continue(ahead_ms) = compare(setting).await else { return };
        known = ahead_ms.map(|ahead_ms| Compared { ahead_ms, setting });
        if known.is_none() {
            sleep(RETRY).await;
        }
    }
}

/// Waits for `period`, or until this node's clock has been stepped away from `setting`.
async fn until_set(clock: &SharedClock, setting: Setting, period: Duration) {
    let start = clock.now();
    while clock.now().since(start) < period {
        sleep(clock::until_tick(clock.now(), STEP_PERIOD)).await;
        if setting_of(clock).differs_from(setting) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use clock::{Clock, Instant, TokioClock};

    use super::*;

    /// A clock that the test can set ahead by a number of milliseconds.
    #[derive(Debug)]
    struct Settable(TokioClock, AtomicU64);

    impl Clock for Settable {
        fn now(&self) -> Instant {
            self.0.now()
        }

        fn wall(&self) -> WallMs {
            WallMs(self.0.wall().0 + self.1.load(Ordering::Relaxed))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clocks_are_compared_again_soon_after_a_step_and_after_a_failure() {
        let settable = Arc::new(Settable(TokioClock::start(), AtomicU64::new(0)));
        let clock: SharedClock = settable.clone();
        // The clock's step during a comparison, the measured offset, and the time until the next comparison.
        let rows = [
            (0, Some(0), PERIOD),
            (900, Some(0), PERIOD),
            (3_600_000, Some(0), STEP_PERIOD),
            (0, Some(3_600_000), PERIOD_OFF),
            (0, None, RETRY),
        ];
        for (step_ms, found, expected) in rows {
            let mut compared = Vec::new();
            repeat(&clock, Duration::from_secs(10), None, |_| {
                compared.push(clock.now());
                settable.1.fetch_add(step_ms, Ordering::Relaxed);
                let next = if compared.len() < 2 { Continue(found) } else { Break(()) };
                std::future::ready(next)
            })
            .await;
            let took = compared[1].since(compared[0]);
            assert!(took >= expected && took < expected + STEP_PERIOD, "{step_ms} {found:?}: {took:?}");
        }
    }

    #[test]
    fn an_answer_that_takes_long_proves_no_clock_wrong() {
        let rows = [
            // sent, stamped, received, ahead
            (1_000, 1_001, 1_002, 0),
            (1_000, 60_000, 70_000, 0),
            (61_000, 1_000, 61_005, 60_000),
            (1_000, 61_000, 1_005, -59_995),
            // The clock was set back in between: it is ahead by the first timestamp, and behind by the second.
            (9_000, 5_000, 1_000, 0),
            (0, i64::MAX, 0, -i64::MAX),
        ];
        for (sent, stamped, received, expected) in rows {
            let found = between(WallMs(sent), stamped, WallMs(received));
            assert_eq!(found, expected, "{sent} {stamped} {received}");
        }
    }

    fn setting(minutes: u64) -> Setting {
        Setting::new(Instant::default(), WallMs(minutes * 60_000))
    }

    #[test]
    fn a_majority_overrules_the_coordination_service() {
        // The clocks of this node, the service and the majority, and the offsets of this node and the
        // service.
        let rows = [
            (0, 0, Some(0), None, None),
            (0, 10, Some(0), None, Some(10)),
            (10, 10, Some(0), Some(10), Some(10)),
            (10, 0, Some(0), Some(10), None),
            (0, 0, Some(10), Some(-10), Some(-10)),
            (0, 10, None, Some(-10), None),
            (10, 10, None, None, None),
        ];
        for (own, service, majority, own_off, service_off) in rows {
            let verified = VerifiedSetting::default();
            let mut offset = Offset::new(Duration::from_secs(10), verified.clone());
            let ahead_ms = setting(own).ahead_of(setting(service));
            offset.compared(Compared { ahead_ms, setting: setting(own) });
            offset.decide(setting(own), majority.map(setting));
            let found = [offset.off_ms(), offset.service_off_ms()].map(|ms| Some(ms? / 60_000));
            assert_eq!(found, [own_off, service_off], "{own} {service} {majority:?}");
            assert_eq!(verified.matches(setting(own)), own_off.is_none());
        }
    }

    #[test]
    fn a_clock_at_the_limit_does_not_change_its_mind_each_time() {
        let mut offset = Offset::new(Duration::from_secs(10), VerifiedSetting::default());
        let seen = [9_999, 10_001, 9_999, 5_001, 5_000, 9_999, -3_600_000, 0].map(|ahead_ms| {
            offset.compared(Compared { ahead_ms, setting: setting(0) });
            offset.decide(setting(0), None);
            offset.off_ms()
        });
        let expected = [None, Some(10_001), Some(9_999), Some(5_001), None, None, Some(-3_600_000), None];
        assert_eq!(seen, expected);
    }
}
