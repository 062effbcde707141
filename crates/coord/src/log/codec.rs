//! Binary format of a segment: a fixed header, then records in MessagePack with named fields.
//!
//! ```text
//! 0  magic "TLOG"      4  crc32 of everything after it      8  format: u16      10  length of the header: u16
//! 12 records: u32      16 epoch: u64      24 writer: u64    32 sequence: u64    40 oldest: u64
//! 48 {"key": 16 bytes, "revision": u64, "body": bytes | nil} ...
//! ```
//!
//! Numbers in the header are little-endian. `oldest` is the oldest segment that exists once this one is committed. A
//! create and its deletes are one transaction, so the tail's `oldest` names the true head, and a missing head is
//! noticed like any other hole. Unknown fields of a record are skipped.
//!
//! In format 2, the records form one block of raw Snappy. The header is the same.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use bytes::Bytes;
use proto::message::UPGRADE_HINT;
use serde::Deserialize;

pub(super) use super::reading::Entry as Record;

/// First bytes of every segment.
const MAGIC: [u8; 4] = *b"TLOG";

/// Version of the segment format, stored in each segment.
const FORMAT: u16 = 1;

/// Version of the format in which the records are compressed.
const FORMAT_COMPRESSED: u16 = 2;

/// The lengths of a segment's records at which they can be compressed, in bytes. Less saves too little, and
/// the upper bound limits the memory that a damaged segment can request.
const COMPRESSED_BYTES: RangeInclusive<usize> = 512..=1 << 20;

/// Length of the header in bytes.
pub(super) const HEADER_BYTES: usize = 48;

/// Offset of the first byte in a segment that the checksum covers.
const CHECKED_FROM: usize = 8;

/// Header of a segment: a ZooKeeper node with a batch of log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Epoch of the leader that wrote the segment.
    pub(super) epoch: u64,
    /// Id of the ZooKeeper session that wrote the segment.
    pub(super) writer: u64,
    /// The segment's position in the log, from 1.
    pub(super) sequence: u64,
    /// Position of the oldest segment that still exists once this one is written.
    pub(super) oldest: u64,
}

/// Reason why a segment cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("invalid segment header")]
    NotASegment,
    #[error("format {0} is newer than this release supports{UPGRADE_HINT}")]
    Newer(u16),
    #[error("checksum mismatch")]
    Checksum,
    #[error("cannot decode records: {0}")]
    Records(String),
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
struct Wire<'a> {
    #[serde(borrow)]
    key: &'a serde_bytes::Bytes,
    revision: u64,
    #[serde(borrow)]
    body: Option<&'a serde_bytes::Bytes>,
}

/// Exact encoded length of a record, in bytes. `body` is the length of the key's encoded state, or `None` if the key
/// was deleted.
pub(super) fn record_bytes(revision: u64, body: Option<usize>) -> usize {
    let revision = match revision {
        0..=0x7f => 1,
        0x80..=0xff => 2,
        0x100..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    };
    let body = match body {
        None => 1,
        Some(len @ 0..=0xff) => 2 + len,
        Some(len @ 0x100..=0xffff) => 3 + len,
        Some(len) => 5 + len,
    };
    // The map's marker, the three names with a marker each, and the key with a marker of two bytes.
    1 + (1 + 3) + (1 + 8) + (1 + 4) + (2 + 16) + revision + body
}

/// Encodes the records of one segment.
#[derive(Debug)]
pub(super) struct Encoder {
    buffer: Vec<u8>,
    records: u32,
}

impl Encoder {
    /// Prepares to encode records of `payload_bytes` or more.
    pub(super) fn new(payload_bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_BYTES + payload_bytes);
        buffer.resize(HEADER_BYTES, 0);
        Self { buffer, records: 0 }
    }

    /// Length of the records so far, in bytes.
    pub(super) fn payload_bytes(&self) -> usize {
        self.buffer.len() - HEADER_BYTES
    }

    pub(super) fn push(&mut self, key: u128, revision: u64, body: Option<&[u8]>) {
        // Equivalent to serializing `Wire`, but several times faster. A segment has hundreds of records.
        let buffer = &mut self.buffer;
        buffer.reserve(record_bytes(revision, body.map(<[u8]>::len)));
        buffer.extend_from_slice(b"\x83\xa3key\xc4\x10");
        buffer.extend_from_slice(&key.to_be_bytes());
        buffer.extend_from_slice(b"\xa8revision");
        // Writing to a vector cannot fail.
        let _ = rmp::encode::write_uint(buffer, revision);
        buffer.extend_from_slice(b"\xa4body");
        match body {
            None => buffer.push(0xc0),
            Some(body) => _ = rmp::encode::write_bin(buffer, body),
        }
        self.records += 1;
    }

    /// Returns the segment in the format that every release reads.
    pub(super) fn finish(self, header: Header) -> Bytes {
        self.with_header(header, FORMAT)
    }

    /// Returns the segment with compressed records, unless that would not make it shorter.
    pub(super) fn finish_compressed(self, header: Header) -> Bytes {
        let payload = &self.buffer[HEADER_BYTES..];
        if COMPRESSED_BYTES.contains(&payload.len())
            && let Ok(compressed) = snap::raw::Encoder::new().compress_vec(payload)
            && compressed.len() < payload.len()
        {
            let buffer = [&self.buffer[..HEADER_BYTES], &compressed].concat();
            return Self { buffer, ..self }.with_header(header, FORMAT_COMPRESSED);
        }
        self.finish(header)
    }

    fn with_header(mut self, header: Header, format: u16) -> Bytes {
        let head = &mut self.buffer[..HEADER_BYTES];
        head[..4].copy_from_slice(&MAGIC);
        head[8..10].copy_from_slice(&format.to_le_bytes());
        head[10..12].copy_from_slice(&(HEADER_BYTES as u16).to_le_bytes());
        head[12..16].copy_from_slice(&self.records.to_le_bytes());
        head[16..24].copy_from_slice(&header.epoch.to_le_bytes());
        head[24..32].copy_from_slice(&header.writer.to_le_bytes());
        head[32..40].copy_from_slice(&header.sequence.to_le_bytes());
        head[40..48].copy_from_slice(&header.oldest.to_le_bytes());
        let crc = crc32fast::hash(&self.buffer[CHECKED_FROM..]);
        self.buffer[4..8].copy_from_slice(&crc.to_le_bytes());
        self.buffer.into()
    }
}

/// The size of a segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Length {
    /// Bytes without compression. The log's limits count these, so they do not depend on the content.
    pub(super) plain: usize,
    /// Bytes in ZooKeeper.
    pub(super) stored: usize,
}

impl Length {
    pub(super) fn of(segment: &[u8]) -> Self {
        let is_compressed = segment.get(8..10) == Some(&FORMAT_COMPRESSED.to_le_bytes());
        let compressed = segment.get(HEADER_BYTES..).filter(|_| is_compressed);
        let payload = compressed.and_then(|payload| snap::raw::decompress_len(payload).ok());
        Self { plain: payload.map_or(segment.len(), |bytes| HEADER_BYTES + bytes), stored: segment.len() }
    }
}

fn decompress(payload: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let invalid = |error: snap::Error| DecodeError::Records(error.to_string());
    if snap::raw::decompress_len(payload).map_err(invalid)? > *COMPRESSED_BYTES.end() {
        return Err(DecodeError::Records("the uncompressed records are too large".to_owned()));
    }
    snap::raw::Decoder::new().decompress_vec(payload).map_err(invalid)
}

/// Decodes one segment. Copies the records out of `bytes`, so that a small record does not keep a whole segment in
/// memory.
pub(super) fn decode(bytes: &[u8]) -> Result<(Header, Vec<Record>), DecodeError> {
    let word =
        |at: usize| -> Option<u64> { Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?)) };
    let half =
        |at: usize| -> Option<u32> { Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?)) };
    if bytes.get(..4) != Some(&MAGIC[..]) {
        return Err(DecodeError::NotASegment);
    }
    let (Some(crc), Some(shape), Some(count)) = (half(4), half(8), half(12)) else {
        return Err(DecodeError::NotASegment);
    };
    let (format, header_bytes) = (shape as u16, (shape >> 16) as usize);
    if crc32fast::hash(&bytes[CHECKED_FROM..]) != crc {
        return Err(DecodeError::Checksum);
    }
    if format != FORMAT && format != FORMAT_COMPRESSED {
        return Err(DecodeError::Newer(format));
    }
    let (Some(epoch), Some(writer), Some(sequence), Some(oldest), Some(payload)) =
        (word(16), word(24), word(32), word(40), bytes.get(header_bytes..))
    else {
        return Err(DecodeError::NotASegment);
    };
    let payload = if format == FORMAT { Cow::Borrowed(payload) } else { Cow::Owned(decompress(payload)?) };

    // The capacity is limited by the payload, so that a wrong record count cannot allocate more than the bytes justify.
    let mut records = Vec::with_capacity((count as usize).min(payload.len() / record_bytes(0, None) + 1));
    let mut decoder = rmp_serde::Deserializer::from_read_ref(&*payload);
    for _ in 0..count {
        let wire =
            Wire::deserialize(&mut decoder).map_err(|error| DecodeError::Records(error.to_string()))?;
        let key: [u8; 16] = wire
            .key
            .as_ref()
            .try_into()
            .map_err(|_| DecodeError::Records("a key is not 16 bytes long".to_owned()))?;
        records.push(Record {
            key: u128::from_be_bytes(key),
            revision: wire.revision,
            body: wire.body.map(|body| Bytes::copy_from_slice(body)),
        });
    }
    Ok((Header { epoch, writer, sequence, oldest }, records))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn records() -> impl Strategy<Value = Vec<Record>> {
        let body = prop_oneof![
            Just(None),
            prop::collection::vec(any::<u8>(), 0..600).prop_map(|body| Some(Bytes::from(body)))
        ];
        let revision =
            prop_oneof![0..300u64, any::<u64>(), 60_000..70_000u64, any::<u32>().prop_map(u64::from)];
        prop::collection::vec(
            (any::<u128>(), revision, body).prop_map(|(key, revision, body)| Record { key, revision, body }),
            0..20,
        )
    }

    fn encode(header: Header, records: &[Record]) -> Bytes {
        let mut encoder = Encoder::new(0);
        for record in records {
            encoder.push(record.key, record.revision, record.body.as_deref());
        }
        encoder.finish(header)
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(records in records(), epoch: u64, writer: u64, sequence: u64, oldest: u64) {
            let header = Header { epoch, writer, sequence, oldest };
            let bytes = encode(header, &records);
            let expected: usize =
                records.iter().map(|r| record_bytes(r.revision, r.body.as_ref().map(Bytes::len))).sum();
            prop_assert_eq!(bytes.len(), HEADER_BYTES + expected);
            prop_assert_eq!(decode(&bytes), Ok((header, records)));
        }

        #[test]
        fn a_changed_byte_is_noticed(records in records(), at: prop::sample::Index, flip in 1..=255u8) {
            let header = Header { epoch: 1, writer: 2, sequence: 3, oldest: 1 };
            let mut bytes = encode(header, &records).to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            prop_assert!(decode(&bytes).is_err());
        }

        #[test]
        fn a_cut_or_foreign_segment_is_an_error(records in records(), keep: prop::sample::Index, junk: Vec<u8>) {
            let bytes = encode(Header { epoch: 1, writer: 2, sequence: 3, oldest: 1 }, &records);
            prop_assert!(decode(&bytes[..keep.index(bytes.len())]).is_err());
            prop_assert!(decode(&junk).is_err());
        }
    }

    #[test]
    fn records_are_encoded_and_counted_as_every_release_does() {
        let revisions = [0, 0x7f, 0x80, 0xff, 0x100, 0xffff, 0x1_0000, 0xffff_ffff, 0x1_0000_0000, u64::MAX];
        let bodies = [None, Some(0), Some(0xff), Some(0x100), Some(0xffff), Some(0x1_0000)];
        for (revision, len) in revisions.into_iter().flat_map(|revision| bodies.map(|len| (revision, len))) {
            let (key, body) = (7_u128.to_be_bytes(), len.map(|len| vec![1; len]));
            let wire = Wire {
                key: serde_bytes::Bytes::new(&key),
                revision,
                body: body.as_deref().map(serde_bytes::Bytes::new),
            };
            let mut encoder = Encoder::new(0);
            encoder.push(7, revision, body.as_deref());
            let expected = rmp_serde::to_vec_named(&wire).expect("plain fields");
            assert!(encoder.buffer[HEADER_BYTES..] == expected, "revision {revision}, body {len:?}");
            assert_eq!(
                encoder.payload_bytes(),
                record_bytes(revision, len),
                "revision {revision}, body {len:?}"
            );
        }
    }

    #[test]
    fn invalid_compressed_records_are_an_error() {
        let header = Header { epoch: 1, writer: 2, sequence: 3, oldest: 1 };
        for payload in [&b""[..], b"\x40\xff", b"\xff\xff\xff\xff\x07"] {
            let encoder = Encoder { buffer: [&[0; HEADER_BYTES], payload].concat(), records: 1 };
            let decoded = decode(&encoder.with_header(header, FORMAT_COMPRESSED));
            assert!(matches!(decoded, Err(DecodeError::Records(_))), "{decoded:?}");
        }
    }

    #[test]
    fn a_newer_format_asks_for_an_upgrade() {
        let mut bytes = encode(Header { epoch: 1, writer: 2, sequence: 3, oldest: 1 }, &[]).to_vec();
        bytes[8] = 9;
        let crc = crc32fast::hash(&bytes[CHECKED_FROM..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(decode(&bytes), Err(DecodeError::Newer(9)));
    }
}
