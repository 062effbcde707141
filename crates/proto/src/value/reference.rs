//! The text that replaces a large value: `taskd-value:1:CLUSTER:EPOCH:RANDOM:BYTES:SHA256:VERSION:PREVIEW`.
//!
//! **Invariant:** a text is a reference only if all of it has exactly this form, which is never valid JSON.

use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};

use super::VALUE_BYTES_MAX;
use crate::{ClusterId, Epoch};

/// The beginning of every reference.
pub const MARKER: &str = "taskd-value:1:";

/// Upper bound on the length of a reference, in bytes.
pub const REFERENCE_BYTES_MAX: usize = 512;

/// The maximum length of a preview, in bytes. A reference has two hexadecimal digits for each.
const PREVIEW_BYTES_MAX: usize = 120;

/// The identity of a value. Knowing it permits reading the value, so `Debug` omits the random part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ValueId {
    /// The cluster in whose directory the value is stored.
    pub cluster: ClusterId,
    /// The term of the leader that has admitted the upload.
    pub epoch: Epoch,
    /// Random bits that nobody can guess.
    pub random: u128,
}

impl fmt::Debug for ValueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueId").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

/// A reference to a large value. It has no `Display`, so that it cannot reach a message by accident.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Reference {
    /// The identity of the value.
    pub id: ValueId,
    /// The size of the value, in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the value.
    pub digest: [u8; 32],
    /// The version of the code that has submitted a workflow, if the value is a payload that states one.
    pub version: Option<u32>,
    /// The beginning of the arguments, if the value is a payload.
    preview: String,
}

impl Reference {
    /// Describes an uploaded value. `head` is its beginning, of which a few KiB suffice.
    pub fn new(id: ValueId, bytes: u64, digest: [u8; 32], head: &[u8]) -> Self {
        let preview = text::shorten(&crate::arguments::of_head(head), PREVIEW_BYTES_MAX);
        Self { id, bytes, digest, version: crate::arguments::stated_version(head), preview }
    }

    /// Returns the reference that a payload or result is, or `None` for any other text.
    pub fn parse(text: impl AsRef<[u8]>) -> Option<Self> {
        let text = text.as_ref();
        let fields = text.strip_prefix(MARKER.as_bytes()).filter(|_| text.len() <= REFERENCE_BYTES_MAX)?;
        let fields: Vec<_> = str::from_utf8(fields).ok()?.split(':').collect();
        let [cluster, epoch, random, bytes, digest, version, preview] = fields[..] else { return None };
        let reference = Self {
            id: ValueId {
                cluster: cluster.parse().ok()?,
                epoch: Epoch(epoch.parse().ok()?),
                random: u128::from_str_radix(random, 16).ok()?,
            },
            bytes: bytes.parse().ok().filter(|bytes| (1..=VALUE_BYTES_MAX).contains(bytes))?,
            digest: from_hex(digest)?.try_into().ok()?,
            version: version.parse().ok(),
            preview: String::from_utf8(from_hex(preview)?).ok()?,
        };
        let is_printable = !reference.preview.contains(char::is_control);
        (is_printable && reference.text().as_bytes() == text).then_some(reference)
    }

    /// Returns the text that replaces the value.
    pub fn text(&self) -> String {
        let Self { id: ValueId { cluster, epoch, random }, bytes, digest, version, preview } = self;
        let version = version.map(|version| version.to_string()).unwrap_or_default();
        let digest = to_hex(digest);
        let preview = to_hex(preview.as_bytes());
        format!("{MARKER}{cluster}:{epoch}:{random:032x}:{bytes}:{digest}:{version}:{preview}")
    }

    /// Returns the beginning of the arguments, which is empty unless the value is a payload.
    pub fn preview(&self) -> &str {
        &self.preview
    }

    /// Returns the digest as hexadecimal digits.
    pub fn sha256(&self) -> String {
        to_hex(&self.digest)
    }
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reference").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl TryFrom<String> for Reference {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(text).ok_or("invalid reference to a large value")
    }
}

impl From<Reference> for String {
    fn from(reference: Reference) -> Self {
        reference.text()
    }
}

fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(head: &str) -> Reference {
        let id = ValueId { cluster: ClusterId::from_u128(0xab), epoch: Epoch(u64::MAX), random: 0xfeed };
        Reference::new(id, VALUE_BYTES_MAX, [0xcd; 32], head.as_bytes())
    }

    #[test]
    fn the_stored_form_is_stable() {
        let reference = reference(r#"{"version":3,"args":["a:b"#);
        let zeros = |count| "0".repeat(count);
        let text = format!(
            "taskd-value:1:{}ab:18446744073709551615:{}feed:33554432:{}:3:613a62",
            zeros(30),
            zeros(28),
            "cd".repeat(32)
        );
        assert_eq!(reference.text(), text);
        assert_eq!(Reference::parse(&text), Some(reference));
    }

    #[test]
    fn the_longest_reference_is_within_the_limit() {
        let longest = reference(&format!(r#"{{"version":4294967295,"args":["{}"#, "😀".repeat(500)));
        assert_eq!(Reference::parse(longest.text()), Some(longest));
    }

    #[test]
    fn similar_text_is_not_a_reference() {
        let text = reference(r#"{"args":[1]}"#).text();
        let others = [
            format!("{text}\n"),
            format!("{text}0a"),
            format!("{text}é"),
            format!("{text}:"),
            format!("\"{text}\""),
            text.replace("feed", "FEED"),
            text.replace(":33554432:", ":33554433:"),
            text.replace(":33554432:", ":+1:"),
            text.replace("cd:", ":"),
            MARKER.to_owned(),
        ];
        for other in others {
            assert_eq!(Reference::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn debug_output_does_not_permit_reading() {
        let reference = reference(r#"{"args":["secret"]}"#);
        let shown = format!("{reference:?} {:?}", reference.id);
        assert!(!["feed", "65261", "secret"].iter().any(|part| shown.contains(part)), "{shown}");
    }
}
