//! The results of a session's commands: the exit code, and every field of the printed JSON with its types.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Value, json};

/// The type of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Null,
    Bool,
    Integer,
    Float,
    String,
    Array,
    Object,
}

const KINDS: [(Kind, &str); 7] = [
    (Kind::Null, "null"),
    (Kind::Bool, "bool"),
    (Kind::Integer, "integer"),
    (Kind::Float, "float"),
    (Kind::String, "string"),
    (Kind::Array, "array"),
    (Kind::Object, "object"),
];

impl Kind {
    fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Bool,
            Value::Number(number) if number.is_f64() => Self::Float,
            Value::Number(_) => Self::Integer,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = KINDS.iter().find(|(kind, _)| kind == self).ok_or(fmt::Error)?;
        f.write_str(name)
    }
}

/// Whether a field had a type in every recording, or only in some because it depends on timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Always,
    Sometimes,
}

/// Fields by their path, such as `tasks[].spec.name`, each with its types.
pub(crate) type Fields = BTreeMap<String, BTreeMap<Kind, Seen>>;

/// The result of one command.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) command: String,
    pub(crate) code: i32,
    pub(crate) fields: Fields,
    /// The output is only for diagnosing failures, and is not recorded.
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Adds the fields of a value.
pub(crate) fn collect(value: &Value, path: &str, fields: &mut Fields) {
    if !path.is_empty() {
        fields.entry(path.to_owned()).or_default().insert(Kind::of(value), Seen::Always);
    }
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(item, &format!("{path}[]"), fields)),
        Value::Object(object) => {
            let dot = if path.is_empty() { "" } else { "." };
            object.iter().for_each(|(key, value)| collect(value, &format!("{path}{dot}{key}"), fields));
        }
        _ => {}
    }
}

/// Merges the results of the same command from several sessions.
///
/// # Panics
/// The exit codes differ. Such a command does not belong in a session.
pub(crate) fn merge(answers: &[Answer]) -> Answer {
    let mut merged = answers[0].clone();
    for answer in answers {
        let said = (&answer.stderr, &answers[0].stderr);
        assert_eq!(answer.code, merged.code, "`{}` ends now so, now so: {said:?}", answer.command);
        for (path, kinds) in &answer.fields {
            merged.fields.entry(path.clone()).or_default().extend(kinds);
        }
    }
    for (path, kinds) in &mut merged.fields {
        for (kind, seen) in kinds {
            let has = |answer: &Answer| answer.fields.get(path).is_some_and(|kinds| kinds.contains_key(kind));
            *seen = if answers.iter().all(has) { Seen::Always } else { Seen::Sometimes };
        }
    }
    merged
}

/// Formats results: a line for each command, followed by indented lines for the exit code and for each field.
pub(crate) fn render(answers: &[Answer]) -> String {
    let mut text = String::new();
    for Answer { command, code, fields, .. } in answers {
        text.push_str(&format!("{command}\n  exit {code}\n"));
        for (path, kinds) in fields {
            text.push_str(&format!("  {path}"));
            for (kind, seen) in kinds {
                text.push_str(&format!(" {kind}{}", if *seen == Seen::Always { "" } else { "?" }));
            }
            text.push('\n');
        }
    }
    text
}

/// Parses the output of [`render`].
pub(crate) fn parse(text: &str) -> Vec<Answer> {
    let mut answers: Vec<Answer> = Vec::new();
    for line in text.lines() {
        let Some(said) = line.strip_prefix("  ") else {
            let command = line.to_owned();
            answers.push(Answer {
                command,
                code: 0,
                fields: Fields::new(),
                stdout: String::new(),
                stderr: String::new(),
            });
            continue;
        };
        let answer = answers.last_mut().unwrap();
        let (path, types) = said.split_once(' ').unwrap();
        if path == "exit" && answer.fields.is_empty() {
            answer.code = types.parse().unwrap();
            continue;
        }
        let kinds = types.split(' ').map(|word| {
            let name = word.trim_end_matches('?');
            let (kind, _) = KINDS.iter().find(|(_, known)| *known == name).unwrap();
            (*kind, if name == word { Seen::Always } else { Seen::Sometimes })
        });
        answer.fields.insert(path.to_owned(), kinds.collect());
    }
    answers
}

/// The types that each field had anywhere in a release's output, by the last two components of its path.
///
/// The JSON of a task is part of many results, and its values depend on timing: for example, an attempt's outcome is a string or
/// an object, wherever it appears.
#[derive(Debug)]
pub(crate) struct Types(BTreeMap<String, BTreeSet<Kind>>);

impl Types {
    pub(crate) fn of(answers: &[Answer]) -> Self {
        let mut types: BTreeMap<String, BTreeSet<Kind>> = BTreeMap::new();
        for (path, kinds) in answers.iter().flat_map(|answer| &answer.fields) {
            types.entry(last_two(path)).or_default().extend(kinds.keys());
        }
        Self(types)
    }

    fn known(&self, path: &str, own: &BTreeSet<Kind>) -> BTreeSet<Kind> {
        // Top-level names are specific to a command: `tasks` is a list in one, and counts in another.
        let elsewhere = self.0.get(&last_two(path)).filter(|_| path.contains('.'));
        own.iter().chain(elsewhere.into_iter().flatten()).copied().collect()
    }
}

fn last_two(path: &str) -> String {
    let mut names: Vec<_> = path.rsplit('.').take(2).collect();
    names.reverse();
    names.join(".")
}

/// Describes each incompatibility of `now` for a script that was written for the result `was`.
pub(crate) fn missed(was: &Answer, now: &Answer, types: &Types) -> Vec<String> {
    let command = &was.command;
    if was.code != now.code {
        let said = now.stderr.trim();
        return vec![format!("`{command}` ends with exit code {} instead of {}: {said}", now.code, was.code)];
    }
    let list = |kinds: &BTreeSet<Kind>| kinds.iter().map(Kind::to_string).collect::<Vec<_>>().join(" or ");
    let mut sentences = Vec::new();
    for (path, seen) in &was.fields {
        let own: BTreeSet<Kind> = seen.keys().copied().collect();
        let Some(kinds) = now.fields.get(path) else {
            // If nested fields are removed together, report only the outermost.
            let within = path.rsplit_once('.').is_some_and(|(outer, _)| {
                let outer = outer.trim_end_matches("[]");
                was.fields.contains_key(outer) && !now.fields.contains_key(outer)
            });
            if seen.values().any(|seen| *seen == Seen::Always) && !within {
                let types = list(&own);
                sentences.push(format!(
                    "the JSON field {path} ({types}) of `{command}` is gone; keep it beside what replaces it"
                ));
            }
            continue;
        };
        let kinds: BTreeSet<Kind> = kinds.keys().copied().collect();
        let known = types.known(path, &own);
        let is_set = |kinds: &BTreeSet<Kind>| kinds.iter().any(|kind| *kind != Kind::Null);
        let was_set = seen.iter().any(|(kind, seen)| *kind != Kind::Null && *seen == Seen::Always);
        // If a field was always null, a script can rely only on its presence.
        if is_set(&known) && (!kinds.is_subset(&known) || (was_set && !is_set(&kinds))) {
            let (was, now) = (list(&known), list(&kinds));
            sentences.push(format!(
                "the JSON field {path} of `{command}` was {was} and is {now}; keep its type, and add another field"
            ));
        }
    }
    sentences
}

#[test]
fn what_a_script_would_miss_is_found_and_nothing_else() {
    let answer = |code: i32, json: Value| {
        let mut fields = Fields::new();
        collect(&json, "", &mut fields);
        Answer {
            command: "taskd it".to_owned(),
            code,
            fields,
            stdout: String::new(),
            stderr: "why".to_owned(),
        }
    };
    let was = [
        answer(
            0,
            json!({"id": "a", "end": null, "at": 1, "spec": {"name": "n", "labels": {}}, "load": null}),
        ),
        answer(
            0,
            json!({"id": "a", "end": null, "at": 1, "spec": {"name": null, "labels": {}}, "load": 0.5}),
        ),
    ];
    let recorded = parse(&render(&[merge(&was)]));
    let rows = [
        (
            0,
            json!({"id": "b", "end": "now", "at": 2, "spec": {"name": "m", "labels": {}}, "load": null, "new": 1}),
            "",
        ),
        (0, json!({"id": "b", "end": null, "at": 2, "spec": {"name": null, "labels": {}}, "load": 0.1}), ""),
        (1, json!({}), "exit code 1 instead of 0: why"),
        (
            0,
            json!({"id": "b", "at": 2, "spec": {"name": "m", "labels": {}}, "load": null}),
            "field end (null)",
        ),
        (0, json!({"id": "b", "end": null, "at": 2, "load": null}), "field spec (object)"),
        (
            0,
            json!({"id": 7, "end": null, "at": 2, "spec": {"name": "m", "labels": {}}, "load": null}),
            "id of `taskd it` was string and is integer",
        ),
        (
            0,
            json!({"id": null, "end": null, "at": 2, "spec": {"name": "m", "labels": {}}, "load": null}),
            "was string and is null",
        ),
    ];
    for (code, now, sentence) in rows {
        let found = missed(&recorded[0], &answer(code, now.clone()), &Types::of(&recorded));
        if sentence.is_empty() {
            assert!(found.is_empty(), "{now}: {found:?}");
        } else {
            assert!(found.len() == 1 && found[0].contains(sentence), "{now}: {found:?}");
        }
    }
}
