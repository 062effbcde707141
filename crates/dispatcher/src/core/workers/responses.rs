//! Responses to workers: the attempts to start and to stop.

use coord::log::BodyRef;
use proto::task::{LostPolicy, TaskState};
use proto::worker::{INPUTS_BYTES_MAX, ResultAccess, SyncResponse, WorkerStart};
use proto::{AttemptId, NodeId};
use task_store::{INPUTS_MAX, Task};

use super::LogState;
use super::results::result_bytes;
use crate::attempt::Sent;
use crate::bodies::{InStart, Incomplete};
use crate::core::Core;
use crate::effect::Now;
use crate::sessions::{OpenSync, WorkerId};

/// Size of a response from which no further start is added, in bytes. With one more start, it still fits into a frame.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Size of a start without its payload, checkpoint and inputs, in bytes.
const START_BYTES: usize = 400;

/// A start with its size in bytes, and with the bodies of its payload (`None`) and inputs.
struct Prepared {
    start: WorkerStart,
    bodies: Vec<(Option<usize>, BodyRef)>,
    bytes: usize,
}

impl Core {
    /// Closes a worker's open request and returns the response. Unless the response only renews the lease, the caller sends it
    /// after the commit.
    pub(crate) fn finish_sync(
        &mut self,
        now: Now,
        name: &NodeId,
        log: LogState,
    ) -> Option<Incomplete<SyncResponse, InStart>> {
        let (id, open) = self.close_sync(now, name)?;
        let mut sync = Incomplete::<SyncResponse, InStart>::default();
        if log != LogState::Stalled {
            self.add_orders(now, &id, open, &mut sync);
        }
        let worker = self.sessions.get_mut(name)?;
        sync.response.worker = name.to_string();
        sync.response.registered = !std::mem::replace(&mut worker.is_registered, true);
        sync.response.lease_ms = u64::try_from(self.settings.fence_after.as_millis()).unwrap_or(u64::MAX);
        Some(sync)
    }

    fn add_orders(
        &mut self,
        now: Now,
        id: &WorkerId,
        open: OpenSync,
        sync: &mut Incomplete<SyncResponse, InStart>,
    ) {
        let OpenSync { holding, acknowledged, .. } = open;
        let Incomplete { response, bodies } = sync;
        response.acknowledged = acknowledged;
        response.cancel = holding.iter().copied().filter(|attempt| !self.is_wanted(id, *attempt)).collect();
        let mut bytes = 0;
        for attempt in self.attempts.on(&id.name, id.incarnation) {
            let is_unsent = self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent);
            let Some(task) = self.db.get(attempt.task).filter(|_| !holding.contains(&attempt)) else {
                continue;
            };
            // The node has authorized the kinds of this request, not those of earlier ones.
            let runs_kind =
                self.fleet.get(&id.name).is_some_and(|it| it.capacity.kinds.contains(&task.spec.kind));
            if !(runs_kind && self.is_wanted(id, attempt)) {
                if is_unsent {
                    self.never_started(now, attempt, "the attempt was no longer needed");
                } else {
                    response.cancel.push(attempt);
                }
            } else if bytes < RESPONSE_BYTES_MAX {
                match self.prepare(task, attempt) {
                    Ok(prepared) => {
                        let index = response.starts.len();
                        bodies
                            .extend(prepared.bodies.into_iter().map(|(input, body)| ((index, input), body)));
                        response.starts.push(prepared.start);
                        bytes += prepared.bytes;
                        if is_unsent {
                            self.attempts.set_sent(attempt, Sent::Unsure);
                            self.count_start(now, attempt);
                        }
                    }
                    Err(message) => {
                        // Finding the excess was as costly as building a full response.
                        bytes = RESPONSE_BYTES_MAX;
                        self.fail_unsendable(now, attempt, message);
                    }
                }
            }
        }
        if let Some(worker) = self.sessions.get_mut(&id.name) {
            worker.cancelling = response.cancel.iter().copied().collect();
            worker.deferred.retain(|attempt, _| holding.contains(attempt));
        }
    }

    /// Returns true if the attempt is assigned to this session and is to run to its end.
    pub(super) fn is_wanted(&self, id: &WorkerId, attempt: AttemptId) -> bool {
        let open = self.attempts.get(attempt).filter(|open| open.incarnation == id.incarnation);
        open.is_some_and(|open| !(open.overdue || open.ending || open.evicted))
            && self.db.get(attempt.task).is_some_and(|task| task.state == TaskState::Running)
    }

    /// Builds the start of an attempt.
    ///
    /// # Errors
    /// The task's inputs exceed a limit, or it is the callback of a task that has been retried.
    fn prepare(&self, task: &Task, attempt: AttemptId) -> Result<Prepared, String> {
        let too_many = || format!("the task has more than {INPUTS_MAX} dependencies");
        let failed = self.failed_task_of(task);
        if let Some(retried) = failed.filter(|failed| !failed.state.is_failure()) {
            return Err(format!("the failed task {} has been retried", retried.id()));
        }
        let source = failed.unwrap_or(task);
        let mut bodies: Vec<_> = source.body.iter().map(|body| (None, body.clone())).collect();
        let mut inputs = self.worker_step_inputs(task);
        let mut bytes = inputs.iter().map(result_bytes).sum();
        for (index, input) in self.db.inputs(task).ok_or_else(too_many)?.into_iter().enumerate() {
            let is_own = self.db.get(input).is_some_and(|input| input.spec.owner == task.spec.owner);
            let found = self.result_of(input, if is_own { &ResultAccess::All } else { &ResultAccess::None });
            bytes += found.bytes;
            if bytes > INPUTS_BYTES_MAX {
                return Err(format!(
                    "the results of the task's dependencies exceed {INPUTS_BYTES_MAX} bytes: put the data on \
                     shared storage and return its location"
                ));
            }
            bodies.extend(found.body.map(|body| (Some(index), body)));
            inputs.push(found.result);
        }
        let token = task.attempt(attempt.number).map_or(self.settings.token, |attempt| attempt.token);
        let checkpoint =
            task.checkpoint.as_deref().map(|kept| String::from_utf8_lossy(kept.as_bytes()).into_owned());
        bytes += START_BYTES + checkpoint.as_ref().map_or(0, String::len);
        bytes += source.body.as_ref().map_or(source.spec.payload.len(), |body| body.bytes() as usize);
        let start = WorkerStart {
            attempt,
            kind: task.spec.kind.clone(),
            payload: String::from_utf8_lossy(&source.spec.payload).into_owned(),
            token: format!("{}:{}:{attempt}", token.cluster, token.epoch),
            retries_left: task.spec.retries.max.saturating_sub(task.failed.saturating_add(task.lost)),
            submitted_ms: task.submitted_ms,
            checkpoint,
            run_timeout_ms: task.spec.run_timeout_ms,
            progress_timeout_ms: task.spec.rules().progress_timeout_ms,
            isolate: Some(task.isolated || task.spec.on_lost == LostPolicy::Fail),
            failure: failed.and_then(|_| inputs.pop()).map(Box::new),
            inputs,
            stop_grace_ms: task.spec.rules().stop_grace_ms,
            origin: self.origin_of(task).cloned().map(Box::new),
            step: task.spec.rules().step.clone(),
        };
        Ok(Prepared { start, bodies, bytes })
    }
}
