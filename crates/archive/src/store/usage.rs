//! Measures the disk space of an archive in a directory. A small file occupies a whole block, so the result
//! can be many times the sum of the sizes.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use atomic_file::if_exists;
use proto::ClusterId;

use crate::layout::{self, Stream};

/// The unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;

/// Remembers the result for each day's directory, so that only those that change are read again.
#[derive(Debug, Default)]
pub(super) struct Meter {
    days: HashMap<PathBuf, Day>,
}

#[derive(Clone, Copy, Debug)]
struct Day {
    modified: SystemTime,
    bytes: u64,
    /// Whether two measurements have seen this modification time. The first can miss a change within the
    /// resolution of the time, and some file systems allocate blocks late.
    is_settled: bool,
}

impl Meter {
    /// Returns the space that the files and directories of `clusters` occupy, in bytes. Blocks.
    pub(super) fn measure(&mut self, root: &Path, clusters: &[ClusterId]) -> io::Result<u64> {
        let mut days = HashMap::new();
        let mut bytes = 0;
        for cluster in clusters {
            bytes += directory_bytes(&root.join(cluster.to_string()))?;
            for stream in Stream::ALL {
                let parent = root.join(layout::directory(*cluster, stream));
                bytes += directory_bytes(&parent)?;
                for entry in if_exists(fs::read_dir(parent))?.into_iter().flatten() {
                    let entry = entry?;
                    if entry.file_name().to_str().and_then(layout::parse_day).is_some()
                        && let Some(day) = self.day(&entry.path())?
                    {
                        bytes += day.bytes;
                        days.insert(entry.path(), day);
                    }
                }
            }
        }
        self.days = days;
        Ok(bytes)
    }

    fn day(&self, path: &Path) -> io::Result<Option<Day>> {
        let Some(metadata) = if_exists(fs::metadata(path))?.filter(Metadata::is_dir) else { return Ok(None) };
        let modified = metadata.modified()?;
        Ok(Some(match self.days.get(path).filter(|day| day.modified == modified) {
            Some(day) if day.is_settled => *day,
            known => Day { modified, bytes: directory_bytes(path)?, is_settled: known.is_some() },
        }))
    }
}

/// Returns the space that a directory and its files occupy, without its subdirectories, in bytes. Blocks.
pub(crate) fn directory_bytes(path: &Path) -> io::Result<u64> {
    let mut blocks = if_exists(fs::metadata(path))?.map_or(0, |directory| directory.blocks());
    for entry in if_exists(fs::read_dir(path))?.into_iter().flatten() {
        blocks += if_exists(entry?.metadata())?.filter(Metadata::is_file).map_or(0, |file| file.blocks());
    }
    Ok(blocks.saturating_mul(BLOCK_BYTES))
}
