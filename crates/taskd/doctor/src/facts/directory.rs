//! The owner and mode of a node's data directory, and the machine that it belongs to.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use atomic_file::if_exists;

const MACHINE_ID: &str = "/etc/machine-id";

/// A data directory that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// The user ID of the owner.
    pub(crate) owner: u32,
    /// Permission bits, as `chmod` accepts them.
    pub(crate) mode: u32,
    /// Whether the directory was created on another machine, or `None` if its recorded machine ID cannot be read.
    pub(crate) copied: Option<bool>,
    /// True if the node was created as a private node, which is permanent. See `config::Access::open`.
    pub(crate) is_private: bool,
}

/// Inspects the directory at `path`. Returns `None` if it does not exist yet.
pub(crate) fn read(path: &Path) -> io::Result<Option<Directory>> {
    let Some(found) = if_exists(fs::metadata(path))? else { return Ok(None) };
    let recorded = match text::read_utf8(&path.join("machine-id"), 4_096) {
        Ok(recorded) => Some(recorded),
        Err(text::Unreadable::Io(error)) if error.kind() == io::ErrorKind::NotFound => Some(String::new()),
        Err(_) => None,
    };
    let here = fs::read_to_string(MACHINE_ID).unwrap_or_default();
    Ok(Some(Directory {
        path: path.to_owned(),
        owner: found.uid(),
        mode: found.mode() & 0o7777,
        copied: recorded.map(|recorded| is_copied(recorded.trim(), here.trim())),
        is_private: path.join("access").try_exists().unwrap_or(false),
    }))
}

/// Returns true if the machine IDs differ. Without an ID, as in minimal containers, a copy cannot be detected.
fn is_copied(recorded: &str, here: &str) -> bool {
    !recorded.is_empty() && !here.is_empty() && recorded != here
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_known_by_the_machines_id() {
        assert!(is_copied("a", "b"));
        for (recorded, here) in [("a", "a"), ("", "a"), ("a", "")] {
            assert!(!is_copied(recorded, here), "{recorded:?} {here:?}");
        }
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(&dir.path().join("none")).unwrap(), None);
        fs::write(dir.path().join("access"), "").unwrap();
        let found = read(dir.path()).unwrap().unwrap();
        assert_eq!((found.copied, found.is_private), (Some(false), true));
    }
}
