//! Option spellings from releases 0.1 and 0.2, which remain valid.
//!
//! This file is frozen: a new option has one name, and needs no entry here.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::json::{self, Dialect, Error};
use crate::raw::{self, Fields};
use crate::{Document, EXEC, Form, Invalid, option};

/// Options that documents also accept in the plural.
const PLURALS: [(&str, &str); 4] =
    [("label", "labels"), ("lock", "locks"), ("limit", "limits"), ("secret", "secrets")];

/// Paths in the stored form of a task, which HTTP accepts, with the options that they set. Batch files accept [`LIMITS`].
const PATHS: [(&str, &str); 27] = [
    ("argv", "command"),
    ("umask", "umask"),
    ("run_timeout_ms", "run_timeout"),
    ("retries.max", "retries"),
    ("retries.backoff_ms", "retry_backoff"),
    ("retries.backoff_ms_max", "retry_backoff_max"),
    ("rules.start_at_ms", "at"),
    ("rules.delay_ms", "delay"),
    ("rules.queue_timeout_ms", "queue_timeout"),
    ("rules.progress_timeout_ms", "progress_timeout"),
    ("rules.after", "after"),
    ("rules.limits", "lock"),
    ("rules.limits", "limit"),
    ("rules.permanent_exit_codes", "no_retry_on"),
    ("rules.on_failure", "on_failure"),
    ("rules.placing.require", "require"),
    ("rules.placing.prefer", "prefer"),
    ("rules.placing.spread", "spread"),
    ("rules.placing.slots", "slots"),
    ("resources.memory_bytes", "memory"),
    ("resources.cpu_seconds", "cpu_seconds"),
    ("resources.open_files", "open_files"),
    ("resources.processes", "processes"),
    ("resources.file_bytes", "file_size"),
    ("task_limits.memory_bytes", "task_memory_max"),
    ("task_limits.cpu_percent", "task_cpu_quota"),
    ("task_limits.processes", "task_processes_max"),
];

/// Objects with resource limits in batch files.
const LIMITS: [&str; 2] = ["resources", "task_limits"];

/// Fields that a batch file may have for any kind, although only `exec` uses them.
const IGNORED: [&str; 9] =
    ["env", "secrets", "cwd", "stdin", "user", "umask", "resources", "task_limits", "pid_namespace"];

/// Returns the plural that an option has as a second name, or else its name. Exported TOML uses it, because every release reads it.
pub fn plural(name: &'static str) -> &'static str {
    PLURALS.iter().find(|(singular, _)| *singular == name).map_or(name, |(_, plural)| plural)
}

pub(crate) fn singular(name: &str) -> &str {
    PLURALS.iter().find(|(_, plural)| *plural == name).map_or(name, |(singular, _)| singular)
}

/// Returns the second name of an option's flag, if it has one.
pub fn flag_alias(name: &str) -> Option<&'static str> {
    (name == "retries").then_some("retry")
}

/// Returns true if a field of an HTTP request has the name of an option, but the type of the stored form: `retries` as an object,
/// or `umask` as a decimal number. The latter does not apply together with `command`, a combination that no release accepted: the
/// same document would mean a different mode in a batch file.
pub fn is_stored_form(name: &str, json: &RawValue, has_command: bool) -> bool {
    match (name, json.get().as_bytes().first()) {
        ("retries", Some(b'{')) => true,
        ("umask", Some(b'0'..=b'9')) => !has_command,
        _ => false,
    }
}

/// Records the options that `fields` of the stored form set, so that another spelling of one of them is rejected.
///
/// # Errors
/// An option was given before.
pub fn give_paths(document: &mut Document, fields: &Fields<'_>) -> Result<(), Invalid> {
    give_below(document, "", fields)
}

fn give_below(document: &mut Document, parent: &str, fields: &Fields<'_>) -> Result<(), Invalid> {
    for (name, json) in fields.iter().filter(|(_, json)| !raw::is_null(json)) {
        let path = format!("{parent}{name}");
        for option in PATHS.iter().filter(|(known, _)| *known == path).filter_map(|(_, name)| option(name)) {
            document.give(option, &path)?;
        }
        let parent = path + ".";
        if PATHS.iter().any(|(known, _)| known.starts_with(&parent)) {
            give_below(document, &parent, &raw::fields(json).unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Reads a task of a batch file like [`json::read`], with the fields that only earlier releases documented. Returns its `ref` too.
///
/// # Errors
/// A field is unknown, repeats an option, or has an invalid value.
pub fn read_batch(mut fields: Fields<'_>, warn: fn(&str)) -> Result<(Document, Option<String>), Error> {
    let (mut document, dialect) = (Document::default(), Dialect::Batch(warn));
    let kind = fields.get("kind").and_then(|kind| dialect.text(Form::Text, kind).ok());
    if kind.is_some_and(|kind| kind != EXEC) {
        fields.retain(|name, _| !IGNORED.contains(&name.as_str()));
    }
    let nested: Fields<'_> = LIMITS.iter().filter_map(|name| fields.remove_entry(*name)).collect();
    document.command.resources = limits(&nested, "resources", dialect)?;
    document.command.task_limits = limits(&nested, "task_limits", dialect)?;
    give_paths(&mut document, &nested).map_err(|twice| Error::in_name("", &twice))?;
    let reference = json::read(&mut document, &fields, dialect, &LIMITS)?;
    Ok((document, reference))
}

/// Reads an object with resource limits. Sizes may have units, and no limit has a minimum.
fn limits<T: DeserializeOwned + Default>(
    fields: &Fields<'_>,
    field: &str,
    dialect: Dialect,
) -> Result<T, Error> {
    let Some(json) = fields.get(field).filter(|json| !raw::is_null(json)) else { return Ok(T::default()) };
    let invalid = |message| Error::in_value(field, message);
    let mut numbers = BTreeMap::new();
    let limits = raw::fields(json).map_err(|error| invalid(error.to_string()))?;
    for (name, json) in limits.into_iter().filter(|(_, json)| !raw::is_null(json)) {
        let number = dialect.text(Form::Text, json).and_then(|value| {
            let number = json::whole(&value).and_then(|number| u64::try_from(number).ok());
            let percent = || value.trim().strip_suffix('%')?.parse().ok();
            match name.rsplit('_').next() {
                Some("bytes") => {
                    number.map_or_else(|| text::parse_bytes(&value).map_err(|error| error.to_string()), Ok)
                }
                Some("percent") => number
                    .or_else(percent)
                    .ok_or_else(|| format!("invalid percentage {value:?}: expected a number such as 150")),
                _ => number.ok_or_else(|| format!("{value:?} is not an integer")),
            }
        });
        numbers.insert(name.clone(), number.map_err(|error| invalid(format!("{name}: {error}")))?);
    }
    let limits = serde_json::to_value(&numbers).and_then(serde_json::from_value);
    limits.map_err(|error| invalid(text::unknown_field(&error.to_string(), "see `taskd task submit --help`")))
}

/// Returns the first problem of a task in an HTTP request. Without `command`, a request may do what earlier releases permitted:
/// pass the payload of kind `exec` directly, and leave the validation of `argv` and its options to the node that runs the task.
pub fn http_problem(document: &Document) -> Option<Invalid> {
    let given = |name| option(name).and_then(|option| document.spelling(option));
    let has_raw_payload = given("kind").is_some() && !document.has_command_options();
    document.problems().into_iter().find(|problem| match problem {
        Invalid::NoCommand | Invalid::PayloadForExec => !has_raw_payload,
        Invalid::EmptyCommand | Invalid::EmptyUser | Invalid::Secret(_) => {
            given("command") == Some("command")
        }
        // The leader rejects an empty key, which fails only this task.
        Invalid::EmptyKey => false,
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use proto::task::{ResourceLimits, TaskSpec};

    use super::*;

    fn batch(json: &str) -> Result<Document, String> {
        let fields = raw::parse(json.as_bytes()).unwrap().into_iter().collect();
        read_batch(fields, |_| ()).map(|(document, _)| document).map_err(|error| error.to_string())
    }

    #[test]
    fn every_released_spelling_names_an_option() {
        for (path, name) in PATHS.iter().chain(&PLURALS) {
            assert!(option(name).is_some(), "{path}");
        }
    }

    #[test]
    fn batch_files_keep_their_nested_limits() {
        let json = r#"{"resources": {"memory_bytes": "2G", "open_files": 0.0, "processes": null}}"#;
        let limits =
            ResourceLimits { memory_bytes: Some(2 << 30), open_files: Some(0), ..Default::default() };
        assert_eq!(batch(json).unwrap().command.resources, limits);
        let unknown = batch(r#"{"resources": {"memory": 5}}"#).unwrap_err();
        assert!(unknown.starts_with("resources: unknown field `memory`"), "{unknown}");
        assert_eq!(
            batch(r#"{"memory": 5, "resources": {"memory_bytes": 5}}"#).unwrap_err(),
            "`resources.memory_bytes` and `memory` set the same option: remove one of them"
        );
    }

    #[test]
    fn other_kinds_ignore_only_the_released_options_of_commands() {
        let ignored = batch(r#"{"kind": "noop", "env": {"A": "b"}, "resources": {"processes": 5}}"#).unwrap();
        assert_eq!(ignored.validate(), Ok(TaskSpec::new("noop", Vec::new())));
        let rejected = batch(r#"{"kind": "noop", "processes": 5}"#).unwrap().validate();
        assert!(matches!(rejected, Err(Invalid::NeedsExec { .. })), "{rejected:?}");
    }
}
