//! Snapshots: files that hold the whole state after one transaction.

use std::io::{self, Read, Write};
use std::path::Path;

use super::disk::{Disk, DiskFile, Window, is_out_of_space};
use super::error::OpenError;
use super::segment;
use crate::state::{Image, ImageError, State};

const MAGIC: &[u8; 8] = b"keepsnap";
const VERSION: u32 = 1;
const HEADER_BYTES: u64 = 32;
/// Upper bound on the bytes of a piece. A snapshot is split into pieces with a checksum each, so that every piece is
/// verified before it is parsed.
const PIECE_BYTES: usize = 64 * 1024;
const PIECE_HEADER_BYTES: usize = 8;
/// Bytes of a snapshot written between two syncs. With small steps, a snapshot can be canceled quickly, and the syncs of the log
/// do not wait long for the disk.
pub(super) const SYNC_EVERY_BYTES: u64 = 1024 * 1024;
pub(super) const TEMPORARY: &str = "snapshot.tmp";

/// Returns the file name of the snapshot of the state after `zxid`.
pub(super) fn name(zxid: i64) -> String {
    format!("snapshot.{zxid:016x}")
}

/// Parses the zxid in a snapshot's file name.
pub(super) fn zxid_of(name: &str) -> Option<i64> {
    segment::parse_zxid(name.strip_prefix("snapshot.")?)
}

fn header(zxid: i64) -> [u8; HEADER_BYTES as usize] {
    let mut header = [0; HEADER_BYTES as usize];
    header[0..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    header[16..24].copy_from_slice(&zxid.to_le_bytes());
    let crc = crc32fast::hash(&header[..28]);
    header[28..32].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Computes the checksum of a piece. It covers the offset too, so that a missing, repeated or moved piece is detected.
fn piece_crc(offset: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&offset.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// Creates the file of a snapshot under its temporary name, and allocates `bytes` for it if the file system can.
pub(super) fn prepare(disk: &dyn Disk, bytes: u64) -> io::Result<Box<dyn DiskFile>> {
    let mut file = disk.create(TEMPORARY)?;
    match (bytes > 0).then(|| file.allocate(0..bytes)) {
        Some(Err(error)) if is_out_of_space(&error) => Err(error),
        _ => Ok(file),
    }
}

/// Writes a snapshot into a [prepared](prepare) file, with `body` to write its content, and returns its length in bytes. The
/// file gets its name only once it is complete and durable.
pub(super) fn write(
    disk: &dyn Disk,
    mut file: Box<dyn DiskFile>,
    zxid: i64,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    file.write_at(0, &header(zxid))?;
    let mut pieces =
        Pieces { file, offset: HEADER_BYTES, unsynced: 0, piece: Vec::with_capacity(PIECE_BYTES) };
    body(&mut pieces)?;
    pieces.flush()?;
    // An empty piece ends the body.
    pieces.put()?;
    let Pieces { mut file, offset, .. } = pieces;
    file.set_len(offset)?;
    file.sync()?;
    disk.rename(TEMPORARY, &name(zxid))?;
    disk.sync_names()?;
    Ok(offset)
}

struct Pieces {
    file: Box<dyn DiskFile>,
    offset: u64,
    unsynced: u64,
    piece: Vec<u8>,
}

impl Pieces {
    fn put(&mut self) -> io::Result<()> {
        let length = u32::try_from(self.piece.len()).map_err(io::Error::other)?;
        let mut out = Vec::with_capacity(PIECE_HEADER_BYTES + self.piece.len());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&piece_crc(self.offset, &self.piece).to_le_bytes());
        out.append(&mut self.piece);
        self.file.write_at(self.offset, &out)?;
        self.offset += out.len() as u64;
        self.unsynced += out.len() as u64;
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.file.sync()?;
            self.file.evict(self.offset - self.unsynced..self.offset);
            self.unsynced = 0;
        }
        Ok(())
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == PIECE_BYTES {
            self.put()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() { Ok(()) } else { self.put() }
    }
}

/// Reads the snapshot of the state after `zxid`.
///
/// # Errors
///
/// [`OpenError::Damaged`] if the snapshot is unusable. An older snapshot may still be intact.
pub(super) fn read(file: &dyn DiskFile, path: &Path, zxid: i64) -> Result<State, OpenError> {
    let mut window = Window::new(file).map_err(OpenError::io("read", path))?;
    let bytes = window.at(0, HEADER_BYTES as usize).map_err(OpenError::io("read", path))?;
    if bytes != header(zxid) {
        let word = |at: usize| bytes.get(at..)?.first_chunk().map(|word| u32::from_le_bytes(*word));
        let intact = bytes.starts_with(MAGIC) && word(28) == bytes.get(..28).map(crc32fast::hash);
        return Err(match word(8) {
            Some(found) if intact && found != VERSION => OpenError::version(path, found, VERSION),
            _ => OpenError::damaged(path, 0, "invalid snapshot header"),
        });
    }
    let mut body =
        Body { window, offset: HEADER_BYTES, piece: Vec::new(), taken: 0, ended: false, failure: None };
    let state = State::read_from(&mut body);
    let at_end = body.finish();
    // An I/O or checksum error is the cause of any decoding error, so it is reported first.
    match body.failure {
        Some(Failure::Io(source)) => return Err(OpenError::io("read", path)(source)),
        Some(Failure::Checksum(offset)) => {
            return Err(OpenError::damaged(path, offset, "checksum mismatch in a snapshot block"));
        }
        None => {}
    }
    let state = state.map_err(|error| match error {
        ImageError::Version { found } => OpenError::version(path, found.into(), Image::VERSION.into()),
        error => OpenError::damaged(path, HEADER_BYTES, format!("invalid snapshot: {error}")),
    })?;
    if !at_end {
        return Err(OpenError::damaged(path, body.offset, "trailing data after the end of the snapshot"));
    }
    if state.last_zxid() != zxid {
        let problem =
            format!("the snapshot contains the state at a different transaction, {:#x}", state.last_zxid());
        return Err(OpenError::damaged(path, HEADER_BYTES, problem));
    }
    Ok(state)
}

enum Failure {
    Io(io::Error),
    /// The checksum of the piece at this offset is wrong.
    Checksum(u64),
}

/// Reader of a snapshot's body that verifies each piece.
struct Body<'a> {
    window: Window<'a>,
    /// Offset of the next piece.
    offset: u64,
    piece: Vec<u8>,
    /// Number of bytes of `piece` that were read.
    taken: usize,
    ended: bool,
    failure: Option<Failure>,
}

impl Body<'_> {
    /// Reads and verifies the next piece.
    fn next_piece(&mut self) -> Result<(), Failure> {
        let header = self.window.at(self.offset, PIECE_HEADER_BYTES).map_err(Failure::Io)?;
        let Some((length, crc)) = header
            .split_first_chunk()
            .zip(header.last_chunk())
            .map(|((length, _), crc)| (u32::from_le_bytes(*length) as usize, u32::from_le_bytes(*crc)))
        else {
            return Err(Failure::Checksum(self.offset));
        };
        let bytes = self
            .window
            .at(self.offset + PIECE_HEADER_BYTES as u64, length.min(PIECE_BYTES))
            .map_err(Failure::Io)?;
        if bytes.len() != length || piece_crc(self.offset, bytes) != crc {
            return Err(Failure::Checksum(self.offset));
        }
        self.piece.clear();
        self.piece.extend_from_slice(bytes);
        self.taken = 0;
        self.ended = length == 0;
        self.offset += (PIECE_HEADER_BYTES + length) as u64;
        Ok(())
    }

    /// Returns whether the body was read to its end and nothing follows.
    fn finish(&mut self) -> bool {
        matches!(self.read(&mut [0]), Ok(0)) && self.window.len() == self.offset
    }
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.piece.len()
            && !self.ended
            && self.failure.is_none()
            && let Err(failure) = self.next_piece()
        {
            self.failure = Some(failure);
        }
        if self.failure.is_some() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "cannot read the snapshot"));
        }
        let read = (&self.piece[self.taken..]).read(buffer)?;
        self.taken += read;
        Ok(read)
    }
}
