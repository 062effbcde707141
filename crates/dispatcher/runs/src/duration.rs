//! The duration of a run without its waits for slots, locks, approvals, delays and retries.

use task_store::{Database, Task};

/// Returns the time for which at least one step ran in the current round, in milliseconds. Returns `None` if
/// the round has not started.
pub(crate) fn busy_ms(db: &Database, run: &Task) -> Option<u64> {
    let started_ms = run.started_ms()?;
    let mut periods: Vec<_> = db.steps_of(run).flat_map(periods_of).collect();
    periods.sort_unstable();
    Some(covered_ms(started_ms, &periods))
}

/// Returns the start and the end of each time that a step ran. A step that is itself a run has no attempts.
fn periods_of(step: &Task) -> impl Iterator<Item = (u64, u64)> {
    let attempts = step.attempts.iter().filter(|attempt| !step.never_started(attempt.number));
    let attempts = attempts.filter_map(|it| Some((it.assigned_ms, it.ended_ms.or(step.finished_ms)?)));
    attempts.chain(step.run.as_ref().and_then(|run| run.started_ms.zip(step.finished_ms)))
}

/// Returns how much of the time after `from_ms` the periods cover. They must be sorted.
fn covered_ms(from_ms: u64, periods: &[(u64, u64)]) -> u64 {
    let mut total_ms = 0;
    let mut until_ms = from_ms;
    for &(start_ms, end_ms) in periods {
        total_ms += end_ms.saturating_sub(start_ms.max(until_ms));
        until_ms = until_ms.max(end_ms);
    }
    total_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_steps_count_once_and_gaps_and_earlier_rounds_do_not_count() {
        for (periods, expected) in [
            (&[][..], 0),
            (&[(0, 90), (110, 120)], 10),
            (&[(100, 150), (110, 120), (140, 160)], 60),
            (&[(100, 110), (900, 905)], 15),
            (&[(120, 110)], 0),
        ] {
            assert_eq!(covered_ms(100, periods), expected, "{periods:?}");
        }
    }
}
