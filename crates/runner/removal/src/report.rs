//! The result of a removal.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// Upper bound on the entries that a report names. Keeps it short enough for one line of a log.
pub(crate) const NAMED_MAX: usize = 5;

/// The entries that could not be removed. Displayed as a list of the first few, each with its reason.
#[derive(Debug, Default)]
#[must_use = "entries may remain"]
pub struct Report {
    named: Vec<(PathBuf, io::Error)>,
    remaining: u64,
    interrupted: bool,
}

impl Report {
    /// Returns the report of a removal that could not begin.
    pub fn failed(path: PathBuf, error: io::Error) -> Self {
        Self { named: vec![(path, error)], remaining: 1, interrupted: false }
    }

    /// Returns the number of entries that could not be removed, without the directories that contain them.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Returns true if the caller interrupted the removal before it had visited every entry.
    pub fn was_interrupted(&self) -> bool {
        self.interrupted
    }

    pub(crate) fn add(&mut self, path: impl FnOnce() -> PathBuf, error: io::Error) {
        self.remaining += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push((path(), error));
        }
    }

    pub(crate) fn interrupt(&mut self) {
        self.interrupted = true;
    }

    pub(crate) fn into_result(self) -> io::Result<()> {
        match self.named.first() {
            None => Ok(()),
            Some((_, error)) => Err(io::Error::new(error.kind(), format!("cannot remove {self}"))),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (path, error)) in self.named.iter().enumerate() {
            // Quoted and escaped, because a name can contain line breaks and terminal control sequences.
            write!(f, "{}{path:?}: ", if index == 0 { "" } else { "; " })?;
            match error.kind() {
                io::ErrorKind::ResourceBusy | io::ErrorKind::CrossesDevices => {
                    f.write_str("is a mount point")?
                }
                _ => write!(f, "{error}")?,
            }
        }
        match self.remaining - self.named.len() as u64 {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}
