//! Reads the payload of a task from a file or a stream.

use std::fs::File;
use std::io::Read;

use proto::PAYLOAD_BYTES_MAX;
use proto::value::VALUE_BYTES_MAX;
use serde::de::IgnoredAny;
use text::{Encoding, NotText, Unreadable};

/// The task that receives a payload, which determines its size limit and its encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient {
    /// Whether workers run the task. They receive text, whereas other kinds receive the exact bytes.
    pub(crate) is_worker: bool,
    pub(crate) is_schedule: bool,
}

impl Recipient {
    /// Returns true if the payload can be a large value.
    pub(crate) const fn may_upload(self) -> bool {
        self.is_worker && !self.is_schedule
    }

    /// Reads a payload from a file. The size of a regular file is checked before it is read.
    pub(crate) fn read_file(self, file: File) -> Result<Vec<u8>, String> {
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        if bytes > self.bytes_max() {
            return Err(self.too_large(&format!("{bytes} bytes, maximum {}", self.bytes_max())));
        }
        self.read_stream(file)
    }

    /// Reads a payload from a source of unknown size.
    pub(crate) fn read_stream(self, source: impl Read) -> Result<Vec<u8>, String> {
        let mut payload = Vec::new();
        source.take(self.bytes_max() + 1).read_to_end(&mut payload).map_err(|error| error.to_string())?;
        if payload.len() as u64 > self.bytes_max() {
            return Err(self.too_large(&format!("more than {} bytes", self.bytes_max())));
        }
        if self.is_worker { plain_text(payload) } else { Ok(payload) }
    }

    const fn bytes_max(self) -> u64 {
        if self.may_upload() { VALUE_BYTES_MAX } else { PAYLOAD_BYTES_MAX as u64 }
    }

    fn too_large(self, size: &str) -> String {
        let alternative = if self.is_worker || self.is_schedule {
            String::new()
        } else {
            format!(
                "if workers run this kind, add --worker, which allows {} MiB; otherwise ",
                VALUE_BYTES_MAX >> 20
            )
        };
        format!("it is too large ({size}): {alternative}put the data on shared storage and pass its location")
    }
}

/// Removes a byte order mark, and checks that workers can decode the payload.
fn plain_text(payload: Vec<u8>) -> Result<Vec<u8>, String> {
    // An inline payload may contain NUL characters, although they make it look like binary data or UTF-16.
    let is_valid_inline = payload.len() <= PAYLOAD_BYTES_MAX && str::from_utf8(&payload).is_ok();
    let is_json = |text: &str| serde_json::from_str::<IgnoredAny>(text).is_ok();
    match text::decode(payload.clone()) {
        Ok(decoded) if decoded.encoding == Encoding::Utf8 => Ok(decoded.text.into_bytes()),
        Ok(decoded) if !is_valid_inline || is_json(&decoded.text) => {
            Err(Unreadable::Encoding(decoded.encoding).to_string())
        }
        Err(error @ NotText::Binary { .. }) if !is_valid_inline => {
            Err(format!("{error}; a worker's payload must be UTF-8 text, so encode binary data as Base64"))
        }
        Err(error) if !is_valid_inline => Err(error.to_string()),
        _ => Ok(payload),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKER: Recipient = Recipient { is_worker: true, is_schedule: false };
    const OTHER: Recipient = Recipient { is_worker: false, is_schedule: false };

    #[test]
    fn a_worker_gets_plain_utf8_of_any_size() {
        let rows: [(&[u8], &[u8], &str); 4] = [
            (b"\xFF\xFE", b"1\0", "encoded as UTF-16"),
            (b"", b"1\0", "encoded as UTF-16"),
            (b"caf\xE9", b"a", "line 1 is not UTF-8"),
            (b"\x1F\x8B", b"a", "Base64"),
        ];
        for length in [2, PAYLOAD_BYTES_MAX] {
            for (beginning, filler, cause) in rows {
                let error =
                    WORKER.read_stream(&[beginning, &filler.repeat(length)].concat()[..]).unwrap_err();
                assert!(error.contains(cause), "{error}");
            }
            let clean = "1".repeat(length);
            assert!(WORKER.read_stream(format!("\u{feff}{clean}").as_bytes()) == Ok(clean.into_bytes()));
        }
    }

    #[test]
    fn binary_payloads_are_unchanged() {
        let rows: [(_, &[u8]); 4] =
            [(OTHER, b"\xEF\xBB\xBF{}"), (OTHER, b"\xFF\xFE\x80"), (WORKER, b"a\0b\0"), (WORKER, b"\0")];
        for (recipient, payload) in rows {
            assert_eq!(recipient.read_stream(payload).as_deref(), Ok(payload));
        }
    }

    #[test]
    fn an_endless_stream_is_rejected_without_a_size() {
        for (recipient, size) in [(WORKER, "more than 33554432 bytes"), (OTHER, "more than 262144 bytes")] {
            assert!(recipient.read_stream(std::io::repeat(b'a')).unwrap_err().contains(size));
        }
    }
}
