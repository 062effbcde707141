//! The file that stores a node's mark.
//!
//! The file has two slots, which are overwritten in turn. A write needs no free space on most file systems and only one sync, and
//! a torn write leaves the other slot intact. A slot is one line, padded with spaces: `CHECKSUM {"serial": N, "mark": {…}}`.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::history::Mark;

/// Size of a slot: one page, so that a write to one slot does not touch the other.
const SLOT_BYTES: usize = 4096;

#[derive(Serialize, Deserialize)]
struct Slot {
    /// Number of the write. Its lowest bit is the slot's index.
    serial: u64,
    mark: Mark,
}

/// Reads and writes a mark. The methods block.
#[derive(Debug)]
pub(super) struct MarkFile {
    path: PathBuf,
    /// Number of the newest intact slot; `None` if there is none.
    serial: Option<u64>,
    /// Mark of the last successful write.
    stored: Option<Mark>,
}

impl MarkFile {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self { path, serial: None, stored: None }
    }

    /// Returns the mark of the last successful [`store`](Self::store). Does not block.
    pub(super) const fn stored(&self) -> Option<Mark> {
        self.stored
    }

    /// Returns the newest intact mark, or `None` if the file does not exist.
    pub(super) fn load(&mut self) -> io::Result<Option<Mark>> {
        let mut bytes = Vec::new();
        match File::open(&self.path).and_then(|file| file.take(2 * SLOT_BYTES as u64).read_to_end(&mut bytes))
        {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.with_path(&error)),
        }
        let newest = bytes.chunks(SLOT_BYTES).filter_map(decode).max_by_key(|slot| slot.serial);
        let newest = newest.ok_or_else(|| self.with_path(&io::Error::other("the file is corrupt")))?;
        self.serial = Some(newest.serial);
        Ok(Some(newest.mark))
    }

    /// Stores `mark` durably.
    pub(super) fn store(&mut self, mark: Mark) -> io::Result<()> {
        self.serial = Some(self.write(mark).map_err(|error| self.with_path(&error))?);
        self.stored = Some(mark);
        Ok(())
    }

    fn write(&self, mark: Mark) -> io::Result<u64> {
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        let is_new = self.serial.is_none() || file.metadata()?.len() < 2 * SLOT_BYTES as u64;
        let first = self.serial.map_or(0, |serial| serial.wrapping_add(1));
        // A new file gets both slots, which reserves the space for all later writes.
        let serials = [first, first.wrapping_add(u64::from(is_new))];
        for serial in serials.into_iter().take(1 + usize::from(is_new)) {
            file.write_all_at(&encode(&Slot { serial, mark })?, serial % 2 * SLOT_BYTES as u64)?;
        }
        file.sync_data()?;
        if is_new {
            atomic_file::sync_parent(&self.path)?;
        }
        Ok(serials[1])
    }

    fn with_path(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
    }
}

fn checksum(json: &str) -> String {
    text::hex(&Sha256::digest(json)[..8])
}

fn encode(slot: &Slot) -> io::Result<Vec<u8>> {
    let json = serde_json::to_string(slot)?;
    let line = format!("{} {json}", checksum(&json));
    Ok(format!("{line:<width$}\n", width = SLOT_BYTES - 1).into_bytes())
}

fn decode(bytes: &[u8]) -> Option<Slot> {
    let (sum, json) = std::str::from_utf8(bytes).ok()?.trim_end().split_once(' ')?;
    serde_json::from_str(json).ok().filter(|_| sum == checksum(json))
}

#[cfg(test)]
mod tests {
    use proto::{ClusterId, Epoch};

    use super::*;

    #[test]
    fn a_torn_write_leaves_the_previous_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let mark = |epoch| Mark { epoch: Epoch(epoch), ..Mark::new(ClusterId::from_u128(1)) };
        let load = || MarkFile::new(path.clone()).load();
        assert_eq!(load().unwrap(), None);
        MarkFile::new(path.clone()).store(mark(1)).unwrap();
        for epoch in 2..6 {
            let before = std::fs::read(&path).unwrap();
            let mut file = MarkFile::new(path.clone());
            file.load().unwrap();
            file.store(mark(epoch)).unwrap();
            let after = std::fs::read(&path).unwrap();
            assert_eq!(after.len(), before.len(), "a write needs no further space");
            // Only the first bytes of the write have reached the disk.
            let cut = before.iter().zip(&after).position(|(old, new)| old != new).unwrap() + 20;
            std::fs::write(&path, [&after[..cut], &before[cut..]].concat()).unwrap();
            assert_eq!(load().unwrap(), Some(mark(epoch - 1)));
            std::fs::write(&path, after).unwrap();
            assert_eq!(load().unwrap(), Some(mark(epoch)));
        }
        std::fs::write(&path, "garbage").unwrap();
        let mut file = MarkFile::new(path.clone());
        assert!(file.load().unwrap_err().to_string().contains("corrupt"));
        file.store(mark(9)).unwrap();
        assert_eq!(load().unwrap(), Some(mark(9)));
    }
}
