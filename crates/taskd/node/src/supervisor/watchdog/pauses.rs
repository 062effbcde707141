//! Periods in which the node could not run. Pure.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use clock::Instant;

/// The number of separate pauses that are retained: several minutes of continuous starvation.
const PAUSES_MAX: usize = 1_024;

/// Disjoint periods in which the node could not run, oldest first.
#[derive(Debug, Default)]
pub(super) struct Pauses(VecDeque<Range<Instant>>);

impl Pauses {
    /// Records that the node could not run during the time `lost` before `now`. Overlapping pauses count once.
    pub(super) fn add(&mut self, lost: Duration, now: Instant) {
        let mut start = now - lost;
        while let Some(last) = self.0.pop_back_if(|last| last.end >= start) {
            start = start.min(last.start);
        }
        self.0.push_back(start..now);
        // Dropping the oldest pause would count it as running time, so it is joined with the next one instead.
        if self.0.len() > PAUSES_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            self.0[0].start = oldest.start;
        }
    }

    /// Returns the pauses that ended after `since`, newest first.
    fn after(&self, since: Instant) -> impl Iterator<Item = &Range<Instant>> {
        self.0.iter().rev().take_while(move |pause| pause.end > since)
    }

    /// Returns the start of the first pause that ended after `since`.
    pub(super) fn first_after(&self, since: Instant) -> Option<Instant> {
        self.after(since).last().map(|pause| pause.start)
    }

    /// Returns the time after `since` in which the node could not run.
    pub(super) fn lost(&self, since: Instant) -> Duration {
        self.after(since).map(|pause| pause.end.since(pause.start.max(since))).sum()
    }

    /// Returns the time between `since` and `now` in which the node could run.
    pub(super) fn awake(&self, since: Instant, now: Instant) -> Duration {
        now.since(since).saturating_sub(self.lost(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn pauses_do_not_count() {
        let mut pauses = Pauses::default();
        pauses.add(ms(5_000), at(6_100));
        let rows = [
            // since, now, awake
            (900, 6_100, 200),
            (900, 6_500, 600),
            (0, 6_500, 1_500),
            (3_000, 6_500, 400),
            (6_100, 6_500, 400),
            (6_200, 6_500, 300),
        ];
        for (since, now, awake) in rows {
            assert_eq!(pauses.awake(at(since), at(now)), ms(awake), "{since} to {now}");
        }
        pauses.add(ms(1_000), at(8_100));
        assert_eq!(pauses.awake(at(900), at(8_200)), ms(7_300 - 5_000 - 1_000), "both");
    }

    #[test]
    fn overlapping_pauses_count_once() {
        let mut pauses = Pauses::default();
        for (lost, now) in [(100, 1_000), (100, 1_200), (50, 1_200), (450, 1_400)] {
            pauses.add(ms(lost), at(now));
        }
        assert_eq!((pauses.lost(at(0)), pauses.first_after(at(0))), (ms(500), Some(at(900))));
    }

    #[test]
    fn memory_is_bounded_and_no_pause_is_forgotten() {
        let mut pauses = Pauses::default();
        for n in 1..=5_000 {
            pauses.add(ms(999), at(n * 1_000));
        }
        assert_eq!(pauses.0.len(), PAUSES_MAX);
        assert!(pauses.awake(at(0), at(5_000_000)) <= ms(5_000));
    }
}
