//! Lifetimes of addresses in the kernel.
//!
//! ```text
//!   sent           now        lease expires         another node may add the address, at the earliest
//! ───┼──────────────┼─────────────┼───────────────────────────────┼───────▶
//!    │ last committed probe       │                               │
//!    ├──────── T − margin ────────┤◀─────── takeover grace ──────▶│
//!                   ├─────────── valid_s ───────────┤◀── 1.1 s ──▶│
//!                                                   └─ the kernel removes it at most about a second later
//! ```
//!
//! `valid_s = min(10, ⌊sent + (T − margin) − now + grace − 1.1 s⌋)`; below 1 nothing is written.
//!
//! A successor's take is committed after the old `holder` document was deleted, and thus after its session and its lease expired.
//! The successor adds the addresses no earlier than `grace` after that. The 1.1 s are the kernel's delay, measured, plus 0.1 s
//! for [`PUT_LATE_MAX`] and clock drift: the kernel checks the expiries of all addresses about once a second (addresses of 3 s
//! were removed after 3.04–3.32 s, the second of two addresses of 2 s after 2.98 s, none early).
//!
//! Linux timers get coarser with their duration, by up to an eighth of it: a lifetime of 18 s expired up to 2.15 s late, while
//! one of 10 s expires less than a second late at every tick rate in use (100 to 1000 Hz). Hence [`VALID_MAX_S`]. This does not
//! shorten a longer lease, because the holder writes the addresses again after half of the lifetime.
//!
//! In failsafe mode, the same formula applies to the end of a promise, with a grace of at most [`SERVICE_GRACE`]. Every other
//! node waits that long after its promise has expired.

use std::time::Duration;

use promises::SERVICE_GRACE;

/// Longest lifetime of an address in the kernel, in seconds. The kernel would remove addresses with longer lifetimes too late,
/// after more than [`KERNEL_SLACK`].
pub(crate) const VALID_MAX_S: u32 = 10;

/// Upper bound on the time between the end of an address's lifetime and its removal by the kernel, including a late write.
pub(crate) const KERNEL_SLACK: Duration = Duration::from_millis(1100);

/// Slowest confirmation of a lease that a service's timeouts have to tolerate, so that the node does not lose the addresses.
pub(crate) const RTT_MAX: Duration = Duration::from_millis(250);

/// Upper bound on the time between reading the clock and writing an address to the kernel. A later write is repeated, because its
/// lifetime was computed from an old time.
pub(crate) const PUT_LATE_MAX: Duration = Duration::from_millis(50);

/// Smallest extension of an address's lifetime that is worth a system call.
pub(crate) const REFRESH_MIN: Duration = Duration::from_millis(500);

/// Returns the lifetime that an address gets in the kernel, in whole seconds: `⌊remaining + grace − 1.1 s⌋`, but at most 10 s,
/// because the kernel removes addresses with longer lifetimes too late. `remaining` is the rest of the node's lease, `grace` the
/// time that the next holder waits.
///
/// Returns `None` if the address must not be written, because the lease is over or the lifetime would be below 1 s, the kernel's
/// shortest.
pub fn valid_s(remaining: Duration, grace: Duration) -> Option<u32> {
    if remaining.is_zero() {
        return None;
    }
    let valid_s = (remaining + grace).checked_sub(KERNEL_SLACK)?.as_secs();
    let valid_s = u32::try_from(valid_s).unwrap_or(u32::MAX).min(VALID_MAX_S);
    Some(valid_s).filter(|valid_s| *valid_s >= 1)
}

/// The remaining time of the two sources of authority over a service's addresses. Each is sufficient without the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Remaining {
    pub(crate) lease: Duration,
    pub(crate) promise: Duration,
}

impl Remaining {
    /// Returns the time until the authority expires.
    pub(crate) fn longest(self) -> Duration {
        self.lease.max(self.promise)
    }

    /// Returns the longest [lifetime](valid_s) that the lease or the promise permits.
    pub(crate) fn valid_s(self, grace: Duration) -> Option<u32> {
        valid_s(self.lease, grace).max(valid_s(self.promise, grace.min(SERVICE_GRACE)))
    }
}

/// Returns the time after sending a successful probe at which the next one is overdue, for a lease of length `term` that is renewed
/// every `period`. The next probe gets a third of the time that it could take, which leaves the rest for collecting promises.
pub(crate) fn overdue_after(term: Duration, period: Duration) -> Duration {
    period + (term.saturating_sub(period) / 3).max(RTT_MAX)
}

/// Whether an address was written to the kernel in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteCheck {
    /// The write was fast enough, so that the address has the right lifetime.
    InTime,
    /// The write came too late after the clock was read, so that the kernel may keep the address too long. Write it again.
    TooLate,
    /// The lease expired during the write, so that the address has to be removed.
    LeaseOver,
}

/// Checks a write of an address that took `took`, from reading the clock to the kernel's response. `remaining` is the rest of the
/// lease after the write.
pub(crate) fn check_write(took: Duration, remaining: Duration) -> WriteCheck {
    if remaining.is_zero() {
        WriteCheck::LeaseOver
    } else if took > PUT_LATE_MAX {
        WriteCheck::TooLate
    } else {
        WriteCheck::InTime
    }
}

/// Warning about a service's timeouts: a node can hold the addresses, but loses them if one confirmation of its lease comes late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, displaydoc::Display)]
#[displaydoc(
    "the address lifetime can be as short as {valid_s} s, so the kernel may remove the address after \
     one late lease probe; increase takeover_grace or the session timeout by one second"
)]
pub struct ThinTiming {
    /// Lifetime of an address in seconds, if the confirmation of the lease is as slow as the timeouts have to tolerate.
    pub valid_s: u32,
}

/// Error in a service's timeouts: session timeout, lease margin and takeover grace leave an address a lifetime below one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "session timeout {timeout:?}, lease margin {margin:?} and takeover grace {grace:?} give an \
     address lifetime of less than one second: set takeover_grace to at least {least:?}, or increase \
     the session timeout"
)]
pub struct TimingError {
    /// Session timeout: time after which the coordination service expires the session of an unresponsive node.
    pub timeout: Duration,
    /// Time by which a lease expires before its session can time out.
    pub margin: Duration,
    /// Takeover grace of the service: the time that a new holder waits if the previous one did not release the service.
    pub grace: Duration,
    /// Smallest takeover grace with which a node could hold the addresses.
    pub least: Duration,
}

/// Checks whether a node can hold addresses with these timeouts. An address's lifetime in seconds, `⌊timeout − margin − 0.25
/// (slowest confirmation of a lease) + grace − 1.1 (the kernel's delay)⌋`, has to be at least 1. Returns a warning if it is
/// exactly 1.
///
/// # Errors
/// The lifetime would be below 1 s.
pub fn check_timing(
    timeout: Duration,
    margin: Duration,
    grace: Duration,
) -> Result<Option<ThinTiming>, TimingError> {
    let remaining = timeout.saturating_sub(margin).saturating_sub(RTT_MAX);
    match valid_s(remaining, grace) {
        Some(valid_s) if valid_s < 2 => Ok(Some(ThinTiming { valid_s })),
        Some(_) => Ok(None),
        None => {
            let needed = Duration::from_secs(1) + KERNEL_SLACK;
            Err(TimingError { timeout, margin, grace, least: needed.saturating_sub(remaining) })
        }
    }
}

/// Returns the longest delay with which the kernel removes an address after the end of its lifetime, if no other address has a
/// lifetime. `hz` is the kernel's number of timer ticks per second.
///
/// A quarter of a second comes from rounding to whole seconds. The rest is the resolution of the kernel's timers: one tick for
/// durations below 63 ticks, eight ticks for up to eight times as much, and so on.
#[cfg(test)]
pub(crate) fn kernel_late(valid_s: u32, hz: u32) -> Duration {
    let ticks = u64::from(valid_s) * u64::from(hz);
    let step = std::iter::successors(Some(1), |step| Some(step * 8)).find(|step| ticks < 63 * step);
    Duration::from_millis(250) + Duration::from_secs(step.unwrap_or_default()) / hz
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn lifetimes() {
        // (remaining lease, grace, lifetime)
        let rows = [
            (1900, 2000, Some(2)),
            (1900, 3000, Some(3)),
            (1350, 2000, Some(2)),
            (1100, 2000, Some(2)),
            (1099, 2000, Some(1)),
            (100, 2000, Some(1)),
            (99, 2000, None),
            (0, 2000, None),
            (0, 60_000, None),
            (2100, 0, Some(1)),
            (2099, 0, None),
            (1, 500, None),
            (9_100, 2000, Some(10)),
            (17_900, 2000, Some(10)),
            (37_900, 60_000, Some(10)),
        ];
        for (remaining, grace, expected) in rows {
            assert_eq!(valid_s(ms(remaining), ms(grace)), expected, "{remaining} ms left, {grace} ms grace");
        }
    }

    #[test]
    fn a_promise_counts_with_at_most_its_own_grace() {
        // (lease, promise, grace, lifetime)
        let rows = [
            (0, 1990, 2000, Some(2)),
            (0, 1990, 60_000, Some(2)),
            (0, 1990, 1000, Some(1)),
            (100, 1990, 60_000, Some(10)),
            (100, 1990, 2000, Some(2)),
            (0, 99, 60_000, None),
        ];
        for (lease, promise, grace, expected) in rows {
            let remaining = Remaining { lease: ms(lease), promise: ms(promise) };
            assert_eq!(remaining.valid_s(ms(grace)), expected, "{remaining:?}, {grace} ms grace");
        }
    }

    #[test]
    fn a_probe_is_overdue_only_after_the_slowest_healthy_response() {
        for (term, period, expected) in
            [(1900, 667, 1078), (1400, 250, 633), (650, 125, 375), (17_900, 1000, 6633)]
        {
            assert_eq!(overdue_after(ms(term), ms(period)).as_millis(), expected, "{term} ms lease");
        }
    }

    #[test]
    fn timings() {
        // (T, margin, grace, the shortest lifetime or `None` if rejected)
        let rows = [
            (4000, 2100, 2000, Some(2)),
            (4000, 2100, 1000, Some(1)),
            (4000, 2100, 400, None),
            (2000, 600, 2000, Some(2)),
            (2000, 600, 1000, Some(1)),
            (2000, 600, 949, None),
            (2000, 600, 950, Some(1)),
            (1000, 1000, 9000, None),
            (10_000, 2100, 0, Some(6)),
        ];
        for (timeout, margin, grace, least) in rows {
            let got = check_timing(ms(timeout), ms(margin), ms(grace));
            let label = format!("T {timeout}, margin {margin}, grace {grace}: {got:?}");
            match least {
                None => assert!(got.is_err(), "{label}"),
                Some(1) => assert_eq!(got, Ok(Some(ThinTiming { valid_s: 1 })), "{label}"),
                Some(_) => assert_eq!(got, Ok(None), "{label}"),
            }
        }
    }

    #[test]
    fn a_refusal_names_a_grace_that_does() {
        let refusal = check_timing(ms(2000), ms(600), ms(500)).expect_err("that is too short");
        assert_eq!(refusal.least, ms(950));
        assert!(check_timing(ms(2000), ms(600), refusal.least).is_ok());
        assert!(refusal.to_string().contains("takeover_grace to at least 950ms"), "{refusal}");
    }

    #[test]
    fn the_longest_lifetime_is_one_that_kernels_keep_to() {
        for hz in [100, 250, 300, 1000] {
            let late = (1..=VALID_MAX_S).map(|valid_s| kernel_late(valid_s, hz)).max().unwrap();
            assert!(late <= KERNEL_SLACK - PUT_LATE_MAX, "{late:?} at {hz} Hz");
        }
        assert!(
            kernel_late(18, 250) > Duration::from_secs(2),
            "what is longer is too late: as it was measured"
        );
    }

    proptest! {
        /// For any remaining lease, the kernel removes the address before the lease and the grace have elapsed.
        #[test]
        fn the_kernel_is_done_in_time(
            remaining in 0_u64..40_000, grace in 0_u64..60_000, late in 0_u64..=50, hz in prop::sample::select(vec![100, 250, 300, 1000_u32]),
        ) {
            if let Some(valid) = valid_s(ms(remaining), ms(grace)) {
                // Other addresses can delay the kernel's expiry check by a second.
                let looks = kernel_late(valid, hz).max(KERNEL_SLACK - PUT_LATE_MAX);
                let gone = ms(late) + Duration::from_secs(valid.into()) + looks;
                prop_assert!(gone <= ms(remaining + grace));
                prop_assert!(remaining > 0 && valid >= 1);
            }
        }

        /// Timeouts are accepted exactly if the addresses can be held at the slowest tolerated response.
        #[test]
        fn what_is_accepted_can_be_held(timeout in 0_u64..20_000, margin in 0_u64..20_000, grace in 0_u64..20_000) {
            let left = ms(timeout).saturating_sub(ms(margin)).saturating_sub(RTT_MAX);
            let held = valid_s(left, ms(grace));
            prop_assert_eq!(check_timing(ms(timeout), ms(margin), ms(grace)).is_ok(), held.is_some());
        }

        /// A longer lease or grace never shortens the lifetime.
        #[test]
        fn it_is_monotonic(remaining in 0_u64..20_000, grace in 0_u64..20_000, more in 0_u64..3000) {
            let before = valid_s(ms(remaining), ms(grace));
            prop_assert!(valid_s(ms(remaining + more), ms(grace)) >= before);
            prop_assert!(remaining == 0 || valid_s(ms(remaining), ms(grace + more)) >= before);
        }
    }
}
