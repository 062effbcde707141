//! Masks the values of secrets in output that leaves the node in notifications.
//!
//! Programs differ in which characters they escape, so URL and JSON escapes are decoded before the search. Base64 and hexadecimal
//! have few variants, so the search includes these forms of each secret.

use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

/// The minimum length of a part of a secret that is masked on its own, in bytes. Shorter parts, such as `},`, are common in other text.
const PART_BYTES_MIN: usize = 4;

/// The maximum number of bytes of output for one byte of a secret, as in the doubly escaped `\\u003c`.
const EXPANSION_MAX: usize = 7;

/// The byte strings to mask.
#[derive(Default)]
pub(super) struct Mask {
    plain: BTreeSet<Vec<u8>>,
    /// The base64 and hexadecimal forms, each with the numbers of adjacent digits before and after it that share bits with it.
    encoded: BTreeSet<(Vec<u8>, [usize; 2])>,
}

impl std::fmt::Debug for Mask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mask")
    }
}

impl Mask {
    /// Adds a value and each of its lines, because programs indent and join the lines that they print.
    pub(super) fn add(&mut self, value: &[u8]) {
        let value = value.trim_ascii();
        let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let parts = lines.filter(|line| line.len() >= PART_BYTES_MIN).chain([value]);
        self.plain.extend(parts.filter(|part| !part.is_empty()).map(<[u8]>::to_vec));
        if value.len() < PART_BYTES_MIN {
            return;
        }
        // HTML forms encode a space as a plus sign.
        self.plain.insert(value.iter().map(|byte| if *byte == b' ' { b'+' } else { *byte }).collect());
        let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
        self.encoded.extend([hex.to_ascii_uppercase(), hex].map(|hex| (hex.into_bytes(), [0, 0])));
        // The digits depend on the value's offset in a group of three bytes, as after `user:` in a Basic header.
        for offset in 0..3 {
            let shifted = [&[0; 2][..offset], value].concat();
            let own = (offset * 8).div_ceil(6)..shifted.len() * 8 / 6;
            let shared = [offset, shifted.len() % 3].map(|rest| usize::from(rest > 0));
            for digits in [STANDARD_NO_PAD.encode(&shifted), URL_SAFE_NO_PAD.encode(&shifted)] {
                self.encoded.insert((digits.as_bytes()[own.clone()].to_vec(), shared));
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.plain.is_empty()
    }

    /// Returns the maximum length of a secret in the output, in bytes.
    pub(super) fn reach(&self) -> usize {
        self.plain.iter().map(Vec::len).max().unwrap_or(0) * EXPANSION_MAX
    }

    /// Returns the last `bytes_max` bytes of `output`, with an asterisk for each byte of a secret. That includes a secret that starts
    /// before these bytes, and one that the end of the output interrupts.
    pub(super) fn end_of(&self, output: &[u8], bytes_max: usize) -> Vec<u8> {
        let output = &output[output.len().saturating_sub(bytes_max + self.reach())..];
        let (cut, mut masked) = (output.len().saturating_sub(bytes_max), output.to_vec());
        if !self.is_empty() {
            let original =
                View { bytes: output.to_vec(), sources: (0..output.len()).map(|at| at..at + 1).collect() };
            // A URL or a JSON document can contain another one.
            let decoded = [percent_escape as Escape, backslash_escape].into_iter().flat_map(|escape| {
                std::iter::successors(original.decoded(escape), move |view| view.decoded(escape)).take(2)
            });
            decoded.for_each(|view| self.apply(&view, cut, &mut masked));
            self.apply(&original, cut, &mut masked);
        }
        masked.split_off(cut)
    }

    fn apply(&self, view: &View, cut: usize, masked: &mut [u8]) {
        self.plain.iter().for_each(|secret| view.mask(secret, [0, 0], cut, masked));
        let digits = view.without_separators();
        self.encoded.iter().for_each(|(secret, shared)| digits.mask(secret, *shared, cut, masked));
    }
}

/// Decodes the escape sequence at the start of some text, if there is one. Returns its bytes and its length. A sequence that the end of
/// the text interrupts has no bytes.
type Escape = fn(&[u8]) -> Option<(Vec<u8>, usize)>;

/// A transformation of the output.
#[derive(Default)]
struct View {
    bytes: Vec<u8>,
    /// The range of the output from which each byte was decoded.
    sources: Vec<Range<usize>>,
}

impl View {
    /// Returns the view without escape sequences, or `None` if it has none.
    fn decoded(&self, escape: Escape) -> Option<Self> {
        let (mut view, mut at) = (Self::default(), 0);
        while at < self.bytes.len() {
            let escaped = escape(&self.bytes[at..]);
            let (bytes, length) =
                escaped.as_ref().map_or((&self.bytes[at..=at], 1), |(bytes, length)| (bytes, *length));
            view.bytes.extend(bytes);
            view.sources.resize(view.bytes.len(), self.sources[at].start..self.sources[at + length - 1].end);
            at += length;
        }
        (view.bytes.len() < self.bytes.len()).then_some(view)
    }

    /// Returns the view without the characters with which programs wrap and group digits.
    fn without_separators(&self) -> Self {
        let all = self.bytes.iter().copied().zip(self.sources.iter().cloned());
        let (bytes, sources) = all.filter(|(byte, _)| !byte.is_ascii_whitespace() && *byte != b':').unzip();
        Self { bytes, sources }
    }

    /// Masks each occurrence of `secret` that extends beyond `cut`, and the given numbers of bytes around it.
    fn mask(&self, secret: &[u8], [before, after]: [usize; 2], cut: usize, masked: &mut [u8]) {
        let (first, length) = (self.sources.partition_point(|source| source.end <= cut), self.bytes.len());
        for start in first.saturating_sub(secret.len())..length {
            let end = length.min(start + secret.len());
            if end - start >= secret.len().min(PART_BYTES_MIN) && secret.starts_with(&self.bytes[start..end])
            {
                let sources = &self.sources[start.saturating_sub(before).max(first)..length.min(end + after)];
                sources.iter().for_each(|source| masked[source.clone()].fill(b'*'));
            }
        }
    }
}

fn percent_escape(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    byte_escape(text.strip_prefix(b"%")?).map(|(bytes, length)| (bytes, length + 1))
}

fn backslash_escape(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let byte = match text.strip_prefix(b"\\")? {
        [] => return Some((Vec::new(), 1)),
        [b'u', digits @ ..] => return unicode_escape(digits).map(|(bytes, length)| (bytes, length + 2)),
        [b'x', digits @ ..] => return byte_escape(digits).map(|(bytes, length)| (bytes, length + 2)),
        [b'b', ..] => 0x08,
        [b'f', ..] => 0x0c,
        [b'n', ..] => b'\n',
        [b'r', ..] => b'\r',
        [b't', ..] => b'\t',
        [other, ..] => *other,
    };
    Some((vec![byte], 2))
}

fn byte_escape(digits: &[u8]) -> Option<(Vec<u8>, usize)> {
    let Some(digits) = digits.get(..2) else { return Some((Vec::new(), digits.len())) };
    Some((vec![u8::try_from(hexadecimal(digits)?).ok()?], 2))
}

/// Decodes the digits after `\u`, including the second half of a surrogate pair.
fn unicode_escape(digits: &[u8]) -> Option<(Vec<u8>, usize)> {
    let is_pair = digits.get(..2).and_then(hexadecimal).is_some_and(|high| (0xd8..0xdc).contains(&high));
    let length = if is_pair { 10 } else { 4 };
    let Some(digits) = digits.get(..length) else { return Some((Vec::new(), digits.len())) };
    let units: Option<Vec<_>> = digits.chunks(6).map(|unit| hexadecimal(unit.get(..4)?)).collect();
    Some((String::from_utf16(&units?).ok()?.into_bytes(), length))
}

fn hexadecimal(digits: &[u8]) -> Option<u16> {
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_reveals_a_part_of_a_secret() {
        let rows: [(&[&str], _, _); 6] = [
            (&["hunter2"], "a hunter2hunter2 hunt h", "a ************** hunt h"),
            (&["hunter2"], "killed at hunte", "killed at *****"),
            (&["abcd", "cdef"], "-abcdef-", "-******-"),
            (&["{\r\n  first\r\n  second\r\n}"], "{ first second }", "{ ***** ****** }"),
            (&["42\r"], "pin 42.", "pin **."),
            (&["", " \n"], "a \n", "a \n"),
        ];
        for (secrets, output, expected) in rows {
            let mut mask = Mask::default();
            secrets.iter().for_each(|secret| mask.add(secret.as_bytes()));
            for cut in 0..=output.len() {
                assert_eq!(
                    mask.end_of(output.as_bytes(), output.len() - cut),
                    expected.as_bytes()[cut..],
                    "{output}"
                );
            }
        }
    }

    #[test]
    fn encoded_secrets_are_masked_at_every_cut() {
        let mut mask = Mask::default();
        mask.add(r#"p@ss w/rd"<é😀>?~"#.as_bytes());
        for (output, expected) in [
            ("Basic YWI6cEBzcyB3L3JkIjzDqfCfmIA+P34=.", "Basic YWI6***************************=."),
            ("Basic YWJjOnBAc3Mgdy9yZCI8w6nwn5iAPj9+.", "Basic YWJjO***************************."),
            ("Basic YWJjZDpwQHNzIHcvcmQiPMOp8J+YgD4/fg==.", "Basic YWJjZD****************************==."),
            ("(cEBzcyB3L3JkIjzDqfCfmIA-P34)", "(***************************)"),
            ("(cEBzcyB3L3 JkIjzDqfCfmIA+P34)", "(********** *****************)"),
            ("(cEBzcyB3L3JkIjzDqfCfmIA%2BP34)", "(*****************************)"),
            (
                "(p%40ss%20w/rd%22%3C%C3%A9%F0%9F%98%80%3E%3F~)",
                "(********************************************)",
            ),
            (
                "(p%40ss+w%2frd%22%3c%c3%a9%f0%9f%98%80%3e%3f~)",
                "(********************************************)",
            ),
            (
                "(p%2540ss%2520w/rd%2522%253C%25C3%25A9%25F0%259F%2598%2580%253E%253F~)",
                "(********************************************************************)",
            ),
            (r#"(p@ss w/rd\"<\u00e9\ud83d\ude00>?~)"#, "(*********************************)"),
            (r#"(p@ss w\/rd\"\u003Cé😀>?~)"#, "(***************************)"),
            (r#"(p@ss w/rd\\\"<\\u00e9\\ud83d\\ude00>?~)"#, "(**************************************)"),
            ("(7040737320772f7264223cc3a9f09f98803e3f7e)", "(****************************************)"),
            (
                "(70:40:73:73:20:77:2F:72:64:22:3C:C3:A9:F0:9F:98:80:3E:3F:7E)",
                "(**:**:**:**:**:**:**:**:**:**:**:**:**:**:**:**:**:**:**:**)",
            ),
            ("killed at p%40ss%20w%2", "killed at **********%2"),
            (r#"100% \ud83d %zz \u12 "#, r#"100% \ud83d %zz \u12 "#),
        ] {
            for cut in 0..=output.len() {
                let masked = mask.end_of(output.as_bytes(), output.len() - cut);
                assert_eq!(String::from_utf8_lossy(&masked), expected[cut..], "{output}");
            }
        }
    }
}
