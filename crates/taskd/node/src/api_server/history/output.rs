//! Output that the attempt's node no longer serves, and logs of handlers that the leader does not have.

use std::time::Duration;

use archive::OutputSource;
use proto::api::{ApiError, ApiErrorKind};
use proto::runner::OutputChunk;
use proto::task::{Attempt, AttemptEnd, TaskView};
use proto::{AttemptId, job};

use super::{CORRUPT_FILES, History, LOOKUP_TIMEOUT, details_timeout, has_corrupt_files, timed};

/// The time after which the archive is read although the node may still respond. A dead machine takes seconds to time out.
const NODE_DELAY: Duration = Duration::from_millis(500);

/// The age below which a running attempt is not looked up, in milliseconds. Clients that follow output request it before the
/// attempt has started.
const STARTING_MS: u64 = 2_000;

/// The maximum size of a chunk, in bytes.
const CHUNK_BYTES_MAX: u32 = 1024 * 1024;

/// The built-in kinds that write no output, so that the archive has no record of it.
const SILENT_KINDS: [&str; 2] = ["noop", "sleep"];

/// A request for output. Attempt 0 is the latest one.
#[derive(Clone, Copy, Debug)]
struct Range {
    attempt: u32,
    offset: u64,
    bytes_max: u32,
}

impl History {
    pub(in crate::api_server) async fn output(
        self,
        id: String,
        attempt: u32,
        offset: u64,
        bytes_max: u32,
    ) -> Result<OutputChunk, ApiError> {
        let mut from_node = Box::pin(self.live.output(id.clone(), attempt, offset, bytes_max));
        let Some(archive) = &self.archive else { return from_node.await };
        let range = Range { attempt, offset, bytes_max: bytes_max.min(CHUNK_BYTES_MAX) };
        let instead = Box::pin(async {
            tokio::time::sleep(NODE_DELAY).await;
            let chunk = self.of_retained(archive, &id, range).await;
            // A node that is only slow may have more than the archive.
            chunk.filter(|chunk| chunk.offset == offset && (chunk.complete || !chunk.bytes.is_empty()))
        });
        let live = tokio::select! {
            biased;
            live = &mut from_node => live,
            Some(chunk) = instead => return Ok(chunk),
        };
        match live {
            Ok(chunk) if chunk.offset > offset && bytes_max > 0 => {
                let dropped = Box::pin(self.of_retained(archive, &id, range));
                let dropped = tokio::time::timeout(details_timeout(archive), dropped).await.ok().flatten();
                Ok(dropped.filter(|it| it.offset < chunk.offset && !it.bytes.is_empty()).unwrap_or(chunk))
            }
            Ok(chunk) if chunk.bytes.is_empty() && !chunk.complete && bytes_max > 0 => {
                let archived = Box::pin(self.of_awaited(archive, &id, range));
                let archived = tokio::time::timeout(details_timeout(archive), archived).await.ok().flatten();
                Ok(archived.filter(|it| it.offset == offset && !it.bytes.is_empty()).unwrap_or(chunk))
            }
            Err(missing) if missing.kind == ApiErrorKind::NotFound => {
                Box::pin(self.of_missing(archive, id, range, missing)).await
            }
            live => live,
        }
    }

    /// Reads output that the attempt's node may still have. Only the recorded size proves that the archive has all of it.
    async fn of_retained(&self, archive: &archive::Handle, id: &str, range: Range) -> Option<OutputChunk> {
        let task = self.live.show(id.to_owned()).await.ok()?;
        let attempt = attempt_of(&task, range.attempt).ok()?;
        let chunk = self.read(archive, &task, attempt, range).await.ok()??;
        Some(OutputChunk { complete: chunk.complete && recorded_bytes(attempt).is_some(), ..chunk })
    }

    /// Reads the log of an ended attempt, which a new leader awaits from the worker although an earlier
    /// leader may have archived it.
    async fn of_awaited(&self, archive: &archive::Handle, id: &str, range: Range) -> Option<OutputChunk> {
        let task = match id.parse() {
            Ok(id) => self.current(id).await.ok()??,
            Err(_) => self.live.show(id.to_owned()).await.ok()?,
        };
        let attempt = attempt_of(&task, range.attempt).ok().filter(|attempt| attempt.output.is_some())?;
        self.read(archive, &task, attempt, range).await.ok()?
    }

    /// Reads output after the dispatcher has failed with `missing`. That error is kept if the archive has nothing to add.
    async fn of_missing(
        &self,
        archive: &archive::Handle,
        id: String,
        range: Range,
        missing: ApiError,
    ) -> Result<OutputChunk, ApiError> {
        let task = match self.live.show(id.clone()).await {
            Ok(task) => task,
            Err(error) => self.find(id, error).await?.task,
        };
        let attempt = match attempt_of(&task, range.attempt) {
            Ok(attempt) => attempt,
            Err(message) if task.archived => return Err(ApiError::new(ApiErrorKind::NotFound, message)),
            Err(_) => return Err(missing),
        };
        let is_on_worker = task.spec.rules().worker;
        let message = match self.read(archive, &task, attempt, range).await {
            Ok(Some(chunk)) => return Ok(chunk),
            // The worker of an attempt without a recorded size was lost, or has sent no log.
            Ok(None) if is_on_worker && attempt.end.is_some() && attempt.output.is_none() => {
                return Ok(OutputChunk { offset: range.offset, bytes: Vec::new(), complete: true });
            }
            Ok(None) if task.archived && has_corrupt_files(archive) => format!(
                "task {} is archived, but the output of attempt {} is missing or incomplete; {CORRUPT_FILES}",
                task.id, attempt.number
            ),
            Ok(None) if is_on_worker && attempt.end.is_some() => format!(
                "the log of attempt {} of task {} is missing or incomplete: it has not reached the archive \
                 (see taskd archive status), its leader failed before the upload (see \
                 archive.flush_interval), or it was deleted (see archive.retention_*)",
                attempt.number, task.id
            ),
            Ok(None) if task.archived => format!(
                "task {} is archived, but the output of attempt {} is missing or incomplete: node {} has \
                 not uploaded it (see archive.flush_interval), or it was deleted (see archive.retention_*)",
                task.id, attempt.number, attempt.node
            ),
            Ok(None) => return Err(missing),
            Err(error) if task.archived => return Err(error),
            Err(error) if is_on_worker || attempt.started_ms.is_some() => {
                return Err(ApiError::new(error.kind, format!("{missing}; {error}")));
            }
            Err(error) => format!("{missing}; {error}"),
        };
        Err(ApiError::new(ApiErrorKind::NotFound, message))
    }

    async fn read(
        &self,
        archive: &archive::Handle,
        task: &TaskView,
        attempt: &Attempt,
        Range { offset, bytes_max, .. }: Range,
    ) -> Result<Option<OutputChunk>, ApiError> {
        let is_silent = attempt.end.is_some() && SILENT_KINDS.contains(&task.spec.kind.as_str());
        let never_ran =
            attempt.started_ms.is_none() && matches!(attempt.end, Some(AttemptEnd::Failed { .. }));
        let source = if task.spec.rules().worker { OutputSource::Workers } else { OutputSource::Runner };
        if source == OutputSource::Runner && (is_silent || never_ran && task.archived)
            || recorded_bytes(attempt).is_some_and(|bytes| bytes <= offset)
        {
            return Ok(Some(OutputChunk { offset, bytes: Vec::new(), complete: true }));
        }
        if attempt.end.is_none() && self.now_ms.saturating_sub(attempt.assigned_ms) < STARTING_MS {
            return Ok(None);
        }
        let id = AttemptId { task: task.id, number: attempt.number };
        let chunk =
            timed(LOOKUP_TIMEOUT, archive.output(id, attempt.clone(), source, offset, bytes_max as usize));
        Ok(chunk.await?.and_then(|chunk| check_end(chunk, attempt, bytes_max)))
    }
}

/// Returns the final size of a command's output or of a handler's log, if the attempt's end has reported it.
fn recorded_bytes(attempt: &Attempt) -> Option<u64> {
    let of_command = attempt.usage.as_ref().map(|usage| usage.output_bytes);
    of_command.or(attempt.output.as_ref().map(|sizes| sizes.log_bytes))
}

/// Marks a chunk as incomplete if the upload is shorter than the recorded output. Returns `None` if such a chunk is empty
/// although bytes were requested.
fn check_end(chunk: OutputChunk, attempt: &Attempt, bytes_max: u32) -> Option<OutputChunk> {
    let end = chunk.offset.saturating_add(chunk.bytes.len() as u64);
    if recorded_bytes(attempt).is_none_or(|bytes| bytes <= end) {
        return Some(chunk);
    }
    (bytes_max == 0 || !chunk.bytes.is_empty()).then_some(OutputChunk { complete: false, ..chunk })
}

/// Returns the record of an attempt, or the reason why it has no output.
fn attempt_of(task: &TaskView, number: u32) -> Result<&Attempt, String> {
    let (id, latest) = (task.id, task.attempt_count);
    if job::is_run(&task.spec) {
        return Err(format!(
            "task {id} is a run, whose steps have their own output; see taskd job status {id}"
        ));
    }
    if latest == 0 {
        return Err(format!("task {id} never started, so it has no output; see taskd task why {id}"));
    }
    let number = if number == 0 { latest } else { number };
    let attempt = task.attempts.iter().find(|attempt| attempt.number == number);
    attempt
        .ok_or_else(|| format!("task {id} has no record of attempt {number}; the latest attempt is {latest}"))
}
