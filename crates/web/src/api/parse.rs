//! Converts the JSON of tasks and schedules, in time and memory linear in its size.

use client::draw_id;
use proto::api::{ApiError, ApiErrorKind, Submission};
use proto::schedule::ScheduleSpec;
use proto::task::{Ability, ExecPayload, TaskSpec, secret};
use proto::{BATCH_BYTES_MAX, BATCH_TASKS_MAX, TaskId};
use serde_json::value::RawValue;

use crate::problem::{Answer, Problem};
use crate::read::{Fields, compact, field_names, fields, items, read, read_fields};

/// Upper bound on the abilities that a command can need. The leader derives the list from the payload, whatever a client sends.
const ABILITIES_MAX: usize = Ability::ALL.len() + secret::COUNT_MAX;

/// A task within the limits, or the reason why it is rejected. A rejected task is dropped immediately, so the limits also bound
/// the memory of a request.
pub(crate) type Checked = Result<Submission, ApiError>;

/// Upper bound on the JSON of a task that is passed on to the leader without a check of its limits, in bytes.
const UNCHECKED_BYTES_MAX: usize = 1 << 10;

/// The body of `POST /v1/tasks`.
#[derive(Debug)]
pub(crate) enum Tasks {
    One(Box<Checked>),
    Several(Vec<Checked>),
}

/// Reads one task, or several: `{"tasks": […]}`. `key` is the request's idempotency key.
pub(crate) fn tasks(json: &RawValue, key: Option<String>) -> Answer<Tasks> {
    let mut outer = fields(json)?;
    let Some(list) = outer.remove("tasks") else {
        return Ok(Tasks::One(Box::new(checked(submission(outer, None, key)?, json))));
    };
    if let Some(other) = outer.keys().next() {
        return Err(Problem::invalid(format!("{other:?} is beside \"tasks\": write it into each of them")));
    }
    let list = items(list).map_err(|problem| problem.within("tasks"))?;
    if list.len() > BATCH_TASKS_MAX {
        return Err(Problem::invalid(format!(
            "these are {} tasks, and a request may have {BATCH_TASKS_MAX}: send several requests",
            list.len()
        )));
    }
    let (mut tasks, mut bytes) = (Vec::with_capacity(list.len()), 0);
    for (index, json) in list.into_iter().enumerate() {
        let key = key.as_ref().map(|key| format!("{key}/{}", index + 1));
        let task = fields(json).and_then(|fields| submission(fields, None, key));
        let task = task.map_err(|problem| problem.within(&format!("tasks[{index}]")))?;
        bytes += task.spec.payload.len();
        tasks.push(checked(task, json));
    }
    if bytes > BATCH_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "the payloads have {bytes} bytes, and those of a request may have {BATCH_BYTES_MAX}: send several requests"
        )));
    }
    Ok(Tasks::Several(tasks))
}

/// Reads one task. Its id and its idempotency key may be in the JSON, or come from the request.
pub(crate) fn task(json: &RawValue, id: Option<TaskId>, key: Option<String>) -> Answer<Checked> {
    submission(fields(json)?, id, key).map(|task| checked(task, json))
}

/// Reads a schedule, whose task has the same forms as a submitted one.
pub(crate) fn schedule(json: &RawValue) -> Answer<ScheduleSpec> {
    let mut outer = fields(json)?;
    let task =
        outer.get_mut("task").map(|task| spec(fields(std::mem::replace(task, literal(r#"{"kind":""}"#)))?));
    let task = task.transpose().map_err(|problem| problem.within("task"))?;
    let schedule: ScheduleSpec = read_fields(outer)?;
    Ok(ScheduleSpec { task: task.unwrap_or(schedule.task), ..schedule })
}

/// Rejects a large task that exceeds a limit, which frees its memory early. A small one is left to the leader, so that its rejection
/// is counted and audited.
fn checked(task: Submission, json: &RawValue) -> Checked {
    if json.get().len() > UNCHECKED_BYTES_MAX {
        task.spec.check().map_err(|error| ApiError::new(ApiErrorKind::Invalid, error.to_string()))?;
    }
    Ok(task)
}

fn submission(mut fields: Fields<'_>, id: Option<TaskId>, key: Option<String>) -> Answer<Submission> {
    let own: Option<TaskId> =
        fields.remove("id").map(read).transpose().map_err(|problem| problem.within("id"))?;
    if id.is_some() && own.is_some() && id != own {
        return Err(Problem::invalid("the id in the body is not that of the URL: leave it out"));
    }
    let mut spec = spec(fields)?;
    if key.is_some() && spec.idempotency_key.is_some() && key != spec.idempotency_key {
        return Err(Problem::invalid(
            "idempotency_key is not the header's Idempotency-Key: leave one of them out",
        ));
    }
    spec.idempotency_key = spec.idempotency_key.or(key);
    Ok(Submission { id: id.or(own).unwrap_or_else(draw_id), spec })
}

/// Reads the description of a task. In the short form of a command, the fields of the payload are among those of the task.
fn spec(fields: Fields<'_>) -> Answer<TaskSpec> {
    let names = field_names::<ExecPayload>();
    let (command, mut task): (Fields<'_>, Fields<'_>) =
        fields.into_iter().partition(|(name, _)| names.contains(&name.as_str()));
    let given = task.remove("payload");
    let payload = if let Some(name) = command.keys().next() {
        if given.is_some() {
            return Err(Problem::invalid(format!(
                "{name:?} belongs into the payload: leave one of them out"
            )));
        }
        let kind = *task.entry("kind".to_owned()).or_insert_with(|| literal(r#""exec""#));
        if !read::<String>(kind).is_ok_and(|kind| kind == "exec") {
            return Err(Problem::invalid(format!(
                "{name:?} is for a command, and kind {kind} has a \"payload\""
            )));
        }
        // Read here, where a mistake still has a name.
        let command: ExecPayload = read_fields(command)?;
        serde_json::to_vec(&command).unwrap_or_default()
    } else if task.contains_key("kind") {
        given.map_or(Ok(Vec::new()), payload).map_err(|problem| problem.within("payload"))?
    } else {
        let detail =
            "there is no command: write {\"argv\": [\"uname\", \"-a\"]}, or a \"kind\" with its \"payload\"";
        return Err(Problem::invalid(detail));
    };
    let mut spec = TaskSpec { payload, ..read_fields(task)? };
    if let Some(placing) = spec.rules.as_mut().and_then(|rules| rules.placing.as_mut()) {
        placing.abilities.truncate(ABILITIES_MAX);
        placing.abilities.shrink_to_fit();
    }
    Ok(spec)
}

/// Reads a payload: a JSON object, which is passed on as text, a string, or a list of bytes.
fn payload(json: &RawValue) -> Answer<Vec<u8>> {
    match json.get().as_bytes().first() {
        Some(b'{') => compact(json),
        Some(b'[') => {
            // Checked first, because the parser's error would quote a string of any length.
            let bytes = (!json.get().contains('"')).then(|| serde_json::from_str(json.get()).ok()).flatten();
            bytes.ok_or_else(|| {
                Problem::invalid("a list has to consist of bytes, 0 to 255: put other JSON into an object")
            })
        }
        _ => read::<Option<String>>(json).map(|text| text.unwrap_or_default().into_bytes()),
    }
}

fn literal(json: &'static str) -> &'static RawValue {
    serde_json::from_str(json).unwrap_or(RawValue::NULL)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(value: Value) -> Result<TaskSpec, String> {
        parsed(&value.to_string())
    }

    fn parsed(text: &str) -> Result<TaskSpec, String> {
        let task = task(serde_json::from_str(text).unwrap(), None, None).map_err(|problem| problem.detail)?;
        task.map(|submission| submission.spec).map_err(|error| error.message)
    }

    #[test]
    fn people_write_commands_and_programs_write_payloads() {
        let short =
            spec(json!({ "argv": ["sh", "-c", "echo hi"], "name": "hello", "retries": { "max": 2 } }))
                .unwrap();
        let payload = ExecPayload {
            argv: ["sh", "-c", "echo hi"].map(str::to_owned).to_vec(),
            ..ExecPayload::default()
        };
        assert_eq!((short.kind.as_str(), short.name.as_deref()), ("exec", Some("hello")));
        assert_eq!((short.retries.max, short.retries.backoff_ms), (2, 1_000));
        assert_eq!(short.payload, serde_json::to_vec(&payload).unwrap());
        for payload in [json!({ "ms": 5 }), json!("{\"ms\":5}"), json!(b"{\"ms\":5}")] {
            assert_eq!(spec(json!({ "kind": "sleep", "payload": payload })).unwrap().payload, b"{\"ms\":5}");
        }
        // What `GET /v1/tasks/ID` shows can be submitted again.
        assert_eq!(spec(view::json(&short)), Ok(short));
        for (wrong, expected) in [
            (json!({}), "there is no command"),
            (json!({ "argv": ["true"], "kind": "sleep" }), "\"argv\" is for a command, and kind \"sleep\""),
            (json!({ "argv": ["true"], "payload": "" }), "\"argv\" belongs into the payload"),
            (json!({ "argv": "true" }), "argv: invalid type: string \"true\", expected a sequence"),
            (json!({ "argv": ["true"], "nam": "x" }), "there is no field `nam`: did you mean `name`?"),
            (json!({ "argv": ["true"], "id": 5 }), "id: invalid type"),
        ] {
            let said = spec(wrong).unwrap_err();
            assert!(said.contains(expected), "{said:?} should contain {expected:?}");
        }
    }

    #[test]
    fn a_payload_keeps_its_values_and_loses_its_formatting() {
        let text =
            r#"{"kind": "k", "payload": { "b": [12345678901234567890123, 1.0], "a": " \u00e9 \"\\" }}"#;
        assert_eq!(
            parsed(text).unwrap().payload,
            r#"{"b":[12345678901234567890123,1.0],"a":" é \"\\"}"#.as_bytes()
        );
        let largest = vec![7; proto::PAYLOAD_BYTES_MAX];
        assert_eq!(spec(json!({ "kind": "k", "payload": largest })).unwrap().payload, largest);
    }

    #[test]
    fn oversized_values_are_rejected_with_a_short_message() {
        let long = "x".repeat(200_000);
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        for (text, expected) in [
            (format!(r#"{{"kind": "k", "{long}": 1}}"#), "/openapi.json names them all"),
            (format!(r#"{{"kind": "k", "priority": "{long}"}}"#), "expected i32"),
            (
                format!(r#"{{"kind": "k", "name": "{}"}}"#, long.repeat(8)),
                "name: the value has 1600002 bytes",
            ),
            (
                format!(r#"{{"argv": [{}""]}}"#, r#""","#.repeat(100_000)),
                "argv: the list has more than 100000",
            ),
            (format!(r#"{{"kind": "k", "labels": {deep}}}"#), "labels: invalid type"),
            (format!(r#"{{"kind": "k", "payload": {deep}}}"#), "payload: a list has to consist of bytes"),
            (
                format!(r#"{{"kind": "k", "payload": {{"a": "{long}{long}"}}}}"#),
                "the payload has 400008 bytes",
            ),
        ] {
            let said = parsed(&text).unwrap_err();
            assert!(
                said.contains(expected) && said.len() < 1_100,
                "{said:.2000} should contain {expected:?}"
            );
        }
    }
}
