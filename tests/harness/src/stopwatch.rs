//! Latency bounds that hold on a busy machine.
//!
//! A thread sleeps for [`BEAT`] at a time and records each late wake-up. That covers pauses of the machine
//! and waits for a CPU, but not the time in which the code under test waits for a timer or a peer.
//!
//! Do not use this for a deadline that is itself a guarantee, such as a fence, a lease or the stop of a node.

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crate::lock;

const BEAT: Duration = Duration::from_millis(5);
/// The delay of a wake-up that is usual on an idle machine, and does not count.
const USUAL: Duration = Duration::from_millis(1);

/// Measures elapsed time, and the part of it that the machine lost to other work.
#[derive(Debug)]
pub struct Stopwatch {
    started: Instant,
    beats: Arc<Mutex<Beats>>,
    /// Dropping this stops the thread.
    _running: mpsc::Sender<()>,
}

impl Stopwatch {
    /// Starts measuring.
    pub fn start() -> Self {
        let started = Instant::now();
        let beats = Arc::new(Mutex::new(Beats::new(started)));
        let (running, stopped) = mpsc::channel::<()>();
        let recorded = Arc::clone(&beats);
        thread::spawn(move || {
            while stopped.recv_timeout(BEAT) == Err(RecvTimeoutError::Timeout) {
                lock(&recorded).record(Instant::now());
            }
        });
        Self { started, beats, _running: running }
    }

    /// Returns the real time since the start.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the time that the machine has lost since the start.
    pub fn lost(&self) -> Duration {
        self.lost_since(self.started)
    }

    /// Returns the time that the machine has lost since `from`.
    pub fn lost_since(&self, from: Instant) -> Duration {
        lock(&self.beats).lost(from, Instant::now())
    }

    /// Checks the time since the start, without the time that the machine has lost.
    ///
    /// # Panics
    /// That time exceeds `bound`.
    #[track_caller]
    pub fn assert_within(&self, what: &str, bound: Duration) {
        let took = self.elapsed();
        let lost = self.lost();
        assert!(
            took <= bound + lost,
            "{what} took {took:.3?}; the bound is {bound:.3?}, and this machine lost {lost:.3?}"
        );
    }
}

/// Awaits `work`, which needs a timeout of its own.
///
/// # Panics
/// It took longer than `bound`, without the time that the machine lost.
pub async fn promptly<T>(what: &str, bound: Duration, work: impl Future<Output = T>) -> T {
    let stopwatch = Stopwatch::start();
    let output = work.await;
    stopwatch.assert_within(what, bound);
    output
}

/// The wake-ups of the measuring thread.
#[derive(Debug)]
struct Beats {
    /// The time after which the next wake-up is late.
    due: Instant,
    delays: Vec<Range<Instant>>,
}

impl Beats {
    fn new(now: Instant) -> Self {
        Self { due: now + BEAT + USUAL, delays: Vec::new() }
    }

    fn record(&mut self, now: Instant) {
        if now > self.due {
            self.delays.push(self.due..now);
        }
        self.due = now + BEAT + USUAL;
    }

    /// Includes an overdue wake-up, because the caller may run first after a pause.
    fn lost(&self, from: Instant, now: Instant) -> Duration {
        let delays = self.delays.iter().cloned().chain(std::iter::once(self.due..now));
        delays.map(|delay| delay.end.saturating_duration_since(delay.start.max(from))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_late_wakeups_count_as_lost_time() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut beats = Beats::new(start);
        for ms in [5, 11, 117, 122] {
            beats.record(at(ms));
        }
        for (from, now, lost) in [(0, 125, 100), (67, 125, 50), (117, 125, 0), (0, 328, 300), (300, 328, 28)]
        {
            assert_eq!(beats.lost(at(from), at(now)), Duration::from_millis(lost), "{from}..{now}");
        }
    }
}
