//! The verdict on a time bound. A missed bound never passes, because the load on the machine may come from taskd itself.
//!
//! | The bound was missed | First pass | Repetition |
//! |---|---|---|
//! | by at most the delay that [`noise`](crate::noise) measured | inconclusive: the suite repeats the case alone | violation |
//! | by more | violation | violation |

use std::time::Duration;

/// The multiple of its bound for which a suite waits for an event. An event that has not occurred by then is a violation.
pub(crate) const WAIT_FACTOR: u32 = 2;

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
    is_inconclusive: bool,
}

impl Lateness {
    pub(crate) const fn new(pass: Pass) -> Self {
        Self { pass, is_inconclusive: false }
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
        let text =
            format!("{what} took {took:.3?}; the bound is {bound:.3?}, and this machine lost {lost:.3?}");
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

#[cfg(test)]
mod tests {
    use super::*;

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
