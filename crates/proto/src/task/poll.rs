//! Polling: a command that checks a condition is repeated until it succeeds or a timeout expires.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{AttemptEnd, Rules, TaskSpec};

/// The default time between checks, in milliseconds.
const INTERVAL_MS_DEFAULT: u64 = 30_000;

/// The shortest time between checks, in milliseconds. Each check writes to the task log three times.
const INTERVAL_MS_MIN: u64 = 1_000;

/// The highest exit code that means "not yet" by default. Shells use the higher ones for a command that
/// cannot be executed or was killed, which waiting does not repair.
const DEFAULT_CODE_MAX: i32 = 125;

/// The options of a command that is repeated until its condition is met.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Poll {
    /// The time from the start of the first check to the start of the last one, in milliseconds. Required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The time from the end of a check to the start of the next one, in milliseconds. Defaults to 30 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// The exit codes that mean that the condition is not met yet. Defaults to 1 to 125.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exit_codes: Vec<i32>,
}

/// Returns the time between checks, in milliseconds.
pub fn interval_ms(poll: &Poll) -> u64 {
    poll.interval_ms.unwrap_or(INTERVAL_MS_DEFAULT)
}

/// Returns the exit codes with which a task reports that its condition is not met yet. There are none unless
/// the task polls.
pub fn not_yet_codes(spec: &TaskSpec) -> impl Iterator<Item = i32> {
    let rules = spec.rules();
    let codes = rules.poll.iter().flat_map(|poll| {
        let defaults = poll.exit_codes.is_empty().then_some(1..=DEFAULT_CODE_MAX);
        defaults.into_iter().flatten().chain(poll.exit_codes.iter().copied())
    });
    codes.filter(|code| !rules.permanent_exit_codes.contains(code))
}

/// Returns true if an attempt has reported that its task's condition is not met yet.
pub fn is_not_yet(spec: &TaskSpec, end: &AttemptEnd) -> bool {
    matches!(end, AttemptEnd::Exited { code } if not_yet_codes(spec).any(|it| it == *code))
}

/// Describes the timing of the checks, as in "every 5 min for up to 2 h".
pub fn timing(poll: &Poll) -> String {
    let interval = text::span(Duration::from_millis(interval_ms(poll)));
    format!("every {interval} for up to {}", timeout(poll))
}

/// Returns the timeout as text.
pub(crate) fn timeout(poll: &Poll) -> String {
    text::span(Duration::from_millis(poll.timeout_ms.unwrap_or(0)))
}

/// Returns the first rule that the polling options of a task violate.
pub(super) fn problem(spec: &TaskSpec) -> Option<&'static str> {
    let rules = spec.rules();
    let poll = rules.poll.as_deref()?;
    let problems = [
        (rules.job.is_some(), "cannot poll when running a job: set this in the job's steps"),
        (spec.kind != "exec" || rules.worker, "only a command can poll; a handler can snooze instead"),
        (poll.timeout_ms.is_none(), "poll_interval and poll_on require poll_timeout"),
        (
            poll.timeout_ms.is_some_and(|ms| !(1..=Rules::DELAY_MS_MAX).contains(&ms)),
            "poll_timeout is out of range: expected 1ms to 10 years",
        ),
        (
            !(INTERVAL_MS_MIN..=Rules::DELAY_MS_MAX).contains(&interval_ms(poll)),
            "poll_interval is out of range: expected 1s to 10 years",
        ),
        (poll.exit_codes.len() > Rules::CODES_MAX, "poll_on has too many exit codes (maximum 32)"),
        (
            poll.exit_codes.iter().any(|code| !(1..=255).contains(code)),
            "poll_on is out of range: expected exit codes from 1 to 255",
        ),
        (
            poll.exit_codes.iter().any(|code| rules.permanent_exit_codes.contains(code)),
            "an exit code cannot be in both poll_on and no_retry_on",
        ),
    ];
    problems.into_iter().find_map(|(applies, message)| applies.then_some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polling(change: impl FnOnce(&mut Poll)) -> TaskSpec {
        let mut poll = Poll { timeout_ms: Some(60_000), ..Poll::default() };
        change(&mut poll);
        let rules = Rules { poll: Some(Box::new(poll)), permanent_exit_codes: vec![3], ..Rules::default() };
        TaskSpec { rules: Some(Box::new(rules)), ..TaskSpec::new("exec", Vec::new()) }
    }

    #[test]
    fn only_ordinary_or_listed_exit_codes_mean_not_yet() {
        let codes = |spec: &TaskSpec| -> Vec<_> {
            let candidates = [0, 1, 3, 22, 125, 126, 127, 137, 255].into_iter();
            candidates.filter(|code| is_not_yet(spec, &AttemptEnd::Exited { code: *code })).collect()
        };
        assert_eq!(codes(&polling(|_| ())), [1, 22, 125]);
        assert_eq!(codes(&polling(|poll| poll.exit_codes = vec![22, 255])), [22, 255]);
        assert!(codes(&TaskSpec::new("exec", Vec::new())).is_empty());
        for end in [AttemptEnd::Signaled { signal: 9 }, AttemptEnd::TimedOut] {
            assert!(!is_not_yet(&polling(|poll| poll.exit_codes = vec![137]), &end));
        }
    }

    #[test]
    fn invalid_options_are_rejected() {
        assert_eq!(problem(&polling(|_| ())), None);
        for (spec, expected) in [
            (polling(|poll| poll.timeout_ms = None), "require poll_timeout"),
            (polling(|poll| poll.timeout_ms = Some(0)), "poll_timeout is out of range"),
            (polling(|poll| poll.interval_ms = Some(999)), "poll_interval is out of range"),
            (polling(|poll| poll.exit_codes = vec![0]), "from 1 to 255"),
            (polling(|poll| poll.exit_codes = vec![1; 33]), "too many"),
            (polling(|poll| poll.exit_codes = vec![3]), "both poll_on and no_retry_on"),
            (TaskSpec { kind: "sleep".to_owned(), ..polling(|_| ()) }, "only a command"),
        ] {
            assert!(problem(&spec).is_some_and(|message| message.contains(expected)), "{expected}");
        }
    }
}
