//! A task's arguments as one line of text. Lists show its beginning, and a search examines all of it.
//!
//! | payload | text |
//! |---|---|
//! | a command | `backup --full /srv` |
//! | `{"args": [7, ["a"]], "kwargs": {"to": "Zo\u00eb"}}` | `7, [a], to=Zoë` |
//! | other JSON, such as the parameters of a run | `volume=v2` |
//! | a reference to a large value | the reference's preview |
//! | anything else | the payload itself |
//!
//! **Invariant:** the text contains no environment variable, secret or input of a command, no header of a
//! worker task, and no reference.

mod exact;
mod head;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

pub use self::exact::Exact;
pub(crate) use self::head::of_head;
pub use self::head::stated_version;
use crate::task::TaskSpec;
use crate::workflow::is_decision;

/// The maximum length of a preview, in characters.
const PREVIEW_CHARS_MAX: usize = 120;

/// The fields of the SDKs' payloads that contain arguments.
const ARGUMENT_FIELDS: [&str; 2] = ["args", "kwargs"];

/// The other fields of the SDKs' payloads.
const METADATA_FIELDS: [&str; 3] = ["headers", "pass", "traceparent"];

/// The field of a Celery task's payload that has the rest of its message.
const CELERY_FIELD: &str = "celery";

/// Returns the arguments in the payload of a task. The payload may be stored outside `spec`.
pub fn text(spec: &TaskSpec, payload: &[u8]) -> String {
    render(spec, payload, usize::MAX)
}

/// Returns the beginning of [`text()`], or `None` if there are no arguments.
pub fn preview(spec: &TaskSpec, payload: &[u8]) -> Option<String> {
    if str::from_utf8(payload).is_err() {
        return Some(size_preview(payload.len() as u64));
    }
    if let Some(reference) = crate::value::of_payload(spec, payload) {
        return Some(
            format!("{} {}", reference.preview(), size_preview(reference.bytes)).trim_start().to_owned(),
        );
    }
    let beginning = render(spec, payload, (PREVIEW_CHARS_MAX + 1) * size_of::<char>());
    let text = text::shorten_chars(&beginning, PREVIEW_CHARS_MAX);
    (!text.is_empty()).then_some(text)
}

/// Returns the preview of a payload that is binary, or that is too large to be read for a list.
pub fn size_preview(bytes: u64) -> String {
    format!("({bytes} bytes)")
}

/// The end of a [`placeholder`].
const DISCARDED: &str = " bytes discarded)";

/// Returns the text that replaces the discarded payload of a workflow's step. It begins with the preview.
pub fn placeholder(spec: &TaskSpec, payload: &[u8]) -> String {
    if let Some(reference) = crate::value::of_payload(spec, payload) {
        return format!("{} ({}{DISCARDED}", reference.preview(), reference.bytes);
    }
    format!("{} ({}{DISCARDED}", preview(spec, payload).unwrap_or_default(), payload.len())
}

/// Returns true if the payload of a task is a [`placeholder`].
pub fn has_placeholder(spec: &TaskSpec) -> bool {
    spec.rules().step.is_some() && spec.payload.ends_with(DISCARDED.as_bytes())
}

/// The only part of a command's payload that is read.
#[derive(Deserialize)]
struct Command {
    argv: Vec<String>,
}

/// The only part of a Celery message that is read if its body is not JSON.
#[derive(Deserialize)]
struct CeleryMessage {
    headers: CeleryArguments,
}

/// Celery's own descriptions of the arguments.
#[derive(Deserialize)]
struct CeleryArguments {
    argsrepr: Option<String>,
    kwargsrepr: Option<String>,
}

fn render(spec: &TaskSpec, payload: &[u8], bytes_max: usize) -> String {
    if payload.is_empty() || is_decision(spec) {
        return String::new();
    }
    let mut line = Line { text: String::with_capacity(payload.len().min(bytes_max)), bytes_max };
    if spec.kind == "exec" {
        // A malformed command is omitted, because its arguments cannot be distinguished from its environment.
        if let Ok(command) = serde_json::from_slice::<Command>(payload) {
            line.push(&command.argv.join(" "));
        }
    } else if let Some(reference) = crate::value::of_payload(spec, payload) {
        line.push(reference.preview());
    } else if let Ok(fields) = serde_json::from_slice(payload) {
        line.push_fields(&fields, spec.rules().worker);
    } else if let Ok(json) = serde_json::from_slice::<&RawValue>(payload) {
        line.push_json(json.get());
    } else {
        line.push(&String::from_utf8_lossy(payload));
    }
    line.text
}

/// Text without control characters, which stops growing at a limit.
struct Line {
    text: String,
    bytes_max: usize,
}

impl Line {
    fn push(&mut self, text: &str) {
        let room = self.bytes_max.saturating_sub(self.text.len());
        let text = &text[..text.ceil_char_boundary(room)];
        if text.contains(char::is_control) {
            self.text.push_str(&text.replace(char::is_control, " "));
        } else {
            self.text.push_str(text);
        }
    }

    fn begin_item(&mut self) {
        if !self.text.is_empty() {
            self.push(", ");
        }
    }

    /// Appends the fields of a payload that is a JSON object.
    fn push_fields(&mut self, fields: &BTreeMap<String, &RawValue>, is_for_worker: bool) {
        if is_for_worker && ARGUMENT_FIELDS.iter().any(|name| fields.contains_key(*name)) {
            let lists = ARGUMENT_FIELDS.iter().filter_map(|name| fields.get(*name));
            for items in lists.map(|list| without_brackets(list.get())).filter(|items| !items.is_empty()) {
                self.begin_item();
                self.push_json(items);
            }
            return;
        }
        if let Some(message) = fields.get(CELERY_FIELD).filter(|_| is_for_worker) {
            if let Ok(CeleryMessage { headers }) = serde_json::from_str::<CeleryMessage>(message.get()) {
                for text in [headers.argsrepr, headers.kwargsrepr].into_iter().flatten() {
                    self.begin_item();
                    self.push(&text);
                }
            }
            return;
        }
        for (name, value) in fields {
            if !(is_for_worker && METADATA_FIELDS.contains(&name.as_str())) {
                self.begin_item();
                self.push(name);
                self.push("=");
                self.push_json(value.get());
            }
        }
    }

    /// Appends the tokens of valid JSON. Numbers keep their digits, and the depth of nesting is unlimited.
    fn push_json(&mut self, mut json: &str) {
        while let Some(first) = json.chars().next().filter(|_| self.text.len() < self.bytes_max) {
            let length = match first {
                '"' => string_length(json),
                ':' | ',' | ' ' | '\t' | '\r' | '\n' => 1,
                _ => json.find(['"', ':', ',', ' ', '\t', '\r', '\n']).unwrap_or(json.len()),
            };
            let (token, rest) = json.split_at(length);
            match first {
                '"' => self.push_string(token),
                ':' => self.push("="),
                ',' => self.push(", "),
                ' ' | '\t' | '\r' | '\n' => {}
                _ => self.push(token),
            }
            json = rest;
        }
    }

    /// Appends the value of a JSON string. An empty string keeps its quotes, and one with an unpaired surrogate also its escapes.
    fn push_string(&mut self, token: &str) {
        if token.contains('\\') {
            self.push(serde_json::from_str::<String>(token).as_deref().unwrap_or(token));
        } else {
            self.push(Some(token.trim_matches('"')).filter(|value| !value.is_empty()).unwrap_or(token));
        }
    }
}

/// Returns the items of a JSON array or object, or else the value itself.
fn without_brackets(json: &str) -> &str {
    json.strip_prefix(['[', '{']).and_then(|rest| rest.strip_suffix([']', '}'])).unwrap_or(json).trim()
}

/// Returns the length of the string at the beginning of `json`, including its quotes, in bytes.
fn string_length(json: &str) -> usize {
    let mut bytes = json.bytes().enumerate().skip(1);
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' => return at + 1,
            b'\\' => _ = bytes.next(),
            _ => {}
        }
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a task of this kind. The kind `worker` runs on a worker.
    fn spec(kind: &str) -> TaskSpec {
        let mut spec = TaskSpec::new(kind, Vec::new());
        spec.rules.get_or_insert_default().worker = kind == "worker";
        spec
    }

    #[test]
    fn the_text_has_the_arguments_and_nothing_else() {
        let rows = [
            ("exec", r#"{"argv":["cp","a b"],"env":{"K":"no"},"secrets":{"S":"no"},"stdin":"no"}"#, "cp a b"),
            ("exec", r#"{"argv":"cp","env":{"K":"no"}}"#, ""),
            (
                "worker",
                r#"{"kwargs": {"to": "Zo\u00eb"}, "args": [7, ["a", {"b": null}]], "headers": {"k": "no"}}"#,
                "7, [a, {b=null}], to=Zoë",
            ),
            ("worker", r#"{"args":["say \"a: b\"\n\\","","\ud83d\ude00"]}"#, r#"say "a: b" \, "", 😀"#),
            ("worker", r#"{"args":[12345678901234567890123,1.50]}"#, "12345678901234567890123, 1.50"),
            ("worker", r#"{"args":["\ud83d",1]}"#, r#""\ud83d", 1"#),
            ("worker", r#"{"args":[ ],"kwargs":{},"traceparent":"no"}"#, ""),
            ("worker", r#"{"headers":{"k":"no"},"order":7}"#, "order=7"),
            ("worker", r#"{"celery":{"headers":{"k":"no","argsrepr":"(7,)"},"body":"no"}}"#, "(7,)"),
            ("job", r#"{"args":"a","pass":"2"}"#, "args=a, pass=2"),
            ("worker", r#"["\u00e9", 2]"#, "[é, 2]"),
            ("worker", "plain\ttext: {", "plain text: {"),
        ];
        for (kind, payload, expected) in rows {
            assert_eq!(text(&spec(kind), payload.as_bytes()), expected, "{payload}");
        }
        let deep = format!("{}7{}", "[".repeat(10_000), "]".repeat(10_000));
        assert_eq!(text(&spec("worker"), format!(r#"{{"args":[{deep}]}}"#).as_bytes()), deep);
    }

    #[test]
    fn a_preview_is_short() {
        let of = |payload: &[u8]| preview(&spec("worker"), payload);
        for letter in ["x", "é", "😀"] {
            let payload = |count| format!(r#"{{"args":["{}"]}}"#, letter.repeat(count));
            assert_eq!(of(payload(120).as_bytes()), Some(letter.repeat(120)));
            assert_eq!(of(payload(5_000).as_bytes()), Some(letter.repeat(119) + "…"));
        }
        assert_eq!(of(b"\xff\x00").as_deref(), Some("(2 bytes)"));
        assert_eq!(of(br#"{"args":[]}"#), None);
    }
}
