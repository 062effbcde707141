//! Detection and decoding of a text file's encoding.

use std::fmt;

use thiserror::Error;

/// Encoding of a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8, with or without a byte order mark.
    Utf8,
    /// UTF-16, little-endian, as Windows writes it.
    Utf16Le,
    /// UTF-16, big-endian.
    Utf16Be,
}

impl fmt::Display for Encoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Utf8 => "UTF-8",
            Self::Utf16Le | Self::Utf16Be => "UTF-16",
        })
    }
}

/// A decoded text with its original encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The text, without a byte order mark.
    pub text: String,
    /// The encoding of the file.
    pub encoding: Encoding,
}

/// Error for bytes that cannot be decoded without guessing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NotText {
    /// The bytes are in a single-byte encoding, such as Windows-1252. The exact encoding cannot be determined from the bytes.
    #[error(
        "line {line} is not UTF-8 and appears to use a Windows or DOS code page (byte \
         0x{byte:02X}{}): save the file as UTF-8, or convert it with iconv -f WINDOWS-1252 -t UTF-8", western(*byte)
    )]
    CodePage {
        /// Line of the first byte that is not UTF-8, counted from 1.
        line: usize,
        /// The first byte that is not UTF-8.
        byte: u8,
    },
    /// The bytes are UTF-16 with incomplete characters, or an odd number of bytes.
    #[error("line {line} is invalid UTF-16: the file may be truncated or may mix two encodings")]
    Utf16 {
        /// Line of the first error, counted from 1.
        line: usize,
    },
    /// The bytes are UTF-32, which is not supported because it is rarely used.
    #[error("the file is encoded as UTF-32: save it as UTF-8")]
    Utf32,
    /// The file contains binary data. It may be compressed, for example.
    #[error("not a text file (possibly compressed): line {line} contains binary data")]
    Binary {
        /// Line of the first binary byte, counted from 1.
        line: usize,
    },
}

/// Returns a hint for the error message: the character that `byte` represents in the Western European encoding.
fn western(byte: u8) -> String {
    if byte >= 0xA0 { format!(", probably {:?}", char::from(byte)) } else { String::new() }
}

/// Decodes the contents of a text file: UTF-8, or UTF-16 with a byte order mark or recognizable without one.
///
/// # Errors
/// Fails if the bytes are not text or are in another encoding. The error names the line, the encoding as far as it can be
/// determined, and a fix.
pub fn decode(bytes: Vec<u8>) -> Result<Decoded, NotText> {
    match bytes.as_slice() {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(NotText::Utf32),
        [0xFF, 0xFE, rest @ ..] => utf16(rest, Encoding::Utf16Le),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, Encoding::Utf16Be),
        // The files that taskd reads begin with ASCII characters, for which every second byte is zero in UTF-16.
        [first, 0, second, 0, ..] if *first != 0 && *second != 0 => utf16(&bytes, Encoding::Utf16Le),
        [0, first, 0, second, ..] if *first != 0 && *second != 0 => utf16(&bytes, Encoding::Utf16Be),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<Decoded, NotText> {
    let mut text = match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            let (at, bytes) = (error.utf8_error().valid_up_to(), error.as_bytes());
            let line = 1 + count(&bytes[..at], b'\n');
            if bytes.contains(&0) || bytes.starts_with(b"\x1f\x8b") {
                return Err(NotText::Binary { line });
            }
            return Err(NotText::CodePage { line, byte: bytes.get(at).copied().unwrap_or_default() });
        }
    };
    if let Some(at) = text.find('\0') {
        return Err(NotText::Binary { line: 1 + count(&text.as_bytes()[..at], b'\n') });
    }
    if text.starts_with('\u{feff}') {
        text.drain(..'\u{feff}'.len_utf8());
    }
    Ok(Decoded { text, encoding: Encoding::Utf8 })
}

fn utf16(bytes: &[u8], encoding: Encoding) -> Result<Decoded, NotText> {
    let unit = |pair: &[u8]| match (encoding, pair) {
        (Encoding::Utf16Be, &[high, low]) | (_, &[low, high]) => u16::from_be_bytes([high, low]),
        // An odd last byte, replaced by an unpaired surrogate, which fails to decode.
        _ => 0xDC00,
    };
    let mut text = String::with_capacity(bytes.len() / 2);
    for character in char::decode_utf16(bytes.chunks(2).map(unit)) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(NotText::Utf16 { line: 1 + count(text.as_bytes(), b'\n') }),
        }
    }
    Ok(Decoded { text, encoding })
}

fn count(bytes: &[u8], wanted: u8) -> usize {
    bytes.iter().filter(|byte| **byte == wanted).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"häufig 🙂\"\r\n";

    fn saved(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn what_says_what_it_is_is_read() {
        let marked = format!("\u{feff}{TEXT}");
        let rows = [
            (TEXT.as_bytes().to_vec(), Encoding::Utf8),
            (marked.as_bytes().to_vec(), Encoding::Utf8),
            (saved(&marked, u16::to_le_bytes), Encoding::Utf16Le),
            (saved(&marked, u16::to_be_bytes), Encoding::Utf16Be),
            (saved(TEXT, u16::to_le_bytes), Encoding::Utf16Le),
            (saved(TEXT, u16::to_be_bytes), Encoding::Utf16Be),
        ];
        for (bytes, encoding) in rows {
            assert_eq!(decode(bytes), Ok(Decoded { text: TEXT.to_owned(), encoding }));
        }
        assert_eq!(decode(Vec::new()).unwrap().text, "");
    }

    #[test]
    fn what_would_be_guessed_is_refused_with_its_place() {
        let mut cut = saved(&format!("\u{feff}a\n{TEXT}"), u16::to_le_bytes);
        cut.pop();
        let rows = [
            (b"a = 1\nb = \"caf\xe9\"".to_vec(), NotText::CodePage { line: 2, byte: 0xE9 }),
            (b"a\x80".to_vec(), NotText::CodePage { line: 1, byte: 0x80 }),
            (cut, NotText::Utf16 { line: 2 }),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), NotText::Utf32),
            (b"\x7fELF\x02\x01\x01\0\0".to_vec(), NotText::Binary { line: 1 }),
        ];
        for (bytes, expected) in rows {
            assert_eq!(decode(bytes), Err(expected));
        }
        let said = NotText::CodePage { line: 2, byte: 0xE9 }.to_string();
        assert!(said.contains("line 2 is not UTF-8") && said.contains("0xE9, probably 'é'"), "{said}");
    }
}
