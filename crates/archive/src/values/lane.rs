//! Bounds the operations of one type, and rejects them quickly while the storage is failing or hanging.
//!
//! Slow storage looks like hanging storage until it responds. An operation therefore outlives its caller, and
//! its duration extends the silence that later callers tolerate.

use std::sync::Arc;
use std::time::Duration;

use instruments::Counter;
use lifecycle::Mutex;
use proto::api::{ApiError, ApiErrorKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::CALL_TIMEOUT;
use super::storage::{failure, unavailable};
use crate::store::Error;

/// The maximum number of concurrent operations. Each holds at most one part.
pub(super) const RUNNING_MAX: usize = 12;
/// The maximum number of operations that wait. A waiting write holds its part too.
const WAITING_MAX: usize = 128;
/// The maximum time for which an operation waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The time for which a caller waits for storage that already counts as hanging.
const TRIAL_WAIT: Duration = Duration::from_millis(250);
/// The idle time after which hanging storage is forgotten.
const STALL_AGE_MAX: Duration = Duration::from_secs(60);
/// The interval at which one operation tries hanging storage, because the cause may be a single connection.
const TRIAL_INTERVAL: Duration = Duration::from_secs(10);
/// The number of consecutive failures after which the storage counts as failing. Fewer can concern one file.
const FAILURES_MAX: u32 = 3;
/// The time after a failure at which one operation tries failing storage again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The idle time after which failures are forgotten.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Lane {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    condition: Arc<Mutex<Condition>>,
    failures: Counter,
}

/// The permission to run one operation. It counts against the limit until it and its [`Turn::slot`] are
/// dropped.
#[derive(Debug)]
pub(super) struct Turn {
    slot: Arc<OwnedSemaphorePermit>,
    began: Instant,
    condition: Arc<Mutex<Condition>>,
    failures: Counter,
}

#[derive(Debug)]
struct Condition {
    running: usize,
    /// The time without a response after which storage that has been fast counts as hanging.
    silence_min: Duration,
    /// The duration of the slowest recent success. It decays with every faster one.
    slowest: Duration,
    /// The time of the last response, or at which the lane ceased to be idle.
    progress: Instant,
    /// The time at which an operation has timed out, unless the storage has responded since.
    timed_out: Option<Instant>,
    /// The end of the latest silence that no caller could have waited for.
    recovered: Instant,
    /// The time at which the latest operation began.
    entered: Instant,
    consecutive_failures: u32,
    last_error: Option<ApiError>,
}

impl Lane {
    pub(super) fn new(silence_min: Duration, failures: Counter) -> Self {
        let condition = Condition {
            running: 0,
            silence_min,
            slowest: Duration::ZERO,
            progress: Instant::now(),
            timed_out: None,
            recovered: Instant::now(),
            entered: Instant::now(),
            consecutive_failures: 0,
            last_error: None,
        };
        Self {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            condition: Arc::new(Mutex::new(condition)),
            failures,
        }
    }

    /// Fails if the storage is known to be failing or hanging.
    pub(super) fn check(&self) -> Result<(), ApiError> {
        self.condition.lock().check()
    }

    /// Returns an error as soon as the storage counts as hanging, but leaves a trial time to succeed. Cancel
    /// safe.
    pub(super) async fn stalled(&self) -> ApiError {
        loop {
            sleep(TRIAL_WAIT).await;
            if let Some(error) = self.condition.lock().stall() {
                return error;
            }
        }
    }

    /// Waits for a turn. Cancel safe.
    pub(super) async fn enter(&self) -> Result<Turn, ApiError> {
        self.check()?;
        let _place = self.waiting.try_acquire().map_err(|_| busy())?;
        let slot = timeout(WAIT_MAX, Arc::clone(&self.running).acquire_owned()).await;
        let mut condition = self.condition.lock();
        condition.check()?;
        let slot = slot.ok().and_then(Result::ok).ok_or_else(busy)?;
        if condition.running == 0 && condition.stall().is_none() {
            condition.timed_out = None;
            if condition.progress.elapsed() >= FAILURE_AGE_MAX {
                condition.consecutive_failures = 0;
            }
            condition.progress = Instant::now();
        }
        condition.running += 1;
        condition.entered = Instant::now();
        Ok(Turn {
            slot: Arc::new(slot),
            began: Instant::now(),
            condition: Arc::clone(&self.condition),
            failures: self.failures.clone(),
        })
    }
}

impl Turn {
    /// Returns a share of the turn's slot, for a buffer that can outlive the operation.
    pub(super) fn slot(&self) -> Arc<OwnedSemaphorePermit> {
        Arc::clone(&self.slot)
    }

    /// Records the result of the operation.
    pub(super) fn end<T>(self, result: Result<T, Error>) -> Result<T, ApiError> {
        let result = result.map_err(|error| failure(&error));
        let mut condition = self.condition.lock();
        condition.last_error = result.as_ref().err().cloned();
        if result.is_ok() {
            condition.succeed(self.began);
        } else {
            condition.fail(self.began);
            self.failures.inc();
        }
        result
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.condition.lock().running -= 1;
    }
}

impl Condition {
    fn succeed(&mut self, began: Instant) {
        let now = Instant::now();
        if self.progress.elapsed() > CALL_TIMEOUT {
            self.recovered = now;
        }
        // The duration of an outage is no measure of the storage's speed.
        if began >= self.recovered {
            self.slowest = began.elapsed().min(CALL_TIMEOUT).max(self.slowest * 15 / 16);
        }
        self.progress = now;
        self.timed_out = None;
        self.consecutive_failures = 0;
    }

    fn fail(&mut self, began: Instant) {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        if began.elapsed().min(self.progress.elapsed()) >= self.silence_max() {
            self.timed_out = Some(Instant::now());
        } else {
            self.progress = Instant::now();
            self.timed_out = None;
        }
    }

    /// Returns the time without a response after which the storage counts as hanging.
    fn silence_max(&self) -> Duration {
        (self.slowest * 2).min(CALL_TIMEOUT).max(self.silence_min)
    }

    /// Returns an error if the storage counts as hanging.
    fn stall(&self) -> Option<ApiError> {
        let silence = self.progress.elapsed();
        let is_expected = self.running > 0 || self.timed_out.is_some_and(|at| at.elapsed() < STALL_AGE_MAX);
        (is_expected && silence >= self.silence_max())
            .then(|| unavailable(format!("it has not responded for {} s", silence.as_secs())))
    }

    fn check(&self) -> Result<(), ApiError> {
        let silence = self.progress.elapsed();
        if self.running < RUNNING_MAX && self.entered.elapsed() >= TRIAL_INTERVAL && silence >= TRIAL_INTERVAL
        {
            return Ok(());
        }
        if let Some(error) = self.stall().filter(|_| self.running > 0) {
            return Err(error);
        }
        let is_retry_due = self.running == 0 && silence >= RETRY_DELAY;
        match &self.last_error {
            Some(error) if self.consecutive_failures >= FAILURES_MAX && !is_retry_due => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn busy() -> ApiError {
    let message = "this node is busy with other large values: retry later or use another node";
    ApiError::new(ApiErrorKind::Full, message)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    const SILENCE_MAX: Duration = Duration::from_secs(5);

    /// Returns the time for which a caller waits for an operation that does not end.
    async fn wait(lane: &Lane) -> Duration {
        let began = Instant::now();
        lane.stalled().await;
        began.elapsed()
    }

    fn enter(lane: &Lane) -> Result<Turn, ApiError> {
        lane.enter().now_or_never().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_storage_is_rejected_until_it_responds() {
        let lane = Lane::new(SILENCE_MAX, Counter::default());
        advance(TRIAL_INTERVAL).await;
        let _hanging = enter(&lane).unwrap();
        assert!(lane.check().is_ok(), "idle time is not silence");
        advance(SILENCE_MAX).await;
        assert!(enter(&lane).unwrap_err().message.contains("has not responded for 5 s"));
        advance(TRIAL_INTERVAL).await;
        let trial = enter(&lane).unwrap();
        assert!(enter(&lane).is_err());
        trial.end(Ok(())).unwrap();
        assert!(enter(&lane).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_holds_callers_only_once() {
        let lane = Lane::new(SILENCE_MAX, Counter::default());
        for _ in 0..2 {
            let mut hanging = enter(&lane).unwrap();
            assert_eq!(wait(&lane).await, SILENCE_MAX);
            for _ in 0..5 {
                advance(Duration::from_secs(15)).await;
                hanging.end::<()>(Err(Error::other("timed out"))).unwrap_err();
                hanging = enter(&lane).unwrap();
                assert!(enter(&lane).is_err());
                assert_eq!(wait(&lane).await, TRIAL_WAIT);
            }
            advance(TRIAL_INTERVAL).await;
            hanging.end(Ok(())).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_wait_for_storage_that_has_proved_slow() {
        let lane = Lane::new(SILENCE_MAX, Counter::default());
        let part_time = Duration::from_secs(10);
        let slow = enter(&lane).unwrap();
        assert!(timeout(part_time, lane.stalled()).await.is_ok());
        advance(part_time.saturating_sub(SILENCE_MAX)).await;
        slow.end(Ok(())).unwrap();
        for _ in 0..16 {
            let slow = enter(&lane).unwrap();
            assert!(timeout(part_time, lane.stalled()).await.is_err());
            enter(&lane).unwrap().end(Ok(())).unwrap();
            slow.end(Ok(())).unwrap();
        }
        for _ in 0..32 {
            enter(&lane).unwrap().end(Ok(())).unwrap();
        }
        let _hanging = enter(&lane).unwrap();
        assert_eq!(wait(&lane).await, SILENCE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn failing_storage_is_tried_by_one_operation_at_a_time() {
        let lane = Lane::new(SILENCE_MAX, Counter::default());
        for _ in 0..FAILURES_MAX {
            enter(&lane).unwrap().end::<()>(Err(Error::other("refused"))).unwrap_err();
        }
        assert!(enter(&lane).unwrap_err().message.contains("refused"));
        advance(RETRY_DELAY).await;
        let trial = enter(&lane).unwrap();
        advance(RETRY_DELAY).await;
        assert!(enter(&lane).is_err());
        trial.end(Ok(())).unwrap();
        assert!(enter(&lane).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn buffers_and_waiting_operations_are_bounded() {
        let lane = Lane::new(SILENCE_MAX, Counter::default());
        let mut buffers: Vec<_> = (0..RUNNING_MAX).map(|_| enter(&lane).unwrap().slot()).collect();
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| Box::pin(lane.enter())).collect();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        assert_eq!(enter(&lane).unwrap_err().kind, ApiErrorKind::Full);
        buffers.pop();
        buffers.push(waiting.remove(0).await.unwrap().slot());
        assert_eq!(waiting.remove(0).await.unwrap_err().kind, ApiErrorKind::Full);
    }
}
