//! Reads the output of one attempt in chunks.

use std::io;
use std::time::Duration;

use axum::body::Bytes;
use clock::{Backoff, Jitter};
use proto::api::call;
use proto::runner::OutputChunk;
use proto::task::TaskView;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::super::{READ_WITHIN, tasks};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};

/// The size of a chunk in bytes, which bounds the memory of one reader.
const CHUNK_BYTES: u32 = 256 * 1024;
/// The maximum number of chunks that are searched for the start of the last lines.
const TAIL_CHUNKS_MAX: usize = 4;
/// Delays between requests for further output.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// The number of times that a read is repeated while the attempt's node is overloaded. The delays add up to about two seconds.
const OVERLOAD_RETRIES_MAX: u32 = 6;
/// The time without a successful read after which a reader aborts. Long enough for several failovers.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait for the remaining output of a finished attempt.
const REST_WITHIN: Duration = Duration::from_secs(5);
/// The longest wait for the rest of a handler's log. The leader reports it as missing after at most 10 s.
const LOG_WITHIN: Duration = Duration::from_secs(12);

/// The output of one attempt, and the position up to which it was read.
#[derive(Debug)]
pub(super) struct Reader {
    caller: Caller,
    /// The full task ID.
    id: String,
    attempt: u32,
    offset: u64,
    follow: bool,
    /// Canceled when the client has closed its side of the connection, or all of it.
    input_ended: CancellationToken,
    /// Whether the attempt's output exists. If not, the task is still waiting to start.
    begun: bool,
    complete: bool,
    polling: Backoff,
    failures: Failures,
    /// The time of the last output, or of the last check whether an idle attempt has finished.
    checked_at: Instant,
    /// Whether the attempt had finished at `checked_at`.
    has_ended: bool,
}

/// The classification of a failed read.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The output was not found, and the attempt has finished or will never start.
    Gone,
    /// The output was not found, and the attempt has not started yet.
    Waiting,
    /// Any other error, such as overload or a failover. More output may exist, so this must not complete the response.
    Other,
}

/// The action after a failed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Retry,
    Complete,
    Abort,
}

/// Timers for consecutive failed reads.
#[derive(Debug, Default)]
struct Failures {
    since: Option<Instant>,
    /// Start of the current series of [`Failure::Gone`].
    gone_since: Option<Instant>,
}

impl Failures {
    /// Records a read that failed at the time `at`. `begun` is true if an earlier read succeeded.
    fn record(&mut self, failure: Failure, begun: bool, at: Instant) -> Step {
        match failure {
            // The first such read may have preceded the attempt's completion, so it never completes the response.
            Failure::Gone => match self.gone_since {
                // The remaining output of an attempt whose node was lost may never arrive.
                Some(since) if !begun || at.duration_since(since) >= REST_WITHIN => return Step::Complete,
                Some(_) => {}
                None => self.gone_since = Some(at),
            },
            Failure::Waiting => *self = Self::default(),
            Failure::Other => self.gone_since = None,
        }
        if at.duration_since(*self.since.get_or_insert(at)) >= OUTAGE_TIMEOUT {
            Step::Abort
        } else {
            Step::Retry
        }
    }
}

impl Reader {
    /// Opens the output of an attempt. Attempt 0 selects the latest one; with `follow`, that is the future first attempt of a
    /// task that has not started.
    ///
    /// # Errors
    /// The task does not exist, the caller may not read its output, or a handler has sent no log.
    pub(super) async fn open(
        caller: Caller,
        id: String,
        attempt: u32,
        follow: bool,
        input_ended: CancellationToken,
    ) -> ApiResult<Self> {
        let task = tasks::task(&caller, id).await?;
        let attempt = if attempt == 0 { task.attempt_count.max(1) } else { attempt };
        let mut reader = Self {
            caller,
            id: task.id.to_string(),
            attempt,
            offset: 0,
            follow,
            input_ended,
            begun: false,
            complete: false,
            polling: BACKOFF,
            failures: Failures::default(),
            checked_at: Instant::now(),
            has_ended: false,
        };
        reader.has_ended = reader.is_over(&task);
        let record = task.attempts.iter().find(|record| record.number == attempt);
        let log_bytes = record.and_then(|record| record.output.as_ref()).map_or(0, |sizes| sizes.log_bytes);
        if let Some(last) = log_bytes.checked_sub(1) {
            reader.await_byte(last).await;
        }
        let needs_text = task.spec.rules().worker && log_bytes == 0 && (reader.has_ended || !follow);
        match reader.chunk(0, 1).await {
            // Workers of earlier editions send no logs, and clients rely on this status for their tasks.
            Ok(chunk) if needs_text && chunk.bytes.is_empty() => {
                return Err(Problem::not_found(format!(
                    "attempt {attempt} of task {id} has no log: its handler has logged nothing, or its \
                     worker sends no logs (that requires edition 0.7 and log capture); see its result or \
                     its last error with taskd task logs {id}",
                    id = task.id
                )));
            }
            Ok(_) => reader.begun = true,
            Err(problem) if follow && problem.kind == "not_found" && !reader.is_over(&task) => {}
            Err(problem) => return Err(problem),
        }
        Ok(reader)
    }

    /// Waits up to [`LOG_WITHIN`] for the byte at `offset`. The end of a handler's attempt can overtake the
    /// last part of its log.
    async fn await_byte(&self, offset: u64) {
        let deadline = Instant::now() + LOG_WITHIN;
        let mut backoff = BACKOFF;
        let is_pending = |chunk: OutputChunk| chunk.bytes.is_empty() && !chunk.complete;
        while self.chunk(offset, 1).await.is_ok_and(is_pending) && Instant::now() < deadline {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    pub(super) const fn attempt(&self) -> u32 {
        self.attempt
    }

    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// Seeks to `offset`, or to the start of the last `lines` lines if that is later.
    ///
    /// # Errors
    /// The output cannot be read.
    pub(super) async fn seek(&mut self, offset: u64, lines: Option<u32>) -> ApiResult<()> {
        self.offset = offset;
        if let Some(lines) = lines.filter(|_| self.begun) {
            self.offset = offset.max(self.last_lines(u64::from(lines)).await?);
        }
        Ok(())
    }

    /// Returns the offset at which the last `lines` lines start, but searches only the last [`TAIL_CHUNKS_MAX`] chunks.
    async fn last_lines(&self, lines: u64) -> ApiResult<u64> {
        let size = u64::from(CHUNK_BYTES);
        let first = self.chunk(0, 1).await?.offset;
        // The output's length is unknown, so find the last chunk by exponential search.
        let (mut last, mut step) = (first / size, 1);
        while self.stored((last + step) * size, 1).await?.is_some() {
            last += step;
            step *= 2;
        }
        while step > 1 {
            step /= 2;
            if self.stored((last + step) * size, 1).await?.is_some() {
                last += step;
            }
        }
        let (mut found, mut at_end) = (0, true);
        let mut begin = first;
        for number in (first / size..=last).rev().take(TAIL_CHUNKS_MAX) {
            for chunk in self.range(number * size, (number + 1) * size).await?.iter().rev() {
                begin = chunk.offset;
                for (at, byte) in chunk.bytes.iter().enumerate().rev() {
                    // The line break at the very end belongs to the last line.
                    found += u64::from(*byte == b'\n' && !at_end);
                    at_end = false;
                    if found >= lines {
                        return Ok(chunk.offset + at as u64 + 1);
                    }
                }
            }
        }
        Ok(begin)
    }

    /// Reads the output between two offsets. The archive can return it in several chunks, with gaps between them.
    async fn range(&self, mut offset: u64, end: u64) -> ApiResult<Vec<OutputChunk>> {
        let mut chunks = Vec::new();
        while offset < end {
            let bytes_max = u32::try_from(end - offset).unwrap_or(CHUNK_BYTES);
            let Some(mut chunk) = self.stored(offset, bytes_max).await? else { break };
            chunk.bytes.truncate(usize::try_from(end.saturating_sub(chunk.offset)).unwrap_or(usize::MAX));
            if chunk.bytes.is_empty() {
                break;
            }
            offset = if chunk.complete { end } else { chunk.offset + chunk.bytes.len() as u64 };
            chunks.push(chunk);
        }
        Ok(chunks)
    }

    /// Reads one chunk. Returns `None` if the output ends before `offset`, or if its rest is missing from the archive.
    async fn stored(&self, offset: u64, bytes_max: u32) -> ApiResult<Option<OutputChunk>> {
        match self.chunk(offset, bytes_max).await {
            Err(problem) if problem.kind == "not_found" => Ok(None),
            chunk => Ok(Some(chunk?).filter(|chunk| !chunk.bytes.is_empty())),
        }
    }

    /// Returns true if a finished attempt has had no new output for [`REST_WITHIN`]. The archived output of a lost node never
    /// becomes complete.
    async fn is_abandoned(&mut self) -> bool {
        if self.checked_at.elapsed() < REST_WITHIN {
            return false;
        }
        if self.has_ended {
            return true;
        }
        let task = tasks::task(&self.caller, self.id.clone()).await;
        (self.has_ended, self.checked_at) = (task.is_ok_and(|task| self.is_over(&task)), Instant::now());
        false
    }

    /// Returns the next chunk, or `None` when the output is complete or, without `follow`, exhausted. An error aborts the
    /// response, so that the client can detect the truncation.
    pub(super) async fn next(&mut self, ending: &CancellationToken) -> Option<io::Result<Bytes>> {
        let broken = |why: &str| Some(Err(io::Error::other(why.to_owned())));
        while !self.complete {
            let chunk = tokio::select! {
                biased;
                () = ending.cancelled() => return broken("the node is stopping"),
                chunk = self.chunk(self.offset, CHUNK_BYTES) => chunk,
            };
            match chunk {
                Ok(chunk) => {
                    (self.begun, self.complete, self.failures) = (true, chunk.complete, Failures::default());
                    self.offset = chunk.offset + chunk.bytes.len() as u64;
                    if !chunk.bytes.is_empty() {
                        self.polling.reset();
                        self.checked_at = Instant::now();
                        return Some(Ok(chunk.bytes.into()));
                    }
                    self.complete = self.complete || !self.follow || self.is_abandoned().await;
                }
                Err(problem) if problem.is_forbidden() || !(self.follow || problem.is_full()) => {
                    return broken(&problem.detail);
                }
                Err(problem) => {
                    let at = Instant::now();
                    let failure = if problem.kind == "not_found" {
                        match tasks::task(&self.caller, self.id.clone()).await {
                            Ok(task) if self.is_over(&task) => Failure::Gone,
                            Ok(_) if !self.begun => Failure::Waiting,
                            _ => Failure::Other,
                        }
                    } else {
                        Failure::Other
                    };
                    match self.failures.record(failure, self.begun, at) {
                        Step::Retry => {}
                        Step::Complete => self.complete = true,
                        Step::Abort => return broken(&problem.detail),
                    }
                }
            }
            if !self.complete {
                let closed = async {
                    self.input_ended.cancelled().await;
                    // The connection first sends the chunks that it has buffered.
                    tokio::task::yield_now().await;
                };
                tokio::select! {
                    // Only a write would show whether the client is still reading.
                    () = closed, if self.follow && !self.has_ended => return broken("the client has closed"),
                    () = ending.cancelled() => return broken("the node is stopping"),
                    () = tokio::time::sleep(self.polling.next_delay()) => {}
                }
            }
        }
        None
    }

    /// Returns true if the attempt has finished or will never start.
    fn is_over(&self, task: &TaskView) -> bool {
        match task.attempts.iter().find(|attempt| attempt.number == self.attempt) {
            Some(attempt) => attempt.end.is_some(),
            None => {
                proto::job::is_run(&task.spec) || task.state.is_final() || task.attempt_count >= self.attempt
            }
        }
    }

    /// Reads one chunk. Retries for a short time if the attempt's node is overloaded, which a burst of readers can cause.
    async fn chunk(&self, offset: u64, bytes_max: u32) -> ApiResult<OutputChunk> {
        let mut backoff = BACKOFF.jittered(Jitter::random());
        let mut retries = 0;
        loop {
            let (id, attempt) = (self.id.clone(), self.attempt);
            let chunk = self.caller.call(READ_WITHIN, call::output(id, attempt, offset, bytes_max));
            match chunk.await {
                Err(problem) if problem.is_full() && retries < OVERLOAD_RETRIES_MAX => retries += 1,
                chunk => return chunk,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::{Gone, Other, Waiting};
    use super::Step::{Abort, Complete, Retry};
    use super::*;

    /// Checks the step that follows each failure. Times are in seconds.
    fn check(begun: bool, reads: &[(u64, Failure, Step)]) {
        let (mut failures, start) = (Failures::default(), Instant::now());
        for &(seconds, failure, step) in reads {
            let at = start + Duration::from_secs(seconds);
            assert_eq!(failures.record(failure, begun, at), step, "after {seconds} s");
        }
    }

    #[test]
    fn other_errors_do_not_count_towards_completion() {
        check(
            true,
            &[
                (0, Other, Retry),
                (9, Other, Retry),
                (10, Gone, Retry),
                (14, Gone, Retry),
                (15, Gone, Complete),
            ],
        );
        check(true, &[(0, Gone, Retry), (1, Other, Retry), (9, Gone, Retry)]);
    }

    #[test]
    fn persistent_errors_abort_the_response() {
        for begun in [false, true] {
            check(begun, &[(0, Other, Retry), (60, Gone, Retry), (120, Other, Abort)]);
        }
    }

    #[test]
    fn a_waiting_attempt_has_no_time_limit_and_is_read_again_after_its_end() {
        check(
            false,
            &[(0, Waiting, Retry), (500, Waiting, Retry), (501, Gone, Retry), (502, Gone, Complete)],
        );
    }
}
