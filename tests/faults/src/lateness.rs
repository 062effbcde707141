//! The verdict on a time bound. An optimized build never passes with a missed bound, because the load on the
//! machine may come from taskd itself.
//!
//! | The bound was missed | First pass | Repetition |
//! |---|---|---|
//! | by at most the delay that [`noise`](crate::noise) measured | inconclusive: the suite repeats the case alone | violation |
//! | by more | violation | violation |
//!
//! A debug build can saturate a small machine even in a repetition. If the measured delay explains the miss,
//! it may therefore take [`DEBUG_FACTOR`] times a latency bound. Guaranteed deadlines are not extended.

use std::time::Duration;

use tooling::workspace::Profile;

/// The multiple of its bound for which a suite waits for an event. An event that has not occurred by then is a violation.
pub(crate) const WAIT_FACTOR: u32 = 2;

/// The multiple of a latency bound that a debug build may take on a loaded machine.
const DEBUG_FACTOR: u32 = 2;

/// The pass in which a case runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    First,
    /// The case was inconclusive, and now runs while the suite runs nothing else.
    Repeat,
}

/// Checks the time bounds of one case.
#[derive(Debug)]
pub(crate) struct Lateness {
    pass: Pass,
    profile: Profile,
    is_inconclusive: bool,
}

impl Lateness {
    /// Applies the rules of an optimized build.
    pub(crate) const fn new(pass: Pass) -> Self {
        Self::for_profile(pass, Profile::Release)
    }

    pub(crate) const fn for_profile(pass: Pass, profile: Profile) -> Self {
        Self { pass, profile, is_inconclusive: false }
    }

    /// Like [`check`](Self::check), for a bound that only an optimized build has to meet under load.
    #[must_use]
    pub(crate) fn check_latency(
        &mut self,
        what: &str,
        took: Duration,
        bound: Duration,
        lost: Duration,
    ) -> Option<String> {
        let tolerated = (bound + lost).min(bound * DEBUG_FACTOR);
        if self.profile == Profile::Dev && bound < took && took <= tolerated {
            println!("  tolerated in a debug build: {}", describe(what, took, bound, lost));
            return None;
        }
        self.check(what, took, bound, lost)
    }

    /// Compares the time that `what` took with its bound, and returns the violation, if any. `lost` is the machine's delay.
    #[must_use]
    pub(crate) fn check(
        &mut self,
        what: &str,
        took: Duration,
        bound: Duration,
        lost: Duration,
    ) -> Option<String> {
        if took <= bound {
            return None;
        }
        let text = describe(what, took, bound, lost);
        match self.pass {
            Pass::Repeat => Some(format!("late when repeated alone: {text}")),
            Pass::First if took > bound + lost => Some(text),
            Pass::First => {
                println!("  INCONCLUSIVE: {text}");
                self.is_inconclusive = true;
                None
            }
        }
    }

    /// Returns true if the case has to be repeated alone.
    pub(crate) const fn is_inconclusive(&self) -> bool {
        self.is_inconclusive
    }
}

fn describe(what: &str, took: Duration, bound: Duration, lost: Duration) -> String {
    format!("{what} took {took:.3?}; the bound is {bound:.3?}, and this machine lost {lost:.3?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_excuses_only_a_limited_latency_of_a_debug_build() {
        let ms = Duration::from_millis;
        let rows = [
            // profile, pass, took, lost, is a violation, is inconclusive
            (Profile::Dev, Pass::First, 3_880, 3_695, false, false),
            (Profile::Dev, Pass::Repeat, 3_880, 3_695, false, false),
            (Profile::Dev, Pass::First, 3_880, 800, true, false),
            (Profile::Dev, Pass::First, 6_001, 6_000, false, true),
            (Profile::Dev, Pass::Repeat, 6_001, 6_000, true, false),
            (Profile::Release, Pass::First, 3_880, 3_695, false, true),
            (Profile::Release, Pass::Repeat, 3_880, 3_695, true, false),
        ];
        for row @ (profile, pass, took, lost, is_violation, is_inconclusive) in rows {
            let mut lateness = Lateness::for_profile(pass, profile);
            let violation = lateness.check_latency("a failover", ms(took), ms(3_000), ms(lost));
            assert_eq!(violation.is_some(), is_violation, "{row:?}");
            assert_eq!(lateness.is_inconclusive(), is_inconclusive, "{row:?}");
        }
        let mut lateness = Lateness::for_profile(Pass::Repeat, Profile::Dev);
        assert!(lateness.check("a stop", ms(5_600), ms(5_500), ms(5_000)).is_some());
    }

    #[test]
    fn load_makes_a_missed_bound_inconclusive_once_and_never_lets_it_pass() {
        let s = Duration::from_secs;
        let rows = [
            // pass, took, lost, is a violation, is inconclusive
            (Pass::First, 3, 9, false, false),
            (Pass::First, 5, 1, true, false),
            (Pass::First, 5, 2, false, true),
            (Pass::First, 60, 60, false, true),
            (Pass::Repeat, 3, 9, false, false),
            (Pass::Repeat, 4, 60, true, false),
        ];
        for row @ (pass, took, lost, is_violation, is_inconclusive) in rows {
            let mut lateness = Lateness::new(pass);
            let violation = lateness.check("a failover", s(took), s(3), s(lost));
            assert_eq!(
                (violation.is_some(), lateness.is_inconclusive()),
                (is_violation, is_inconclusive),
                "{row:?}"
            );
        }
    }
}
