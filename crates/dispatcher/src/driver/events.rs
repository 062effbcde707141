//! Handlers of submissions, heartbeats and watches, and the release of responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coord::log::BodyRef;
use futures::{FutureExt, StreamExt, stream};
use proto::TaskId;
use proto::api::{ApiError, Submission, Submitted, TaskPage};
use proto::leader::{Heartbeat, HeartbeatReply, NotLeading};
use proto::task::{TaskState, TaskView};
use task_engine::{Incomplete, Now, Rejection};
use tokio::sync::OwnedSemaphorePermit;

use super::commits::Release;
use super::{Done, Driver, Watching};
use crate::bodies::CONCURRENCY;
use crate::core::Core;
use crate::event::Reply;

/// Number of requests whose large payloads may be written at the same time. The log's budget bounds their size.
pub(super) const BODY_BATCHES_MAX: usize = 1_024;

pub(super) type Submissions = Vec<(Submission, Option<BodyRef>)>;

impl Driver {
    /// Sends a response once all changes up to now have committed.
    pub(crate) fn reply<T: Send + 'static>(&mut self, to: Reply<T>, response: T) {
        self.held.push(Release::Reply(Box::new(move || {
            let _ = to.send(response); // The caller may have timed out.
        })));
    }

    /// Sends the response to a read-only request. It waits for earlier changes to commit, unless ZooKeeper is rejecting writes.
    pub(crate) fn reply_to_read<T: Send + 'static>(&mut self, to: Reply<T>, response: T) {
        if self.write_limit.is_some() {
            let _ = to.send(response); // The caller may have timed out.
        } else {
            self.reply(to, response);
        }
    }

    /// Returns the views of the tasks for a call that waits for changes. Some are omitted if they do not fit into one response.
    pub(super) fn views(&self, tasks: &[(TaskId, u64)]) -> Vec<TaskView> {
        let views = self.core.db().views(tasks);
        views.into_iter().map(|view| self.as_recorded(view)).collect()
    }

    /// Prepares a page of the database for a client. See [`Core::complete_rows`](crate::core::Core::complete_rows).
    pub(crate) fn rows(&self, mut page: TaskPage) -> Incomplete<TaskPage, usize> {
        page.tasks = page.tasks.into_iter().map(|view| self.as_recorded(view)).collect();
        self.core.complete_rows(page)
    }

    /// Shows a finished task as still running if its outcome cannot currently be committed, because the next leader might run it
    /// again.
    pub(crate) fn as_recorded(&self, mut view: TaskView) -> TaskView {
        let unrecorded = view.finished_ms.is_some_and(|at| at > self.committed_ms);
        if self.write_limit.is_some() && unrecorded {
            (view.state, view.finished_ms, view.result) = (TaskState::Running, None, None);
            view.note = Some(
                "the task has finished; the result will be recorded when ZooKeeper accepts writes again"
                    .to_owned(),
            );
        }
        view
    }

    pub(crate) fn heartbeat(
        &mut self,
        now: Now,
        mut beat: Heartbeat,
        reply: Reply<Result<HeartbeatReply, NotLeading>>,
    ) {
        let (node, incarnation) = (beat.node.clone(), beat.incarnation);
        let parting = beat.farewell.is_some() && self.write_limit.is_none();
        let workspaces = std::mem::take(&mut beat.workspaces);
        let Some(mut response) = self.core.engine.heartbeat(now, beat) else {
            return drop(reply.send(Err(NotLeading { node: self.parts.node.clone(), leader: None })));
        };
        if self.write_limit.is_some() {
            // Parts that need a commit are omitted. Without any response, the node would terminate all of its attempts.
            response.end.clear();
            response.fence_after_ms = self.core.engine.fences().cap_fence(response.fence_after_ms);
        }
        if !workspaces.is_empty() && !self.is_stalled(now) {
            // A removal waits for the commit of its reason, but the response that renews the node's fence must not.
            let states = runs::workspace_states(&self.core.engine, workspaces).into_iter();
            let (known, uncommitted): (Vec<_>, Vec<_>) = states.partition(|(id, state)| {
                *state != proto::job::WorkspaceState::Obsolete || self.obsolete.remove(id)
            });
            response.workspaces = known;
            if !uncommitted.is_empty() {
                self.held.push(Release::Obsolete(uncommitted.into_iter().map(|(id, _)| id).collect()));
            }
        }
        let fences = self.core.engine.fences();
        let withdrawing = fences.is_withdrawing(&node);
        let beat = Release::Heartbeat(reply, response, node, incarnation);
        // Termination requests, fence extensions and acknowledgments of a shutdown wait for the commit of their cause. So does
        // the renewal of a right that the log may still show as revoked.
        if !withdrawing
            && matches!(&beat, Release::Heartbeat(_, response, ..)
                if !parting && response.end.is_empty() && !fences.is_extended(response.fence_after_ms))
        {
            self.release(beat);
        } else {
            self.held.push(beat);
        }
    }

    pub(crate) fn submit(
        &mut self,
        now: Now,
        tasks: Vec<Submission>,
        room: OwnedSemaphorePermit,
        reply: Reply<Result<Vec<Submitted>, ApiError>>,
    ) {
        // A full disk rejects every new task, so its payload is not written.
        if self.core.engine.log_space().is_disk_full()
            || !tasks.iter().any(|task| self.core.engine.needs_body(task))
        {
            let tasks = tasks.into_iter().map(|task| (task, None)).collect();
            return self.accept(now, tasks, room, reply);
        }
        if self.body_batches >= BODY_BATCHES_MAX {
            self.parts.metrics.count_rejected(Rejection::Busy, tasks.len());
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
                let log_space = self.core.engine.log_space();
                let write = if log_space.fits_allowance(self.core.db(), &task.spec, bytes) {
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

    /// Returns an unused key for a separately stored payload or result.
    pub(super) fn next_body_key(&mut self) -> u128 {
        self.bodies_named += 1;
        (u128::from(self.parts.token.epoch.0) << 64) | u128::from(self.bodies_named)
    }

    /// Returns the bytes that new tasks may still occupy. The log's own figure does not include this turn's submissions yet.
    pub(crate) fn room(&self) -> u64 {
        self.room.unwrap_or_else(|| self.parts.log.room())
    }

    /// Calls `decide` with the number of bytes that new tasks may still occupy in the log. `decide` has to reduce it by what it
    /// uses.
    pub(crate) fn with_room<T>(&mut self, decide: impl FnOnce(&mut Core, &mut u64) -> T) -> T {
        let mut room = self.room();
        let decided = decide(&mut self.core, &mut room);
        self.room = Some(room);
        decided
    }

    /// Sends the response to a request for a change once the change has committed. If this node may have lost the leadership by
    /// then, the response reports an unknown result.
    pub(crate) fn acknowledge<T: Send + 'static>(
        &mut self,
        reply: Reply<Result<T, ApiError>>,
        response: Result<T, ApiError>,
    ) {
        let lease = Arc::clone(&self.parts.lease);
        self.held.push(Release::Reply(Box::new(move || {
            let response = if lease.permits("ack") {
                response
            } else {
                Err(ApiError::new(
                    proto::api::ApiErrorKind::Unknown,
                    "the leader's lease expired before it responded; the request may have been \
                     executed. Retry with the same ID",
                ))
            };
            let _ = reply.send(response); // The caller may have timed out.
        })));
    }

    pub(crate) fn watch(
        &mut self,
        now: Now,
        tasks: Vec<(TaskId, u64)>,
        timeout: Duration,
        reply: Reply<Result<Vec<TaskView>, ApiError>>,
    ) {
        use proto::api::ApiErrorKind::{Full, Invalid};
        for (id, _) in tasks.iter().take(crate::watch::WATCHED_MAX) {
            self.core.engine.hold(*id, timeout + task_store::WAITER);
        }
        let response = if tasks.len() > crate::watch::WATCHED_MAX {
            let max = crate::watch::WATCHED_MAX;
            Err(ApiError::new(
                Invalid,
                format!("too many tasks in one request: {} (limit {max})", tasks.len()),
            ))
        } else if let Some((id, _)) = tasks.iter().find(|(id, _)| self.core.db().state_of(*id).is_none()) {
            Err(proto::message::task_not_found(id))
        } else if timeout.is_zero() || tasks.iter().any(|(id, known)| self.core.db().has_changed(*id, *known))
        {
            Ok(self.views(&tasks))
        } else if self.watchers.is_full(self.core.db(), &tasks) {
            Err(ApiError::new(Full, "too many clients are waiting for task updates; try again later"))
        } else {
            return self.watchers.insert(self.core.db(), tasks, now.at + timeout, Watching::Views(reply));
        };
        self.reply_to_read(reply, response);
    }
}
