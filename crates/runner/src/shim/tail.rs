//! The end of a task's output, for notifications and failure hooks.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use proto::runner::TAIL_BYTES_MAX;

use super::capture;
use super::mask::Mask;
use super::wire::StartFile;
use crate::secrets::{self, Version, Wanted};
use crate::store;

/// The number of bytes that are kept. The three additional bytes complete a character that the limit splits.
const KEPT_BYTES: usize = TAIL_BYTES_MAX + 3;

/// Variables of the daemon's environment whose values are secret.
const INHERITED_SECRETS: [&str; 2] = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Replaces a tail that cannot be masked, because only the killed shim knew the values that the command received.
const OMITTED: &str = "[output omitted because it may contain secrets; see taskd task logs]\n";

/// The most recent output of a task. It is kept in memory, so it does not depend on the output limit or on free disk space.
#[derive(Debug, Default)]
pub(super) struct Tail {
    bytes: VecDeque<u8>,
    secrets: Wanted,
    mask: Mask,
    /// The versions of the secrets at the start, if they were not read then.
    unread: Option<Vec<Version>>,
}

impl Tail {
    /// Creates a tail that masks the values of `secrets`, and the archive's credentials if commands inherit them. Blocking.
    pub(super) fn masking(secrets: Wanted) -> Self {
        let mut tail = Self { secrets, ..Self::default() };
        for value in INHERITED_SECRETS.into_iter().filter_map(std::env::var_os) {
            tail.mask.add(value.as_encoded_bytes());
        }
        tail.read_secrets();
        tail
    }

    /// Like [`masking`](Self::masking), but reads the secrets only if the text is requested. There is no text
    /// if one of them has changed by then. Blocking.
    pub(super) fn masking_on_demand(secrets: Wanted) -> Self {
        Self {
            unread: Some(secrets.versions().unwrap_or_default()),
            secrets,
            ..Self::masking(Wanted::default())
        }
    }

    /// Returns false if a secret is unreadable, in which case a command does not start.
    fn read_secrets(&mut self) -> bool {
        let Ok(values) = self.secrets.read_masked() else { return false };
        for value in values {
            self.mask.add(value.as_encoded_bytes());
        }
        true
    }

    /// Returns the number of bytes to retain, which includes the start of a secret that extends into the tail.
    fn capacity(&self) -> usize {
        let masks_nothing = self.secrets.is_empty() && self.mask.is_empty();
        KEPT_BYTES + if masks_nothing { 0 } else { self.mask.reach().max(secrets::BYTES_MAX as usize) }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        let capacity = self.capacity();
        self.bytes.extend(&bytes[bytes.len().saturating_sub(capacity)..]);
        self.bytes.drain(..self.bytes.len().saturating_sub(capacity));
    }

    /// Returns at most [`TAIL_BYTES_MAX`] bytes of text, or `None` if there was no output. Blocking.
    pub(super) fn into_text(mut self) -> Option<Box<str>> {
        // A secret may have been replaced between the first read and the command's own.
        let is_read = self.read_secrets();
        if self.unread.is_some() && (!is_read || self.unread != self.secrets.versions()) {
            return None;
        }
        let masked = self.mask.end_of(self.bytes.make_contiguous(), KEPT_BYTES);
        let text = String::from_utf8_lossy(&masked);
        let start = text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES_MAX));
        (!text.is_empty()).then(|| text[start..].into())
    }
}

/// Returns the tail of the stored output in `dir`, if the attempt's start requested one. This replaces the tail of a shim that
/// was killed. The start must have been [canceled](crate::leftovers::cancel_start). Blocking.
pub(crate) fn recover(dir: &Path) -> Option<Box<str>> {
    let start: StartFile = store::read(&dir.join(store::START_CANCELLED)).ok()?;
    let tail = start.wants_tail.then(|| stored(dir).ok()?.into_text())??;
    Some(if start.task.stage.secrets.is_empty() { tail } else { OMITTED.into() })
}

fn stored(dir: &Path) -> io::Result<Tail> {
    let (mut tail, end) = (Tail::masking(Wanted::default()), capture::end(dir)?);
    let mut offset = end.saturating_sub(tail.capacity() as u64);
    while offset < end {
        let (from, bytes) = capture::read(dir, offset, KEPT_BYTES)?;
        if bytes.is_empty() {
            break;
        }
        if from > offset {
            // Output was dropped here.
            tail.bytes.clear();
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
