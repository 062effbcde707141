//! Stores the large payloads of archived tasks, and then restores the tasks.

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::{BulkDone, reject};
use task_engine::{Effect, Now, Unmet, dependencies_first};

use super::commits::Release;
use super::{Done, Driver};
use crate::event::{Reply, Restore, not_leading};
use crate::storage::BodyFailure;

pub(super) type RestoreReply = Reply<Result<BulkDone, ApiError>>;

impl Driver {
    pub(crate) fn begin_restore(&mut self, now: Now, mut request: Box<Restore>, reply: RestoreReply) {
        let settings = self.core.engine.settings();
        let large: Vec<_> =
            request.tasks.extract_if(.., |task| !settings.is_inline(&task.spec.payload)).collect();
        let mut writes = Vec::new();
        for task in large {
            // Dependencies are checked later, because this request may restore them.
            match self.core.engine.check_restore(
                &task,
                Unmet::Ignore,
                &request.options.gaps,
                request.permit.as_deref(),
            ) {
                Ok(()) => {
                    let (key, payload) = (self.next_body_key(), Bytes::copy_from_slice(&task.spec.payload));
                    writes.push(self.parts.log.put_body(key, payload).map(|body| (task, body)).boxed());
                }
                Err(error) => reject(&mut request.done, task.id(), error),
            }
        }
        if writes.is_empty() {
            return self.finish_restore(now, *request, reply);
        }
        self.spawn("a payload write", async move {
            for (mut task, body) in join_all(writes).await {
                match body {
                    Ok(body) => {
                        task.body = Some(body);
                        request.tasks.push(task);
                    }
                    Err(failure) => {
                        let is_full = matches!(failure, BodyFailure::Full | BodyFailure::Rejected(_));
                        let kind = if is_full { ApiErrorKind::Full } else { ApiErrorKind::NoLeader };
                        let error = ApiError::new(kind, format!("cannot store the payload: {failure}"));
                        reject(&mut request.done, task.id(), error);
                    }
                }
            }
            Done::Restore(request, reply)
        });
    }

    pub(super) fn finish_restore(&mut self, now: Now, request: Restore, reply: RestoreReply) {
        let Restore { tasks, options, permit, mut done, _lock } = request;
        if self.broken || self.parts.drain.is_cancelled() {
            let bodies = tasks.into_iter().filter_map(|task| task.body);
            self.held.extend(bodies.map(|body| Release::Effect(Effect::DeleteBody(body))));
            return drop(reply.send(Err(not_leading(&self.parts.node))));
        }
        for task in dependencies_first(tasks, |task| (task.id(), &task.spec)) {
            let id = task.id();
            match self
                .with_room(|core, room| core.engine.restore(now, task, &options, permit.as_deref(), room))
            {
                Ok(()) => done.done += 1,
                Err(error) => reject(&mut done, id, error),
            }
        }
        self.acknowledge(reply, Ok(done));
    }
}
