//! Converts the output of a logger to plain text.

const ESCAPE: char = '\x1b';

/// Converts bytes to text without the control sequences of terminals. A write can end inside a character or a
/// sequence.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The beginning of a character, which has at most three bytes.
    incomplete: Vec<u8>,
    position: Position,
}

/// The position relative to a control sequence (ECMA-48, section 5.4).
#[derive(Clone, Copy, Debug, Default)]
enum Position {
    #[default]
    Text,
    AfterEscape,
    InSequence,
}

impl Decoder {
    /// Returns the text that `bytes` complete. Invalid UTF-8 becomes U+FFFD.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> String {
        let mut bytes = [&self.incomplete[..], bytes].concat();
        let last = bytes.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        let is_incomplete = str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
        let complete = bytes.len() - if is_incomplete { last.len() } else { 0 };
        self.incomplete = bytes.split_off(complete);
        String::from_utf8_lossy(&bytes).chars().filter(|character| self.advance(*character)).collect()
    }

    /// Moves past a character, and returns true if it is text.
    fn advance(&mut self, character: char) -> bool {
        let (position, is_text) = match (self.position, character) {
            (_, ESCAPE) => (Position::AfterEscape, false),
            (Position::AfterEscape, '[') | (Position::InSequence, ' '..='?') => (Position::InSequence, false),
            (Position::InSequence, '@'..='~') => (Position::Text, false),
            _ => (Position::Text, true),
        };
        self.position = position;
        is_text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_does_not_depend_on_how_writes_are_split() {
        let rows: [(&[u8], &str); 5] = [
            ("\x1b[2m12:00\x1b[0m \x1b[1;32mINFO\x1b[m é€😀\n".as_bytes(), "12:00 INFO é€😀\n"),
            (b"a\xffb\xe2\x82c", "a\u{fffd}b\u{fffd}c"),
            (b"\x1b[31\nunterminated", "\nunterminated"),
            (b"\x1b\x1b[0mx\x1by", "xy"),
            (b"[1m] plain", "[1m] plain"),
        ];
        for (bytes, expected) in rows {
            for size in 1..=bytes.len() {
                let mut decoder = Decoder::default();
                let text: String = bytes.chunks(size).map(|chunk| decoder.decode(chunk)).collect();
                assert_eq!(text, expected, "in writes of {size} bytes");
            }
        }
    }
}
