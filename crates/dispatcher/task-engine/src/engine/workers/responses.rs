//! Responses to workers: the attempts to start and to stop.

use attempts::{OpenSync, Sent, WorkerId};
use coord::log::BodyRef;
use ordered::CollectMap as _;
use placement::Now;
use proto::level::Feature;
use proto::task::{LostPolicy, TaskState};
use proto::worker::{INPUTS_BYTES_MAX, ResultAccess, SyncResponse, TaskResult, Unavailable, WorkerStart};
use proto::{AttemptId, NodeId, TaskId};
use task_store::{INPUTS_MAX, Task};

use crate::dependencies::failed_task_of;
use crate::engine::Engine;
use crate::engine::results::result_bytes;
use crate::incomplete::{InStart, Incomplete};
use crate::log_space::LogState;
use crate::start_conditions::locks::is_locked;
use crate::workers::requests::Closed;
use crate::workers::responses::{Delivery, is_wanted};

/// Size of a start without its payload, checkpoint and inputs, in bytes.
const START_BYTES: usize = 400;

/// A start with its size in bytes, and with the bodies of its payload (`None`) and inputs.
struct Prepared {
    start: WorkerStart,
    bodies: Vec<(Option<usize>, BodyRef)>,
    bytes: usize,
}

impl Engine {
    /// Closes a worker's open request. Returns the response without starts, and the attempts for [`add_start`](Self::add_start).
    pub fn begin_response(
        &mut self,
        now: Now,
        name: &NodeId,
        log: LogState,
    ) -> Option<(SyncResponse, Vec<AttemptId>)> {
        let Closed { id, request, .. } = self.close_sync(now, name)?;
        let mut response = SyncResponse::default();
        let starts =
            (log != LogState::Stalled).then(|| self.add_cancellations(now, &id, request, &mut response));
        response.worker = name.to_string();
        response.registered = self.workers.responded(name);
        response.other_version = self.workers.has_other_version(now, name, self.fences.serving_for(now));
        if let Some(relay) = self.workers.get(name).and_then(|worker| worker.relay.as_ref()) {
            let by_kind = |count: &dyn Fn(&str) -> u64| {
                relay.kinds.iter().map(|it| (it.clone(), count(it))).collect_map()
            };
            response.backlog = Some(by_kind(&|kind| self.db.backlog_of(kind).waiting()));
            response.runnable = Some(by_kind(&|kind| self.runnable(now, kind)));
            response.cluster = Some(self.settings.token.cluster);
            if self.has_feature(Feature::RetainedIds) {
                response.retained_ms = Some(self.db.ids_retained_ms(now.wall_ms));
            }
        }
        response.lease_ms = u64::try_from(self.settings.fence_after.as_millis()).unwrap_or(u64::MAX);
        response.from_leader = true;
        Some((response, starts.unwrap_or_default()))
    }

    /// Adds acknowledgments and cancellations to a response. Returns the attempts to start.
    fn add_cancellations(
        &mut self,
        now: Now,
        id: &WorkerId,
        open: OpenSync,
        response: &mut SyncResponse,
    ) -> Vec<AttemptId> {
        let OpenSync { holding, acknowledged, upload, .. } = open;
        response.upload = upload;
        response.acknowledged = acknowledged;
        let is_unwanted = |attempt: &AttemptId| !is_wanted(id, *attempt, &self.db, &self.attempts);
        response.cancel = holding.iter().copied().filter(is_unwanted).collect();
        let is_lost = |attempt: &AttemptId| {
            self.db
                .get(attempt.task)
                .is_some_and(|task| task.state() == TaskState::Lost && task.attempt_count == attempt.number)
        };
        response.lost = response.cancel.iter().copied().filter(is_lost).collect();
        let mut starts = Vec::new();
        for attempt in self.attempts.on(&id.name, id.incarnation) {
            let Some(task) = self.db.get(attempt.task).filter(|_| !holding.contains(&attempt)) else {
                continue;
            };
            match self.workers.delivery(id, attempt, task, &self.db, &self.attempts, &self.fleet) {
                Delivery::Start => starts.push(attempt),
                Delivery::Decline { delay_ms } => {
                    let reason = "the worker's SDK does not support workflows";
                    self.decline(now, id, attempt, Some(delay_ms), reason);
                }
                Delivery::DeclineReferences => {
                    self.never_started(now, attempt, "the worker's SDK does not support large values");
                }
                Delivery::Withdraw => self.never_started(now, attempt, "the attempt was no longer needed"),
                Delivery::Cancel => response.cancel.push(attempt),
            }
        }
        self.workers.cancelled(&id.name, &holding, &response.cancel);
        let fifo_task = |attempt: &AttemptId| self.db.get(attempt.task).filter(|task| task.spec.rules().fifo);
        starts.sort_by_cached_key(|attempt| fifo_task(attempt).map(|task| self.place(task)));
        starts
    }

    /// Adds a start to a response, and returns its size in bytes. `inputs` are the outcomes of earlier steps. If the attempt cannot
    /// be sent, fails it and returns `None`.
    pub fn add_start(
        &mut self,
        now: Now,
        attempt: AttemptId,
        inputs: Vec<TaskResult>,
        sync: &mut Incomplete<SyncResponse, InStart>,
    ) -> Option<usize> {
        let prepared = self.prepare(self.db.get(attempt.task)?, attempt, inputs);
        let prepared = prepared.map_err(|message| self.fail_unsendable(now, attempt, message)).ok()?;
        let index = sync.response.starts.len();
        sync.bodies.extend(prepared.bodies.into_iter().map(|(input, body)| ((index, input), body)));
        sync.response.starts.push(prepared.start);
        if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent) {
            self.attempts.set_sent(attempt, Sent::Unsure);
            self.count_start(now, attempt);
        }
        Some(prepared.bytes)
    }

    /// Returns a response with one start, which has the payload and the inputs of a workflow, but no attempt.
    ///
    /// # Errors
    /// The inputs exceed a limit.
    pub fn decision_input(&self, run: &Task) -> Result<Incomplete<SyncResponse, InStart>, String> {
        let Prepared { start, bodies, .. } =
            self.prepare(run, AttemptId { task: run.id(), number: 0 }, Vec::new())?;
        let starts = vec![WorkerStart { token: String::new(), ..start }];
        Ok(Incomplete {
            response: SyncResponse { starts, ..SyncResponse::default() },
            bodies: bodies.into_iter().map(|(input, body)| ((0, input), body)).collect(),
        })
    }

    /// Builds the start of an attempt.
    ///
    /// # Errors
    /// The task's inputs exceed a limit, or it is the callback of a task that has been retried.
    fn prepare(
        &self,
        task: &Task,
        attempt: AttemptId,
        mut inputs: Vec<TaskResult>,
    ) -> Result<Prepared, String> {
        let too_many = || format!("the task has more than {INPUTS_MAX} dependencies");
        let failed = failed_task_of(&self.db, task);
        if let Some(retried) = failed.filter(|failed| !failed.state().is_failure()) {
            return Err(format!("the failed task {} has been retried", retried.id()));
        }
        let workflow =
            if task.is_decision() { self.db.run_of(task) } else { task.run.as_ref().map(|_| task) };
        let source = failed.or(workflow).unwrap_or(task);
        let (payload, body) = self.payload_of(source);
        let payload = source.text_for_sdk(payload);
        let mut bodies: Vec<_> = body.iter().map(|body| (None, BodyRef::clone(body))).collect();
        let mut bytes = inputs.iter().map(result_bytes).sum();
        let dependencies = match workflow {
            // A successor has only the arguments of the restart.
            Some(run) if run.history_order() != run.order() => Vec::new(),
            _ => self.db.inputs(workflow.unwrap_or(task)).ok_or_else(too_many)?,
        };
        let read = |input: TaskId| {
            let is_own = self.db.get(input).is_some_and(|input| input.spec.owner == task.spec.owner);
            self.result_of(input, if is_own { &ResultAccess::All } else { &ResultAccess::None })
        };
        let bytes_max = INPUTS_BYTES_MAX + self.settings.reserve_bytes();
        // Releases before 0.6 stored no results of services, so these never make a dependent fail.
        let is_service = |input: &TaskId| self.db.get(*input).is_some_and(Task::is_for_service);
        let add = |sum: usize, input: &TaskId| Some(sum + read(*input).bytes).filter(|it| *it <= bytes_max);
        let omits_services =
            dependencies.iter().any(is_service) && dependencies.iter().try_fold(bytes, add).is_none();
        for (index, input) in dependencies.into_iter().enumerate() {
            let mut found = read(input);
            if omits_services && is_service(&input) && found.result.result.is_some() {
                found.result.result = None;
                found.result.unavailable = Some(Unavailable::Expired);
                found.bytes = result_bytes(&found.result);
            }
            bytes += found.bytes;
            if bytes > bytes_max {
                let other = if bytes_max == INPUTS_BYTES_MAX { ", or set archive.url" } else { "" };
                return Err(format!(
                    "the results of the task's dependencies exceed {bytes_max} bytes: put the data on \
                     shared storage and return its location{other}"
                ));
            }
            bodies.extend(found.body.map(|body| (Some(index), body)));
            inputs.push(found.result);
        }
        let token = task.attempt(attempt.number).map_or(self.settings.token, |attempt| attempt.token);
        let checkpoint =
            task.checkpoint.as_deref().map(|kept| String::from_utf8_lossy(kept.as_bytes()).into_owned());
        bytes += START_BYTES + checkpoint.as_ref().map_or(0, String::len);
        bytes += body.map_or(payload.len(), |body| body.bytes() as usize);
        let disconnect_tolerance_ms = task.spec.rules().disconnect_tolerance_ms;
        let mut step = task.spec.rules().step.clone();
        // An older worker must not decline a cleanup that it has been assigned.
        step.iter_mut().filter(|of| of.undoes.is_some()).for_each(|of| of.versions.clear());
        let start = WorkerStart {
            attempt,
            kind: task.spec.kind.clone(),
            payload,
            token: format!("{}:{}:{attempt}", token.cluster, token.epoch),
            retries_left: task.spec.retries.max.saturating_sub(task.failed.saturating_add(task.lost)),
            submitted_ms: task.submitted_ms,
            checkpoint,
            run_timeout_ms: task.spec.run_timeout_ms,
            progress_timeout_ms: task.spec.rules().progress_timeout_ms,
            disconnect_tolerance_ms,
            // Other attempts in the same process would outlive their lease.
            isolate: Some(
                task.isolated
                    || task.suspicion.is_some()
                    || task.spec.on_lost == LostPolicy::Fail
                    || disconnect_tolerance_ms.is_some(),
            ),
            locked: is_locked(&self.db, &self.jobs, task),
            // A lost step would overlap with its cleanup.
            at_most_once: task.spec.on_lost == LostPolicy::Fail
                && step.is_none()
                && self.fleet.of_kind(&task.spec.kind).is_none_or(|(_, quota)| quota.running.is_none()),
            failure: failed.and_then(|_| inputs.pop()).map(Box::new),
            inputs,
            stop_grace_ms: task.spec.rules().stop_grace_ms,
            origin: self.origin_of(task).cloned().map(Box::new),
            nominal: crate::nominal_time(&self.db, task).map(Box::new),
            step,
            workflow: None,
        };
        Ok(Prepared { start, bodies, bytes })
    }
}
