//! Reads the result file of an untrusted task and encodes its content as JSON.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use atomic_file::if_exists;
use proto::job::Capture;
use proto::worker::RESULT_BYTES_MAX;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::store;

/// The maximum size of a result file, in bytes. It exceeds the limit of a result because indentation is removed.
pub(crate) const RAW_RESULT_BYTES_MAX: usize = 16 * RESULT_BYTES_MAX;

/// The reason why a result file yields no result. Every variant except `Io` is the task's fault.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResultError {
    #[error(
        "the result is too large (maximum {RESULT_BYTES_MAX} bytes as JSON): put the data on \
         shared storage and return its path"
    )]
    TooLarge,
    #[error("the result is not valid UTF-8: encode binary data, for example as base64")]
    NotUtf8,
    #[error(
        "$TASKD_RESULT_FILE must be a readable regular file that belongs to the task's user, and not a link"
    )]
    Replaced,
    #[error(
        "the standard output is not one JSON value: print other text to standard error, or change capture"
    )]
    NotJson,
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for ResultError {
    fn from(error: io::Error) -> Self {
        // A lease on the file makes the nonblocking open fail with `WouldBlock`.
        if store::is_tampering(&error) || error.kind() == io::ErrorKind::WouldBlock {
            Self::Replaced
        } else {
            Self::Io(error)
        }
    }
}

/// Returns the result in the file at `path`, or `None` if the file is missing. If `user` is set, the file must belong to
/// that user, because this process can read files that the task can only link or rename.
pub(super) fn read(path: &Path, user: Option<u32>) -> Result<Option<Box<str>>, ResultError> {
    let Some(file) = if_exists(store::open(path))? else { return Ok(None) };
    let metadata = file.metadata()?;
    if metadata.nlink() > 1 || user.is_some_and(|user| user != metadata.uid()) {
        return Err(ResultError::Replaced);
    }
    let mut bytes = Vec::new();
    file.take(RAW_RESULT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    encode(&bytes, None)
}

/// Converts the content of a result file, or captured output in the given format, to JSON.
pub(super) fn encode(bytes: &[u8], capture: Option<Capture>) -> Result<Option<Box<str>>, ResultError> {
    if bytes.len() > RAW_RESULT_BYTES_MAX {
        return Err(ResultError::TooLarge);
    }
    let text = str::from_utf8(bytes).map_err(|_| ResultError::NotUtf8)?;
    let json = serde_json::from_str::<&RawValue>(text).ok().map(|json| compact(json.get()));
    // Valid syntax that readers cannot represent, such as the commit ID `123e4567`, counts as text. An oversized document is
    // rejected below without being parsed.
    let json =
        json.filter(|json| json.len() > RESULT_BYTES_MAX || serde_json::from_str::<Value>(json).is_ok());
    let json = match (capture, json) {
        (Some(Capture::Lines), _) => {
            Value::from_iter(text.lines().filter(|line| !line.trim().is_empty())).to_string()
        }
        (Some(Capture::Json), None) => return Err(ResultError::NotJson),
        (Some(Capture::Json) | None, Some(json)) => json,
        (Some(Capture::Text) | None, _) => Value::from(text.strip_suffix('\n').unwrap_or(text)).to_string(),
    };
    if json.len() > RESULT_BYTES_MAX { Err(ResultError::TooLarge) } else { Ok(Some(json.into())) }
}

/// Removes the whitespace outside the strings of valid JSON. Unlike parsing and printing, this preserves numbers and key order.
fn compact(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let keep = |c: &char| {
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    };
    json.chars().filter(keep).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn json_is_compacted_and_other_text_is_quoted() {
        let rows = [
            ("", Some(r#""""#)),
            ("\n", Some(r#""""#)),
            ("42\n", Some("42")),
            ("007\n", Some(r#""007""#)),
            ("1 2", Some(r#""1 2""#)),
            ("123e4567\n", Some(r#""123e4567""#)),
            ("a\n\"b\"\n\n", Some(r#""a\n\"b\"\n""#)),
            (" [ 12345678901234567890123, 1.10 ]\r\n", Some("[12345678901234567890123,1.10]")),
            (r#"{ "z": "a \" b\\", "a b": "é " }"#, Some(r#"{"z":"a \" b\\","a b":"é "}"#)),
        ];
        for (text, json) in rows {
            assert_eq!(encode(text.as_bytes(), None).unwrap().as_deref(), json, "{text:?}");
        }
        assert!(matches!(encode(b"caf\xe9", None), Err(ResultError::NotUtf8)));
    }

    #[test]
    fn captured_output_has_its_declared_format_whatever_it_looks_like() {
        let rows = [
            (Capture::Lines, "", Some("[]")),
            (Capture::Lines, "[1, 2]\n", Some(r#"["[1, 2]"]"#)),
            (Capture::Lines, "null\r\n\n\"a\"", Some(r#"["null","\"a\""]"#)),
            (Capture::Text, "{ }\n", Some(r#""{ }""#)),
            (Capture::Json, "{ }\n", Some("{}")),
            (Capture::Json, "{}\n{}\n", None),
        ];
        for (capture, text, json) in rows {
            assert_eq!(encode(text.as_bytes(), Some(capture)).ok().flatten().as_deref(), json, "{text:?}");
        }
    }

    #[test]
    fn the_limit_applies_after_encoding() {
        let rows = [
            ("x".repeat(RESULT_BYTES_MAX - 2) + "\n", true),
            ("x".repeat(RESULT_BYTES_MAX - 1), false),
            ("\t".repeat(RESULT_BYTES_MAX / 2), false),
            (format!("[{}1]", " ".repeat(RESULT_BYTES_MAX)), true),
        ];
        for (text, fits) in rows {
            let encoded = encode(text.as_bytes(), None);
            assert_eq!(matches!(encoded, Err(ResultError::TooLarge)), !fits, "{} bytes", text.len());
        }
    }

    #[test]
    fn a_file_of_another_user_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("result");
        fs::write(&path, "7").unwrap();
        let owner = path.metadata().unwrap().uid();
        assert_eq!(read(&path, Some(owner)).unwrap().as_deref(), Some("7"));
        assert!(matches!(read(&path, Some(owner + 1)), Err(ResultError::Replaced)));
    }
}
