//! Log records: their format, and how to distinguish a torn record from a damaged one.

use std::io;

use super::disk::Window;

/// Length of a record's header, which precedes the payload.
pub(super) const HEADER_BYTES: usize = 48;
/// Alignment of records in bytes. The search for intact records examines only offsets that are multiples of it.
pub(super) const ALIGNMENT: u64 = 8;
/// Number of bytes that a disk writes completely or not at all.
const SECTOR_BYTES: u64 = 512;

const MAGIC: u32 = u32::from_le_bytes(*b"kRec");
/// Last bytes of a record's header. They are never zero, so zeros in their place show that the end of the header did not
/// reach the disk.
const END_MARK: u32 = u32::from_le_bytes([0xE1, 0xE2, 0xE3, 0xE4]);
const FILLER: u8 = 0xA5;

/// Type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The payload is a transaction.
    Txn = 1,
    /// Last record of a segment. Shows that a further segment must exist. No payload.
    Sealed = 2,
    /// Written by a server that stopped gracefully. The next server appends its records after this record. No payload.
    Closed = 3,
}

/// A verified record header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) payload_bytes: u32,
    /// Zxid of the record's transaction. A record without a transaction has the zxid of the last transaction before it.
    pub(super) zxid: i64,
    /// Zxid of the last transaction before this record.
    pub(super) previous: i64,
    /// Zxid of the last transaction that had been synced when this record was written.
    pub(super) synced: i64,
    payload_crc: u32,
}

impl Header {
    /// Returns the length of the whole record.
    pub(super) fn extent(&self) -> u64 {
        let payload = u64::from(self.payload_bytes);
        HEADER_BYTES as u64 + payload + (ALIGNMENT - payload % ALIGNMENT)
    }

    /// Parses a header. `None` if its checksum is wrong or its fields contradict each other.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let word = |at: usize| bytes[at..].first_chunk().map(|word| u32::from_le_bytes(*word));
        let long = |at: usize| bytes[at..].first_chunk().map(|long| i64::from_le_bytes(*long));
        if word(0)? != MAGIC || word(44)? != END_MARK || word(40)? != crc32fast::hash(&bytes[..40]) {
            return None;
        }
        let kind = match word(36)? {
            1 => Kind::Txn,
            2 => Kind::Sealed,
            3 => Kind::Closed,
            _ => return None,
        };
        let header = Self {
            kind,
            payload_bytes: word(4)?,
            zxid: long(8)?,
            previous: long(16)?,
            synced: long(24)?,
            payload_crc: word(32)?,
        };
        let sensible = match kind {
            Kind::Txn => header.zxid > header.previous,
            Kind::Sealed | Kind::Closed => header.zxid == header.previous && header.payload_bytes == 0,
        };
        (sensible && header.synced <= header.previous).then_some(header)
    }

    /// Verifies the rest of the record: payload, checksum and padding.
    fn covers(&self, rest: &[u8]) -> bool {
        let Some((payload, filler)) = rest.split_at_checked(self.payload_bytes as usize) else {
            return false;
        };
        rest.len() as u64 + HEADER_BYTES as u64 == self.extent()
            && filler.iter().all(|byte| *byte == FILLER)
            && crc32fast::hash(payload) == self.payload_crc
    }
}

/// Appends a record to `out`; `payload` writes its payload.
///
/// # Errors
///
/// When the payload is 4 GiB or more.
pub(super) fn push(
    out: &mut Vec<u8>,
    kind: Kind,
    zxid: i64,
    previous: i64,
    synced: i64,
    payload: impl FnOnce(&mut Vec<u8>),
) -> io::Result<()> {
    let start = out.len();
    out.resize(start + HEADER_BYTES, 0);
    payload(out);
    let body = &out[start + HEADER_BYTES..];
    let payload_bytes = u32::try_from(body.len())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "the transaction is 4 GiB or larger"))?;
    let payload_crc = crc32fast::hash(body);
    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[4..8].copy_from_slice(&payload_bytes.to_le_bytes());
    header[8..16].copy_from_slice(&zxid.to_le_bytes());
    header[16..24].copy_from_slice(&previous.to_le_bytes());
    header[24..32].copy_from_slice(&synced.to_le_bytes());
    header[32..36].copy_from_slice(&payload_crc.to_le_bytes());
    header[36..40].copy_from_slice(&(kind as u32).to_le_bytes());
    let header_crc = crc32fast::hash(&header[..40]);
    header[40..44].copy_from_slice(&header_crc.to_le_bytes());
    header[44..48].copy_from_slice(&END_MARK.to_le_bytes());
    out[start..start + HEADER_BYTES].copy_from_slice(&header);
    let filler = ALIGNMENT as usize - payload_bytes as usize % ALIGNMENT as usize;
    out.resize(out.len() + filler, FILLER);
    Ok(())
}

/// Reads the record at `offset`. `None` if there is no intact record.
pub(super) fn read<'w>(window: &'w mut Window<'_>, offset: u64) -> io::Result<Option<(Header, &'w [u8])>> {
    let Some(header) = Header::parse(window.at(offset, HEADER_BYTES)?) else { return Ok(None) };
    let fits = offset.checked_add(header.extent()).is_some_and(|end| end <= window.len());
    let Some(wanted) = usize::try_from(header.extent()).ok().filter(|_| fits) else { return Ok(None) };
    let rest = window.at(offset, wanted)?.get(HEADER_BYTES..).unwrap_or_default();
    if !header.covers(rest) {
        return Ok(None);
    }
    Ok(rest.get(..header.payload_bytes as usize).map(|payload| (header, payload)))
}

/// Reason why there is no intact record at the end of the log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// The rest of the file is zeros: nothing was written there.
    Nothing,
    /// A write that was never synced reached the disk in part.
    Torn,
    /// The record was damaged later, not by an interrupted write: a newer record follows, that of transaction `zxid` at `offset`.
    DamagedBefore { zxid: i64, offset: u64 },
    /// The record is complete, but its bytes have changed.
    DamagedLast,
}

/// Determines why there is no intact record at `offset`. `last` is the zxid of the last transaction before it. The [module
/// documentation](super) of the store explains the rules.
pub(super) fn classify_gap(window: &mut Window<'_>, offset: u64, last: i64) -> io::Result<Unreadable> {
    let Some(last_nonzero) = window.last_nonzero(offset)? else { return Ok(Unreadable::Nothing) };
    let mut at = offset + ALIGNMENT;
    while at <= last_nonzero {
        if window.at(at, 4)? == MAGIC.to_le_bytes()
            && let Some((header, _)) = read(window, at)?
            && header.synced > last
        {
            return Ok(Unreadable::DamagedBefore { zxid: header.zxid, offset: at });
        }
        at += ALIGNMENT;
    }
    let torn = match Header::parse(window.at(offset, HEADER_BYTES)?) {
        None => has_hole(window, offset, offset + HEADER_BYTES as u64)?,
        Some(header) => {
            has_hole(window, offset + HEADER_BYTES as u64, offset.saturating_add(header.extent()))?
        }
    };
    Ok(if torn { Unreadable::Torn } else { Unreadable::DamagedLast })
}

/// Returns whether some of the bytes `start..end` never reached the disk. This is the case if the last byte, which was
/// written as non-zero, is zero, or if all bytes within one sector are zero.
fn has_hole(window: &mut Window<'_>, start: u64, end: u64) -> io::Result<bool> {
    if end > window.len() || window.all_zero(end - 1, 1)? {
        return Ok(true);
    }
    let mut at = start;
    while at < end {
        let next = (at - at % SECTOR_BYTES + SECTOR_BYTES).min(end);
        if window.all_zero(at, usize::try_from(next - at).unwrap_or(usize::MAX))? {
            return Ok(true);
        }
        at = next;
    }
    Ok(false)
}
