//! Reads the payload of a task that is uploaded if it is large.

use std::fs::File;
use std::io::Read;

use proto::PAYLOAD_BYTES_MAX;
use proto::value::{VALUE_BYTES_MAX, check_size};
use text::{Encoding, NotText, Unreadable};

/// Reads a payload from a file. The size of a regular file is checked before it is read.
pub(crate) fn from_file(name: &str, file: File) -> Result<Vec<u8>, String> {
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    if bytes > VALUE_BYTES_MAX {
        check_size(bytes).map_err(|error| cannot_read(name, &error.message))?;
    }
    from_stream(name, file)
}

/// Reads a payload from a source of unknown size.
pub(crate) fn from_stream(name: &str, source: impl Read) -> Result<Vec<u8>, String> {
    let mut payload = Vec::new();
    let read = source.take(VALUE_BYTES_MAX + 1).read_to_end(&mut payload);
    let bytes = read.map_err(|error| cannot_read(name, &error.to_string()))?;
    if bytes as u64 > VALUE_BYTES_MAX {
        let cause = format!(
            "it exceeds the limit of {VALUE_BYTES_MAX} bytes: put the data on shared storage and pass its \
             location"
        );
        return Err(cannot_read(name, &cause));
    }
    if bytes > PAYLOAD_BYTES_MAX {
        check_encoding(&payload).map_err(|cause| cannot_read(name, &cause))?;
    }
    Ok(payload)
}

/// Checks that workers can decode a large value. It is never converted, because they receive its exact bytes.
fn check_encoding(payload: &[u8]) -> Result<(), String> {
    if payload.starts_with("\u{feff}".as_bytes()) {
        return Err("the file begins with a byte order mark: save it as UTF-8 without one".to_owned());
    }
    match text::decode(payload.to_vec()) {
        Ok(decoded) if decoded.encoding == Encoding::Utf8 => Ok(()),
        Ok(decoded) => Err(Unreadable::Encoding(decoded.encoding).to_string()),
        Err(error @ NotText::Binary { .. }) => {
            Err(format!("{error}; a large payload must be UTF-8 text, so encode binary data as Base64"))
        }
        Err(error) => Err(error.to_string()),
    }
}

fn cannot_read(name: &str, cause: &str) -> String {
    format!("cannot read the payload: {name}: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_payload_must_be_plain_utf8() {
        let rows: [(&[u8], &[u8], &str); 5] = [
            (b"\xEF\xBB\xBF", b"a", "byte order mark"),
            (b"\xFF\xFE", b"a\0", "encoded as UTF-16"),
            (b"", b"a\0", "encoded as UTF-16"),
            (b"caf\xE9", b"a", "line 1 is not UTF-8"),
            (b"\x1F\x8B", b"a", "Base64"),
        ];
        for (beginning, filler, cause) in rows {
            let payload = [beginning, &filler.repeat(PAYLOAD_BYTES_MAX)].concat();
            let error = from_stream("file", &payload[..]).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        assert!(from_stream("stdin", std::io::repeat(b'a')).unwrap_err().contains("limit of 33554432"));
    }
}
