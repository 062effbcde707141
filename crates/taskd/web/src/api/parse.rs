//! Converts the JSON of tasks and schedules, in time and memory linear in its size.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use client::draw_id;
use proto::api::{ApiError, ApiErrorKind, Submission};
use proto::schedule::ScheduleSpec;
use proto::task::{Capability, ExecPayload, TaskSpec, secret};
use proto::{BATCH_BYTES_MAX, BATCH_TASKS_MAX, TaskId};
use serde_json::value::RawValue;
use task_spec::graph::{self, Entry, Item, Source};
use task_spec::json::{self, Dialect};
use task_spec::raw::{self, Fields};
use task_spec::{Document, released};

use crate::problem::{ApiResult, Problem};
use crate::read::{field_names, read, read_fields};

/// The maximum number of capabilities that a command can require. The leader derives the list from the payload, whatever a client
/// sends.
const CAPABILITIES_MAX: usize = Capability::ALL.len() + secret::COUNT_MAX + secret::ENV_FILES_MAX;

/// A task within the limits, or the reason why it is rejected. A rejected task is dropped immediately, so the limits also bound
/// the memory of a request.
pub(crate) type Checked = Result<Submission, ApiError>;

/// Upper bound on the JSON of a task that is passed on to the leader without a check of its limits, in bytes.
const UNCHECKED_BYTES_MAX: usize = 1 << 10;

/// The hint for a payload that is too long to be parsed.
const UPLOAD_HINT: &str = "upload a worker task's payload with POST /v1/values, and submit its reference";

/// The body of `POST /v1/tasks`.
#[derive(Debug)]
pub(crate) enum Tasks {
    One(Box<Checked>),
    Several(Graph),
}

/// The tasks of one request, which may depend on each other.
#[derive(Debug)]
pub(crate) struct Graph {
    /// Tasks to submit, with their joins, each after its dependencies.
    pub(crate) items: Vec<Item>,
    /// Errors of the tasks that exceed a limit, by their index in the request.
    pub(crate) rejected: BTreeMap<usize, ApiError>,
}

/// Reads one task, or several: `{"tasks": […]}`. `key` is the request's idempotency key.
pub(crate) fn tasks(json: &RawValue, key: Option<String>) -> ApiResult<Tasks> {
    let mut outer = fields(json)?;
    let Some(list) = outer.remove("tasks") else {
        drop(outer);
        return task(json, None, key).map(|task| Tasks::One(Box::new(task)));
    };
    if let Some(other) = outer.keys().next() {
        return Err(Problem::invalid(format!(
            "unexpected field {other:?} next to \"tasks\": set it in each task instead"
        )));
    }
    let list = raw::items(list).map_err(|error| invalid(error).within("tasks"))?;
    if list.len() > BATCH_TASKS_MAX {
        return Err(Problem::invalid(format!(
            "the request contains {} tasks, but the limit is {BATCH_TASKS_MAX}: split it into several \
             requests",
            list.len()
        )));
    }
    let (mut entries, mut rejected) = (Vec::with_capacity(list.len()), BTreeMap::new());
    let (mut bytes, mut dependencies) = (0, 0);
    for (position, json) in list.into_iter().enumerate() {
        let located = |problem: Problem| problem.within(&format!("tasks[{position}]"));
        // With its name in the key, a task is recognized in a repeated request even if the order differs.
        let key = |name: Option<&str>| match name {
            Some(name) => key.as_ref().map(|key| format!("{key}/ref:{name}")),
            None => key.as_ref().map(|key| format!("{key}/{}", position + 1)),
        };
        let mut entry = Entry { position, ..entry(json, None, key).map_err(located)? };
        let counted = Source::Request.count_dependencies(&mut dependencies, entry.after.len());
        counted.map_err(|error| located(invalid(error)))?;
        bytes += entry.submission.spec.payload.len();
        if let Err(error) = check(&entry.submission.spec, json) {
            // The name remains valid. The leader rejects the dependents, because it does not know this task.
            entry.submission.spec = TaskSpec::new("", Vec::new());
            rejected.insert(position, error);
        }
        entries.push(entry);
    }
    if bytes > BATCH_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "the payloads total {bytes} bytes, but the limit per request is {BATCH_BYTES_MAX}: split it \
             into several requests"
        )));
    }
    let mut items = graph::build(entries, Source::Request).map_err(invalid)?;
    items.retain(|item| !rejected.contains_key(&item.position));
    if items.len() > BATCH_TASKS_MAX {
        return Err(Problem::invalid(format!(
            "the request contains {} tasks, including helper tasks for long \"after\" lists; the limit is \
             {BATCH_TASKS_MAX}: split it into several requests",
            items.len()
        )));
    }
    Ok(Tasks::Several(Graph { items, rejected }))
}

/// Reads one task. Its ID and its idempotency key may be in the JSON, or come from the request's path and headers.
pub(crate) fn task(json: &RawValue, id: Option<TaskId>, key: Option<String>) -> ApiResult<Checked> {
    let Entry { after, mut submission, .. } = entry(json, id, |_| key)?;
    graph::add_by_id(&mut submission.spec, after).map_err(invalid)?;
    Ok(check(&submission.spec, json).map(|()| submission))
}

/// Reads the task of a workflow's step.
pub(super) fn step(json: &RawValue) -> ApiResult<TaskSpec> {
    let fields = fields(json)?;
    if fields.contains_key("id") {
        return Err(Problem::invalid("cannot use an ID in a step"));
    }
    let (mut document, _) = document(fields)?;
    if !document.take_after().is_empty() {
        return Err(Problem::invalid("cannot use after in a step"));
    }
    Ok(document.into_spec())
}

/// Reads a schedule, whose task has the same forms as a submitted one.
pub(crate) fn schedule(json: &RawValue) -> ApiResult<ScheduleSpec> {
    let mut outer = fields(json)?;
    let task = outer.get_mut("task").map(|task| {
        let (mut document, _) = document(fields(std::mem::replace(task, literal(r#"{"kind":""}"#)))?)?;
        let (after, mut spec) = (document.take_after(), document.into_spec());
        graph::add_by_id(&mut spec, after).map(|()| spec).map_err(invalid)
    });
    let task = task.transpose().map_err(|problem| problem.within("task"))?;
    let schedule: ScheduleSpec = read_fields(outer)?;
    Ok(ScheduleSpec { task: task.unwrap_or(schedule.task), ..schedule })
}

/// Rejects a large task that exceeds a limit, which frees its memory early. A small one is left to the leader, so that its rejection
/// is counted and audited.
fn check(spec: &TaskSpec, json: &RawValue) -> Result<(), ApiError> {
    if json.get().len() <= UNCHECKED_BYTES_MAX {
        return Ok(());
    }
    spec.check().map_err(|error| ApiError::new(ApiErrorKind::Invalid, error.to_string()))
}

/// Reads a task. `key` derives its idempotency key from the request's, given the task's `ref`.
fn entry(
    json: &RawValue,
    id: Option<TaskId>,
    key: impl FnOnce(Option<&str>) -> Option<String>,
) -> ApiResult<Entry> {
    let mut fields = fields(json)?;
    let own: Option<TaskId> =
        fields.remove("id").map(read).transpose().map_err(|problem| problem.within("id"))?;
    if id.is_some() && own.is_some() && id != own {
        return Err(Problem::invalid(
            "the ID in the body does not match the ID in the URL: remove it from the body",
        ));
    }
    let has_long_payload = fields.get("payload").is_some_and(|json| raw::check_scalar(json).is_err());
    let (mut document, name) = document(fields).map_err(|problem| match has_long_payload {
        true => Problem::invalid(format!("{}; {UPLOAD_HINT}", problem.detail)),
        false => problem,
    })?;
    let (after, mut spec) = (document.take_after(), document.into_spec());
    let key = key(name.as_deref());
    if key.is_some() && spec.idempotency_key.is_some() && key != spec.idempotency_key {
        return Err(Problem::invalid(
            "idempotency_key does not match the Idempotency-Key header: specify only one of them",
        ));
    }
    spec.idempotency_key = spec.idempotency_key.or(key);
    Ok(Entry {
        position: 0,
        name,
        after,
        submission: Submission { id: id.or(own).unwrap_or_else(draw_id), spec },
    })
}

/// Reads a task document and its `ref`. The fields of a stored task and of its command are valid too, so that the output of `GET`
/// can be submitted again.
fn document(mut fields: Fields<'_>) -> ApiResult<(Document, Option<String>)> {
    static STORED_NAMES: LazyLock<Vec<&str>> =
        LazyLock::new(|| [field_names::<TaskSpec>(), field_names::<ExecPayload>()].concat());
    let has_command = fields.contains_key("command");
    let stored = fields.extract_if(.., |name, json| {
        STORED_NAMES.contains(&name.as_str()) && task_spec::option(name).is_none()
            || released::is_stored_form(name, json, has_command)
    });
    let stored: Fields<'_> = stored.collect();
    let mut document = if stored.is_empty() { Document::default() } else { stored_document(&stored)? };
    let name = json::read(&mut document, &fields, Dialect::Http, &STORED_NAMES).map_err(invalid)?;
    released::http_problem(&document).map_or(Ok((document, name)), |problem| Err(invalid(problem)))
}

/// Reads the fields of a stored task and of its command.
fn stored_document(stored: &Fields<'_>) -> ApiResult<Document> {
    let of_command = field_names::<ExecPayload>();
    let (mut command, mut task): (Fields<'_>, Fields<'_>) =
        stored.clone().into_iter().partition(|(name, _)| of_command.contains(&name.as_str()));
    command.entry("argv".to_owned()).or_insert_with(|| literal("[]"));
    task.insert("kind".to_owned(), literal(r#""exec""#));
    let mut spec: TaskSpec = read_fields(task)?;
    if let Some(placement) = spec.rules.as_mut().and_then(|rules| rules.placing.as_mut()) {
        placement.abilities.truncate(CAPABILITIES_MAX);
        placement.abilities.shrink_to_fit();
    }
    let mut document = Document::with_values(spec, read_fields(command)?);
    released::give_paths(&mut document, stored).map_err(invalid)?;
    Ok(document)
}

pub(super) fn fields(json: &RawValue) -> ApiResult<Fields<'_>> {
    raw::fields(json).map_err(invalid)
}

fn invalid(error: impl ToString) -> Problem {
    Problem::invalid(error.to_string())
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
        // The response of `GET /v1/tasks/ID` can be submitted again.
        assert_eq!(spec(view::json(&short)), Ok(short));
        for (wrong, expected) in [
            (json!({}), "missing command"),
            (
                json!({ "argv": ["true"], "kind": "sleep" }),
                "`argv` applies only to kind exec: use a payload for kind \"sleep\"",
            ),
            (json!({ "argv": ["true"], "payload": "" }), "requires a command, not a payload"),
            (json!({ "argv": "true" }), "argv: invalid type: string \"true\", expected a sequence"),
            (json!({ "argv": ["true"], "nam": "x" }), "unknown field `nam`: did you mean `name`?"),
            (json!({ "argv": ["true"], "id": 5 }), "id: invalid type"),
            (json!({ "argv": ["true"], "command": ["true"] }), "`argv` and `command` set the same option"),
            (
                json!({ "kind": "noop", "slots": 2, "rules": { "placing": { "slots": 2 } } }),
                "`rules.placing.slots` and `slots` set the same option",
            ),
            (json!({ "command": [] }), "the command is empty"),
            (json!({ "command": ["true"], "secret": { "A": "" } }), "empty"),
            (json!({ "command": ["true"], "secret": { "A": "../f" } }), "dot"),
            (json!({ "kind": "noop", "after": ["a"] }), "for \"after\": expected a full task ID"),
        ] {
            let said = spec(wrong).unwrap_err();
            assert!(said.contains(expected), "{said:?} should contain {expected:?}");
        }
    }

    #[test]
    fn a_document_without_stored_fields_has_the_defaults_of_the_stored_form() {
        let (stored, plain) = (stored_document(&Fields::new()).unwrap(), Document::default());
        assert_eq!(format!("{stored:?}"), format!("{plain:?}"));
    }

    #[test]
    fn commands_that_a_release_left_to_the_runner_are_accepted() {
        for task in [json!({ "kind": "exec" }), json!({ "argv": [] }), json!({ "argv": ["id"], "user": "" })]
        {
            assert!(spec(task.clone()).is_ok(), "{task}");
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
            (format!(r#"{{"kind": "k", "{long}": 1}}"#), "/openapi.json"),
            (format!(r#"{{"kind": "k", "priority": "{long}"}}"#), "expected a number from -100 to 100"),
            (
                format!(r#"{{"kind": "k", "name": "{}"}}"#, long.repeat(8)),
                "name: the value is 1600002 bytes long",
            ),
            (
                format!(r#"{{"argv": [{}""]}}"#, r#""","#.repeat(100_000)),
                "argv: the array exceeds the limit of 100000",
            ),
            (format!(r#"{{"kind": "k", "labels": {deep}}}"#), "labels: invalid type"),
            (format!(r#"{{"kind": "k", "payload": {deep}}}"#), "payload: an array must contain only bytes"),
            (
                format!(r#"{{"kind": "k", "payload": {{"a": "{long}{long}"}}}}"#),
                "payload is too large (400008 bytes",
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
