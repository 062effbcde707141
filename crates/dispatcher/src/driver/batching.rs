//! Batches the requests of workers while tasks are submitted in quick succession.
//!
//! A worker that keeps up with the submissions would send one request per task. Each needs a commit, which delays the next
//! submission. The leader therefore postpones such a request briefly and handles it together with a submission. The two share a
//! commit, and the response carries all tasks that have arrived in the meantime.
//!
//! To the protocol, this is a delay in the network. It never applies while a client waits for a task.

use std::time::Duration;

use tokio::time::Instant;

/// Age from which a batch is released with the next submission. At 1,000 submissions per second, it spreads the cost of a
/// worker's request over about six tasks. A longer pause between submissions means that there is nothing to batch.
const WINDOW: Duration = Duration::from_millis(5);

/// Age at which a batch is released without a submission.
const DELAY_MAX: Duration = Duration::from_millis(8);

/// Mean interval between submissions up to which [`WINDOW`] applies. In a slower stream, it would only delay the starts, so the
/// next submission releases the batch.
const QUICK_INTERVAL_MAX: Duration = Duration::from_micros(2_500);

/// Mean interval between submissions up to which requests are postponed.
const INTERVAL_MAX: Duration = Duration::from_millis(6);

/// Number of submissions that the mean interval covers. With fewer, a slow stream of random arrivals would often look quick.
const SMOOTHING: u32 = 32;

/// Upper bound on the postponed requests. More concurrent requests share commits anyway.
const REQUESTS_MAX: usize = 64;

/// The postponed requests.
#[derive(Debug)]
pub(super) struct Batch<T> {
    requests: Vec<(Instant, T)>,
    submitted_at: Option<Instant>,
    /// The moving average of the intervals between submissions. A pause counts as at most [`DELAY_MAX`].
    interval: Duration,
}

impl<T> Batch<T> {
    pub(super) const fn new() -> Self {
        Self { requests: Vec::new(), submitted_at: None, interval: DELAY_MAX }
    }

    /// Records a submission.
    pub(super) fn submitted(&mut self, now: Instant) {
        if let Some(previous) = self.submitted_at.replace(now) {
            let latest = now.duration_since(previous).min(DELAY_MAX);
            self.interval = (self.interval * (SMOOTHING - 1) + latest) / SMOOTHING;
        }
    }

    /// Returns true if another submission is likely to follow soon, and there is room for a request. `has_work` is true if
    /// tasks are queued for the worker. Only a quick stream makes them wait.
    pub(super) fn is_open(&self, now: Instant, has_work: bool) -> bool {
        self.requests.len() < REQUESTS_MAX
            && self.interval <= if has_work { QUICK_INTERVAL_MAX } else { INTERVAL_MAX }
            && self.submitted_at.is_some_and(|at| now < at + WINDOW)
    }

    pub(super) fn push(&mut self, now: Instant, request: T) {
        self.requests.push((now, request));
    }

    /// Returns the time at which the batch is due at the latest, or `None` if it is empty.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.requests.first().map(|(since, _)| *since + DELAY_MAX)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        let window = if self.interval <= QUICK_INTERVAL_MAX { WINDOW } else { Duration::ZERO };
        self.requests.first().is_some_and(|(since, _)| {
            now >= *since + DELAY_MAX || self.submitted_at.is_some_and(|at| at >= *since + window)
        })
    }

    /// Removes and returns all requests, in the order of their arrival.
    pub(super) fn take(&mut self) -> Vec<T> {
        self.requests.drain(..).map(|(_, request)| request).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn random_arrivals_wait_for_a_batch_only_at_a_high_rate() {
        let cases =
            [(20.0, 0..1, 0..1), (200.0, 9_900..10_001, 0..5), (1_000.0, 9_900..10_001, 9_800..10_001)];
        for (per_second, opens, waits) in cases {
            let (mut batch, mut now, mut rng) =
                (Batch::<()>::new(), Instant::now(), StdRng::seed_from_u64(1));
            let (mut opened, mut waited) = (0, 0);
            for _ in 0..10_000 {
                now += Duration::from_secs_f64(-(1.0 - rng.random::<f64>()).ln() / per_second);
                batch.push(now, ());
                batch.submitted(now);
                opened += u32::from(batch.is_open(now, false));
                waited += u32::from(!batch.is_due(now) || batch.is_open(now, true));
                batch.take();
            }
            assert!(opens.contains(&opened) && waits.contains(&waited), "{opened}, {waited} at {per_second}");
        }
    }
}
