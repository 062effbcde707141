//! Removes the escape sequences and control characters with which untrusted text could control a terminal.

use std::io::{self, IsTerminal as _};

use super::output;

const ESCAPE: char = '\x1b';
const BELL: char = '\x07';
/// The longest parameter list of a color sequence that is kept, in bytes. Two RGB colors need about 40.
const PARAMETER_BYTES_MAX: usize = 128;

/// The formatting that passes a [`Filter`], in addition to line feeds and tabs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// No formatting. A carriage return starts a new line, so that no text can overwrite other text.
    Text,
    /// Colors, text attributes and carriage returns.
    Colors,
}

/// The position within an escape sequence.
#[derive(Debug)]
enum State {
    Text,
    Escape,
    /// After the intermediate bytes of a short sequence, such as the selection of a character set.
    Intermediate,
    /// In a control sequence, with its parameters unless they are too long.
    Control(Option<String>),
    /// In a control string, such as a window title.
    String,
}

/// A filter for output whose chunks can end anywhere, even within a sequence or a character.
///
/// **Invariant:** the result is UTF-8, and an escape character in it always begins a complete color sequence.
#[derive(Debug)]
pub(super) struct Filter {
    keep: Keep,
    state: State,
    /// The first bytes of a character that the next chunk completes.
    partial: Vec<u8>,
    follows_return: bool,
    has_colors: bool,
}

impl Filter {
    pub(super) fn new(keep: Keep) -> Self {
        Self { keep, state: State::Text, partial: Vec::new(), follows_return: false, has_colors: false }
    }

    /// Returns a filter that keeps colors if stdout is a terminal. Files and pipes get the exact bytes.
    pub(super) fn for_stdout() -> Option<Self> {
        io::stdout().is_terminal().then(|| Self::new(Keep::Colors))
    }

    /// Returns the printable part of the next chunk.
    pub(super) fn apply(&mut self, bytes: &[u8]) -> Vec<u8> {
        let input = [&std::mem::take(&mut self.partial), bytes].concat();
        let mut text = String::with_capacity(input.len());
        let mut chunks = input.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            for character in chunk.valid().chars() {
                self.push(character, &mut text);
            }
            match str::from_utf8(chunk.invalid()) {
                Ok(_) => {}
                Err(error) if error.error_len().is_none() && chunks.peek().is_none() => {
                    self.partial = chunk.invalid().to_vec();
                }
                Err(_) => self.push(char::REPLACEMENT_CHARACTER, &mut text),
            }
        }
        text.into_bytes()
    }

    /// Drops an unfinished sequence or character, and returns the sequence that resets the colors, if needed.
    pub(super) fn reset(&mut self) -> &'static [u8] {
        if std::mem::replace(self, Self::new(self.keep)).has_colors { b"\x1b[0m" } else { b"" }
    }

    fn push(&mut self, character: char, text: &mut String) {
        self.state = match (std::mem::replace(&mut self.state, State::Text), character) {
            (_, ESCAPE) => State::Escape,
            (State::Escape, '[') => State::Control(Some(String::new())),
            (State::Escape, ']' | 'P' | 'X' | '^' | '_') => State::String,
            (State::Escape | State::Intermediate, ' '..='/') => State::Intermediate,
            (State::Control(parameters), ' '..='?') => {
                let mut parameters = parameters.filter(|it| it.len() < PARAMETER_BYTES_MAX);
                if let Some(parameters) = &mut parameters {
                    parameters.push(character);
                }
                State::Control(parameters)
            }
            (State::Control(Some(parameters)), 'm') => {
                self.push_colors(&parameters, text);
                State::Text
            }
            (State::Escape | State::Intermediate | State::Control(_), '0'..='~') | (State::String, BELL) => {
                State::Text
            }
            // A line feed ends a control string, so that a missing terminator cannot hide further output.
            (State::String, _) if character != '\n' => State::String,
            _ => {
                self.push_text(character, text);
                State::Text
            }
        };
    }

    fn push_colors(&mut self, parameters: &str, text: &mut String) {
        // With other parameters, the same final byte changes how the terminal reports keys.
        let is_color = parameters.bytes().all(|byte| matches!(byte, b'0'..=b';'));
        if is_color && self.keep == Keep::Colors {
            text.extend(["\x1b[", parameters, "m"]);
            self.has_colors = true;
        }
    }

    fn push_text(&mut self, character: char, text: &mut String) {
        let follows_return = std::mem::replace(&mut self.follows_return, character == '\r');
        match (character, self.keep) {
            ('\r' | '\n', Keep::Text) if follows_return => {}
            ('\r', Keep::Text) => text.push('\n'),
            ('\r' | '\n' | '\t', _) => text.push(character),
            _ if output::is_unprintable(character) => {}
            _ => text.push(character),
        }
    }
}

/// Writes a task's data to stdout. It is filtered only for a terminal.
///
/// # Errors
/// stdout cannot be written.
pub(super) fn write(bytes: &[u8]) -> io::Result<()> {
    match Filter::for_stdout() {
        Some(mut filter) => output::raw(&[&filter.apply(bytes), filter.reset()].concat()),
        None => output::raw(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the result for every chunk size.
    fn check(keep: Keep, input: &[u8], expected: &str) {
        for size in 1..=input.len() {
            let mut filter = Filter::new(keep);
            let mut result: Vec<_> = input.chunks(size).flat_map(|chunk| filter.apply(chunk)).collect();
            result.extend(filter.reset());
            assert_eq!(String::from_utf8(result).unwrap(), expected, "{input:?} in chunks of {size}");
        }
    }

    #[test]
    fn sequences_that_control_the_terminal_are_removed() {
        let long = format!("a\x1b[{}mb", "1;".repeat(PARAMETER_BYTES_MAX));
        let cases: [(&[u8], &str); 12] = [
            (b"a\x1b]0;title\x07b", "ab"),
            (b"a\x1b]52;c;ZXZpbA==\x1b\\b", "ab"),
            (b"a\x1bP$q\"p\x1b\\b", "ab"),
            (b"a\x1b]0;unterminated\nb", "a\nb"),
            (b"a\x1b[2J\x1b[3A\x1b[6n\x1b[?1049hb", "ab"),
            (b"a\x1bc\x1b(0\x1b[>4;2mb", "ab"),
            (b"a\x1b\x1b[\x1b[Hb\x1b[3", "ab"),
            (b"a\x07\x08\x0e\x7f\tb", "a\tb"),
            ("a\u{9b}2J\u{202e}b".as_bytes(), "a2Jb"),
            (b"a\x9b\xe2\x82b", "a\u{fffd}\u{fffd}b"),
            ("größer €\n".as_bytes(), "größer €\n"),
            (long.as_bytes(), "ab"),
        ];
        for (input, expected) in cases {
            check(Keep::Text, input, expected);
            check(Keep::Colors, input, expected);
        }
    }

    #[test]
    fn colors_and_carriage_returns_are_optional() {
        let input = b"\x1b[1;38:5:9m1%\r2%\r\n\nend";
        check(Keep::Colors, input, "\x1b[1;38:5:9m1%\r2%\r\n\nend\x1b[0m");
        check(Keep::Text, input, "1%\n2%\n\nend");
    }
}
