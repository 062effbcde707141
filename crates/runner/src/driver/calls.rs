//! Handling of leaders' requests.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use executor::Scope;
use futures::future::BoxFuture;
use proto::runner::{
    GIVEN_UP, Inventory, Outcome, OutputChunk, Presence, RunnerError, Start, StartBatch, StartReply,
};
use proto::task::{AttemptEnd, Capability};
use proto::{AttemptId, FencingToken};
use tokio::sync::watch;
use tokio::time;
use tokio_util::sync::CancellationToken;

use super::outcomes::REPORT_MAX;
use super::{Driver, Job, LiveAttempt};
use crate::application::{self, AttemptLease};
use crate::attempt::{self, Control, Ended};
use crate::blocking::blocking;
use crate::context::filter_variables;
use crate::handle::{Reply, Request};
use crate::in_process::{self, Begun, InProcessAttempt};
use crate::ledger::{self, REPORT_BYTES_MAX};
use crate::outbox::Upload;
use crate::process;
use crate::readers::Read;
use crate::service::{Execution, Holds, Reports, Right, Task};
use crate::shim::capture;
use crate::store;

/// The stall detector's label for attempts that run inside the daemon.
const WORK: &str = "attempt execution";
/// Upper bound on the jobs that read stored output at the same time, because each blocks a thread.
const READING_MAX: usize = 16;
/// Upper bound on the concurrent disk writes of rejected attempts, because each blocks a thread.
const REJECTION_WRITES_MAX: usize = 32;
/// Upper bound on the time for which a reply waits for the disk to record rejected attempts. Below the leader's timeout.
const REJECTION_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound on the output in one reply, in bytes.
const CHUNK_BYTES_MAX: u32 = 1 << 20;

impl Driver {
    pub(super) fn request(&mut self, request: Request) {
        match request {
            Request::Start { batch, reply } => {
                let _ = reply.send(self.start(batch));
            }
            Request::Cancel { token, attempts, reply } => {
                let now = self.options.clock.now();
                if let Ok(()) = self.fence.admit(token, now) {
                    for attempt in &attempts {
                        self.stop_attempt(*attempt, AttemptEnd::Cancelled, now);
                    }
                }
                self.presence(token, attempts, reply);
            }
            Request::Confirm { token, attempts, reply } => self.presence(token, attempts, reply),
            Request::Inventory { token, reply } => {
                let admitted = self.fence.admit(token, self.options.clock.now());
                let _ = reply.send(admitted.map(|()| self.inventory()));
            }
            Request::Output { attempt, offset, bytes_max, reply } => {
                self.output(attempt, offset, bytes_max.min(CHUNK_BYTES_MAX), reply);
            }
        }
    }

    fn start(&mut self, batch: StartBatch) -> Result<Vec<StartReply>, RunnerError> {
        self.fence.admit_starts(&batch, self.options.clock.now())?;
        if self.is_closing() {
            return Err(RunnerError::Draining);
        }
        if let Some((fault, _)) = self.node_health.fault() {
            return Err(RunnerError::Failed(format!("the node {}", fault.words)));
        }
        let granted = self.fence.deadline().ok_or(RunnerError::WrongGrant { current: None })?;
        // Running attempts may all have later deadlines than the new ones.
        self.may_run_until.send_replace(Some(granted));
        let mut inside = Vec::new();
        let starts = batch.starts.into_iter();
        let replies = starts.map(|start| self.start_one(batch.token, granted, start, &mut inside)).collect();
        if !inside.is_empty() {
            self.spawn_job(WORK, async move { Job::Begun(in_process::begin(inside).await) });
        }
        Ok(replies)
    }

    /// Starts an attempt under a grant that lasts until `granted`. Work inside the daemon is only prepared, and added to `together`.
    fn start_one(
        &mut self,
        token: FencingToken,
        granted: Instant,
        Start { attempt, spec, checkpoint, context }: Start,
        together: &mut Vec<(AttemptId, BoxFuture<'static, Ended>)>,
    ) -> StartReply {
        if self.live.contains_key(&attempt) {
            return StartReply::Accepted;
        }
        if self.ledger.get(attempt).is_some() {
            // Leaders send each start once, so this task reuses an ID. A leader of any release then assigns the next number.
            return StartReply::Busy;
        }
        let rejected = |reason| StartReply::Refused { reason: attempt::shortened(reason) };
        if self.rejections.contains(attempt) {
            return rejected(GIVEN_UP.to_owned());
        }
        if !self.has_room_for(&spec) {
            return StartReply::Busy;
        }
        let may_be_hook = proto::hook::key(&spec).is_some();
        let is_standalone = spec.origin.is_none() && spec.rules().step.is_none();
        let not_yet_codes = context.as_ref().map(|it| it.not_yet_codes.clone()).unwrap_or_default();
        let clock = Arc::clone(&self.options.clock);
        let (reports, progress_timeout) = (Reports::default(), spec.rules().progress_timeout_ms);
        let stop_grace = self.options.stop_grace(spec.rules().stop_grace_ms);
        let tolerance_ms = spec.rules().disconnect_tolerance_ms;
        let tolerance = Duration::from_millis(tolerance_ms.unwrap_or(0));
        let deadline = self.new_deadline(granted + tolerance, tolerance);
        let ledger = self.options.failsafe.as_ref().map(|access| access.ledger.clone());
        let inside = InProcessAttempt {
            attempt,
            cancelled: CancellationToken::new(),
            reports: reports.clone(),
            holds: Holds::default(),
            run_timeout: spec.run_timeout_ms.map(Duration::from_millis),
            progress_timeout: progress_timeout.map(Duration::from_millis),
            grace: stop_grace,
            store: self.shims.store.clone(),
            output_bytes_max: self.options.output_bytes_max,
        };
        let right = Right::new(deadline.subscribe(), Arc::clone(&clock), ledger);
        let task = Task {
            attempt,
            token,
            node: self.options.node.clone(),
            payload: spec.payload,
            // Work that cancels its own token must still be able to succeed.
            cancelled: inside.cancelled.child_token(),
            run_timeout: inside.run_timeout,
            right: right.clone(),
            checkpoint: checkpoint.clone(),
            reports: reports.clone(),
            holds: inside.holds.clone(),
        };
        // A panic in an embedder's service must not terminate the loop, which supervises all other attempts.
        let prepared = catch_unwind(AssertUnwindSafe(|| self.options.services.prepare(&spec.kind, task)));
        let execution = match prepared {
            Ok(Ok(execution)) => execution,
            Ok(Err(invalid)) => return rejected(invalid.to_string()),
            Err(_) => {
                tracing::error!(%attempt, kind = spec.kind, "task service panicked");
                return rejected("the task service panicked while processing the payload".to_owned());
            }
        };
        if let Execution::Command { options, .. } = &execution {
            let required = Capability::of(&options.task_limits, options.pid_namespace);
            let lacking = required.iter().find_map(|capability| Some((capability, self.lacks(*capability)?)));
            if let Some((capability, why)) = lacking {
                return rejected(format!("this node does not support {capability}: {why}"));
            }
        }
        let (end, end_seen) = watch::channel(None);
        let control = Control { permit: deadline.subscribe(), end: end_seen, clock };
        let workspace =
            context.as_ref().and_then(|it| it.workspace.as_ref()).map(|it| self.shims.workspaces.dir(it));
        let in_process = matches!(execution, Execution::InProcess(_));
        match execution {
            Execution::InProcess(work) => {
                let mut work = in_process::unless_cancelled(work, inside.cancelled.clone());
                if let Some(executor) = &self.executor
                    && !self.options.services.is_built_in(&spec.kind)
                {
                    let scope = Scope {
                        cancelled: inside.cancelled.clone(),
                        parts: inside.holds.0.clone(),
                        ..Scope::default()
                    };
                    let lease = AttemptLease {
                        attempt,
                        kind: spec.kind.clone(),
                        right,
                        final_deadline: deadline.final_deadline(),
                        _store: inside.store.clone(),
                    };
                    work = application::on_executor(executor.clone(), scope, lease, work);
                }
                together.push((attempt, Box::pin(in_process::run(inside, work, control))))
            }
            Execution::Command { process, options: task_options } => {
                let secrets =
                    match self.secrets.wanted(&task_options, &process.env, self.options.node.as_str()) {
                        Ok(secrets) => secrets,
                        Err(why) => return rejected(why),
                    };
                let mut context = context.map(|context| *context).unwrap_or_default();
                if let Err(why) = filter_variables(&mut context.variables) {
                    return rejected(why);
                }
                self.processes = true;
                let shims = Arc::clone(&self.shims);
                let params = process::ProcessParams {
                    token,
                    process: *process,
                    task_options,
                    secrets,
                    private_name: process::private_name(&mut self.names),
                    run_timeout_ms: spec.run_timeout_ms,
                    progress_timeout_ms: progress_timeout,
                    stop_grace,
                    tolerance_ms,
                    checkpoint,
                    context,
                    is_standalone,
                    reports: reports.clone(),
                };
                self.supervise("attempt supervision", attempt, process::run(shims, attempt, params, control));
            }
        }
        if let Some(outbox) = &self.outbox {
            let mut queue = outbox.queue();
            queue.started(attempt, Upload::new(is_standalone));
            queue.set_not_yet_codes(attempt, not_yet_codes);
        }
        self.live.insert(
            attempt,
            LiveAttempt {
                kind: spec.kind,
                end,
                deadline,
                denial: None,
                stop_grace,
                in_process,
                may_be_hook,
                reports,
                sent_reports: None,
                workspace,
            },
        );
        StartReply::Accepted
    }

    /// Handles a batch of in-process attempts after their first poll: each unfinished attempt gets its own task.
    pub(super) fn begun(&mut self, Begun { ended, open }: Begun) {
        for ended in ended {
            self.ended(ended);
        }
        for (attempt, run) in open {
            self.supervise(WORK, attempt, run);
        }
    }

    fn inventory(&self) -> Inventory {
        Inventory {
            node: self.options.node.clone(),
            incarnation: self.options.incarnation,
            ended_incarnations: self.ended_incarnations.clone(),
            capacity: self.capacity(),
            running: self.live.keys().copied().collect(),
            // The runner reports further outcomes later, and a leader can query them by ID.
            outcomes: self.ledger.to_report(REPORT_MAX),
        }
    }

    /// Replies with the state of the attempts. "Unknown" is reported only after it was recorded on disk, or after the write has
    /// failed or timed out.
    ///
    /// An attempt whose result or tail does not fit into the reply is listed as running. Its outcome follows in a report.
    fn presence(&mut self, token: FencingToken, attempts: Vec<AttemptId>, reply: Reply<Vec<Presence>>) {
        if let Err(rejection) = self.fence.admit(token, self.options.clock.now()) {
            let _ = reply.send(Err(rejection));
            return;
        }
        let (mut unknown, mut room) = (Vec::new(), REPORT_BYTES_MAX);
        let presences: Vec<Presence> = attempts
            .into_iter()
            .map(|attempt| {
                if self.live.contains_key(&attempt) {
                    Presence::Running
                } else if let Some(outcome) = self.ledger.get(attempt) {
                    let Some(left) = room.checked_sub(ledger::returned_bytes(outcome)) else {
                        return Presence::Running;
                    };
                    room = left;
                    Presence::Ended(outcome.clone())
                } else {
                    unknown.push(attempt);
                    Presence::Unknown
                }
            })
            .collect();
        let Some(write) = self.rejections.add(&unknown) else {
            let _ = reply.send(Ok(presences));
            return;
        };
        if self.rejection_writes >= REJECTION_WRITES_MAX {
            let busy = "too many pending updates to the list of rejected attempts: try again";
            let _ = reply.send(Err(RunnerError::Failed(busy.to_owned())));
            return;
        }
        self.rejection_writes += 1;
        self.spawn_job("rejection recording", async move {
            let mut writing = std::pin::pin!(blocking(write));
            let in_time = time::timeout(REJECTION_WRITE_TIMEOUT, &mut writing).await;
            // Reply in any case: the tasks should not wait for this disk. A later incarnation rejects all starts that were sent
            // to this one.
            let _ = reply.send(Ok(presences));
            let written = match in_time {
                Ok(written) => written,
                Err(_) => writing.await,
            };
            if let Err(error) = &written {
                tracing::warn!(%error, "cannot persist the list of rejected attempts; keeping it in memory");
            }
            Job::Rejected { attempts: written.map_or_else(|_| Vec::new(), |()| unknown) }
        });
    }

    fn output(&mut self, attempt: AttemptId, offset: u64, bytes_max: u32, reply: Reply<OutputChunk>) {
        let total = self.ledger.get(attempt).map(|outcome| outcome.output_bytes);
        if total.is_none() && !self.live.contains_key(&attempt) {
            let _ = reply.send(Err(RunnerError::NoSuchAttempt));
            return;
        }
        if let Some(bytes) = total.filter(|_| self.ledger.is_purged(attempt)) {
            // The output is kept only for the archive, and the ID may belong to another owner's task by now.
            let _ = reply.send(Err(RunnerError::OutputRemoved { bytes }));
            return;
        }
        let read = if bytes_max == 0 { Read::Paused } else { Read::Part };
        self.ledger.read(attempt, read, self.options.clock.wall().0);
        if self.reading >= READING_MAX {
            let _ = reply.send(Err(RunnerError::Failed(proto::message::TOO_MANY_READS.to_owned())));
            return;
        }
        self.reading += 1;
        let shims = Arc::clone(&self.shims);
        self.spawn_job("output read", async move {
            let read = blocking(move || {
                let dir = shims.store.attempt(attempt);
                // Read the outcome before the output: the attempt may have finished without the loop having handled it.
                let total =
                    total.or_else(|| Some(store::read::<Outcome>(&dir.join(store::EXIT)).ok()?.output_bytes));
                let (mut offset, bytes) = if dir.is_dir() {
                    capture::read(&dir, offset, bytes_max as usize)?
                } else if let Some(bytes) = total.filter(|total| *total > 0) {
                    return Ok(Err(RunnerError::OutputRemoved { bytes }));
                } else {
                    // Work inside the daemon has no directory, and an attempt that is being started has none yet.
                    (offset, Vec::new())
                };
                // Output that could not be written to the disk leaves a gap at the end.
                if let Some(total) = total.filter(|_| bytes.is_empty() && bytes_max > 0) {
                    offset = offset.max(total);
                }
                let end = offset + bytes.len() as u64;
                let complete = total.is_some_and(|total| end >= total);
                Ok(Ok(OutputChunk { offset, bytes, complete }))
            });
            let failed = |error| Err(RunnerError::Failed(format!("cannot read the output: {error}")));
            let chunk = read.await.unwrap_or_else(failed);
            let complete = chunk.as_ref().is_ok_and(|chunk| chunk.complete);
            let _ = reply.send(chunk);
            Job::OutputRead { attempt, complete }
        });
    }

    /// Records that a read of output has finished. `complete` is true if it has reached the end of the output.
    pub(super) fn output_read(&mut self, attempt: AttemptId, complete: bool) {
        self.reading = self.reading.saturating_sub(1);
        if complete {
            self.ledger.read(attempt, Read::Last, self.options.clock.wall().0);
        }
    }
}
