//! The reserve file, which holds the part of the store's [claim](super::space) that no other file occupies.

use std::io;

use super::disk::{Disk, DiskFile, is_out_of_space};
use super::space::{Space, Usage, Volume};
use super::{prune, segment, snapshot};

/// Name of the file in the data directory that holds space for later writes. It contains no data.
pub const RESERVE: &str = "reserve";

/// Block size of common file systems, in bytes. A smaller allocation needs the same space.
const BLOCK_BYTES: u64 = 4096;

/// The store's bookkeeping for its files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contents {
    /// Zxid of the newest snapshot that is known to be intact, or 0.
    pub(super) base: i64,
    pub(super) is_snapshot_running: bool,
    /// Bytes appended to the log since the store was opened.
    pub(super) appended_bytes: u64,
    /// Estimated size of a snapshot of the current state.
    pub(super) state_bytes: u64,
}

/// The result of dividing the space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Division {
    pub(super) usage: Usage,
    /// The largest claim that is allowed, in bytes.
    pub(super) limit: u64,
    claimed: u64,
    contents: Contents,
    is_outdated: bool,
}

impl Division {
    pub(super) fn space(&self) -> Space {
        self.usage.space(self.limit)
    }

    fn is_current(&self, volume: Volume, contents: Contents) -> bool {
        let (before, step) = (self.contents, volume.step_bytes());
        !self.is_outdated
            && contents.appended_bytes - before.appended_bytes < step
            && contents.state_bytes.abs_diff(before.state_bytes) < step
            && volume.free_bytes.abs_diff(self.usage.volume.free_bytes) < step
    }
}

#[derive(Debug, Default)]
pub(super) struct Reserve {
    file: Option<Box<dyn DiskFile>>,
    division: Option<Division>,
}

impl Reserve {
    /// Returns the latest division, or `None` if the volume has not been measured.
    pub(super) fn division(&self) -> Option<Division> {
        self.division
    }

    /// Makes the next adjustment measure the files again. Returns false if there has been no adjustment yet.
    pub(super) fn invalidate(&mut self) -> bool {
        self.division.as_mut().map(|division| division.is_outdated = true).is_some()
    }

    /// Resizes the reserve to the current claim. Deletes spare files if their space is needed.
    pub(super) fn adjust(&mut self, disk: &dyn Disk, contents: Contents) -> io::Result<()> {
        let Some(volume) = disk.volume() else { return Ok(()) };
        if self.division.is_some_and(|it| it.is_current(volume, contents)) {
            return Ok(());
        }
        if self.file.is_none() {
            // Without the file, the limits still follow the free space.
            self.file = disk.open(RESERVE).or_else(|_| disk.create(RESERVE)).ok();
        }
        let mut usage = self.measure(disk, contents, volume)?;
        let mut limit = usage.limit(self.division.map_or(usage.occupied(), |it| it.claimed));
        if contents.is_snapshot_running {
            // A file that the snapshot's thread deletes during the measurement is also counted as free space.
            limit = self.division.map_or(limit, |it| it.limit.min(limit));
        } else if usage.spare > 0 && usage.wanted() > limit {
            prune::before(disk, contents.base)?;
            usage.spare = 0;
        }
        let resized = self.resize(usage.claim(limit).saturating_sub(usage.files()), volume);
        usage.reserve = self.len();
        usage.volume = disk.volume().unwrap_or(volume);
        // Another writer took the space first, or a file system quota applies.
        if resized.is_err_and(|error| is_out_of_space(&error)) {
            limit = limit.min(usage.occupied());
        }
        self.division = Some(Division {
            usage,
            limit,
            claimed: usage.occupied().min(limit),
            contents,
            is_outdated: false,
        });
        Ok(())
    }

    /// Runs `write`, which must be repeatable, and releases space for its `bytes` for as long as the volume is full.
    pub(super) fn cover(&mut self, bytes: u64, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        loop {
            match write() {
                Err(error) if is_out_of_space(&error) && self.release(bytes) => {}
                result => return result,
            }
        }
    }

    /// Returns at least `bytes` to the volume, or else all that is left. Returns false if nothing was released.
    pub(super) fn release(&mut self, bytes: u64) -> bool {
        let len = self.len();
        let left = len.saturating_sub(bytes + BLOCK_BYTES);
        len > 0 && self.file.as_mut().is_some_and(|file| file.set_len(left).is_ok())
    }

    fn len(&self) -> u64 {
        self.file.as_ref().and_then(|file| file.len().ok()).unwrap_or(0)
    }

    fn measure(&self, disk: &dyn Disk, contents: Contents, volume: Volume) -> io::Result<Usage> {
        let (reserve, state) = (self.len(), contents.state_bytes);
        let mut usage = Usage { volume, needed: 0, spare: 0, writing: 0, reserve, state };
        for name in disk.list()? {
            let is_new = name == snapshot::TEMPORARY
                || snapshot::zxid_of(&name).is_some_and(|zxid| zxid > contents.base);
            let sum = match snapshot::zxid_of(&name).or_else(|| segment::base_of(&name)) {
                _ if is_new && contents.is_snapshot_running => &mut usage.writing,
                Some(zxid) if zxid < contents.base => &mut usage.spare,
                Some(_) => &mut usage.needed,
                None => continue,
            };
            // The snapshot's thread may have renamed or deleted the file.
            *sum += disk.len(&name).unwrap_or(0);
        }
        usage.volume = disk.volume().unwrap_or(volume);
        Ok(usage)
    }

    /// Sets the length of the file. If the volume has too little space, allocates what is available and fails.
    fn resize(&mut self, target: u64, volume: Volume) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let mut len = file.len()?;
        if target < len {
            return file.set_len(target);
        }
        let mut piece = target - len;
        while len < target {
            let end = target.min(len + piece);
            match file.allocate(len..end) {
                Ok(()) => len = end,
                Err(error) if is_out_of_space(&error) && piece > BLOCK_BYTES.min(volume.step_bytes()) => {
                    piece /= 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
