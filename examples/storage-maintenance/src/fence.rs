//! The storage's check of fencing tokens.
//!
//! taskd stops a writer before it starts the successor. The exception is a machine that is paused, declared
//! lost and then resumed. Only the storage can reject the writes of that machine.

use std::fs::{self, File};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use taskd::proto::{AttemptId, Epoch, FencingToken};

use crate::storage::sync;

/// The token of a leader, or of an attempt that it has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) leader: FencingToken,
    pub(crate) attempt: Option<AttemptId>,
}

impl Token {
    /// Different tasks of one epoch are unordered. Of those, the last one to acquire a fence holds it.
    fn is_older_than(self, other: Self) -> bool {
        match (self.attempt, other.attempt) {
            (Some(this), Some(other)) if this.task == other.task => this.number < other.number,
            _ => self.leader.epoch < other.leader.epoch,
        }
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let [cluster, epoch, task, number] = text.split([':', '.']).collect::<Vec<_>>()[..] else {
            bail!("invalid fencing token {text:?}");
        };
        Ok(Self {
            leader: FencingToken { cluster: cluster.parse()?, epoch: Epoch(epoch.parse()?) },
            attempt: Some(AttemptId { task: task.parse()?, number: number.parse()? }),
        })
    }
}

/// The permission to write to a resource, until another writer acquires it.
#[derive(Debug)]
pub(crate) struct Fence {
    path: PathBuf,
    token: Token,
}

impl Fence {
    /// Stores `token` at `path`, unless the file has a newer one.
    pub(crate) fn acquire(path: PathBuf, token: Token) -> Result<Self> {
        let fence = Self { path, token };
        let _lock = fence.lock()?;
        if fence.path.try_exists()? {
            let holder = fence.holder()?;
            if holder == token {
                return Ok(fence);
            }
            let path = fence.path.display();
            ensure!(token.leader.cluster == holder.leader.cluster, "{path} belongs to another cluster");
            ensure!(!token.is_older_than(holder), "stale fencing token");
        }
        let temporary = fence.path.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(&token)?)?;
        sync(&temporary)?;
        fs::rename(temporary, &fence.path)?;
        sync(&fence.path)?;
        Ok(fence)
    }

    /// Checks the token and applies `change`. No other writer can acquire the fence in between.
    pub(crate) fn write<T>(&self, change: impl FnOnce() -> std::io::Result<T>) -> Result<T> {
        let _lock = self.lock()?;
        ensure!(self.holder()? == self.token, "stale fencing token");
        Ok(change()?)
    }

    fn holder(&self) -> Result<Token> {
        Ok(serde_json::from_slice(&fs::read(&self.path)?)?)
    }

    /// Fails instead of waiting, because the other writer may be paused. taskd retries the caller.
    fn lock(&self) -> Result<File> {
        let file = File::create(self.path.with_extension("lock"))?;
        file.try_lock().with_context(|| format!("cannot lock {}", self.path.display()))?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_token_can_write() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let acquire = |cluster: u8, epoch: u8, task: u8, attempt: u8| {
            let token = format!("{cluster:032x}:{epoch}:{task:032x}.{attempt}").parse()?;
            Fence::acquire(dir.path().join("fence"), token)
        };
        let first = acquire(1, 5, 1, 1)?;
        let retry = acquire(1, 5, 1, 2)?;
        assert!(first.write(|| Ok(())).is_err(), "a replaced attempt");
        assert!(acquire(1, 5, 1, 1).is_err(), "an earlier attempt");
        assert!(acquire(1, 4, 2, 9).is_err(), "an earlier leader");
        assert!(acquire(2, 6, 2, 1).is_err(), "another cluster");
        retry.write(|| Ok(()))?;

        acquire(1, 5, 2, 1)?.write(|| Ok(()))?;
        assert!(retry.write(|| Ok(())).is_err(), "a replaced task");
        Ok(())
    }
}
