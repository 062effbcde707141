//! Writes the output of one task: filtered for terminals, limited to its last lines, and labeled.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::time::Duration;

use client::Client;
use proto::AttemptId;
use proto::runner::OutputChunk;

use crate::failure::Failure;
use crate::output;
use crate::prefix::Prefix;
use crate::terminal::{Filter, Keep};

/// The interval at which a command that is blocked on stdout renews its hold on the task and its output.
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// The maximum size of the lines that `--tail` holds back, in bytes.
const TAIL_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The destination of one task's output.
#[derive(Debug)]
pub(crate) struct Printer {
    prefix: Prefix,
    filter: Option<Filter>,
    /// The last lines, until the output that already existed has been read.
    tail: Option<Tail>,
    logs_to_stderr: bool,
    is_log: bool,
    /// True if the last byte that was written is not a line feed.
    is_within_line: bool,
}

impl Printer {
    /// Creates a printer for stdout. With `tail`, only that many lines of the existing output are printed.
    pub(crate) fn new(prefix: Prefix, tail: Option<usize>) -> Self {
        Self {
            prefix,
            filter: Filter::for_stdout(),
            tail: tail.map(|lines_max| Tail { lines_max, line_feeds: 0, bytes: VecDeque::new() }),
            logs_to_stderr: false,
            is_log: false,
            is_within_line: false,
        }
    }

    /// Creates a printer that writes a handler's log to stderr, so that stdout contains only the result.
    pub(crate) fn with_logs_on_stderr() -> Self {
        Self { logs_to_stderr: true, ..Self::new(Prefix::default(), None) }
    }

    /// Declares that the output is a handler's log, which is plain text even in a pipe.
    pub(super) fn expect_log(&mut self) {
        self.is_log = true;
        self.filter = Some(Filter::new(Keep::Text));
    }

    /// Returns the text that precedes each line. It is empty if there is no label.
    pub(crate) fn label(&self) -> &str {
        self.prefix.text()
    }

    /// Prints a remark about the output to stderr.
    pub(crate) fn note(&self, text: &str) {
        let line_feed = if self.is_within_line && self.is_log { "\n" } else { "" };
        output::eprint_line(&format!("{line_feed}taskd: {}{}", self.label(), output::clean(text)));
    }

    /// Prints a chunk that was requested at `offset`, after reporting any gap before it.
    pub(super) async fn print(
        &mut self,
        client: &Client,
        attempt: AttemptId,
        offset: u64,
        chunk: &OutputChunk,
    ) -> Result<(), Failure> {
        if chunk.offset > offset {
            self.note_gap(client, attempt, chunk.offset - offset, chunk.bytes.is_empty()).await?;
        }
        let bytes = self.filter.as_mut().map_or_else(|| chunk.bytes.clone(), |it| it.apply(&chunk.bytes));
        let bytes = match self.tail.as_mut() {
            None => bytes,
            Some(tail) if !chunk.bytes.is_empty() => {
                tail.push(&bytes);
                return Ok(());
            }
            Some(_) => self.take_tail(),
        };
        let lines = self.prefix.apply(bytes);
        self.write(client, attempt, lines).await
    }

    /// Prints everything that is held back. A log always ends with a line feed, because the result follows.
    pub(super) async fn flush(&mut self, client: &Client, attempt: AttemptId) -> Result<(), Failure> {
        let tail = self.take_tail();
        let mut bytes = [self.prefix.apply(tail), self.prefix.flush()].concat();
        if self.is_log && bytes.last().map_or(self.is_within_line, |byte| *byte != b'\n') {
            bytes.push(b'\n');
        }
        bytes.extend(self.filter.as_mut().map(Filter::reset).unwrap_or_default());
        self.write(client, attempt, bytes).await
    }

    async fn note_gap(
        &mut self,
        client: &Client,
        attempt: AttemptId,
        bytes: u64,
        is_at_end: bool,
    ) -> Result<(), Failure> {
        let missing = output::bytes(bytes);
        if self.is_log {
            // The text before the gap must not join the text after it.
            if self.tail.is_none() {
                self.flush(client, attempt).await?;
            }
            self.note(&format!("{missing} of the log was discarded"));
        } else if is_at_end {
            output::eprint_line("");
            self.note(&format!("output truncated: the node could not write the last {missing} to disk"));
        } else {
            self.note(&format!("{missing} of older output was discarded"));
        }
        Ok(())
    }

    fn take_tail(&mut self) -> Vec<u8> {
        self.tail.take().map(|tail| tail.bytes.into()).unwrap_or_default()
    }

    /// Writes `bytes`. While the reader blocks the write, renews the holds that protect the task and its
    /// output from retention.
    async fn write(&mut self, client: &Client, attempt: AttemptId, bytes: Vec<u8>) -> Result<(), Failure> {
        let Some(last) = bytes.last() else { return Ok(()) };
        self.is_within_line = *last != b'\n';
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                // Errors are reported by the next read of output.
                let _ = client.output(&attempt.task.to_string(), attempt.number, 0, 0).await;
            }
        };
        let is_for_stderr = self.is_log && self.logs_to_stderr;
        let write = move || {
            if is_for_stderr {
                // As with any diagnostic, a closed stderr must not change the result or the exit code.
                let _ = io::stderr().write_all(&bytes);
                return Ok(());
            }
            output::raw(&bytes)
        };
        tokio::select! {
            written = lifecycle::spawn_blocking(write) => Ok(written.map_err(io::Error::other)??),
            never = renew => never,
        }
    }
}

/// The last lines of the output that has been read.
#[derive(Debug)]
struct Tail {
    lines_max: usize,
    line_feeds: usize,
    bytes: VecDeque<u8>,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.line_feeds += usize::from(*byte == b'\n');
            self.bytes.push_back(*byte);
        }
        let unfinished = usize::from(self.bytes.back().is_some_and(|byte| *byte != b'\n'));
        while self.line_feeds + unfinished > self.lines_max || self.bytes.len() > TAIL_BYTES_MAX {
            let Some(byte) = self.bytes.pop_front() else { break };
            self.line_feeds -= usize::from(byte == b'\n');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_counts_an_unfinished_line() {
        for (lines_max, input, expected) in [
            (2, "a\nbb\nc\n", "bb\nc\n"),
            (2, "a\nbb\nc", "bb\nc"),
            (9, "a\n\nb", "a\n\nb"),
            (1, "a\n\n", "\n"),
            (0, "a\nb", ""),
        ] {
            let mut tail = Tail { lines_max, line_feeds: 0, bytes: VecDeque::new() };
            input.as_bytes().chunks(3).for_each(|chunk| tail.push(chunk));
            assert_eq!(tail.bytes, expected.as_bytes(), "{lines_max} lines of {input:?}");
        }
    }
}
