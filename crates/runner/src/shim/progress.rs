//! Progress reports of a task: lines over a pipe that its whole process tree inherits.
//!
//! It is a pipe rather than a socket because a shell can write to it (`echo … >&$TASKD_PROGRESS_FD`), and a descriptor rather
//! than a path because it needs no access to a directory and cannot be confused with another attempt's. Writes of up to 4096
//! bytes are not mixed with others. The shim always empties the pipe, so that no task blocks on it, and keeps only the newest
//! values.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use clock::Instant;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use proto::progress::{CHECKPOINT_BYTES_MAX, Checkpoint, Progress};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::wire::ShimReport;

/// Lower bound on the time between two reports to the daemon.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Upper bound on the length of a line, in bytes: a checkpoint with every byte escaped, and a message.
const LINE_BYTES_MAX: usize = 8 * CHECKPOINT_BYTES_MAX;
/// Size of the read buffer, in bytes.
const CHUNK_BYTES: usize = 16 * 1024;

/// Pipe over which a task reports its progress, with the newest report.
#[derive(Debug)]
pub(super) struct ProgressPipe {
    pipe: PipeReader,
    open: bool,
    lines: Lines,
    latest: ShimReport,
    /// True if there are reports that were not sent to the daemon.
    unsent: bool,
    send_at: Instant,
}

impl ProgressPipe {
    /// Opens the pipe, and returns it with its writing end.
    pub(super) fn open() -> io::Result<(Self, PipeWriter)> {
        let (pipe, writer) = io::pipe()?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let progress = Self {
            pipe,
            open: true,
            lines: Lines::default(),
            latest: ShimReport::default(),
            unsent: false,
            send_at: Instant::from_nanos(0),
        };
        Ok((progress, writer))
    }

    /// Returns the descriptor to poll for reading.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.open.then(|| self.pipe.as_fd())
    }

    /// Reads the task's reports from the pipe, at most `rounds` buffers. Returns true if they contained a complete line.
    pub(super) fn pump(&mut self, rounds: usize) -> bool {
        let before = self.latest.count;
        let mut buffer = [0; CHUNK_BYTES];
        for _ in 0..rounds {
            if !self.open {
                break;
            }
            match self.pipe.read(&mut buffer) {
                Ok(0) => {
                    self.open = false;
                    self.end();
                }
                Ok(count) => self.lines.take(&buffer[..count], |line| merge_line(&mut self.latest, line)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => self.open = false,
            }
        }
        self.unsent |= self.latest.count != before;
        self.latest.count != before
    }

    /// Processes the data after the last line break. Called when no writer is left.
    pub(super) fn end(&mut self) {
        if let Some(line) = self.lines.rest() {
            merge_line(&mut self.latest, &line);
        }
    }

    /// Sets the description of processes that this node is not permitted to kill, for the next report. Called repeatedly while
    /// such processes exist, because reports can be lost.
    pub(super) fn set_left(&mut self, left: Option<String>) {
        if left.is_some() || self.latest.left.is_some() {
            self.latest.left = left;
            // Receivers recognize new reports by their count.
            self.latest.count += 1;
            self.unsent = true;
        }
    }

    /// Returns the newest report.
    pub(super) fn latest(&self) -> &ShimReport {
        &self.latest
    }

    /// Returns the newest report if it must be sent to the daemon now: at most one per [`REPORT_INTERVAL`].
    pub(super) fn due(&mut self, now: Instant) -> Option<&ShimReport> {
        if !self.unsent || now < self.send_at {
            return None;
        }
        self.unsent = false;
        self.send_at = now + REPORT_INTERVAL;
        Some(&self.latest)
    }

    /// Returns the time at which the next report must be sent.
    pub(super) fn next(&self) -> Option<Instant> {
        self.unsent.then_some(self.send_at)
    }
}

/// Splits bytes into lines.
#[derive(Debug, Default)]
struct Lines {
    pending: Vec<u8>,
    /// True if the current line is too long; the rest of it is skipped.
    skipping: bool,
}

impl Lines {
    fn take(&mut self, bytes: &[u8], mut line: impl FnMut(&[u8])) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let whole = part.ends_with(b"\n");
            if !self.skipping {
                self.pending.extend_from_slice(part);
                if self.pending.len() > LINE_BYTES_MAX {
                    line(b"(progress report dropped: the line is too long)");
                    self.skipping = true;
                } else if whole {
                    line(&self.pending[..self.pending.len() - 1]);
                }
            }
            if whole || self.skipping {
                self.pending.clear();
            }
            self.skipping &= !whole;
        }
    }

    /// Returns the last line if only its line break is missing. A truncated line is dropped.
    fn rest(&mut self) -> Option<Vec<u8>> {
        let line = std::mem::take(&mut self.pending);
        let cut = line.trim_ascii_start().starts_with(b"{") && serde_json::from_slice::<Line>(&line).is_err();
        (!cut).then_some(line)
    }
}

#[derive(Debug, Deserialize)]
struct Line {
    #[serde(default, deserialize_with = "percent")]
    percent: Option<f64>,
    message: Option<String>,
    checkpoint: Option<Box<RawValue>>,
}

/// Deserializes a number, also in quotes. Any other value is ignored, and the rest of the line still counts.
fn percent<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    let given = Box::<RawValue>::deserialize(from)?;
    Ok(given
        .get()
        .trim_matches(|c: char| c == '"' || c == '%' || c.is_whitespace())
        .parse()
        .ok()
        .filter(|n: &f64| n.is_finite()))
}

/// Merges a line into the latest report: fields in the line replace the old ones. A line that is not a JSON object with these
/// fields becomes the message, so that the task's author sees it.
fn merge_line(latest: &mut ShimReport, line: &[u8]) {
    if line.iter().all(u8::is_ascii_whitespace) {
        return;
    }
    latest.count += 1;
    let Ok(Line { percent, message, checkpoint }) = serde_json::from_slice(line) else {
        let message = String::from_utf8_lossy(line);
        latest.progress = Progress::new(latest.progress.percent, Some(&message));
        return;
    };
    // Rounded down, so that 100 means done.
    let percent = percent.map(|percent| percent.clamp(0.0, 100.0) as u8).or(latest.progress.percent);
    let mut message = message.or_else(|| latest.progress.message.clone());
    match checkpoint.as_deref().map(text) {
        None => {}
        // The next attempt gets the checkpoint as an environment variable, which cannot contain a NUL character.
        Some(text) if text.contains('\0') => {
            message = Some("(checkpoint dropped: it contains a NUL character)".to_owned());
        }
        Some(text) => match Checkpoint::new(text.into_bytes()) {
            Ok(checkpoint) => latest.checkpoint = Some(checkpoint),
            Err(too_large) => message = Some(format!("({too_large})")),
        },
    }
    latest.progress = Progress::new(percent, message.as_deref());
}

/// Returns the value of a JSON string, and any other JSON value as it is written, so that long numbers are not changed.
fn text(checkpoint: &RawValue) -> String {
    serde_json::from_str(checkpoint.get()).unwrap_or_else(|_| checkpoint.get().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(text: &str) -> ShimReport {
        let (mut lines, mut latest) = (Lines::default(), ShimReport::default());
        for part in text.as_bytes().chunks(7) {
            lines.take(part, |line| merge_line(&mut latest, line));
        }
        lines.rest().into_iter().for_each(|line| merge_line(&mut latest, &line));
        latest
    }

    #[test]
    fn the_newest_of_each_counts() {
        let rows = [
            ("", 0, "", None),
            ("{\"percent\": 40.9, \"message\": \"a of b\"}\n", 1, "40 % a of b", None),
            ("{\"percent\": 40, \"message\": \"a\"}\n{\"percent\": 140}\n\n", 2, "100 % a", None),
            ("{\"percent\": -3}\n{\"checkpoint\": \"row 7\"}\n{\"percent\": 5", 2, "0 %", Some("row 7")),
            ("{\"checkpoint\": {\"row\": 7}}\nhalf way\n", 2, "half way", Some("{\"row\": 7}")),
            ("half way", 1, "half way", None),
            ("{\"percent\": \"40 %\", \"checkpoint\": 7}\n", 1, "40 %", Some("7")),
            ("{\"checkpoint\":\"part 7\"}", 1, "", Some("part 7")),
            ("{\"checkpoint\": 12345678901234567890123}", 1, "", Some("12345678901234567890123")),
            ("{\"checkpoint\": [1.0, 1e2]}\n", 1, "", Some("[1.0, 1e2]")),
            ("{\"checkpoint\": \"\"}\n", 1, "", Some("")),
            (
                "{\"checkpoint\": \"a\\u0000\"}\n",
                1,
                "(checkpoint dropped: it contains a NUL character)",
                None,
            ),
        ];
        for (text, count, progress, checkpoint) in rows {
            let latest = merged(text);
            assert_eq!((latest.count, latest.progress.to_string().as_str()), (count, progress), "{text:?}");
            assert_eq!(latest.checkpoint.as_ref().map(Checkpoint::as_bytes), checkpoint.map(str::as_bytes));
        }
    }

    #[test]
    fn what_is_too_large_is_said_and_forgotten() {
        let large = "x".repeat(CHECKPOINT_BYTES_MAX + 1);
        let latest = merged(&format!("{{\"checkpoint\": \"old\"}}\n{{\"checkpoint\": \"{large}\"}}\n"));
        assert_eq!(latest.checkpoint.map(Checkpoint::into_bytes), Some(b"old".to_vec()));
        assert!(latest.progress.message.unwrap().contains("maximum 4096"));
        let endless = format!("{}\n{{\"percent\": 7}}\n", "x".repeat(3 * LINE_BYTES_MAX));
        let latest = merged(&endless);
        assert_eq!((latest.count, latest.progress.percent), (2, Some(7)));
        assert!(latest.progress.message.unwrap().contains("too long"));
    }
}
