//! JSON values as text. Parsing and printing a value would round its numbers and reorder its keys.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;
use serde_json::value::RawValue;

/// Approximate memory of an indexed element or field, in bytes.
const PART_BYTES: usize = 32;

/// A value from which parts are selected. Each of its arrays and objects is parsed at most once.
#[derive(Debug)]
pub(crate) struct Document {
    json: String,
    /// The parts of each parsed value, by its offset in `json`.
    parsed: BTreeMap<usize, Parts>,
    bytes: usize,
}

#[derive(Debug)]
enum Parts {
    Elements(Vec<Range<usize>>),
    /// A value that is neither an array nor an object has no fields.
    Fields(BTreeMap<String, Range<usize>>),
}

impl Document {
    pub(crate) const fn new(json: String) -> Self {
        Self { bytes: json.len(), json, parsed: BTreeMap::new() }
    }

    /// Returns the approximate memory use, in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the part that `path` selects. The path has field names and array indices, separated by dots.
    pub(crate) fn select(&mut self, path: &str) -> Option<&str> {
        let Self { json, parsed, bytes } = self;
        let range_of = |part: &str| {
            let start = part.as_ptr().addr() - json.as_ptr().addr();
            start..start + part.len()
        };
        path.split('.').filter(|name| !name.is_empty()).try_fold(json.trim(), |value, name| {
            let parts = parsed.entry(range_of(value).start).or_insert_with(|| match elements(value) {
                Some(elements) => {
                    *bytes += elements.len() * PART_BYTES;
                    Parts::Elements(elements.into_iter().map(range_of).collect())
                }
                None => {
                    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(value).unwrap_or_default();
                    *bytes += fields.keys().map(|name| PART_BYTES + name.len()).sum::<usize>();
                    Parts::Fields(fields.into_iter().map(|(name, it)| (name, range_of(it.get()))).collect())
                }
            });
            let range = match parts {
                Parts::Elements(elements) => elements.get(name.parse::<usize>().ok()?),
                Parts::Fields(fields) => fields.get(name),
            };
            json.get(range?.clone())
        })
    }
}

/// Selects one part of a value; see [`Document::select`].
pub(crate) fn select(json: &str, path: &str) -> Option<String> {
    Document::new(json.to_owned()).select(path).map(str::to_owned)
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
