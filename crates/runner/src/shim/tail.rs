//! The end of a task's output, for notifications and failure hooks.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use proto::runner::TAIL_BYTES_MAX;

use super::capture;
use super::wire::StartFile;
use crate::store;

/// The number of bytes that are kept. The three additional bytes complete a character that the limit splits.
const KEPT_BYTES: usize = TAIL_BYTES_MAX + 3;

/// The most recent output of a task. It is kept in memory, so it does not depend on the output limit or on free disk space.
#[derive(Debug, Default)]
pub(super) struct Tail(VecDeque<u8>);

impl Tail {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.0.extend(&bytes[bytes.len().saturating_sub(KEPT_BYTES)..]);
        self.0.drain(..self.0.len().saturating_sub(KEPT_BYTES));
    }

    /// Returns at most [`TAIL_BYTES_MAX`] bytes of text, or `None` if there was no output.
    pub(super) fn into_text(mut self) -> Option<Box<str>> {
        let text = String::from_utf8_lossy(self.0.make_contiguous());
        let start = text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES_MAX));
        (!text.is_empty()).then(|| text[start..].into())
    }
}

/// Returns the tail of the stored output in `dir`, if the attempt's start requested one. This replaces the tail of a shim that
/// was killed. The start must have been [cancelled](crate::leftovers::cancel_start). Blocking.
pub(crate) fn recover(dir: &Path) -> Option<Box<str>> {
    let start: StartFile = store::read(&dir.join(store::START_CANCELLED)).ok()?;
    start.wants_tail.then(|| stored(dir).ok()?.into_text())?
}

fn stored(dir: &Path) -> io::Result<Tail> {
    let (mut tail, end) = (Tail::default(), capture::end(dir)?);
    let mut offset = end.saturating_sub(KEPT_BYTES as u64);
    while offset < end {
        let (from, bytes) = capture::read(dir, offset, KEPT_BYTES)?;
        if bytes.is_empty() {
            break;
        }
        if from > offset {
            // Output was dropped here.
            tail = Tail::default();
        }
        tail.push(&bytes);
        offset = from.saturating_add(bytes.len() as u64);
    }
    Ok(tail)
}

#[cfg(test)]
mod tests {
    use super::super::capture::Capture;
    use super::*;

    #[test]
    fn the_tail_is_bounded_text_that_starts_with_a_whole_character() {
        let replacements = "\u{fffd}".repeat(TAIL_BYTES_MAX / 3);
        let rows = [
            (Vec::new(), None),
            (b"short\n".to_vec(), Some("short\n".to_owned())),
            (("🦀".repeat(3_000) + "!").into_bytes(), Some("🦀".repeat(TAIL_BYTES_MAX / 4 - 1) + "!")),
            (vec![0xff; 9_000], Some(replacements)),
        ];
        for (output, expected) in rows {
            let dir = tempfile::tempdir().unwrap();
            // The tail of the longest output spans two files.
            let (mut tail, mut capture) = (Tail::default(), Capture::new(dir.path(), 20_000));
            for part in output.chunks(5_000) {
                tail.push(part);
                capture.write(part);
            }
            assert_eq!(tail.into_text().as_deref(), expected.as_deref());
            assert_eq!(stored(dir.path()).unwrap().into_text().as_deref(), expected.as_deref());
        }
    }
}
