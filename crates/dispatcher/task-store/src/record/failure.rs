//! The error by which a failing task is grouped.

use proto::cause::{self, OUTPUT_LINE_BYTES_MAX, is_error};
use proto::message::without_item;
use proto::schedule::ScheduleSpec;
use proto::task::poll::is_not_yet;
use proto::task::{Attempt, AttemptEnd, ExecPayload, TaskState};
use serde::{Deserialize, Serialize};

use super::keys::digest;
use super::{EndCause, Returned, Task};

/// Maximum length of an error pattern, in bytes. A pattern fits into a trimmed record.
pub(super) const PATTERN_BYTES_MAX: usize = 256;

/// Length from which a word of hexadecimal letters is considered an ID.
const HEX_ID_BYTES_MIN: usize = 8;

/// Maximum length of an executable's name in the source of a group, in bytes.
const EXECUTABLE_BYTES_MAX: usize = 64;

/// The pattern of a task whose record has no error message.
const UNKNOWN: &str = "unknown error";

/// The line of output that explains a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutputLine {
    /// The number of the attempt that printed it, or zero in a run.
    attempt: u32,
    text: Box<str>,
    /// The first of the consecutive attempts that printed it.
    #[serde(default)]
    since: u32,
}

impl Task {
    /// Returns the line of output that explains the latest failure of a command or a run. It must not become
    /// part of a text for recipients that may not read output.
    pub fn output_line(&self) -> Option<&str> {
        let line = self.output_line.as_deref()?;
        (line.attempt == self.last_ended_number() && self.state() != TaskState::Succeeded)
            .then_some(&*line.text)
    }

    /// Replaces the line of output. `attempt` is zero for a run.
    pub fn set_output_line(&mut self, attempt: u32, line: Option<&str>) {
        let previous = self.output_line.take();
        self.output_line = line.map(|line| {
            let text: Box<str> = text::shorten(line, OUTPUT_LINE_BYTES_MAX).into();
            let repeated = previous.filter(|it| it.text == text && it.attempt >= attempt.saturating_sub(1));
            Box::new(OutputLine { attempt, text, since: repeated.map_or(attempt, |it| it.since) })
        });
    }

    /// Returns the number of the attempt whose outcome determines the group, or zero if there is none.
    pub(super) fn last_ended_number(&self) -> u32 {
        self.ended_attempts().next().map_or(0, |attempt| attempt.number)
    }

    /// Returns the digest of the task's failure group, or `None` if the task is neither being retried nor an unacknowledged
    /// failure.
    pub fn failure_group(&self) -> Option<u64> {
        let is_failing = match self.state() {
            TaskState::Retrying => true,
            TaskState::Queued | TaskState::Running => self.unsuccessful_attempts() > 0,
            // A failed step is retried and acknowledged through its run.
            state => state.is_failure() && self.acknowledged.is_none() && self.step_of().is_none(),
        };
        is_failing.then(|| {
            let (owner, pattern) = (self.spec.owner.as_deref().unwrap_or_default(), self.error_pattern());
            let source = self.source();
            let parts = [owner, &self.spec.kind, &pattern].into_iter().chain(source.as_deref());
            digest("taskd failure group", &Vec::from_iter(parts.map(str::as_bytes))) as u64
        })
    }

    /// Names the work that the task does, unless its kind does that. Every reader may see this text.
    pub(crate) fn source(&self) -> Option<String> {
        let step = self.step_of().and_then(|of| Some(format!("job {}, step {}", of.job.as_ref()?, of.step)));
        let job = || Some(format!("job {}", self.spec.rules().job.as_ref()?));
        let schedule = || Some(format!("schedule {}", self.spec.origin.as_ref()?.schedule));
        let command = || {
            // Only an archived record contains a larger payload, and it has to be in the same group as before.
            let inline = Some(&self.spec.payload).filter(|it| it.len() <= ScheduleSpec::PAYLOAD_BYTES_MAX)?;
            let payload: ExecPayload = serde_json::from_slice(inline).ok()?;
            let executable = payload.argv.first()?.rsplit('/').next()?;
            Some(format!("command {}", text::excerpt(executable, EXECUTABLE_BYTES_MAX)))
        };
        step.or_else(job).or_else(|| (self.spec.kind == "exec").then(|| schedule().or_else(command))?)
    }

    /// Returns the time of the first recorded failure since the submission or the last manual retry, in Unix milliseconds.
    pub(crate) fn first_failure_ms(&self) -> Option<u64> {
        self.ended_attempts().take(self.unsuccessful_attempts().max(1) as usize).last()?.ended_ms
    }

    /// Returns the time of the latest failure, in Unix milliseconds.
    pub(crate) fn last_failure_ms(&self) -> Option<u64> {
        self.ended_attempts().next()?.ended_ms
    }

    /// Returns the number of attempts that have used up a retry since the submission or the last manual retry.
    pub(crate) const fn unsuccessful_attempts(&self) -> u32 {
        self.failed.saturating_add(self.lost)
    }

    /// Returns the texts that describe the latest error, for a search. A successful task has none.
    pub fn error_texts(&self, with_output: bool) -> Vec<String> {
        if self.state() == TaskState::Succeeded {
            return Vec::new();
        }
        let end = self.ended_attempts().next().and_then(|attempt| attempt.end.as_ref());
        let end = end.map(|end| cause::of_attempt(&self.spec, self.state(), end));
        let line = self.output_line().filter(|_| with_output);
        let causes = self.note.as_deref().into_iter().chain(end.as_deref());
        let mut texts: Vec<_> = causes.map(|text| cause::with_output(text, line)).collect();
        if let Some(Returned::Error(error)) = self.returned.as_deref() {
            texts.push(error.message.clone());
        }
        texts
    }

    /// Returns what is still known of the [`error_texts`](Self::error_texts) at an earlier time, at which the
    /// task was already in its current failure group. An earlier attempt's output is known only if all later
    /// attempts have repeated it.
    pub fn error_texts_at(&self, at_ms: u64, with_output: bool) -> Vec<String> {
        let is_later = |attempt: &Attempt| attempt.ended_ms.is_some_and(|ms| ms > at_ms);
        if !self.ended_attempts().next().is_some_and(is_later) {
            return self.error_texts(with_output);
        }
        let cause = self.ended_attempts().find(|attempt| !is_later(attempt)).and_then(|attempt| {
            let is_repeated = self.output_line.as_deref().is_some_and(|line| line.since <= attempt.number);
            let line = self.output_line().filter(|_| with_output && is_repeated);
            let cause = cause::of_attempt(&self.spec, self.state(), attempt.end.as_ref()?);
            Some(cause::with_output(&cause, line))
        });
        cause.into_iter().chain(with_output.then(|| self.error_pattern())).collect()
    }

    /// Returns the first line of the latest error, with `#` in place of IDs and numbers.
    pub(crate) fn error_pattern(&self) -> String {
        let line = self.output_line().filter(|line| is_error(line)).map(pattern);
        let with_output = |error: &str| cause::with_output(error, line.as_deref());
        if let Some(note) = &self.note {
            return with_output(&pattern(&without_item(note)));
        }
        match self.ended_attempts().next().and_then(|attempt| attempt.end.as_ref()) {
            Some(AttemptEnd::Failed { message } | AttemptEnd::Refused { message }) => pattern(message),
            Some(AttemptEnd::Lost { reason }) => pattern(reason),
            Some(end) if self.state() == TaskState::TimedOut && is_not_yet(&self.spec, end) => {
                with_output(&pattern(&cause::of_attempt(&self.spec, self.state(), end)))
            }
            Some(end @ AttemptEnd::Exited { .. }) => with_output(&end.to_string()),
            // A signal or a timeout interrupts the output at an arbitrary line.
            Some(end) => end.to_string(),
            None => UNKNOWN.to_owned(),
        }
    }

    /// Returns the attempts that ran and finished without snoozing, newest first.
    fn ended_attempts(&self) -> impl Iterator<Item = &Attempt> {
        let counts = |end| !matches!(EndCause::of(end), Some(EndCause::NeverStarted | EndCause::Snoozed));
        self.attempts.iter().rev().filter(move |attempt| attempt.end.as_ref().is_some_and(counts))
    }
}

/// Returns the pattern of a message. The function is idempotent, so the pattern can replace the message in a trimmed record.
pub(super) fn pattern(message: &str) -> String {
    // Truncation can leave a last word that looks like an ID.
    mask(&mask(message))
}

fn mask(message: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | '.' | '@');
    let line = message.trim_start().lines().next().unwrap_or_default();
    let mut pattern = String::with_capacity(line.len());
    let mut previous = "";
    for piece in line.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        let is_type = pattern.is_empty() && matches!(separator, ":" | "") && is_type_name(word);
        let is_status = matches!(previous, "exit" | "signal") && word.parse::<u8>().is_ok();
        previous = word;
        pattern.push_str(if is_variable(word) && !is_type && !is_status { "#" } else { word });
        pattern.push_str(if separator.starts_with(char::is_control) { " " } else { separator });
    }
    let pattern = text::shorten(pattern.trim_end(), PATTERN_BYTES_MAX);
    if pattern.is_empty() { UNKNOWN.to_owned() } else { pattern }
}

/// Returns true for numbers, IDs, IP addresses and email addresses.
fn is_variable(word: &str) -> bool {
    word.bytes().any(|byte| byte.is_ascii_digit() || byte == b'@')
        || word.len() >= HEX_ID_BYTES_MIN && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns true for names such as `Http404` and `psycopg2.OperationalError`.
fn is_type_name(word: &str) -> bool {
    let name = word.rsplit('.').next().unwrap_or_default();
    name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.contains(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_omit_ids_and_numbers() {
        let rows = [
            ("Error: connect ECONNREFUSED 10.0.0.7:5432", "Error: connect ECONNREFUSED #:#"),
            ("Http404: no order 7c9e6679-abcd-40de-944b-e07fc1f90ae7.", "Http404: no order #"),
            ("psycopg2.Error: took 1.5s", "psycopg2.Error: took #"),
            ("order-17: commit deadbeef by ada@example.com", "#: commit # by #"),
            ("用户42不存在\tx\nsecond line", "用户#不存在 x"),
            ("step a failed for item 7: exit 23", "step a failed for item #: exit 23"),
            ("", UNKNOWN),
        ];
        for (message, expected) in rows {
            assert_eq!(pattern(message), expected);
        }
        assert_eq!(pattern(&format!("x{}", "€".repeat(100))).len(), PATTERN_BYTES_MAX);
    }

    #[test]
    fn errors_with_a_long_common_prefix_have_different_patterns() {
        let wrapped =
            |error: &str| pattern(&format!("sqlalchemy.exc.OperationalError: (psycopg.errors.{error})"));
        assert_ne!(wrapped("DiskFull"), wrapped("DeadlockDetected"));
    }

    #[test]
    fn a_truncated_message_keeps_its_pattern() {
        let message = |id: u64| format!("cannot charge order {id}: {}", "service unavailable ".repeat(40));
        for id in [1, 1_000, 1_000_000_000_000] {
            assert_eq!(pattern(&text::shorten(&message(id), 512)), pattern(&message(7)));
        }
    }
}
