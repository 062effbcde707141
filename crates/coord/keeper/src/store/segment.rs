//! Log segments: files of records that each refer to the one before.

use std::io;
use std::path::Path;

use super::disk::{Disk, DiskFile, Window, is_out_of_space};
use super::error::OpenError;
use super::record::{self, Kind, Unreadable};

/// Length of a segment's header, and offset of its first record.
pub(super) const HEADER_BYTES: u64 = 64;
const MAGIC: &[u8; 8] = b"keeplog\n";
const VERSION: u32 = 1;
pub(super) const TEMPORARY: &str = "log.tmp";
/// Bounds on the zeros written after the records at a time. Between these bounds, the length of the segment doubles each
/// time. More zeros would noticeably delay the sync that covers them. The bounds are smaller in tests, so that tests
/// reach them.
const AHEAD_BYTES_MIN: u64 = if cfg!(test) { 2048 } else { 64 * 1024 };
const AHEAD_BYTES_MAX: u64 = if cfg!(test) { 4096 } else { 256 * 1024 };
/// Size of a new segment.
pub(super) const NEW_BYTES: u64 = HEADER_BYTES + AHEAD_BYTES_MIN;
/// Size of a write after which no zeros follow. Such writes would use them up after a few syncs, and double the disk traffic.
const LARGE_WRITE_BYTES: usize = 32 * 1024;
/// Step in which synced records are dropped from the page cache. The latest step remains cached.
const EVICTION_BYTES: u64 = 1024 * 1024;
const ZEROS: &[u8] = &[0; 256 * 1024];

/// Returns the file name of the segment for the transactions after `base`.
pub(super) fn name(base: i64) -> String {
    format!("log.{base:016x}")
}

/// Parses the zxid in a segment's file name.
pub(super) fn base_of(name: &str) -> Option<i64> {
    parse_zxid(name.strip_prefix("log.")?)
}

/// Parses a zxid in a file name: sixteen lower-case hexadecimal digits.
pub(super) fn parse_zxid(digits: &str) -> Option<i64> {
    let zxid = i64::from_str_radix(digits, 16).ok().filter(|zxid| *zxid >= 0)?;
    (format!("{zxid:016x}") == digits).then_some(zxid)
}

fn header(base: i64) -> [u8; HEADER_BYTES as usize] {
    let mut header = [0; HEADER_BYTES as usize];
    header[0..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    header[16..24].copy_from_slice(&base.to_le_bytes());
    let crc = crc32fast::hash(&header[..60]);
    header[60..64].copy_from_slice(&crc.to_le_bytes());
    header
}

/// The segment that records are appended to.
#[derive(Debug)]
pub(super) struct Writer {
    file: Box<dyn DiskFile>,
    base: i64,
    /// Offset of the next record.
    end: u64,
    /// Length of the file. All bytes from `end` on are zeros.
    allocated: u64,
    /// Offset up to which the file was dropped from the page cache.
    evicted: u64,
}

impl Writer {
    /// Creates an empty segment, which is durable when this returns.
    pub(super) fn create(disk: &dyn Disk, base: i64) -> io::Result<Self> {
        let writer = Self::prepare(disk, base)?;
        disk.rename(TEMPORARY, &name(base))?;
        disk.sync_names()?;
        Ok(writer)
    }

    /// Creates an empty segment under a temporary name. A failure leaves the log unchanged.
    pub(super) fn prepare(disk: &dyn Disk, base: i64) -> io::Result<Self> {
        let mut file = disk.create(TEMPORARY)?;
        file.write_at(0, &header(base))?;
        let mut writer = Self { file, base, end: HEADER_BYTES, allocated: HEADER_BYTES, evicted: 0 };
        writer.zero_ahead()?;
        writer.file.sync()?;
        Ok(writer)
    }

    /// Continues a segment that was read by [`scan`].
    pub(super) fn resume(file: Box<dyn DiskFile>, scanned: &Scanned) -> Self {
        Self {
            file,
            base: scanned.base,
            end: scanned.end,
            allocated: scanned.len.max(scanned.end),
            evicted: 0,
        }
    }

    /// Returns the zxid of the last transaction before this segment.
    pub(super) fn base(&self) -> i64 {
        self.base
    }

    /// Appends records with one write. They are durable after [`Writer::sync`]. A write that failed for lack of space can be
    /// repeated.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<()> {
        self.file.write_at(self.end, records)?;
        self.end += records.len() as u64;
        if self.end > self.allocated {
            self.allocated = self.end;
            if records.len() >= LARGE_WRITE_BYTES {
                return Ok(());
            }
            match self.zero_ahead() {
                // The records themselves have been written. If the disk stays full, the next write fails.
                Err(error) if is_out_of_space(&error) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Writes zeros after the end of the file. Records that later replace these zeros change neither the length nor the
    /// blocks of the file, so their fdatasync writes no metadata.
    fn zero_ahead(&mut self) -> io::Result<()> {
        let target = self.allocated + self.allocated.clamp(AHEAD_BYTES_MIN, AHEAD_BYTES_MAX);
        while self.allocated < target {
            let piece = usize::try_from(target - self.allocated).unwrap_or(usize::MAX).min(ZEROS.len());
            self.file.write_at(self.allocated, &ZEROS[..piece])?;
            self.allocated += piece as u64;
        }
        Ok(())
    }

    /// Makes all appended records durable (fdatasync).
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        if self.end >= self.evicted + 2 * EVICTION_BYTES {
            self.file.evict(self.evicted..self.evicted + EVICTION_BYTES);
            self.evicted += EVICTION_BYTES;
        }
        Ok(())
    }

    /// Ends the segment with a record indicating that a further segment follows, and frees unused space. The next segment must
    /// exist already, because recovery fails without it from now on. The record is durable after [`Writer::sync`].
    pub(super) fn seal(&mut self, last: i64) -> io::Result<()> {
        let mut seal = Vec::new();
        record::push(&mut seal, Kind::Sealed, last, last, last, |_| {})?;
        self.file.write_at(self.end, &seal)?;
        self.file.set_len(self.end + seal.len() as u64)
    }
}

/// Result of reading a segment.
#[derive(Debug)]
pub(super) struct Scanned {
    /// Zxid of the last transaction before this segment.
    pub(super) base: i64,
    /// Zxid of the last transaction in the segment; `base` if the segment has no transaction.
    pub(super) last: i64,
    /// Offset of the end of the last record.
    pub(super) end: u64,
    /// Length of the file.
    pub(super) len: u64,
    /// Set if the segment ends with a record indicating that a further segment follows.
    pub(super) sealed: bool,
    /// Number of bytes that an incomplete write left after `end`.
    pub(super) torn_bytes: u64,
}

/// Reads a segment from its beginning, and passes the offset, zxid and payload of each transaction to `visit`. `is_last` is
/// set for the newest segment.
pub(super) fn scan(
    file: &dyn DiskFile,
    path: &Path,
    base: i64,
    is_last: bool,
    mut visit: impl FnMut(u64, i64, &[u8]) -> Result<(), OpenError>,
) -> Result<Scanned, OpenError> {
    let mut window = Window::new(file).map_err(OpenError::io("read", path))?;
    verify_header(&mut window, path, base)?;
    let len = window.len();
    let mut scanned = Scanned { base, last: base, end: HEADER_BYTES, len, sealed: false, torn_bytes: 0 };
    while !scanned.sealed {
        let Some((header, payload)) =
            record::read(&mut window, scanned.end).map_err(OpenError::io("read", path))?
        else {
            break;
        };
        if header.previous != scanned.last {
            let problem = format!(
                "transaction {:#x} was written after {:#x}, but the preceding record is {:#x}",
                header.zxid, header.previous, scanned.last
            );
            return Err(OpenError::damaged(path, scanned.end, problem));
        }
        match header.kind {
            Kind::Txn => visit(scanned.end, header.zxid, payload)?,
            Kind::Sealed => scanned.sealed = true,
            Kind::Closed => {}
        }
        scanned.last = header.zxid;
        scanned.end += header.extent();
    }
    scanned.torn_bytes = torn_bytes(&mut window, path, &scanned, is_last)?;
    Ok(scanned)
}

fn verify_header(window: &mut Window<'_>, path: &Path, base: i64) -> Result<(), OpenError> {
    let bytes = window.at(0, HEADER_BYTES as usize).map_err(OpenError::io("read", path))?;
    if bytes == header(base) {
        return Ok(());
    }
    let word = |at: usize| bytes.get(at..)?.first_chunk().map(|word| u32::from_le_bytes(*word));
    let intact = bytes.starts_with(MAGIC) && word(60) == bytes.get(..60).map(crc32fast::hash);
    match word(8) {
        Some(found) if intact && found != VERSION => Err(OpenError::version(path, found, VERSION)),
        _ if intact => {
            Err(OpenError::damaged(path, 0, "the file was renamed: its header has a different zxid"))
        }
        _ => Err(OpenError::damaged(path, 0, "invalid log segment header")),
    }
}

/// Returns the number of bytes that an incomplete write left after the last record.
///
/// # Errors
///
/// [`OpenError::Damaged`] if the bytes there are damaged records.
fn torn_bytes(
    window: &mut Window<'_>,
    path: &Path,
    scanned: &Scanned,
    is_last: bool,
) -> Result<u64, OpenError> {
    let (end, last) = (scanned.end, scanned.last);
    match record::classify_gap(window, end, last).map_err(OpenError::io("read", path))? {
        Unreadable::Nothing => Ok(0),
        Unreadable::Torn if !scanned.sealed => {
            let last_nonzero = window.last_nonzero(end).map_err(OpenError::io("read", path))?;
            Ok(last_nonzero.map_or(0, |at| at + 1 - end))
        }
        Unreadable::DamagedBefore { zxid, offset } => {
            let problem = format!(
                "the record after transaction {last:#x} is unreadable, although it was synced to disk \
                 before transaction {zxid:#x} was written at offset {offset}"
            );
            Err(OpenError::damaged(path, end, problem))
        }
        Unreadable::Torn | Unreadable::DamagedLast => {
            let problem = format!(
                "the record after transaction {last:#x} is complete but its contents have changed; \
                 the damage was not caused by an interrupted write"
            );
            let mut error = OpenError::damaged(path, end, problem);
            if let OpenError::Damaged { hint, .. } = &mut error
                && is_last
                && !scanned.sealed
            {
                *hint = format!(
                    "{hint}; alternatively, discard every transaction after {last:#x}: truncate -s \
                     {end} '{}'",
                    path.display()
                );
            }
            Err(error)
        }
    }
}

/// Removes the bytes that an incomplete write left after the last record. The file must be synced before it is written to.
pub(super) fn truncate(file: &mut dyn DiskFile, scanned: &mut Scanned) -> io::Result<()> {
    scanned.len = scanned.end;
    scanned.torn_bytes = 0;
    file.set_len(scanned.end)
}
