//! Splits JSON one level at a time, into slices of its text. A tree of values would take up to 90 times the size of the text.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserializer as _, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Deserializer, Error};

/// Upper bound on the entries of one list or object. The longest valid list is a command of 87,000 empty arguments.
const ENTRIES_MAX: usize = 100_000;

/// Upper bound on a string or a field's name, in bytes of JSON: the largest payload with every byte escaped.
const SCALAR_BYTES_MAX: usize = 6 * proto::PAYLOAD_BYTES_MAX + 2;

/// The fields of an object, each as its text. If a name is repeated, the last field wins.
pub type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// The fields of an object in the order of the text, including repeated names.
pub type Entries<'a> = Vec<(String, &'a RawValue)>;

/// Reason why a slice of a JSON text is rejected.
#[derive(Debug, thiserror::Error)]
pub enum InvalidJson {
    /// The value is not an object.
    #[error("expected an object")]
    NotObject,
    /// The value is not an array.
    #[error("expected an array")]
    NotArray,
    /// A string, number or boolean is too long.
    #[error("the value is {bytes} bytes long; the limit is {SCALAR_BYTES_MAX}")]
    TooLong {
        /// Length of the value's JSON.
        bytes: usize,
    },
    /// The parser failed, for example at an invalid escape or at the limit on entries. The message omits the position.
    #[error("{}", message(.0))]
    Parse(Error),
}

/// Parses the text of an object.
///
/// # Errors
/// The text is not a JSON object, or has too many fields. The error has the position.
pub fn parse(json: &[u8]) -> Result<Entries<'_>, Error> {
    let mut text = Deserializer::from_slice(json);
    let entries = text.deserialize_map(Object)?;
    text.end().map(|()| entries)
}

/// Returns the fields of an object.
///
/// # Errors
/// The value is not an object, or has too many fields.
pub fn fields(json: &RawValue) -> Result<Fields<'_>, InvalidJson> {
    entries(json).map(Fields::from_iter)
}

pub(crate) fn entries(json: &RawValue) -> Result<Entries<'_>, InvalidJson> {
    if !json.get().starts_with('{') {
        return Err(InvalidJson::NotObject);
    }
    Deserializer::from_str(json.get()).deserialize_map(Object).map_err(InvalidJson::Parse)
}

/// Returns the items of a list.
///
/// # Errors
/// The value is not a list, or has too many items.
pub fn items(json: &RawValue) -> Result<Vec<&RawValue>, InvalidJson> {
    if !json.get().starts_with('[') {
        return Err(InvalidJson::NotArray);
    }
    Deserializer::from_str(json.get()).deserialize_seq(List).map_err(InvalidJson::Parse)
}

/// Checks the size of a value that is about to be parsed as a string, number or boolean.
///
/// # Errors
/// The value is too long.
pub fn check_scalar(json: &RawValue) -> Result<(), InvalidJson> {
    match json.get().len() {
        ..=SCALAR_BYTES_MAX => Ok(()),
        bytes => Err(InvalidJson::TooLong { bytes }),
    }
}

pub(crate) fn string(json: &RawValue) -> Result<String, InvalidJson> {
    serde_json::from_str(json.get()).map_err(InvalidJson::Parse)
}

pub(crate) fn is_null(json: &RawValue) -> bool {
    json.get() == "null"
}

/// Returns an error's message without its line and column, which count from the start of a slice.
pub fn message(error: &Error) -> String {
    let (mut message, place) =
        (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    message.truncate(message.strip_suffix(&place).map_or(message.len(), str::len));
    message
}

/// Returns JSON without white space and unnecessary escapes, so that its size does not depend on the client's formatting.
///
/// # Errors
/// A string has an escape that is not a character.
pub fn compact(json: &RawValue) -> Result<Vec<u8>, InvalidJson> {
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
            let text: String = serde_json::from_slice(string).map_err(InvalidJson::Parse)?;
            serde_json::to_writer(&mut out, &text).map_err(InvalidJson::Parse)?;
        } else {
            out.extend_from_slice(string);
        }
    }
    Ok(out)
}

struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Entries<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut fields = Entries::new();
        for _ in 0..=ENTRIES_MAX {
            let Some((name, value)) = entries.next_entry::<String, _>()? else { return Ok(fields) };
            if name.len() > proto::PAYLOAD_BYTES_MAX {
                return Err(A::Error::custom(format_args!("field name is too long ({} bytes)", name.len())));
            }
            fields.push((name, value));
        }
        Err(A::Error::custom(format_args!("the object exceeds the limit of {ENTRIES_MAX} fields")))
    }
}

struct List;

impl<'de> Visitor<'de> for List {
    type Value = Vec<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        for _ in 0..=ENTRIES_MAX {
            let Some(item) = entries.next_element()? else { return Ok(items) };
            items.push(item);
        }
        Err(A::Error::custom(format_args!("the array exceeds the limit of {ENTRIES_MAX} items")))
    }
}
