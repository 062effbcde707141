//! Grace period for sessions after a stall of the server, during which it could not receive their pings.

use std::time::Duration;

use clock::Instant;

/// Smallest delay that counts as a stall of the server, however short the tick is. Shorter delays are normal on a busy
/// machine.
const LATE_MIN: Duration = Duration::from_millis(500);

/// Postpones the expiry of sessions by one tick after the server was stalled, because the pings that clients sent meanwhile
/// are still unread. A stall is detected when a planned check of the sessions comes late: the process was paused or
/// suspended, was short of CPU time, or was busy with one request.
#[derive(Debug, Default)]
pub(super) struct ExpiryGrace {
    /// Time for which the next check of the sessions was planned.
    planned: Option<Instant>,
    ends_at: Option<Instant>,
}

impl ExpiryGrace {
    /// Records that the next check of the sessions is planned for `at`.
    pub(super) fn plan(&mut self, at: Instant) {
        self.planned = Some(at);
    }

    /// Returns whether sessions may expire now. If this check comes late by half a tick (at least [`LATE_MIN`]), no session
    /// expires for one tick.
    pub(super) fn may_expire(&mut self, now: Instant, tick: Duration) -> bool {
        if self.planned.take().is_some_and(|planned| now.since(planned) >= LATE_MIN.max(tick / 2)) {
            self.ends_at = Some(now + tick);
        }
        self.ends_at = self.ends_at.filter(|until| now < *until);
        self.ends_at.is_none()
    }

    /// Returns the end of the grace period, in which no session expires; `None` if there was no stall.
    pub(super) fn ends_at(&self) -> Option<Instant> {
        self.ends_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_session_expires_for_a_tick_after_a_late_check() {
        let tick = Duration::from_secs(2);
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        let mut grace = ExpiryGrace::default();
        // (planned time, actual time, sessions may expire)
        for (planned, looked, judges) in [
            (1_000, 1_000, true),
            (2_000, 2_999, true),
            (3_000, 4_000, false),
            (5_000, 5_001, false),
            (5_999, 5_999, false),
            (6_000, 6_000, true),
            (7_000, 900_000, false),
            (901_000, 950_000, false),
            (952_000, 952_000, true),
        ] {
            grace.plan(at(planned));
            assert_eq!(
                grace.may_expire(at(looked), tick),
                judges,
                "planned for {planned}, looked at {looked}"
            );
        }
        assert!(grace.may_expire(at(2_000_000), tick), "without a plan there is no late");
        grace.plan(at(2_000_000));
        assert!(grace.may_expire(at(2_000_400), Duration::from_millis(50)), "a busy machine");
    }
}
