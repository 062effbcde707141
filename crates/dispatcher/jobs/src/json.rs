//! JSON values as text. Parsing and printing a value would round its numbers and reorder its keys.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

/// Returns the part of a value that `path` selects. The path has field names and array indices, separated by dots.
pub(crate) fn select<'a>(json: &'a str, path: &str) -> Option<&'a str> {
    path.split('.').filter(|part| !part.is_empty()).try_fold(json.trim(), |json, part| match elements(json) {
        Some(elements) => elements.get(part.parse::<usize>().ok()?).copied(),
        None => {
            serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok()?.remove(part).map(RawValue::get)
        }
    })
}

/// Returns the elements of an array, or `None` for any other value.
pub(crate) fn elements(json: &str) -> Option<Vec<&str>> {
    Some(serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter().map(RawValue::get).collect())
}

/// Returns the content of a string, and any other value as JSON.
pub(crate) fn text(json: &str) -> String {
    serde_json::from_str(json).unwrap_or_else(|_| json.to_owned())
}

/// Returns a string as JSON.
pub(crate) fn string(text: &str) -> String {
    Value::from(text).to_string()
}

/// Builds an object from values that are JSON already.
pub(crate) fn object<K: AsRef<str>>(fields: impl IntoIterator<Item = (K, String)>) -> String {
    let fields = fields.into_iter().map(|(name, json)| format!("{}:{json}", string(name.as_ref())));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}
