//! Volume copies, which resume from their checkpoint on any node.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use taskd::worker::{Context, Failure, Kind, Task};

use crate::storage::{Storage, sync};

pub(crate) const CHUNK_BYTES: u64 = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyVolume {
    pub(crate) source: String,
    pub(crate) target: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Copied {
    pub(crate) bytes: u64,
    /// The offset at which the last attempt started.
    pub(crate) resumed_at: u64,
}

impl Kind for CopyVolume {
    const NAME: &str = "store.copy";
    type Output = Copied;

    fn options(&self, task: Task) -> Task {
        task.lock(format!("store.volume/{}", self.target))
            .retries(5)
            .progress_timeout(Duration::from_secs(60))
    }
}

pub(crate) async fn copy(storage: Storage, context: Context, request: CopyVolume) -> Result<Copied> {
    // Unlike with `spawn_blocking`, the task holds its lock until the thread has returned.
    context.clone().blocking(move || copy_chunks(&storage, &context, &request)).await
}

fn copy_chunks(storage: &Storage, context: &Context, request: &CopyVolume) -> Result<Copied> {
    let source = storage.volume(&request.source)?;
    let target = storage.volume(&request.target)?;
    // The lock is released between attempts, so each task needs a staging file of its own.
    let staging = storage.staging().join(context.task().to_string());
    ensure!(source.try_exists()?, Failure::permanent(format!("volume {} not found", request.source)));
    let input = File::open(source)?;
    let bytes = input.metadata()?.len();

    let fence = storage.acquire(&format!("volume-{}", request.target), context.token().parse()?)?;
    if target.try_exists()? {
        // An earlier attempt may have published the volume without reporting its result.
        let is_ours = staging.try_exists()? && is_same_file(&staging, &target)?;
        ensure!(is_ours, Failure::permanent(format!("volume {} already exists", request.target)));
        sync(&target)?;
        return Ok(Copied { bytes, resumed_at: bytes });
    }

    let output = fence.write(|| File::options().write(true).create(true).truncate(false).open(&staging))?;
    // The collector may have removed the data that the checkpoint refers to.
    let resumed_at = context.last_checkpoint()?.unwrap_or(0).min(output.metadata()?.len());
    for offset in (resumed_at..bytes).step_by(CHUNK_BYTES as usize) {
        context.check()?;
        let end = bytes.min(offset + CHUNK_BYTES);
        let mut chunk = vec![0; (end - offset) as usize];
        input.read_exact_at(&mut chunk, offset)?;
        fence.write(|| output.write_all_at(&chunk, offset))?;
        // A checkpoint must cover only durable data.
        output.sync_data()?;
        context.checkpoint(&end)?;
        context.progress((end * 100 / bytes) as u8, format!("{end} of {bytes} bytes"));
        std::thread::sleep(storage.throttle);
    }
    fence.write(|| fs::hard_link(&staging, &target))?;
    sync(&target)?;
    Ok(Copied { bytes, resumed_at })
}

fn is_same_file(a: &Path, b: &Path) -> Result<bool> {
    Ok(a.metadata()?.ino() == b.metadata()?.ino())
}

#[cfg(test)]
mod tests {
    use taskd::worker::CancellationToken;
    use tempfile::TempDir;

    use super::*;

    fn storage() -> Result<(TempDir, Storage)> {
        let dir = tempfile::tempdir()?;
        let storage = Storage::open(dir.path(), Duration::ZERO)?;
        fs::write(storage.volume("base")?, "abcdef")?;
        Ok((dir, storage))
    }

    fn request(source: &str, target: &str) -> CopyVolume {
        CopyVolume { source: source.to_owned(), target: target.to_owned() }
    }

    #[tokio::test]
    async fn resumes_at_the_checkpoint() -> Result<()> {
        let (_dir, storage) = storage()?;
        let context = Context::for_test().with_checkpoint(&3);
        fs::write(storage.staging().join(context.task().to_string()), "ABC?")?;
        copy(storage.clone(), context.clone(), request("base", "clone")).await?;
        assert_eq!(fs::read_to_string(storage.volume("clone")?)?, "ABCdef");
        assert_eq!(context.last_checkpoint()?, Some(6));
        Ok(())
    }

    #[tokio::test]
    async fn starts_over_if_the_staging_file_was_collected() -> Result<()> {
        let (_dir, storage) = storage()?;
        copy(storage.clone(), Context::for_test().with_checkpoint(&3), request("base", "clone")).await?;
        assert_eq!(fs::read_to_string(storage.volume("clone")?)?, "abcdef");
        Ok(())
    }

    #[tokio::test]
    async fn succeeds_again_after_a_lost_result() -> Result<()> {
        let (_dir, storage) = storage()?;
        let context = Context::for_test();
        copy(storage.clone(), context.clone(), request("base", "clone")).await?;
        assert_eq!(copy(storage, context, request("base", "clone")).await?.resumed_at, 6);
        Ok(())
    }

    #[tokio::test]
    async fn publishes_nothing_when_cancelled() -> Result<()> {
        let (_dir, storage) = storage()?;
        let cancellation = CancellationToken::new();
        cancellation.cancel();
        let context = Context::for_test().with_cancellation(cancellation);
        assert!(copy(storage.clone(), context, request("base", "clone")).await.is_err());
        assert!(!storage.volume("clone")?.exists());
        Ok(())
    }

    #[tokio::test]
    async fn invalid_requests_fail_permanently() -> Result<()> {
        let (_dir, storage) = storage()?;
        for (request, message) in [
            (request("missing", "clone"), "volume missing not found"),
            (request("base", "base"), "volume base already exists"),
            (request("base", "../x"), r#"invalid volume name "../x": use letters, digits and hyphens"#),
        ] {
            let error = copy(storage.clone(), Context::for_test(), request).await.unwrap_err();
            assert_eq!(error.downcast::<Failure>()?, Failure::permanent(message));
        }
        Ok(())
    }
}
