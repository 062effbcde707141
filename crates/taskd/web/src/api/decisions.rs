//! Converts the decisions in a worker's request. An invalid decision fails only its attempt, so it is passed on as an error.

use std::collections::BTreeMap;

use proto::gate::{for_message, gate};
use proto::task::TaskSpec;
use proto::worker::{TaskError, WorkerEnd};
use proto::workflow::{
    Cleanup, Continuation, DECISION_BYTES_MAX, Decision, NewStep, Registration, STEPS_MAX, Successor, Work,
    too_many_steps,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::parse;

/// Maximum length of the description of an invalid decision, in bytes.
const PROBLEM_BYTES_MAX: usize = 480;

#[derive(Deserialize)]
struct WireDecision<'a> {
    version: Option<u32>,
    #[serde(default)]
    values: BTreeMap<String, String>,
    #[serde(default, borrow)]
    cleanups: Vec<WireCleanup<'a>>,
    #[serde(default, borrow)]
    steps: Vec<WireStep<'a>>,
    #[serde(default)]
    discard_arguments: bool,
    wait: Option<WireWait>,
    outcome: Option<WireOutcome>,
    restart: Option<Successor>,
    #[serde(default)]
    history_missing: bool,
    #[serde(default)]
    published: BTreeMap<String, String>,
    seen: Option<u32>,
    cached: Option<String>,
}

#[derive(Deserialize)]
struct WireCleanup<'a> {
    name: String,
    #[serde(borrow)]
    task: &'a RawValue,
    #[serde(default)]
    on: CleanupCondition,
}

#[derive(Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CleanupCondition {
    #[default]
    Always,
    Failure,
}

#[derive(Deserialize)]
struct WireStep<'a> {
    name: String,
    #[serde(borrow)]
    task: Option<&'a RawValue>,
    sleep_ms: Option<u64>,
    #[serde(default)]
    signal: bool,
    topic: Option<String>,
    timeout_ms: Option<u64>,
    until_ms: Option<u64>,
    digest: Option<u32>,
}

#[derive(Deserialize)]
struct WireWait {
    any: Option<Vec<String>>,
    all: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct WireOutcome {
    result: Option<String>,
    error: Option<TaskError>,
    step: Option<String>,
    #[serde(default)]
    unhandled: Vec<String>,
}

/// Replaces the `decision` of each finished attempt with its parsed form, and discards any parsed form that the worker has sent.
pub(super) fn parse_all(ends: &mut [WorkerEnd]) {
    for end in ends {
        let parsed = end.decision.take().map(|json| parse_decision(&json.0));
        end.decided =
            parsed.map(|it| Box::new(it.map_err(|problem| text::excerpt(&problem, PROBLEM_BYTES_MAX))));
    }
}

fn parse_decision(json: &RawValue) -> Result<Decision, String> {
    let bytes = json.get().len();
    if bytes > DECISION_BYTES_MAX {
        return Err(format!(
            "it is too large ({bytes} bytes, maximum {DECISION_BYTES_MAX}): start fewer steps at once, or \
             upload their payloads as large values"
        ));
    }
    let WireDecision {
        version,
        values,
        mut cleanups,
        mut steps,
        discard_arguments,
        wait,
        mut outcome,
        mut restart,
        history_missing,
        published,
        seen,
        cached,
    } = serde_json::from_str(json.get()).map_err(|error| error.to_string())?;
    if history_missing {
        return Ok(Decision {
            seen,
            is_history_missing: true,
            ..Decision::new(Vec::new(), Continuation::All(Vec::new()))
        });
    }
    let unhandled =
        outcome.as_mut().map(|outcome| std::mem::take(&mut outcome.unhandled)).unwrap_or_default();
    let mut then = match (wait, outcome, &restart) {
        (Some(WireWait { any: Some(names), all: None }), None, None) => Continuation::Any(names),
        (Some(WireWait { any: None, all: Some(names) }), None, None) => Continuation::All(names),
        (None, Some(WireOutcome { error: Some(error), step, result: None, .. }), None) => {
            Continuation::Fail(error, step)
        }
        (None, Some(WireOutcome { error: None, result, .. }), None) => Continuation::Succeed(result),
        (None, None, Some(_)) => Continuation::All(Vec::new()),
        _ => {
            return Err(
                "expected exactly one of wait.any, wait.all, outcome.result, outcome.error and restart"
                    .to_owned(),
            );
        }
    };
    // The leader would fail the workflow too, but only after these tasks had occupied the memory of two nodes.
    if steps.len().max(cleanups.len()) > STEPS_MAX {
        let mut error = TaskError::default();
        error.message = too_many_steps();
        (then, restart) = (Continuation::Fail(error, None), None);
        cleanups.truncate(STEPS_MAX);
    }
    if restart.is_some() || matches!(then, Continuation::Succeed(_) | Continuation::Fail(..)) {
        steps.clear();
    }
    let cleanups = cleanups.into_iter().map(|WireCleanup { name, task, on }| {
        Ok(Cleanup { task: parse_task(&name, task)?, name, only_on_failure: on == CleanupCondition::Failure })
    });
    let registers = Registration { version, values, cleanups: cleanups.collect::<Result<_, String>>()? };
    let steps = steps.into_iter().map(parse_step).collect::<Result<_, _>>()?;
    Ok(Decision {
        registers,
        steps,
        discards_payloads: discard_arguments,
        then,
        restart,
        is_history_missing: false,
        published,
        unhandled,
        seen,
        cached,
    })
}

fn parse_step(
    WireStep { name, task, sleep_ms, signal, topic, timeout_ms, until_ms, digest }: WireStep<'_>,
) -> Result<NewStep, String> {
    if until_ms.is_some() && (task.is_some() || sleep_ms.or(timeout_ms).is_some()) {
        return Err(format!("step {name}: cannot combine until_ms with task, sleep_ms or timeout_ms"));
    }
    let mut work = match (task, sleep_ms, signal, topic) {
        (Some(task), None, false, None) => Work::Task(Box::new(parse_task(&name, task)?)),
        (None, Some(_), false, None) => Work::Gate(gate(None, sleep_ms)),
        (None, None, false, None) if until_ms.is_some() => Work::Gate(gate(None, None)),
        (None, None, true, None) => Work::Gate(gate(Some(name.clone()), timeout_ms)),
        (None, None, false, Some(topic)) => Work::Gate(for_message(topic, timeout_ms)),
        _ => {
            return Err(format!(
                "step {name}: expected exactly one of task, sleep_ms, signal and topic, or only until_ms"
            ));
        }
    };
    if let Work::Gate(gate) = &mut work {
        gate.until_ms = until_ms;
    }
    Ok(NewStep { name, work, digest })
}

fn parse_task(name: &str, json: &RawValue) -> Result<TaskSpec, String> {
    parse::step(json).map_err(|problem| format!("step {name}: {}", problem.detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<Work, String> {
        let json = format!(r#"{{"name": "a", {fields}}}"#);
        parse_step(serde_json::from_str(&json).map_err(|error| error.to_string())?).map(|step| step.work)
    }

    #[test]
    fn until_ms_is_a_sleep_or_a_timeout() {
        let rows = [
            (r#""until_ms": 7"#, gate(None, None)),
            (r#""until_ms": 7, "signal": true"#, gate(Some("a".to_owned()), None)),
            (r#""until_ms": 7, "topic": "t""#, for_message("t".to_owned(), None)),
        ];
        for (fields, mut expected) in rows {
            expected.until_ms = Some(7);
            assert_eq!(parse(fields), Ok(Work::Gate(expected)), "{fields}");
        }
    }

    #[test]
    fn until_ms_excludes_durations_and_tasks() {
        for other in [r#""sleep_ms": 1"#, r#""signal": true, "timeout_ms": 1"#, r#""task": {"kind": "k"}"#] {
            let error = parse(&format!(r#""until_ms": 7, {other}"#)).unwrap_err();
            assert!(error.contains("cannot combine until_ms"), "{error}");
        }
        assert!(parse(r#""timeout_ms": 7"#).unwrap_err().contains("expected exactly one of"));
    }
}
