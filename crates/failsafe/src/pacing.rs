//! Spreads a node's reads and writes of the roster. Each transfers the whole roster, so large clusters must make fewer of them.

use std::time::Duration;

use clock::{Backoff, Instant, Jitter};

use crate::store::StoreError;

/// The delays after a conflict. They are short at first, because a node takes nothing over until it has written its entry. The limit
/// bounds the time that a node needs to write its entry after ZooKeeper has recovered.
const AFTER_CONFLICT: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(8));

/// The delays after any other failure.
const AFTER_FAILURE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The size up to which a roster is read after every change.
const SMALL_ROSTER: usize = 5;

/// The pause between two reads for each further entry. It limits a node's reads to about 10 KB per second.
const PAUSE_PER_ENTRY: Duration = Duration::from_millis(20);

/// The longest pause between two reads.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The number of sponsors that admit a new node immediately. The others act only if these fail to.
const FIRST_SPONSORS: usize = 3;

/// The delay between two consecutive further sponsors.
const SPONSOR_STAGGER: Duration = Duration::from_millis(250);

/// The times of a node's next read and next write of the roster.
#[derive(Debug)]
pub(crate) struct Pacing {
    jitter: Jitter,
    failures: u32,
    /// The pause between two reads of a roster of the current size.
    pause: Duration,
    read_at: Instant,
    /// The end of the wait after a failed write.
    write_at: Option<Instant>,
}

impl Pacing {
    pub(crate) fn new(jitter: Jitter) -> Self {
        Self { jitter, failures: 0, pause: Duration::ZERO, read_at: Instant::default(), write_at: None }
    }

    /// Permits the next read and the next write immediately.
    pub(crate) fn reset(&mut self) {
        self.settled();
        self.read_at = Instant::default();
    }

    /// Records that the node has nothing to write.
    pub(crate) const fn settled(&mut self) {
        self.failures = 0;
        self.write_at = None;
    }

    /// Records that a roster with this many entries was read. Changes during the following pause are read together.
    pub(crate) fn read(&mut self, entries: usize, now: Instant) {
        let entries = u32::try_from(entries.saturating_sub(SMALL_ROSTER)).unwrap_or(u32::MAX);
        self.pause = PAUSE_PER_ENTRY.saturating_mul(entries).min(PAUSE_MAX);
        self.read_at = now + self.jitter.shorten(self.pause);
    }

    /// Returns the time until the next change may be read.
    pub(crate) fn read_in(&self, now: Instant) -> Duration {
        self.read_at.since(now)
    }

    /// Records the result of a write.
    pub(crate) fn written(&mut self, result: &Result<(), StoreError>, now: Instant) {
        let backoff = match result {
            Ok(()) => return self.reset(),
            Err(StoreError::Contended) => AFTER_CONFLICT,
            Err(_) => AFTER_FAILURE,
        };
        self.failures = self.failures.saturating_add(1);
        let delay = self.jitter.shorten(backoff.delay_after(self.failures)) + self.jitter.up_to(self.pause);
        self.write_at = Some(now + delay);
    }

    /// Clears the backoff after a failed write if it has elapsed. Returns true if it has just been cleared, and then permits a
    /// read.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let has_ended = self.write_at.take_if(|at| *at <= now).is_some();
        if has_ended {
            self.read_at = now;
        }
        has_ended
    }

    /// Returns the time until a failed write may be repeated, or `None` if a write is permitted.
    pub(crate) fn write_in(&self, now: Instant) -> Option<Duration> {
        self.write_at.map(|at| at.since(now))
    }

    /// Returns the time by which a sponsor with this many sponsors before it delays an admission. It has read their admission by
    /// then, so a join causes a constant number of writes.
    pub(crate) fn sponsor_delay(&self, rank: usize) -> Duration {
        let turn = u32::try_from((rank + 1).saturating_sub(FIRST_SPONSORS)).unwrap_or(u32::MAX);
        if turn == 0 { Duration::ZERO } else { self.pause + SPONSOR_STAGGER.saturating_mul(turn) }
    }
}

#[cfg(test)]
mod tests {
    use coord::WriteError;

    use super::*;

    const NOW: Instant = Instant::from_nanos(0);

    #[test]
    fn the_delay_of_a_write_doubles_up_to_a_limit_and_is_reset_by_a_success() {
        type Failure = fn() -> StoreError;
        let rows: [(Failure, &[u128]); 2] = [
            (|| StoreError::Write(WriteError::Unknown), &[1_000, 2_000, 4_000, 8_000, 8_000]),
            (|| StoreError::Contended, &[20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 8_000]),
        ];
        let mut pacing = Pacing::new(Jitter::from_seed(1));
        for (error, delays_ms) in rows {
            for delay_ms in delays_ms {
                pacing.written(&Err(error()), NOW);
                let wait = pacing.write_in(NOW).unwrap();
                assert!((delay_ms / 2..=*delay_ms).contains(&wait.as_millis()), "{wait:?}, {delay_ms}");
                assert!(!pacing.expire(NOW + wait / 2) && pacing.expire(NOW + wait));
            }
            pacing.written(&Ok(()), NOW);
        }
    }

    #[test]
    fn large_rosters_are_read_less_often_and_later_sponsors_read_before_they_write() {
        let mut pacing = Pacing::new(Jitter::from_seed(1));
        pacing.read(SMALL_ROSTER, NOW);
        assert_eq!(pacing.read_in(NOW), Duration::ZERO);
        for entries in [30, 100] {
            pacing.read(entries, NOW);
            assert!(entries as f64 / pacing.read_in(NOW).as_secs_f64() <= 120.0);
            let early = (0..entries).filter(|rank| pacing.sponsor_delay(*rank) <= pacing.read_in(NOW));
            assert_eq!(early.count(), FIRST_SPONSORS);
        }
    }
}
