//! Checks that an upload is UTF-8 text, which workers can decode. It is never converted, because the client
//! compares the digest with its own.

use std::borrow::Cow;

use crate::problem::{ApiResult, Problem};

/// Validates a value whose parts can end within a character.
#[derive(Debug, Default)]
pub(super) struct Utf8Check {
    /// The length of the valid beginning, in bytes.
    valid_bytes: usize,
    /// The beginning of the character that the next part completes.
    incomplete: Vec<u8>,
}

impl Utf8Check {
    /// Checks the next part.
    pub(super) fn check(&mut self, part: &[u8], is_last: bool) -> ApiResult<()> {
        if self.valid_bytes == 0 {
            check_beginning(part)?;
        }
        let bytes = if self.incomplete.is_empty() {
            Cow::from(part)
        } else {
            [&self.incomplete, part].concat().into()
        };
        let valid = match str::from_utf8(&bytes) {
            Ok(text) => text.len(),
            Err(error) if error.error_len().is_none() && !is_last => error.valid_up_to(),
            Err(error) => {
                return Err(Problem::invalid(format!(
                    "the value is not UTF-8 text (invalid byte at offset {}): convert text to UTF-8, and \
                     encode binary or compressed data as Base64",
                    self.valid_bytes + error.valid_up_to()
                )));
            }
        };
        self.valid_bytes += valid;
        self.incomplete = bytes[valid..].to_vec();
        Ok(())
    }
}

/// Rejects the encodings that editors produce, and that can pass as UTF-8.
fn check_beginning(part: &[u8]) -> ApiResult<()> {
    let detail = match part {
        [0xEF, 0xBB, 0xBF, ..] => "the value begins with a byte order mark: save it as UTF-8 without one",
        [0xFF, 0xFE, ..]
        | [0xFE, 0xFF, ..]
        | [1..=0x7F, 0, 1..=0x7F, 0, ..]
        | [0, 1..=0x7F, 0, 1..=0x7F, ..] => "the value is encoded as UTF-16: convert it to UTF-8",
        _ => return Ok(()),
    };
    Err(Problem::invalid(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: &[u8], part_bytes: usize) -> Result<(), String> {
        let mut utf8 = Utf8Check::default();
        let count = value.len().div_ceil(part_bytes);
        let mut parts = value.chunks(part_bytes).enumerate();
        parts.try_for_each(|(index, part)| utf8.check(part, index + 1 == count)).map_err(|error| error.detail)
    }

    #[test]
    fn the_result_does_not_depend_on_the_parts() {
        let rows: [(&[u8], &str); 6] = [
            (b"\xEF\xBB\xBF{}", "byte order mark"),
            (b"\xFF\xFE{\0}\0", "UTF-16"),
            (b"{\0}\0", "UTF-16"),
            (b"\0{\0}", "UTF-16"),
            (b"[\"caf\xE9\"]", "offset 5"),
            (b"truncated \xF0\x9F\x98", "offset 10"),
        ];
        for part_bytes in 4..16 {
            assert_eq!(check("a😀é€😀\u{feff}\0😀".as_bytes(), part_bytes), Ok(()));
            for (value, cause) in rows {
                let error = check(value, part_bytes).unwrap_err();
                assert!(error.contains(cause), "{error}");
            }
        }
    }
}
