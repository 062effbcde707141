//! The dispatcher's API: a cheap clone whose calls go to the owner loop, each with a deadline.

mod archive;
mod incidents;
mod jobs;
pub(crate) mod restore;
mod workers;

use std::sync::{Arc, Weak};
use std::time::Duration;

use failpoints::Bug;
use proto::api::{ApiError, ApiErrorKind, ListFilter, Submission, Submitted, TaskPage, Why};
use proto::bulk::{BulkDone, BulkOrder};
use proto::change::Changes;
use proto::config::Workload;
use proto::failures::GroupScope;
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading, OutcomeReport};
use proto::operate::{NodeReleased, OperateDone, OperateOrder, Operations};
use proto::permit::Permit;
use proto::runner::{OutputChunk, Refusal};
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::status::{FenceStatus, LogStatus};
use proto::task::{TaskSpec, TaskState, TaskView};
use proto::{AttemptId, NodeId, TaskId};
use task_engine::{InView, Incomplete, Now, Unmet};
use task_store::{Fingerprint, unique_key};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::changes::{Entry, FeedEvent};
use crate::clients::Clients;
use crate::core::{Configuration, Examined, Gauges, Located, RunnerSeen, Step};
use crate::driver::{Class, Driver, Event};
use crate::event::{Reply, not_leading};
use crate::storage::Log;

/// Time limit for the dispatcher's answer to a request.
const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// Time limit for an order that changes many tasks. It is carried out to its end even if its caller has given up.
const BULK_DEADLINE: Duration = Duration::from_secs(120);

/// Size of all submissions that may wait at the same time, in KiB. Payloads that are just being written count, too.
pub(crate) const SUBMISSIONS_KIB_MAX: u32 = 64 * 1_024;

/// Upper bound on the time for which a caller can wait for a change of tasks.
const PATIENCE_MAX: Duration = Duration::from_secs(60);

/// Upper bound on the bytes of output in one answer.
const OUTPUT_BYTES_MAX: u32 = 1024 * 1024;

/// Sends requests to the dispatcher. Clones of a handle talk to the same dispatcher.
///
/// # Cancel safety
/// Dropping a call's future loses the answer, but the dispatcher may still carry out the request.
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
    /// Admits one [`restore`](Self::restore) at a time.
    pub(crate) restoring: Arc<Semaphore>,
    pub(crate) permit: Option<Arc<Permit>>,
}

/// Reason why a request got no answer.
enum CallFailure {
    /// The dispatcher did not take the request, so nothing was done.
    NotTaken,
    /// The dispatcher took the request but did not answer in time, so it may have been carried out.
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
        let (reply, answer) = oneshot::channel();
        permit.send(event(reply));
        match timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            _ => Err(CallFailure::Unanswered),
        }
    }

    /// Runs a handler that sends its own response.
    async fn ask<T: Send + 'static>(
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
        self.ask(class, CALL_DEADLINE, move |driver, now, reply| {
            let result = run(driver, now);
            respond(driver, reply, result);
        })
        .await
    }

    /// Reads the state, and returns when everything that was read has committed; see [`Driver::tell`].
    async fn query<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Driver, Now) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.execute(Class::Any, Driver::tell, run).await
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

    /// Submits tasks. Returns an answer for each task, once the accepted tasks are stored durably.
    ///
    /// # Errors
    /// With [`ApiErrorKind::NoLeader`] or [`ApiErrorKind::Full`], no task was queued. With [`ApiErrorKind::Unknown`], the tasks
    /// may have been queued. To find out, submit the tasks again with the same ids; this never creates a second task.
    pub async fn submit(&self, tasks: Vec<Submission>) -> Result<Vec<Submitted>, ApiError> {
        let (room, left) = self.reserve(share(&tasks), "queued").await?;
        let class = Class::Submit(tasks.len());
        self.ask(class, left, move |driver, now, reply| driver.submit(now, tasks, room, reply)).await
    }

    /// Returns one task. `id` may be abbreviated as long as it fits only one task. A large payload is empty after the task has
    /// succeeded, except for a worker task.
    ///
    /// # Errors
    /// No task or several tasks match `id`, or this node is not the leader.
    pub async fn show(&self, id: String) -> Result<TaskView, ApiError> {
        let view = self.query(move |driver, _| {
            let Incomplete { response, mut bodies } = driver.core.engine.show(&id)?;
            let response = driver.as_recorded(response);
            bodies.retain(|(position, _)| *position == InView::Payload || response.state.is_final());
            Ok(Incomplete { response, bodies })
        });
        crate::bodies::read_view(view.await?, &self.log).await
    }

    /// Returns whether each submission differs from the existing task with its ID, or `None` where that is unknown.
    ///
    /// # Errors
    /// There are too many tasks, or this node is not the leader.
    pub async fn compare_tasks(&self, tasks: Vec<Submission>) -> Result<Vec<Option<bool>>, ApiError> {
        if tasks.len() > proto::BATCH_TASKS_MAX {
            let message =
                format!("cannot compare {} tasks: the limit is {}", tasks.len(), proto::BATCH_TASKS_MAX);
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        // Releases before 0.3.0 did not name a task after its `ref`, so a task that was stored without a name is the same task.
        let unnamed = tasks
            .iter()
            .map(|task| (task.id, Fingerprint::of(&TaskSpec { name: None, ..task.spec.clone() })));
        let fingerprints: Vec<_> =
            tasks.iter().map(|task| (task.id, Fingerprint::of(&task.spec))).chain(unnamed).collect();
        let results = self.query(move |driver, _| {
            Ok(fingerprints.into_iter().map(|(id, task)| driver.core.db().differs(id, task)).collect())
        });
        let mut results: Vec<Option<bool>> = results.await?;
        let unnamed = results.split_off(tasks.len());
        // A unique task is expected to differ from the submissions that were merged into it.
        let is_comparable = |task: &Submission| unique_key(&task.spec).is_none();
        Ok(results
            .into_iter()
            .zip(unnamed)
            .map(|(differs, unnamed)| if unnamed == Some(false) { unnamed } else { differs })
            .zip(&tasks)
            .map(|(differs, task)| differs.filter(|_| is_comparable(task)))
            .collect())
    }

    /// Returns a page of tasks, newest first.
    ///
    /// # Errors
    /// The filter's cursor is malformed, or this node is not the leader.
    pub async fn list(&self, filter: ListFilter) -> Result<TaskPage, ApiError> {
        self.query(move |driver, _| {
            let mut page = driver.core.db().list(&filter)?;
            page.tasks = page.tasks.into_iter().map(|view| driver.as_recorded(view)).collect();
            Ok(page)
        })
        .await
    }

    /// Explains why a task is in its present state, for example what it waits for.
    ///
    /// # Errors
    /// See [`show`](Self::show).
    pub async fn why(&self, id: String) -> Result<Why, ApiError> {
        self.query(move |driver, now| {
            Ok(driver.core.why(now, driver.core.db().find(&id)?, !driver.parts.lease.holds()))
        })
        .await
    }

    /// Cancels a task. Returns the task once the cancellation is stored durably.
    ///
    /// # Errors
    /// The task has already finished in another way, or there is one of the errors of [`show`](Self::show). With
    /// [`ApiErrorKind::Unknown`], the task may have been cancelled.
    pub async fn cancel(&self, id: String) -> Result<TaskView, ApiError> {
        self.execute(Class::Change, Driver::reply, move |driver, now| driver.core.engine.cancel(now, &id))
            .await
    }

    /// Queues a task again that has finished without success.
    ///
    /// # Errors
    /// The task has not finished or has succeeded, the condition of a dependency is not met, the queue is full, or there is one of
    /// the errors of [`show`](Self::show). With [`ApiErrorKind::Unknown`], the task may have been queued.
    pub async fn retry(&self, id: String) -> Result<TaskView, ApiError> {
        let permit = self.permit.clone();
        self.execute(Class::Change, Driver::reply, move |driver, now| {
            driver.core.engine.authorize_retry(permit.as_deref(), &id)?;
            driver.core.retry(now, &id)
        })
        .await
    }

    /// Queues a task again that has finished without success, together with all tasks that were cancelled because they depend on
    /// it. Returns the ids of these tasks, first that of the task itself.
    ///
    /// # Errors
    /// There is nothing to queue, there are too many tasks, or there is one of the errors of [`retry`](Self::retry).
    pub async fn retry_with_dependents(&self, id: String) -> Result<Vec<TaskId>, ApiError> {
        self.requeue(id, true, Unmet::Reject).await
    }

    /// Retries a task even if the conditions of its finished dependencies are not met. Returns the task's id, followed by those of
    /// the restored dependents if `with_dependents` is set.
    ///
    /// # Errors
    /// See [`retry_with_dependents`](Self::retry_with_dependents).
    pub async fn retry_ignoring_dependencies(
        &self,
        id: String,
        with_dependents: bool,
    ) -> Result<Vec<TaskId>, ApiError> {
        self.requeue(id, with_dependents, Unmet::Ignore).await
    }

    async fn requeue(&self, id: String, dependents: bool, unmet: Unmet) -> Result<Vec<TaskId>, ApiError> {
        let permit = self.permit.clone();
        self.execute(Class::Change, Driver::reply, move |driver, now| {
            driver.core.requeue(now, &id, dependents, unmet, permit.as_deref())
        })
        .await
    }

    /// Waits until one of the tasks has changed since the given revision, or has finished. The wait ends after `patience`, and
    /// after a minute at the latest. Returns the present state of the tasks.
    ///
    /// # Errors
    /// One of the tasks does not exist, too many callers are waiting, or this node is not the leader.
    pub async fn watch(
        &self,
        tasks: Vec<(TaskId, u64)>,
        patience: Duration,
    ) -> Result<Vec<TaskView>, ApiError> {
        let patience = patience.min(PATIENCE_MAX);
        self.ask(Class::Any, patience + CALL_DEADLINE, move |driver, now, reply| {
            driver.watch(now, tasks, patience, reply)
        })
        .await
    }

    /// Returns the changes after the one with the id `after`, or the newest ones that are remembered. If there are none yet, waits
    /// for the next one, but at most for `patience`, and a minute at the longest.
    ///
    /// # Errors
    /// Too many callers are waiting, or this node is not the leader.
    pub async fn changes(&self, after: Option<String>, patience: Duration) -> Result<Changes, ApiError> {
        let patience = patience.min(PATIENCE_MAX);
        self.ask(Class::Any, patience + CALL_DEADLINE, move |driver, now, reply| {
            driver.follow(now, after.as_deref(), patience, reply)
        })
        .await
    }

    /// Adds the move of a virtual IP to the feed of changes. `words` is a sentence, and `at_ms` its Unix time in milliseconds. If the
    /// dispatcher is overloaded, the move is left out.
    pub fn vip_moved(&self, at_ms: u64, node: NodeId, words: String) {
        let entry = Entry { at_ms, news: FeedEvent::Vip(node, words) };
        let _ = self.events.try_send(Event::new(Class::Any, move |driver, _| driver.journal.add([entry])));
    }

    /// Cancels or retries all tasks that match a filter, or only counts them. Returns once all changes are stored durably.
    ///
    /// # Errors
    /// The filter can match no task, more tasks match than expected, or this node is not the leader. With
    /// [`ApiErrorKind::Unknown`], the order may have been carried out, in part or as a whole.
    pub async fn bulk(&self, order: BulkOrder) -> Result<BulkDone, ApiError> {
        self.run_bulk(order, Unmet::Reject, None).await
    }

    /// Like [`bulk`](Self::bulk), but retries tasks even if the conditions of their finished dependencies are not met.
    ///
    /// # Errors
    /// See [`bulk`](Self::bulk).
    pub async fn bulk_ignoring_dependencies(&self, order: BulkOrder) -> Result<BulkDone, ApiError> {
        self.run_bulk(order, Unmet::Ignore, None).await
    }

    async fn run_bulk(
        &self,
        order: BulkOrder,
        unmet: Unmet,
        scope: Option<GroupScope>,
    ) -> Result<BulkDone, ApiError> {
        let permit = self.permit.clone();
        self.ask(Class::Change, BULK_DEADLINE, move |driver, now, reply| {
            driver.take_bulk(now, order, unmet, scope, permit, reply);
        })
        .await
    }

    /// Adds, changes, triggers or removes a schedule. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The order is invalid, or this node is not the leader. With [`ApiErrorKind::Unknown`], the order may have been carried out.
    /// It can safely be sent again with the same ids.
    pub async fn schedule_order(&self, order: ScheduleOrder) -> Result<ScheduleDone, ApiError> {
        let bytes = match &order {
            ScheduleOrder::Add { spec, .. } => spec_bytes(&spec.task),
            _ => 0,
        };
        let (reservation, left) = self.reserve(kib(bytes), "changed").await?;
        let permit = self.permit.clone();
        self.ask(Class::Change, left, move |driver, now, reply| {
            let done = driver.with_room(|core, room| {
                core.authorize_schedule_order(permit.as_deref(), &order)?;
                core.schedule_order(now, order, room)
            });
            driver.acknowledge(reply, done);
            drop(reservation);
        })
        .await
    }

    /// Returns one schedule.
    ///
    /// # Errors
    /// There is no schedule with this name, or this node is not the leader.
    pub async fn schedule(&self, name: ScheduleName) -> Result<ScheduleView, ApiError> {
        self.query(move |driver, now| driver.core.schedule_view(now, &name)).await
    }

    /// Returns a page of schedules in the order of their names. The page starts after the name `after`, or with the first
    /// schedule.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn schedules(&self, after: Option<ScheduleName>) -> Result<SchedulePage, ApiError> {
        self.query(move |driver, now| Ok(driver.core.schedule_page(now, after.as_ref()))).await
    }

    /// Carries out an operator's order, such as draining a node or setting a quota. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The order is invalid, or this node is not the leader. With [`ApiErrorKind::Unknown`], the order may have been carried out.
    /// It can safely be sent again.
    pub async fn operate(&self, order: OperateOrder) -> Result<OperateDone, ApiError> {
        self.change(move |driver, now| driver.core.operate(now, order)).await
    }

    /// Gives up all attempts on a node that an operator has powered off. Returns once that is stored durably.
    ///
    /// # Errors
    /// The node is a member or sends heartbeats, or this node is not the leader. With [`ApiErrorKind::Unknown`], the attempts may
    /// have been given up. The request can safely be sent again.
    pub async fn release_node(&self, node: NodeId) -> Result<NodeReleased, ApiError> {
        self.change(move |driver, now| driver.core.engine.release_node(now, &node)).await
    }

    /// Compares the workload of a configuration with what exists, and checks whether it can be applied.
    ///
    /// # Errors
    /// The cluster's feature level is too low, or this node is not the leader.
    pub async fn examine(&self, workload: Workload) -> Result<Examined, ApiError> {
        self.query(move |driver, _| driver.core.examine_workload(&workload, driver.room())).await
    }

    /// Brings the workload in line with a revision of the cluster's configuration. Returns what could not be done yet, one
    /// line each, once everything else is stored durably. Repeating an order is safe, unless it reverts changes by hand.
    ///
    /// # Errors
    /// The cluster's feature level is too low, or this node is not the leader. With [`ApiErrorKind::Unknown`], the order may have
    /// been carried out.
    pub async fn configure(&self, mut order: Configuration) -> Result<Vec<String>, ApiError> {
        loop {
            let next = order.clone();
            let Step { problems, more } = self
                .change(move |driver, now| driver.with_room(|core, room| core.configure(now, next, room)))
                .await?;
            if !more {
                return Ok(problems);
            }
            // The log knows from the first turn on that something is left to do.
            order.again = false;
        }
    }

    /// Returns what operators have set (drained nodes, a pause, quotas) and the state of every known node.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn operations(&self) -> Result<Operations, ApiError> {
        self.query(move |driver, now| Ok(driver.core.operations(now))).await
    }

    /// Reads part of an attempt's output from the node on which the attempt ran. Attempt 0 stands for the newest.
    ///
    /// # Errors
    /// The attempt does not exist or has no output, or its node does not answer.
    pub async fn output(
        &self,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError> {
        let located = self.query(move |driver, _| driver.core.locate(&id, attempt)).await?;
        let Located { node, address, attempt } = located;
        let bytes_max = bytes_max.min(OUTPUT_BYTES_MAX);
        match self.clients.output(&node, &address, attempt, offset, bytes_max).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(removed @ Refusal::OutputRemoved { .. })) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "node {node} no longer has the output of attempt {}: {removed} (see \
                     tasks.output_retention_age)",
                    attempt.number
                ),
            )),
            Ok(Err(Refusal::NoSuchAttempt)) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "output of attempt {} not found on node {node}; it may have been removed",
                    attempt.number
                ),
            )),
            Ok(Err(refusal)) => Err(ApiError::new(ApiErrorKind::Internal, format!("node {node}: {refusal}"))),
            Err(reason) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "cannot fetch the output of attempt {} from node {node}: {reason}; try again when \
                     the node is reachable",
                    attempt.number
                ),
            )),
        }
    }

    /// Handles a runner's heartbeat and returns the answer for the runner.
    ///
    /// # Errors
    /// This node is not the leader, or it cannot be sure at the moment that it still is.
    pub async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatReply, NotLeading> {
        let event = |reply| Event::new(Class::Report, move |driver, now| driver.heartbeat(now, beat, reply));
        self.call(&self.reports, CALL_DEADLINE, event).await.unwrap_or_else(|_| Err(self.not_leading()))
    }

    /// Records the ends of attempts that a runner reports. Returns the attempts whose ends are stored durably, so that the runner
    /// may forget them.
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

    /// Returns the silent nodes whose attempts may still run, each with the time until the attempts are certainly over.
    pub async fn fences(&self) -> Vec<FenceStatus> {
        let fences = self.execute(Class::Any, immediately, |driver, now| Ok(driver.core.fences(now)));
        fences.await.unwrap_or_default()
    }

    /// Returns the leader's present numbers, for its metrics. None if the dispatcher has stopped, or does not answer `within` that
    /// time.
    pub async fn gauges(&self, within: Duration) -> Option<Gauges> {
        let event = |reply: Reply<Gauges>| {
            Event::new(Class::Any, move |driver, now| {
                let _ = reply.send(driver.core.gauges(now, driver.parts.log.status()));
            })
        };
        // Not behind clients' requests, which wait while the task log does not keep up. That is when these numbers matter.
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

    /// Returns a channel that receives a reason if the dispatcher fails for good. The caller should then give up the leadership
    /// and stop the dispatcher.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.failed.clone()
    }

    fn not_leading(&self) -> NotLeading {
        NotLeading { node: self.node.clone(), leader: None }
    }
}

/// Returns the size of the submissions in KiB, as it counts towards [`SUBMISSIONS_KIB_MAX`].
fn share(tasks: &[Submission]) -> u32 {
    kib(tasks.iter().map(|task| spec_bytes(&task.spec)).sum())
}

fn spec_bytes(spec: &TaskSpec) -> usize {
    let texts = [&spec.name, &spec.idempotency_key].into_iter().flatten().map(String::len).sum::<usize>();
    let labels = spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    512 + spec.payload.len() + texts + labels
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes / 1_024 + 1).unwrap_or(u32::MAX).min(SUBMISSIONS_KIB_MAX)
}
