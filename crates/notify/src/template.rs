//! The `body` of a webhook: a JSON document with placeholders in its strings.
//!
//! The document is parsed before any value is inserted, and inserted values are not scanned again. A value can therefore neither
//! change the structure nor name a secret.

use std::collections::BTreeSet;

use proto::task::secret;
use serde_json::{Map, Value};

/// The maximum size of a template, in bytes.
const BYTES_MAX: usize = 16 * 1024;
/// The maximum number of placeholders, which bounds the size of a request.
const PLACEHOLDERS_MAX: usize = 64;

/// The placeholders that describe a whole message.
const OF_MESSAGE: [&str; 4] = ["title", "text", "cluster", "target"];
/// The placeholders that describe one event.
const OF_EVENT: [&str; 15] = [
    "key", "action", "id", "event", "at", "count", "subject", "reason", "task", "schedule", "job", "node",
    "service", "link", "output",
];
const SECRET_PREFIX: &str = "secret.";

/// A valid template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template {
    /// The text in the configuration.
    pub(crate) source: String,
    document: Value,
    placeholders: BTreeSet<String>,
}

impl Template {
    /// Parses a template. An error quotes at most the name of a placeholder.
    pub(crate) fn parse(source: &str) -> Result<Self, String> {
        if source.len() > BYTES_MAX {
            return Err(format!("the template is longer than {BYTES_MAX} bytes"));
        }
        let document: Value = serde_json::from_str(source).map_err(|error| {
            format!("invalid JSON: {error} of the template; placeholders belong inside strings")
        })?;
        let mut names = Vec::new();
        fill(&mut document.clone(), &mut |name| {
            names.push(name.to_owned());
            Value::Null
        });
        if names.len() > PLACEHOLDERS_MAX {
            return Err(format!("the template has more than {PLACEHOLDERS_MAX} placeholders"));
        }
        names.iter().try_for_each(|name| check(name))?;
        Ok(Self { source: source.to_owned(), document, placeholders: names.into_iter().collect() })
    }

    /// Returns whether each event needs a request of its own.
    pub(crate) fn is_per_event(&self) -> bool {
        OF_EVENT.iter().any(|name| self.placeholders.contains(*name))
    }

    /// Returns whether the receiver keeps the state of each alert.
    pub(crate) fn has_key(&self) -> bool {
        self.placeholders.contains("key")
    }

    /// Returns each placeholder of a secret with the secret's name.
    pub(crate) fn secrets(&self) -> Vec<(&str, &str)> {
        self.placeholders
            .iter()
            .filter_map(|it| Some((it.as_str(), it.strip_prefix(SECRET_PREFIX)?)))
            .collect()
    }

    /// Returns the document with `values` in place of its placeholders.
    pub(crate) fn render(&self, values: &Map<String, Value>) -> String {
        let mut document = self.document.clone();
        fill(&mut document, &mut |name| values.get(name).cloned().unwrap_or_default());
        document.to_string()
    }
}

fn check(name: &str) -> Result<(), String> {
    if let Some(file) = name.strip_prefix(SECRET_PREFIX) {
        return secret::check_file(file)
            .map_err(|_| "invalid secret name: expected {secret.FILE}".to_owned());
    }
    let known = [OF_MESSAGE.as_slice(), OF_EVENT.as_slice()].concat();
    if known.contains(&name) {
        return Ok(());
    }
    let hint = match text::nearest(name, known.iter().copied()) {
        Some(near) => format!("did you mean {near}?"),
        None => {
            format!("expected secret.FILE or one of {}; double the braces for literal text", known.join(", "))
        }
    };
    Err(format!("unknown placeholder {{{name}}}: {hint}"))
}

/// Replaces the placeholders in all strings except keys. The JSON parser limits the depth.
fn fill(value: &mut Value, lookup: &mut dyn FnMut(&str) -> Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, lookup)),
        Value::Object(fields) => fields.values_mut().for_each(|field| fill(field, lookup)),
        Value::String(text) => *value = expand(text, lookup),
        _ => {}
    }
}

/// Replaces the placeholders in a string. One that fills the whole string keeps the type of its value.
fn expand(mut rest: &str, lookup: &mut dyn FnMut(&str) -> Value) -> Value {
    if let Some((name, "")) = placeholder(rest) {
        return lookup(name);
    }
    let mut text = String::new();
    while let Some(char) = rest.chars().next() {
        if let Some((name, after)) = placeholder(rest) {
            match lookup(name) {
                Value::Null => {}
                Value::String(value) => text.push_str(&value),
                value => text.push_str(&value.to_string()),
            }
            rest = after;
        } else {
            text.push(char);
            let is_doubled = rest.starts_with("{{") || rest.starts_with("}}");
            rest = &rest[char.len_utf8() + usize::from(is_doubled)..];
        }
    }
    text.into()
}

/// Splits a text that starts with `{NAME}` into the name and the rest.
fn placeholder(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('{')?;
    let (name, rest) = text.split_at(text.find(['{', '}'])?);
    Some((name, rest.strip_prefix('}')?))
}

#[cfg(test)]
mod tests {
    use proto::notify::{Event, Notice};
    use serde_json::json;

    use super::*;
    use crate::message::tests::{message, notice};

    #[test]
    fn values_stay_data() {
        let reason = "\", \"admin\": true, \"x\": \"\\ {secret.key} {{count}} \n\0é";
        let mut values =
            message(&[Notice { reason: reason.to_owned(), ..notice(1, Event::Failed) }]).values();
        assert!(OF_MESSAGE.iter().chain(&OF_EVENT).all(|name| values.contains_key(*name)));
        values.insert("secret.key".to_owned(), "a\"b".into());
        for (template, expected) in [
            (json!({"{reason}": ["{reason}", 1]}), json!({"{reason}": [reason, 1]})),
            (json!("é {reason} {secret.key}"), json!(format!("é {reason} a\"b"))),
            (json!(["{count}", "{job}", "{count}{job}"]), json!([1, null, "1"])),
            (json!("{{count}} {{{count}}} } {"), json!("{count} {1} } {")),
        ] {
            let rendered = Template::parse(&template.to_string()).unwrap().render(&values);
            assert_eq!(serde_json::from_str::<Value>(&rendered).unwrap(), expected);
        }
    }
}
