//! The current errors of the archive's loops, their log messages and their backoff.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::{Backoff, Jitter, LogLimiter, SharedClock};
use instruments::Counter;
use lifecycle::Mutex;
use proto::archive::ArchiveStatus;

/// The delays between attempts. The maximum is short because the backlog grows in the meantime.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The minimum time between the warnings of one activity.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// A loop that can fail independently. If several fail, the status shows the error of the first.
/// The display name of each variant completes the phrase "failed to".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(const_into_str)]
pub(crate) enum Activity {
    #[strum(to_string = "start the archive")]
    Thread,
    #[strum(to_string = "open the archive")]
    Manifest,
    #[strum(to_string = "archive tasks")]
    Tasks,
    #[strum(to_string = "archive output")]
    Output,
    #[strum(to_string = "archive the logs of handlers")]
    Logs,
    #[strum(to_string = "archive the audit log")]
    Audit,
    #[strum(to_string = "delete old archive files")]
    Cleaner,
    #[strum(to_string = "list or delete large values")]
    Values,
}

#[derive(Debug)]
struct Failure {
    message: String,
    since_ms: u64,
    count: u32,
    is_logged: bool,
}

#[derive(Debug)]
struct Record {
    failure: Option<Failure>,
    log: LogLimiter,
}

#[derive(Debug)]
pub(crate) struct Health {
    records: Mutex<BTreeMap<Activity, Record>>,
    clock: SharedClock,
    failures: Counter,
    /// Spreads the retries of the nodes, which share the storage.
    jitter: Mutex<Jitter>,
}

impl Health {
    pub(crate) fn new(clock: SharedClock, failures: Counter, jitter: Jitter) -> Self {
        Self { records: Mutex::default(), clock, failures, jitter: Mutex::new(jitter) }
    }

    /// Records a failure, and returns the delay before the next attempt.
    pub(crate) fn failed(&self, activity: Activity, error: &dyn std::fmt::Display) -> Duration {
        self.failures.inc();
        let mut records = self.records.lock();
        let record =
            records.entry(activity).or_insert(Record { failure: None, log: LogLimiter::new(LOG_PERIOD) });
        let since_ms = self.clock.wall().0;
        let failure = record.failure.get_or_insert(Failure {
            message: String::new(),
            since_ms,
            count: 0,
            is_logged: false,
        });
        failure.message = error.to_string();
        failure.count = failure.count.saturating_add(1);
        if let Some(suppressed) = record.log.due(self.clock.now()) {
            failure.is_logged = true;
            tracing::warn!(error = failure.message, suppressed, "failed to {}", activity.into_str());
        }
        self.jitter.lock().shorten(BACKOFF.delay_after(failure.count))
    }

    /// Records a success.
    pub(crate) fn succeeded(&self, activity: Activity) {
        if let Some(failure) = self.take(activity).filter(|failure| failure.is_logged) {
            tracing::info!(failures = failure.count, "able to {} again", activity.into_str());
        }
    }

    /// Clears the error of an activity that this node no longer performs.
    pub(crate) fn dismiss(&self, activity: Activity) {
        self.take(activity);
    }

    pub(crate) fn error(&self, activity: Activity) -> Option<String> {
        Some(self.records.lock().get(&activity)?.failure.as_ref()?.message.clone())
    }

    pub(crate) fn report(&self, status: &mut ArchiveStatus) {
        let records = self.records.lock();
        let failures = || records.values().filter_map(|record| record.failure.as_ref());
        status.error = failures().next().map(|failure| failure.message.clone());
        status.failing_since_ms = failures().map(|failure| failure.since_ms).min();
    }

    fn take(&self, activity: Activity) -> Option<Failure> {
        self.records.lock().get_mut(&activity)?.failure.take()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clock::ManualClock;

    use super::*;

    #[test]
    fn activities_fail_and_recover_independently() {
        let clock = ManualClock::default();
        let health = Health::new(Arc::new(clock.clone()), Counter::default(), Jitter::from_seed(1));
        let shown = || {
            let mut status = ArchiveStatus::default();
            health.report(&mut status);
            status.error.zip(status.failing_since_ms)
        };
        for max in [250, 500, 1_000, 2_000, 4_000, 5_000, 5_000] {
            let delay = health.failed(Activity::Output, &"full").as_millis();
            assert!((max / 2..=max).contains(&delay), "{delay} ms of {max} ms");
        }
        clock.advance(Duration::from_millis(9));
        assert!(health.failed(Activity::Tasks, &"denied") <= BACKOFF.delay_after(1));
        assert_eq!(shown(), Some(("denied".to_owned(), 0)));
        health.succeeded(Activity::Output);
        assert_eq!(shown(), Some(("denied".to_owned(), 9)));
        health.succeeded(Activity::Tasks);
        assert_eq!(shown(), None);
    }
}
