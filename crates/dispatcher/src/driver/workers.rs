//! The open requests of workers, and of clients that wait for results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use ordered::CollectMap as _;
use proto::api::{ApiError, ApiErrorKind};
use proto::worker::{ResultAccess, SyncResponse};
use proto::{NodeId, TaskId};
use task_engine::{Effect, LogState, Now, WorkerSync, superseded};
use tokio::time::Instant;

use super::commits::Release;
use super::events::BODY_BATCHES_MAX;
use super::{COMMIT_SLOW, Done, Driver, Watching};
use crate::bodies::CONCURRENCY;
use crate::event::{SyncReply, WaitReply, not_leading};
use crate::storage::BodyFailure;

/// The open request of each worker.
pub(super) type Syncs = BTreeMap<NodeId, SyncReply>;

impl Driver {
    /// Handles a worker's request, or [postpones](super::batching) it.
    pub(crate) fn receive_sync(&mut self, now: Now, sync: Box<WorkerSync>, reply: SyncReply) {
        let at = Instant::now();
        let has_work = sync.request.kinds.iter().any(|kind| self.core.db().backlog_of(kind).queued > 0);
        if self.postponed.is_open(at, has_work)
            && self.watchers.is_empty()
            && self.core.engine.can_postpone(&sync.request)
        {
            self.postponed.push(at, (sync, reply));
        } else {
            self.sync(now, sync, reply);
        }
    }

    /// Handles the postponed requests if they are due, or if a client has begun to wait.
    pub(super) fn resume_syncs(&mut self, now: Now) {
        if self.postponed.is_due(Instant::now()) || !self.watchers.is_empty() {
            for (sync, reply) in self.postponed.take() {
                self.sync(now, sync, reply);
            }
        }
    }

    /// Handles a worker's request, after storing its large results.
    fn sync(&mut self, now: Now, mut sync: Box<WorkerSync>, reply: SyncReply) {
        self.core.defer_costly_ends(&mut sync.request);
        let large =
            || sync.request.ends.iter().filter(|end| self.core.engine.needs_result_body(&sync.id, end));
        let can_store = self.body_batches < BODY_BATCHES_MAX && !self.is_stalled(now);
        if !can_store || large().next().is_none() {
            return self.open_sync(now, sync, reply);
        }
        // A map, so that a duplicate outcome is stored once.
        let results =
            large().filter_map(|end| Some((end.attempt, Bytes::from(end.result.clone()?)))).collect_map();
        let mut writes = Vec::new();
        for (attempt, result) in results {
            let key = self.next_body_key();
            writes.push(self.parts.log.put_urgent_body(key, result).map(move |body| (attempt, body)).boxed());
        }
        self.body_batches += 1;
        self.spawn("a result write", async move {
            let written: Vec<_> = stream::iter(writes).buffer_unordered(CONCURRENCY).collect().await;
            // The worker repeats the outcomes whose results could not be stored.
            for (attempt, written) in written {
                match written {
                    Ok(body) => drop(sync.bodies.insert(attempt, body)),
                    Err(BodyFailure::Full | BodyFailure::Rejected(_)) => drop(sync.rejected.insert(attempt)),
                    Err(BodyFailure::Missing | BodyFailure::Broken(_)) => {}
                }
            }
            Done::Results(sync, reply)
        });
    }

    pub(super) fn open_sync(&mut self, now: Now, sync: Box<WorkerSync>, reply: SyncReply) {
        if self.broken || !self.parts.lease.holds() {
            self.held.extend(sync.bodies.into_values().map(|body| Release::Effect(Effect::DeleteBody(body))));
            return drop(reply.send(Err(not_leading(&self.parts.node))));
        }
        let (name, log) = (sync.id.name.clone(), self.log_state(now));
        let rejected = match self.core.begin_sync(now, *sync, log) {
            Ok(()) => self.syncs.insert(name, reply).map(|earlier| (earlier, superseded())),
            Err(error) => Some((reply, error)),
        };
        if let Some((reply, error)) = rejected {
            let _ = reply.send(Err(error)); // The caller may have timed out.
        }
    }

    /// Responds to the workers that have updates or whose wait has expired.
    pub(super) fn respond_to_workers(&mut self, now: Now) {
        let mut due = self.core.engine.workers().due(now);
        if due.is_empty() {
            return;
        }
        let log = self.log_state(now);
        let mut slice = self.core.engine.settings().time_slices.start(usize::MAX);
        // The workers that the previous slice did not reach come first, so that none loses its lease.
        let waiting = self.next_worker.take().map(|name| due.split_off(&name)).unwrap_or_default();
        for name in waiting.into_iter().chain(due) {
            if slice.is_over() {
                self.next_worker = Some(name);
                self.behind = true;
                return;
            }
            let Some(reply) = self.syncs.remove(&name).filter(|reply| !reply.is_closed()) else {
                self.core.engine.abandon_sync(now, &name);
                self.behind = true;
                continue;
            };
            let Some(sync) = self.core.finish_sync(now, &name, log) else { continue };
            slice.spend(1);
            let SyncResponse { starts, cancel, acknowledged, .. } = &sync.response;
            let only_renews = starts.is_empty() && cancel.is_empty() && acknowledged.is_empty();
            let (lease, node) = (Arc::clone(&self.parts.lease), self.parts.node.clone());
            let respond = move || {
                let response = if lease.permits("answer") { Ok(sync) } else { Err(not_leading(&node)) };
                let _ = reply.send(response); // The caller may have timed out.
            };
            // The renewal of a lease that the log may still show as revoked waits for the commit as well.
            if only_renews && !self.core.engine.fences().is_withdrawing(&name) {
                respond();
            } else {
                self.held.push(Release::Reply(Box::new(respond)));
            }
        }
    }

    /// Closes the requests of workers that have disconnected, so that they are assigned nothing.
    pub(super) fn drop_closed_syncs(&mut self, now: Now) {
        let closed: Vec<_> = self.syncs.extract_if(.., |_, reply| reply.is_closed()).collect();
        for (name, _) in closed {
            self.core.engine.abandon_sync(now, &name);
        }
    }

    /// Rejects the open requests of workers, which then retry with the next leader.
    pub(super) fn dismiss_workers(&mut self) {
        let postponed = self.postponed.take().into_iter().map(|(_, reply)| reply);
        for reply in std::mem::take(&mut self.syncs).into_values().chain(postponed) {
            let _ = reply.send(Err(not_leading(&self.parts.node))); // The caller may have timed out.
        }
    }

    pub(super) fn is_stalled(&self, now: Now) -> bool {
        let is_slow = self.groups.front().is_some_and(|group| now.at.since(group.since) >= COMMIT_SLOW);
        self.write_limit.is_some() || is_slow
    }

    fn log_state(&self, now: Now) -> LogState {
        if self.is_stalled(now) { LogState::Stalled } else { LogState::Writable }
    }

    /// Returns false if the task has finished, but that cannot be committed at the moment.
    fn is_recorded(&self, id: TaskId) -> bool {
        let finished_ms = || self.core.db().get(id).and_then(|task| task.finished_ms);
        self.write_limit.is_none() || finished_ms().is_none_or(|at| at <= self.committed_ms)
    }

    /// Responds with results as soon as one of the tasks has finished, or after `timeout`.
    pub(crate) fn wait(
        &mut self,
        now: Now,
        ids: Vec<TaskId>,
        timeout: Duration,
        access: ResultAccess,
        reply: WaitReply,
    ) {
        for id in &ids {
            self.core.engine.hold(*id, timeout + task_store::WAITER);
        }
        let tasks: Vec<_> = ids.into_iter().map(|id| (id, u64::MAX)).collect();
        let watching = Watching::Results(access, reply);
        if timeout.is_zero()
            || tasks
                .iter()
                .any(|(id, known)| self.core.db().has_changed(*id, *known) && self.is_recorded(*id))
        {
            self.respond_to_watcher(&tasks, watching);
        } else if !self.watchers.is_full(self.core.db(), &tasks) {
            self.watchers.insert(self.core.db(), tasks, now.at + timeout, watching);
        } else if let Watching::Results(_, reply) = watching {
            let message = "too many clients are waiting for task updates; try again later";
            let _ = reply.send(Err(ApiError::new(ApiErrorKind::Full, message))); // The caller may have timed out.
        }
    }

    /// Responds to a waiting call once the changes until now have committed.
    pub(super) fn respond_to_watcher(&mut self, tasks: &[(TaskId, u64)], watching: Watching) {
        match watching {
            Watching::Views(reply) => {
                let views = self.views(tasks);
                self.reply(reply, Ok(views));
            }
            Watching::Results(access, reply) => {
                let ids = tasks.iter().map(|(id, _)| *id).filter(|id| self.is_recorded(*id));
                let results = self.core.engine.results(ids, &access);
                self.reply_to_read(reply, Ok(results));
            }
        }
    }
}
