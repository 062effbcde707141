//! Splits JSON one level at a time, into slices of its text. A tree of values would take up to 90 times the size of the text.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserializer as _, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Deserializer, Error};

use crate::problem::{Answer, Problem};

/// Upper bound on the entries of one list or object. The longest valid list is a command of 87,000 empty arguments.
const ENTRIES_MAX: usize = 100_000;

/// Upper bound on a string or a field's name, in bytes of JSON: the largest payload with every byte escaped.
pub(super) const SCALAR_BYTES_MAX: usize = 6 * proto::PAYLOAD_BYTES_MAX + 2;

/// The fields of an object, each as its text. Of two fields with the same name, the later one counts.
pub(crate) type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the fields of an object.
///
/// # Errors
/// The value is not an object, or has too many fields.
pub(crate) fn fields(json: &RawValue) -> Answer<Fields<'_>> {
    if !json.get().starts_with('{') {
        return Err(Problem::invalid("this has to be an object with named fields"));
    }
    split_object(json).map_err(|error| Problem::invalid(message(&error)))
}

/// Returns the items of a list.
///
/// # Errors
/// The value is not a list, or has too many items.
pub(crate) fn items(json: &RawValue) -> Answer<Vec<&RawValue>> {
    if !json.get().starts_with('[') {
        return Err(Problem::invalid("this has to be a list"));
    }
    split_list(json).map_err(|error| Problem::invalid(message(&error)))
}

pub(super) fn split_object(json: &RawValue) -> Result<Fields<'_>, Error> {
    Deserializer::from_str(json.get()).deserialize_map(Object)
}

pub(super) fn split_list(json: &RawValue) -> Result<Vec<&RawValue>, Error> {
    Deserializer::from_str(json.get()).deserialize_seq(List)
}

/// Returns an error's message without its line and column, which count from the start of a slice.
pub(super) fn message(error: &Error) -> String {
    let (mut said, place) =
        (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    said.truncate(said.strip_suffix(&place).map_or(said.len(), str::len));
    said
}

/// Returns JSON without white space and unnecessary escapes, so that its size does not depend on the client's formatting.
///
/// # Errors
/// A string has an escape that is not a character.
pub(crate) fn compact(json: &RawValue) -> Answer<Vec<u8>> {
    let invalid = |error: Error| Problem::invalid(message(&error));
    let (mut rest, mut out) = (json.get().as_bytes(), Vec::new());
    while let [first, tail @ ..] = rest {
        if *first != b'"' {
            if !first.is_ascii_whitespace() {
                out.push(*first);
            }
            rest = tail;
            continue;
        }
        let (mut end, mut escaped) = (1, false);
        while end < rest.len() && rest[end] != b'"' {
            escaped |= rest[end] == b'\\';
            end += if rest[end] == b'\\' { 2 } else { 1 };
        }
        let string;
        (string, rest) = rest.split_at(rest.len().min(end + 1));
        if escaped {
            let text: String = serde_json::from_slice(string).map_err(invalid)?;
            serde_json::to_writer(&mut out, &text).map_err(invalid)?;
        } else {
            out.extend_from_slice(string);
        }
    }
    Ok(out)
}

struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut fields = Fields::new();
        for _ in 0..=ENTRIES_MAX {
            let Some((name, value)) = entries.next_entry::<String, _>()? else { return Ok(fields) };
            if name.len() > proto::PAYLOAD_BYTES_MAX {
                return Err(A::Error::custom(format_args!("a field's name has {} bytes", name.len())));
            }
            fields.insert(name, value);
        }
        Err(A::Error::custom(format_args!(
            "the object has more than {ENTRIES_MAX} fields, which is the limit"
        )))
    }
}

struct List;

impl<'de> Visitor<'de> for List {
    type Value = Vec<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        for _ in 0..=ENTRIES_MAX {
            let Some(item) = entries.next_element()? else { return Ok(items) };
            items.push(item);
        }
        Err(A::Error::custom(format_args!("the list has more than {ENTRIES_MAX} items, which is the limit")))
    }
}
