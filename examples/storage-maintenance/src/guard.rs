//! A volume's token file. Every writer presents a fencing token, and a token lower than the stored one is rejected.
//!
//! taskd ensures that two attempts of a task, or two tasks with the same lock, never run concurrently. The exception is a
//! machine that is suspended, declared lost and then resumed: its attempt continues alongside the replacement. Only the storage
//! can tell the two apart.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use taskd::proto::{ClusterId, Epoch, TaskId};
use taskd::service::{Context, TaskError, Token};

use crate::volume::OWN;

/// Maximum wait for the file lock, which is normally held only briefly.
const LOCKED_MAX: Duration = Duration::from_secs(5);

/// Permission to write to a volume, valid until a writer with a higher token acquires the volume.
#[derive(Debug)]
pub(crate) struct Guard {
    dir: PathBuf,
    shown: Shown,
}

/// Contents of the token file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shown {
    cluster: ClusterId,
    epoch: Epoch,
    task: TaskId,
    attempt: u32,
}

impl Shown {
    /// Checks whether `self` may acquire a volume that `last` acquired.
    fn may_follow(&self, last: &Shown) -> Result<(), TaskError> {
        if self.cluster != last.cluster {
            return Err(TaskError::permanent(format!(
                "the volume belongs to cluster {}: remove its {OWN}/token.json if that cluster no \
                 longer exists",
                last.cluster
            )));
        }
        // Within one epoch, the lock orders tasks: one starts only after the other has finished.
        let stale = self.epoch < last.epoch
            || self.epoch == last.epoch && self.task == last.task && self.attempt < last.attempt;
        if stale {
            return Err(TaskError::retryable(format!(
                "the volume has a higher token: epoch {}, attempt {} of {}",
                last.epoch.0, last.attempt, last.task
            )));
        }
        Ok(())
    }
}

impl Guard {
    /// Acquires the volume for an attempt whose grant is still valid.
    pub(crate) fn take(volume: &Path, context: &Context) -> Result<Self, TaskError> {
        if context.right_left().is_zero() {
            return Err(TaskError::retryable("this node's grant to run the attempt has expired"));
        }
        Self::show(volume, context.token())
    }

    /// Presents a token and acquires the volume unless the token is stale.
    pub(crate) fn show(volume: &Path, token: Token) -> Result<Self, TaskError> {
        let dir = volume.join(OWN);
        fs::create_dir_all(&dir)?;
        let shown = Shown {
            cluster: token.leader.cluster,
            epoch: token.epoch(),
            task: token.attempt.task,
            attempt: token.attempt.number,
        };
        let guard = Self { dir, shown };
        let _locked = guard.lock()?;
        if let Some(last) = guard.last()? {
            guard.shown.may_follow(&last)?;
        }
        write(&guard.dir.join("token.json"), &guard.shown)?;
        Ok(guard)
    }

    /// Makes a change visible if this guard still holds the volume. Keep `work` short, because it blocks other writers.
    pub(crate) fn publish<T>(&self, work: impl FnOnce() -> std::io::Result<T>) -> Result<T, TaskError> {
        let _locked = self.lock()?;
        match self.last()? {
            Some(last) if last == self.shown => Ok(work()?),
            last => Err(TaskError::retryable(format!("the volume was acquired by another writer: {last:?}"))),
        }
    }

    fn last(&self) -> Result<Option<Shown>, TaskError> {
        match fs::read(self.dir.join("token.json")) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Locks the token file. This call blocks. The operating system releases the lock when the process exits.
    fn lock(&self) -> Result<File, TaskError> {
        let file = File::create(self.dir.join("token.lock"))?;
        let give_up = Instant::now() + LOCKED_MAX;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(fs::TryLockError::Error(error)) => return Err(error.into()),
                Err(fs::TryLockError::WouldBlock) if Instant::now() >= give_up => {
                    return Err(TaskError::retryable(
                        "timed out waiting for the lock on the volume's token file",
                    ));
                }
                Err(fs::TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }
}

/// Atomically writes `value` to a file as JSON.
pub(crate) fn write(path: &Path, value: &impl Serialize) -> std::io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec_pretty(value)?)?;
    #[expect(clippy::disallowed_methods, reason = "an example uses only the public API of taskd")]
    file.sync_all()?;
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use taskd::proto::{AttemptId, FencingToken};

    use super::*;

    fn token(epoch: u64, task: u128, number: u32) -> Token {
        Token {
            leader: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(epoch) },
            attempt: AttemptId { task: TaskId::from_u128(task), number },
        }
    }

    #[test]
    fn the_higher_token_wins() {
        let volume = tempfile::tempdir().unwrap();
        let show = |token| Guard::show(volume.path(), token);
        let first = show(token(5, 1, 1)).unwrap();
        first.publish(|| Ok(())).unwrap();
        let second = show(token(5, 1, 2)).unwrap();
        let gone = first.publish(|| Ok(())).unwrap_err();
        assert!(gone.to_string().contains("acquired by another writer"), "{gone}");
        for stale in [token(5, 1, 1), token(4, 2, 9)] {
            let refused = show(stale).unwrap_err();
            assert!(refused.to_string().contains("the volume has a higher token: epoch 5"), "{refused}");
        }
        second.publish(|| Ok(())).unwrap();
        // Another task in the same epoch has waited for the lock, and a new leader's tokens outrank all earlier ones.
        show(token(5, 2, 1)).unwrap();
        show(token(6, 1, 1)).unwrap();
        let mut foreign = token(7, 1, 1);
        foreign.leader.cluster = ClusterId::from_u128(2);
        assert!(show(foreign).unwrap_err().is_permanent());
    }
}
