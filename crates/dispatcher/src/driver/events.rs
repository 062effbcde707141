//! Requests to the loop and their answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coord::log::BodyRef;
use failpoints::Bug;
use futures::{FutureExt, StreamExt, stream};
use proto::api::{ApiError, Submission, Submitted};
use proto::job::RunView;
use proto::leader::NotLeading;
use proto::status::LogLimit;
use proto::task::{TaskState, TaskView};
use proto::{NodeId, TaskId};
use task_engine::{InView, Incomplete, Now, Rejection};
use tokio::sync::OwnedSemaphorePermit;

use super::commits::Release;
use super::{Done, Driver, Watching};
use crate::bodies::CONCURRENCY;
use crate::changes::{Entry, FeedEvent};
use crate::core::Core;
use crate::event::{Event, Reply, not_leading};
use crate::metrics::Metrics;
use crate::storage::BodyFailure;

/// Number of requests whose large payloads may be written at the same time. The log's budget bounds their size.
pub(super) const BODY_BATCHES_MAX: usize = 1_024;

pub(super) type Submissions = Vec<(Submission, Option<BodyRef>)>;

impl Driver {
    /// Sends an answer as soon as all changes up to now have committed.
    pub(super) fn reply<T: Send + 'static>(&mut self, to: Reply<T>, answer: T) {
        self.held.push(Release::Reply(Box::new(move || {
            let _ = to.send(answer); // The caller may have given up.
        })));
    }

    /// Sends the answer to a request that changes nothing. It waits for earlier changes to commit, unless ZooKeeper takes no
    /// writes.
    pub(super) fn tell<T: Send + 'static>(&mut self, to: Reply<T>, answer: T) {
        if self.refusing.is_some() {
            let _ = to.send(answer); // The caller may have given up.
        } else {
            self.reply(to, answer);
        }
    }

    /// Returns the state of the tasks for a call that waits for changes. If there are too many for one answer, some are left out.
    pub(super) fn views(&self, tasks: &[(TaskId, u64)]) -> Vec<TaskView> {
        let views = self.core.db().views(tasks);
        views.into_iter().map(|view| self.as_recorded(view)).collect()
    }

    /// Shows a finished task as still running if its end cannot be committed at the moment, because the next leader might run it
    /// again.
    fn as_recorded(&self, mut view: TaskView) -> TaskView {
        let unrecorded = view.finished_ms.is_some_and(|at| at > self.committed_ms);
        if self.refusing.is_some() && unrecorded {
            (view.state, view.finished_ms, view.result) = (TaskState::Running, None, None);
            view.note = Some(
                "the task has finished; the result will be recorded when ZooKeeper accepts writes again"
                    .to_owned(),
            );
        }
        view
    }

    pub(super) fn event(&mut self, now: Now, event: Event) {
        let drain = self.parts.drain.is_cancelled();
        if self.broken {
            return refuse(&self.parts.node, event);
        }
        let suspended = !self.parts.lease.holds();
        let event = match self.refusing {
            Some(limit) => match refuse_change(limit, event, &self.parts.metrics) {
                Some(event) => event,
                None => return,
            },
            None => event,
        };
        match event {
            Event::Submit(..)
            | Event::Cancel(..)
            | Event::Retry(..)
            | Event::Requeue { .. }
            | Event::ScheduleOrder(..)
            | Event::Operate(..)
            | Event::PauseKind(..)
            | Event::ReleaseNode(..)
            | Event::Configure(..)
            | Event::Acknowledge(..)
            | Event::ArchiveBatch(..)
            | Event::Notices(..)
            | Event::VipObserved(..)
            | Event::Bulk(..)
            | Event::Restore(..)
                if suspended || drain =>
            {
                refuse(&self.parts.node, event);
            }
            Event::Heartbeat(..) | Event::Outcomes(..) | Event::Sync(..) if suspended => {
                refuse(&self.parts.node, event)
            }
            Event::Submit(tasks, room, reply) => self.submit(now, tasks, room, reply),
            Event::Compare(tasks, reply) => {
                let results = tasks.into_iter().map(|(id, task)| self.core.db().differs(id, task)).collect();
                self.tell(reply, Ok(results));
            }
            Event::Show(id, reply) => {
                let view = self.core.engine.show(&id).map(|Incomplete { response, mut bodies }| {
                    let response = self.as_recorded(response);
                    bodies.retain(|(position, _)| *position == InView::Payload || response.state.is_final());
                    Incomplete { response, bodies }
                });
                self.tell(reply, view);
            }
            Event::List(filter, reply) => {
                let page = self.core.db().list(&filter).map(|mut page| {
                    let tasks = std::mem::take(&mut page.tasks);
                    page.tasks = tasks.into_iter().map(|view| self.as_recorded(view)).collect();
                    page
                });
                self.tell(reply, page);
            }
            Event::Why(id, reply) => {
                let why = self.core.db().find(&id).map(|task| self.core.why(now, task, suspended));
                self.tell(reply, why);
            }
            Event::Cancel(id, reply) => {
                let view = self.core.engine.cancel(now, &id);
                self.reply(reply, view);
            }
            Event::Retry(id, permit, reply) => {
                let view = self
                    .core
                    .engine
                    .authorize_retry(permit.as_deref(), &id)
                    .and_then(|()| self.core.retry(now, &id));
                self.reply(reply, view);
            }
            Event::Requeue { id, with_dependents, unmet, permit, reply } => {
                let ids = self.core.requeue(now, &id, with_dependents, unmet, permit.as_deref());
                self.reply(reply, ids);
            }
            Event::Bulk(order, unmet, scope, permit, reply) => {
                self.take_bulk(now, *order, unmet, scope.map(|scope| *scope), permit, reply)
            }
            Event::Watch(tasks, patience, reply) => self.watch(now, tasks, patience, reply),
            Event::VipMoved(at_ms, node, words) => {
                self.journal.add([Entry { at_ms, news: FeedEvent::Vip(node, words) }]);
            }
            Event::Changes(after, patience, reply) => self.follow(now, after.as_deref(), patience, reply),
            Event::ScheduleOrder(order, permit, _room, reply) => {
                let answer = self.with_room(|core, room| {
                    core.authorize_schedule_order(permit.as_deref(), &order)?;
                    core.schedule_order(now, order, room)
                });
                self.acknowledge(reply, answer);
            }
            Event::Schedule(name, reply) => {
                let view = self.core.schedule_view(now, &name);
                self.tell(reply, view);
            }
            Event::Schedules(after, reply) => {
                let page = self.core.schedule_page(now, after.as_ref());
                self.tell(reply, Ok(page));
            }
            Event::Operate(order, reply) => {
                let done = self.core.operate(now, *order);
                self.acknowledge(reply, done);
            }
            Event::ReleaseNode(node, reply) => {
                let released = self.core.engine.release_node(now, &node);
                self.acknowledge(reply, released);
            }
            Event::Examine(workload, reply) => {
                let room = self.room.unwrap_or_else(|| self.parts.log.room());
                let examined = self.core.examine_workload(&workload, room);
                self.tell(reply, examined);
            }
            Event::Configure(order, reply) => {
                let done = self.with_room(|core, room| core.configure(now, *order, room));
                self.acknowledge(reply, done);
            }
            Event::Operations(reply) => {
                let operations = self.core.operations(now);
                self.tell(reply, Ok(operations));
            }
            Event::Locate(id, attempt, reply) => {
                let located = self.core.locate(&id, attempt);
                self.tell(reply, located);
            }
            Event::Heartbeat(beat, reply) => {
                let (node, incarnation) = (beat.node.clone(), beat.incarnation);
                let parting = beat.farewell.is_some() && self.refusing.is_none();
                match self.core.engine.heartbeat(now, beat) {
                    Some(mut answer) => {
                        if self.refusing.is_some() {
                            // Parts that need a commit are left out. Without any answer, the node would end all of its tasks.
                            answer.end.clear();
                            answer.fence_after_ms = self.core.engine.cap_fence(answer.fence_after_ms);
                        }
                        let withdrawing = self.core.engine.is_withdrawing(&node);
                        let beat = Release::Heartbeat(reply, answer, node, incarnation);
                        // Orders to end attempts, longer rights to run, and answers to a farewell wait for the commit of their reason.
                        // So does the renewal of a right that the log may still show as revoked.
                        if !withdrawing
                            && matches!(&beat, Release::Heartbeat(_, answer, ..) if !parting && answer.end.is_empty() && !self.core.engine.is_extended(answer.fence_after_ms))
                        {
                            self.release(beat);
                        } else {
                            self.held.push(beat);
                        }
                    }
                    None => {
                        let _ = reply.send(Err(NotLeading { node: self.parts.node.clone(), leader: None }));
                    }
                }
            }
            Event::Outcomes(mut report, reply) => {
                if self.parts.failpoints.injects(Bug::ChargeNodeFaults) {
                    report.outcomes.iter_mut().for_each(|outcome| outcome.node_failed = false);
                }
                let ended = self.core.engine.outcomes(now, report);
                self.reply(reply, Ok(ended));
            }
            Event::Sync(sync, reply) => self.receive_sync(now, sync, reply),
            Event::PayloadMissing(attempt) => {
                self.core.engine.fail_unsendable(now, attempt, BodyFailure::Missing.to_string());
            }
            Event::Wait(ids, timeout, access, reply) => self.wait(now, ids, timeout, access, reply),
            Event::Workers(reply) => {
                let _ = reply.send(Ok(self.core.workers(now, true)));
            }
            Event::PauseKind(kind, pause, reply) => {
                let done = self.core.pause_kind(now, &kind, pause.map(|said| *said));
                self.acknowledge(reply, done);
            }
            Event::Failures(kind, reply) => {
                let list = self.core.db().failures(kind.as_deref());
                self.tell(reply, Ok(list));
            }
            Event::Jobs(name, reply) => {
                let jobs = runs::job_list(&self.core.engine, name.as_ref());
                self.tell(reply, jobs);
            }
            Event::Run(id, query, reply) => {
                let view = self.core.run_view(&id, &query);
                let view = view.map(|view| RunView { task: self.as_recorded(view.task), ..view });
                self.tell(reply, view);
            }
            Event::Acknowledge(id, said, reply) => {
                let view = self.core.engine.acknowledge(now, &id, *said);
                self.acknowledge(reply, view);
            }
            Event::PendingNotices(reply) => drop(reply.send(Ok(self.core.notices().pending_notices()))),
            Event::Notices(target, reply) => {
                let notices = self.core.notices().notices_of(&target);
                self.tell(reply, Ok(notices));
            }
            // Neither waits for a commit. If the change is lost, a notice is repeated.
            Event::Delivered(target, delivered, reply) => {
                self.core.notices_delivered(&target, &delivered);
                drop(reply.send(Ok(())));
            }
            Event::VipObserved(observed, reply) => {
                let (service, holder, reason) = *observed;
                self.core.observe_vip(service, holder, &reason);
                drop(reply.send(Ok(())));
            }
            Event::ArchiveBacklog(reply) => drop(reply.send(self.core.engine.archive_backlog())),
            Event::ArchiveBatch(reply) => {
                let batch = self.core.archive_batch();
                self.acknowledge(reply, batch);
            }
            // If this change is lost, the next leader repeats the batch.
            Event::BatchArchived(id, reply) => {
                self.core.engine.batch_archived(now, id);
                drop(reply.send(Ok(())));
            }
            Event::Restore(request, reply) => self.begin_restore(now, request, reply),
            Event::Retained(ids, reply) => {
                let retained = ids.into_iter().map(|id| self.core.db().get(id).is_some()).collect();
                self.tell(reply, Ok(retained));
            }
            Event::ProbeLog(interval) => self.probe_log(now.at, interval),
            Event::Stats(reply) => {
                let _ =
                    reply.send((self.core.db().log_status(self.parts.log.status()), self.core.db().counts()));
            }
            Event::Capacities(reply) => {
                let _ = reply.send(self.core.runners(now));
            }
            Event::Fences(reply) => {
                let _ = reply.send(self.core.fences(now));
            }
            Event::Gauges(reply) => {
                let _ = reply.send(self.core.gauges(now, self.parts.log.status()));
            }
        }
    }

    fn submit(
        &mut self,
        now: Now,
        tasks: Vec<Submission>,
        room: OwnedSemaphorePermit,
        reply: Reply<Result<Vec<Submitted>, ApiError>>,
    ) {
        if !tasks.iter().any(|task| self.core.engine.needs_body(task)) {
            let tasks = tasks.into_iter().map(|task| (task, None)).collect();
            return self.accept(now, tasks, reply);
        }
        if self.body_batches >= BODY_BATCHES_MAX {
            self.parts.metrics.refused(Rejection::Busy, tasks.len());
            let _ = reply.send(Err(ApiError::new(
                proto::api::ApiErrorKind::Full,
                "too many large payloads are being written; nothing was queued. Try again later",
            )));
            return;
        }
        self.body_batches += 1;
        let mut tasks: Submissions = tasks.into_iter().map(|task| (task, None)).collect();
        let (mut writes, mut bytes) = (Vec::new(), 0);
        for (index, (task, _)) in tasks.iter().enumerate() {
            if self.core.engine.needs_body(task) {
                let (key, payload) = (self.next_body_key(), Bytes::copy_from_slice(&task.spec.payload));
                bytes += payload.len() as u64;
                let write = if self.core.engine.fits_allowance(&task.spec, bytes) {
                    self.parts.log.put_urgent_body(key, payload)
                } else {
                    self.parts.log.put_body(key, payload)
                };
                writes.push(write.map(move |body| (index, body)).boxed());
            }
        }
        self.spawn("a payload write", async move {
            // Concurrent writes share the transactions of the coordination service.
            let written: Vec<_> = stream::iter(writes).buffer_unordered(CONCURRENCY).collect().await;
            let mut result = Ok(());
            for (index, body) in written {
                match (tasks.get_mut(index), body) {
                    (Some(task), Ok(body)) => task.1 = Some(body),
                    (_, body) => result = result.and(body.map(drop)),
                }
            }
            Done::Bodies(tasks, room, result, reply)
        });
    }

    /// Returns a key under which nothing has been stored separately.
    pub(super) fn next_body_key(&mut self) -> u128 {
        self.bodies_named += 1;
        (u128::from(self.parts.token.epoch.0) << 64) | u128::from(self.bodies_named)
    }

    pub(super) fn accept(
        &mut self,
        now: Now,
        tasks: Submissions,
        reply: Reply<Result<Vec<Submitted>, ApiError>>,
    ) {
        self.postponed.submitted(tokio::time::Instant::now());
        let submitted = self.with_room(|core, room| core.engine.submit(now, tasks, room));
        self.core
            .engine
            .take_rejections()
            .into_iter()
            .for_each(|reason| self.parts.metrics.refused(reason, 1));
        self.acknowledge(reply, Ok(submitted));
    }

    /// Calls `decide` with the number of bytes that new tasks may still occupy in the log. `decide` has to reduce it by what it
    /// uses.
    pub(super) fn with_room<T>(&mut self, decide: impl FnOnce(&mut Core, &mut u64) -> T) -> T {
        // The log does not know yet what this turn has already accepted.
        let mut room = self.room.unwrap_or_else(|| self.parts.log.room());
        let decided = decide(&mut self.core, &mut room);
        self.room = Some(room);
        decided
    }

    /// Sends the answer to a request for a change as soon as the change has committed. If this node may have lost the leadership
    /// by then, the answer is that the result is unknown.
    pub(super) fn acknowledge<T: Send + 'static>(
        &mut self,
        reply: Reply<Result<T, ApiError>>,
        answer: Result<T, ApiError>,
    ) {
        let lease = Arc::clone(&self.parts.lease);
        self.held.push(Release::Reply(Box::new(move || {
            let answer = if lease.permits("ack") {
                answer
            } else {
                Err(ApiError::new(
                    proto::api::ApiErrorKind::Unknown,
                    "the leader's lease expired before it responded; the request may have been \
                     executed. Retry with the same ID",
                ))
            };
            let _ = reply.send(answer); // The caller may have given up.
        })));
    }

    fn watch(
        &mut self,
        now: Now,
        tasks: Vec<(TaskId, u64)>,
        patience: Duration,
        reply: Reply<Result<Vec<TaskView>, ApiError>>,
    ) {
        use proto::api::ApiErrorKind::{Full, Invalid};
        for (id, _) in tasks.iter().take(crate::watch::WATCHED_MAX) {
            self.core.engine.hold(*id, patience + task_store::WAITER);
        }
        let answer = if tasks.len() > crate::watch::WATCHED_MAX {
            let max = crate::watch::WATCHED_MAX;
            Err(ApiError::new(
                Invalid,
                format!("too many tasks in one request: {} (limit {max})", tasks.len()),
            ))
        } else if let Some((id, _)) = tasks.iter().find(|(id, _)| self.core.db().state_of(*id).is_none()) {
            Err(proto::message::task_not_found(id))
        } else if patience.is_zero()
            || tasks.iter().any(|(id, known)| self.core.db().has_changed(*id, *known))
        {
            Ok(self.views(&tasks))
        } else if self.watchers.is_full(self.core.db(), &tasks) {
            Err(ApiError::new(Full, "too many clients are waiting for task updates; try again later"))
        } else {
            return self.watchers.insert(self.core.db(), tasks, now.at + patience, Watching::Views(reply));
        };
        self.tell(reply, answer);
    }
}

/// Answers a request for a change with an error, because ZooKeeper takes no writes. Returns the request if it changes nothing.
fn refuse_change(limit: LogLimit, event: Event, metrics: &Metrics) -> Option<Event> {
    let error = || crate::event::refused(limit);
    match event {
        Event::Submit(tasks, _, reply) => {
            metrics.refused(Rejection::Busy, tasks.len());
            let _ = reply.send(Err(error()));
        }
        Event::Cancel(_, reply) | Event::Retry(.., reply) | Event::Acknowledge(.., reply) => {
            drop(reply.send(Err(error())))
        }
        Event::Requeue { reply, .. } => drop(reply.send(Err(error()))),
        Event::ScheduleOrder(.., reply) => drop(reply.send(Err(error()))),
        Event::Operate(_, reply) | Event::PauseKind(.., reply) => drop(reply.send(Err(error()))),
        Event::ReleaseNode(_, reply) => drop(reply.send(Err(error()))),
        Event::Configure(_, reply) => drop(reply.send(Err(error()))),
        Event::ArchiveBatch(reply) => drop(reply.send(Err(error()))),
        Event::Bulk(.., reply) | Event::Restore(_, reply) => drop(reply.send(Err(error()))),
        other => return Some(other),
    }
    None
}

/// Answers a request with the error that this node is not the leader.
pub(super) fn refuse(node: &NodeId, event: Event) {
    let error = not_leading(node);
    let not_leading = NotLeading { node: node.clone(), leader: None };
    match event {
        Event::Submit(_, _, reply) => drop(reply.send(Err(error))),
        Event::Show(_, reply) => drop(reply.send(Err(error))),
        Event::Cancel(_, reply) | Event::Retry(.., reply) | Event::Acknowledge(.., reply) => {
            drop(reply.send(Err(error)))
        }
        Event::Failures(_, reply) => drop(reply.send(Err(error))),
        Event::Jobs(_, reply) => drop(reply.send(Err(error))),
        Event::Run(.., reply) => drop(reply.send(Err(error))),
        Event::PendingNotices(reply) => drop(reply.send(Err(error))),
        Event::Notices(_, reply) => drop(reply.send(Err(error))),
        Event::Delivered(.., reply) | Event::VipObserved(_, reply) | Event::BatchArchived(_, reply) => {
            drop(reply.send(Err(error)))
        }
        Event::ArchiveBacklog(reply) => drop(reply.send(Err(error))),
        Event::ArchiveBatch(reply) => drop(reply.send(Err(error))),
        Event::Retained(_, reply) => drop(reply.send(Err(error))),
        Event::Requeue { reply, .. } => drop(reply.send(Err(error))),
        Event::Compare(_, reply) => drop(reply.send(Err(error))),
        Event::List(_, reply) => drop(reply.send(Err(error))),
        Event::Why(_, reply) => drop(reply.send(Err(error))),
        Event::Bulk(.., reply) | Event::Restore(_, reply) => drop(reply.send(Err(error))),
        Event::Watch(_, _, reply) => drop(reply.send(Err(error))),
        Event::Changes(_, _, reply) => drop(reply.send(Err(error))),
        Event::ScheduleOrder(.., reply) => drop(reply.send(Err(error))),
        Event::Schedule(_, reply) => drop(reply.send(Err(error))),
        Event::Schedules(_, reply) => drop(reply.send(Err(error))),
        Event::Operate(_, reply) | Event::PauseKind(.., reply) => drop(reply.send(Err(error))),
        Event::ReleaseNode(_, reply) => drop(reply.send(Err(error))),
        Event::Examine(_, reply) => drop(reply.send(Err(error))),
        Event::Configure(_, reply) => drop(reply.send(Err(error))),
        Event::Operations(reply) => drop(reply.send(Err(error))),
        Event::Locate(_, _, reply) => drop(reply.send(Err(error))),
        Event::Heartbeat(_, reply) => drop(reply.send(Err(not_leading))),
        Event::Outcomes(_, reply) => drop(reply.send(Err(not_leading))),
        Event::Sync(_, reply) => drop(reply.send(Err(error))),
        Event::Wait(.., reply) => drop(reply.send(Err(error))),
        Event::Workers(reply) => drop(reply.send(Err(error))),
        Event::VipMoved(..) | Event::PayloadMissing(_) | Event::ProbeLog(_) => {}
        Event::Stats(reply) => drop(reply),
        Event::Capacities(reply) => drop(reply),
        Event::Fences(reply) => drop(reply),
        Event::Gauges(reply) => drop(reply),
    }
}
