//! Assembles the starts of attempts from the engine and from the context that the controllers provide.

use placement::Batch;
use proto::NodeId;
use proto::api::ApiError;
use proto::runner::{Start, StartContext};
use proto::worker::{SyncRequest, SyncResponse};
use task_engine::{InStart, Incomplete, LogState, Now, WorkerSync};
use task_store::Task;

use super::{Core, outboxes};

/// Maximum number of attempts in one start request to a runner.
const BATCH_MAX: usize = 64;

/// Number of payload bytes from which no further attempt is added to a call. It is well below the size limit of a message.
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Size of a response from which no further start is added, in bytes. With one more start, it still fits into a frame.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Size of a response up to which the history of a further start is added, in bytes. The frame also has to
/// take the start's inputs of up to 3 MiB, and its payload.
const WITH_HISTORY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Once the outcomes in a worker's request have this many dependents, further outcomes with dependents wait
/// for the next request.
const CONSUMERS_MAX: usize = 20_000;

impl Core {
    /// Returns the batches of attempts that can be sent to runners now.
    pub(crate) fn next_batches(&mut self, now: Now) -> Vec<Batch> {
        // The responses to these batches wake the loop for the remaining nodes.
        let mut slice = self.engine.settings().time_slices.start(usize::MAX);
        let mut batches = Vec::new();
        let mut nodes = Vec::from_iter(self.engine.take_outboxes());
        let served = self.next_runner.take().map_or(0, |next| nodes.partition_point(|node| *node < next));
        nodes.rotate_left(served);
        for node in nodes {
            if slice.is_over() && self.next_runner.is_none() {
                self.next_runner = Some(node.clone());
            }
            while !slice.is_over()
                && let Some(batch) = self.next_batch(now, &node)
            {
                batches.push(batch);
                slice.spend(1);
            }
            self.engine.recheck_outbox(&node);
        }
        batches
    }

    fn next_batch(&mut self, now: Now, node: &NodeId) -> Option<Batch> {
        let (mut starts, mut bytes) = (Vec::new(), 0);
        while starts.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(attempt) = self.engine.next_start(now, node)
            && let Some(task) = self.db().get(attempt.task)
        {
            let (checkpoint, context) = (task.checkpoint.as_deref().cloned(), self.start_context(task));
            // Separately stored payloads count, because they are read into the call.
            bytes += task.body.as_ref().map_or(task.spec.payload.len(), |body| body.bytes() as usize);
            bytes += checkpoint.as_ref().map_or(0, |it| it.as_bytes().len());
            bytes += context.as_deref().map_or(0, context_bytes);
            let mut spec = task.spec.clone();
            spec.run_timeout_ms = task.attempt_timeout_ms();
            starts.push((Start { attempt, spec, checkpoint, context }, task.body.clone()));
        }
        if starts.is_empty() { None } else { self.engine.begin_call(now, node, starts) }
    }

    /// Returns the context of a command. Returns `None` if it would be empty, as for most tasks.
    pub(super) fn start_context(&self, task: &Task) -> Option<Box<StartContext>> {
        if task.spec.kind != task_spec::EXEC {
            return None;
        }
        let context = StartContext {
            wants_tail: self.notices.wants_output(&self.engine, task),
            ..self.runs.command_context(&self.engine, task)
        };
        (context != StartContext::default()).then(|| Box::new(context))
    }

    /// See [`Engine::begin_sync`](task_engine::Engine::begin_sync).
    pub(crate) fn begin_sync(
        &mut self,
        now: Now,
        mut sync: WorkerSync,
        log: LogState,
    ) -> Result<(), ApiError> {
        if log == LogState::Writable {
            self.runs.review_decisions(&mut self.engine.control(), &mut sync);
            self.runs.request_uploads(&self.engine, &mut sync);
        }
        let relay = sync.request.relay.is_some().then(|| sync.id.name.clone());
        let new_reader = relay.filter(|name| !outboxes::can_read(&self.engine, name));
        self.engine.begin_sync(now, sync, log)?;
        // The relay may fail before the next periodic review.
        if new_reader.is_some_and(|name| outboxes::can_read(&self.engine, &name)) {
            self.outboxes.review(&mut self.engine.control(), now);
        }
        Ok(())
    }

    /// Limits the work of a request, because an outcome updates each task that receives it. The other
    /// attempts count as running, and the worker repeats their unacknowledged outcomes.
    pub(crate) fn defer_costly_ends(&self, request: &mut SyncRequest) {
        if request.leaving {
            return;
        }
        let mut consumers = 0;
        let deferred = request.ends.extract_if(.., |end| {
            if consumers >= CONSUMERS_MAX {
                return self.db().is_input(end.attempt.task);
            }
            consumers += self.db().count_consumers(end.attempt.task);
            false
        });
        let holding = request.holding.len();
        request.holding.extend(deferred.map(|end| end.attempt));
        if request.holding.len() > holding {
            request.wait_ms = 0;
        }
    }

    /// Closes a worker's open request and returns the response. Unless the response only renews the lease, the caller sends it
    /// after the commit.
    pub(crate) fn finish_sync(
        &mut self,
        now: Now,
        name: &NodeId,
        log: LogState,
    ) -> Option<Incomplete<SyncResponse, InStart>> {
        let (response, attempts) = self.engine.begin_response(now, name, log)?;
        let (mut sync, mut bytes) = (Incomplete { response, bodies: Vec::new() }, 0);
        for attempt in attempts {
            let Some(task) = self.engine.db().get(attempt.task).filter(|_| bytes < RESPONSE_BYTES_MAX) else {
                break;
            };
            let inputs = self.runs.worker_step_inputs(&self.engine, task);
            let replay = self.runs.replay(&self.engine, task).transpose();
            if matches!(replay, Ok(Some((_, history))) if bytes + history > WITH_HISTORY_BYTES_MAX)
                && bytes > 0
            {
                break;
            }
            let replay = replay.map_err(|limit| self.engine.fail_unsendable(now, attempt, limit.to_string()));
            let added = replay.ok().and_then(|replay| {
                let start_bytes = self.engine.add_start(now, attempt, inputs, &mut sync)?;
                let (replay, replay_bytes) = replay.unzip();
                sync.response.starts.last_mut()?.workflow = replay.map(Box::new);
                Some(start_bytes + replay_bytes.unwrap_or(0))
            });
            // Finding that the inputs are too large costs as much as building a full response.
            bytes += added.unwrap_or(RESPONSE_BYTES_MAX);
        }
        Some(sync)
    }
}

fn context_bytes(context: &StartContext) -> usize {
    let texts: usize = context.variables.values().chain(&context.inputs).map(String::len).sum();
    texts + context.webhook_body.as_ref().map_or(0, Vec::len)
}
