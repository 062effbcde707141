//! The dispatcher's API: a cheaply cloneable handle whose calls go to the owner loop, each with a deadline.

mod archive;
mod jobs;
mod maintenance;
mod operations;
mod output;
mod requests;
pub(crate) mod restore;
mod search;
mod tasks;
mod values;
mod workers;

use std::sync::{Arc, Weak};
use std::time::Duration;

use failpoints::Bug;
use proto::api::{ApiError, ApiErrorKind};
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading, OutcomeReport};
use proto::permit::Permit;
use proto::status::{FenceStatus, LogStatus};
use proto::task::{TaskSpec, TaskState};
use proto::{AttemptId, NodeId};
use task_engine::Now;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::clients::Clients;
use crate::core::{Gauges, RunnerSeen};
use crate::driver::{Class, Driver, Event};
use crate::event::{Reply, not_leading};
use crate::output::Term;
use crate::storage::{Authority, Log};

/// Time limit for the dispatcher's response to a request.
const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// Limit on the total size of pending submissions, in KiB, including payloads that are being written.
pub(crate) const SUBMISSIONS_KIB_MAX: u32 = 64 * 1_024;

/// Sends requests to the dispatcher. All clones of a handle refer to the same dispatcher.
///
/// # Cancel safety
/// Dropping a call's future loses the response, but the dispatcher may still execute the request.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) node: NodeId,
    pub(crate) events: mpsc::Sender<Event>,
    /// Channel for heartbeats and outcomes. It is separate from `events`, so that these reports never wait behind other requests.
    pub(crate) reports: mpsc::Sender<Event>,
    /// Limits the size of the submissions that wait at the same time. One permit is one KiB.
    pub(crate) submissions: Arc<Semaphore>,
    pub(crate) failed: watch::Receiver<Option<String>>,
    pub(crate) progress_at: watch::Receiver<clock::Instant>,
    pub(crate) clients: Arc<Clients>,
    /// The log, for reading large payloads and results. A handle can outlive its term, and must not keep the log open.
    pub(crate) log: Weak<dyn Log>,
    /// The lease, for reads that bypass the loop. It is weak for the same reason as `log`.
    pub(crate) lease: Weak<dyn Authority>,
    pub(crate) output: Arc<Term>,
    /// Admits one [`restore`](Self::restore) at a time.
    pub(crate) restoring: Arc<Semaphore>,
    /// Admits one piece of a [`search`](Self::search) at a time.
    pub(crate) searching: Arc<Semaphore>,
    pub(crate) permit: Option<Arc<Permit>>,
}

/// The reason why a request received no response.
enum CallFailure {
    /// The dispatcher did not receive the request, so nothing was done.
    NotTaken,
    /// The dispatcher received the request but did not respond in time, so the request may have been executed.
    Unanswered,
}

type Respond<T> = fn(&mut Driver, Reply<T>, T);

/// Responds without waiting for a commit.
fn immediately<T>(_: &mut Driver, reply: Reply<T>, response: T) {
    let _ = reply.send(response);
}

impl Handle {
    async fn call<T>(
        &self,
        line: &mpsc::Sender<Event>,
        within: Duration,
        event: impl FnOnce(oneshot::Sender<T>) -> Event,
    ) -> Result<T, CallFailure> {
        let deadline = Instant::now() + within;
        let permit = timeout_at(deadline, line.reserve()).await;
        let Ok(Ok(permit)) = permit else { return Err(CallFailure::NotTaken) };
        let (reply, receiver) = oneshot::channel();
        permit.send(event(reply));
        match timeout_at(deadline, receiver).await {
            Ok(Ok(receiver)) => Ok(receiver),
            _ => Err(CallFailure::Unanswered),
        }
    }

    /// Runs a handler that sends its own response.
    async fn request<T: Send + 'static>(
        &self,
        class: Class,
        within: Duration,
        run: impl FnOnce(&mut Driver, Now, Reply<Result<T, ApiError>>) + Send + 'static,
    ) -> Result<T, ApiError> {
        let event = |reply| Event::with_reply(class, reply, run);
        self.call(&self.events, within, event).await.unwrap_or_else(|failure| {
            Err(match failure {
                CallFailure::NotTaken => not_leading(&self.node),
                CallFailure::Unanswered => ApiError::new(
                    ApiErrorKind::Unknown,
                    "timed out waiting for the leader; the request may have been executed. Retry with \
                     the same ID",
                ),
            })
        })
    }

    /// Runs a handler, and passes its result to `respond`, which decides when the caller receives it.
    async fn execute<T: Send + 'static>(
        &self,
        class: Class,
        respond: Respond<Result<T, ApiError>>,
        run: impl FnOnce(&mut Driver, Now) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.request(class, CALL_DEADLINE, move |driver, now, reply| {
            let result = run(driver, now);
            respond(driver, reply, result);
        })
        .await
    }

    /// Reads the state, and returns when everything that was read has committed; see [`Driver::reply_to_read`].
    async fn query<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Driver, Now) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.execute(Class::Any, Driver::reply_to_read, run).await
    }

    /// Changes the state, and returns when the change has committed; see [`Driver::acknowledge`].
    async fn change<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Driver, Now) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.execute(Class::Change, Driver::acknowledge, run).await
    }

    /// Waits until `kib` fit within [`SUBMISSIONS_KIB_MAX`]. Returns the reservation and the rest of the time limit.
    async fn reserve(&self, kib: u32, verb: &str) -> Result<(OwnedSemaphorePermit, Duration), ApiError> {
        let deadline = Instant::now() + CALL_DEADLINE;
        let Ok(Ok(room)) = timeout_at(deadline, Arc::clone(&self.submissions).acquire_many_owned(kib)).await
        else {
            let message = format!("the task log is overloaded; nothing was {verb}. Try again later");
            return Err(ApiError::new(ApiErrorKind::Full, message));
        };
        Ok((room, deadline.saturating_duration_since(Instant::now())))
    }

    /// Returns a handle whose retries and schedule changes start only the tasks that `permit` covers. `None` covers all tasks.
    #[must_use]
    pub fn restricted_to(self, permit: Option<Arc<Permit>>) -> Self {
        Self { permit, ..self }
    }

    /// Handles a runner's heartbeat and returns the response.
    ///
    /// # Errors
    /// This node is not the leader, or it currently does not hold the leader's lease.
    pub async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatReply, NotLeading> {
        let event = |reply| Event::new(Class::Report, move |driver, now| driver.heartbeat(now, beat, reply));
        self.call(&self.reports, CALL_DEADLINE, event).await.unwrap_or_else(|_| Err(self.not_leading()))
    }

    /// Records the outcomes that a runner reports. Returns the attempts whose outcomes are stored durably, so that the runner may
    /// discard them.
    ///
    /// # Errors
    /// See [`heartbeat`](Self::heartbeat).
    pub async fn outcomes(&self, mut report: OutcomeReport) -> Result<Vec<AttemptId>, NotLeading> {
        let event = |reply| {
            Event::new(Class::Outcomes, move |driver, now| {
                if driver.parts.failpoints.injects(Bug::ChargeNodeFaults) {
                    report.outcomes.iter_mut().for_each(|outcome| outcome.node_failed = false);
                }
                let ended = driver.core.engine.outcomes(now, report);
                driver.reply(reply, Ok(ended));
            })
        };
        self.call(&self.reports, CALL_DEADLINE, event).await.unwrap_or_else(|_| Err(self.not_leading()))
    }

    /// Returns the size of the task log and the number of tasks in each state. None if the dispatcher has stopped.
    pub async fn stats(&self) -> Option<(LogStatus, Vec<(TaskState, u64)>)> {
        let stats = self.execute(Class::Any, immediately, |driver, _| {
            Ok((driver.core.db().log_status(driver.parts.log.status()), driver.core.db().counts()))
        });
        stats.await.ok()
    }

    /// Returns the state of all known nodes' runners.
    pub async fn capacities(&self) -> Vec<RunnerSeen> {
        let runners = self.execute(Class::Any, immediately, |driver, now| Ok(driver.core.runners(now)));
        runners.await.unwrap_or_default()
    }

    /// Returns the silent nodes whose attempts may still run, each with the time until the attempts must have terminated.
    pub async fn fences(&self) -> Vec<FenceStatus> {
        let fences = self.execute(Class::Any, immediately, |driver, now| Ok(driver.core.fences(now)));
        fences.await.unwrap_or_default()
    }

    /// Returns the current values of the leader's gauges, or `None` if the dispatcher has stopped or does not respond `within`
    /// that time.
    pub async fn gauges(&self, within: Duration) -> Option<Gauges> {
        let event = |reply: Reply<Gauges>| {
            Event::new(Class::Any, move |driver, now| {
                let _ = reply.send(driver.core.gauges(now, driver.parts.log.status()));
            })
        };
        // Bypasses the requests of clients, which wait while the task log falls behind, exactly when the gauges matter most.
        self.call(&self.reports, within, event).await.ok()
    }

    /// Requests an empty commit, at most once per `interval`, so that [`progress_at`](Self::progress_at) also reveals an idle
    /// leader that cannot commit. Does nothing if the channel for requests is full.
    pub fn probe_log(&self, interval: Duration) {
        let probe = Event::new(Class::Any, move |driver, now| driver.probe_log(now.at, interval));
        let _ = self.events.try_send(probe);
    }

    /// Returns the last time at which the task log committed a change, or the loop found that none was outstanding.
    pub fn progress_at(&self) -> clock::Instant {
        *self.progress_at.borrow()
    }

    /// Returns a channel that receives a reason if the dispatcher fails permanently. The caller should then resign the leadership
    /// and stop the dispatcher.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.failed.clone()
    }

    fn not_leading(&self) -> NotLeading {
        NotLeading { node: self.node.clone(), leader: None }
    }
}

fn spec_bytes(spec: &TaskSpec) -> usize {
    let texts = [&spec.name, &spec.idempotency_key].into_iter().flatten().map(String::len).sum::<usize>();
    let labels = spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    512 + spec.payload.len() + texts + labels
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes / 1_024 + 1).unwrap_or(u32::MAX).min(SUBMISSIONS_KIB_MAX)
}
