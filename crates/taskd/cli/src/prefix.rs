//! Prefixes each line of a task's output with a label, so that the output of several tasks can be interleaved.

/// The maximum length of an unfinished line that is buffered, in bytes. A longer line is split.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// A filter for the output of one task. The default has no label and passes output through unchanged.
#[derive(Debug, Default)]
pub(super) struct Prefix {
    text: String,
    line: Vec<u8>,
}

impl Prefix {
    pub(super) fn new(label: &str) -> Self {
        Self { text: format!("{}: ", super::output::clean(label)), line: Vec::new() }
    }

    /// Returns the text that precedes each line. It is empty if there is no label.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the lines that `bytes` completes, and buffers the rest.
    pub(super) fn apply(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        if self.text.is_empty() {
            return bytes;
        }
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") || self.line.len() >= LINE_BYTES_MAX {
                lines.append(&mut self.flush());
            }
        }
        lines
    }

    /// Returns the buffered line with a final newline, or nothing if the buffer is empty.
    pub(super) fn flush(&mut self) -> Vec<u8> {
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            return line;
        }
        [self.text.as_bytes(), line.strip_suffix(b"\n").unwrap_or(&line), b"\n"].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_are_printed() {
        let mut prefix = Prefix::new("n1");
        assert_eq!(prefix.apply(b"a\n\nb".to_vec()), b"n1: a\nn1: \n");
        assert_eq!(prefix.apply(b"c\nd".to_vec()), b"n1: bc\n");
        assert_eq!(prefix.flush(), b"n1: d\n");
        assert_eq!(prefix.flush(), b"");
        assert_eq!(prefix.apply(vec![b'x'; LINE_BYTES_MAX]).len(), LINE_BYTES_MAX + "n1: \n".len());
        assert_eq!(Prefix::default().apply(b"a\nb".to_vec()), b"a\nb");
    }
}
