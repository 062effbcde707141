//! The garbage collector, which removes the staging files of finished and abandoned copies.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use taskd::Leadership;
use tokio::time::sleep;

use crate::fence::{Fence, Token};
use crate::storage::Storage;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a staging file is kept after its last write. A copy that resumes later starts over.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Runs while this node leads. After an error, the node calls it again.
pub(crate) async fn run(storage: Storage, leadership: Leadership) -> Result<()> {
    let token = Token { leader: leadership.token(), attempt: None };
    loop {
        let storage = storage.clone();
        let leader = leadership.clone();
        leadership.blocking(move || sweep(&storage, &storage.acquire("collector", token)?, &leader)).await?;
        tokio::select! {
            () = sleep(INTERVAL) => {}
            () = leadership.cancelled() => return Ok(()),
        }
    }
}

fn sweep(storage: &Storage, fence: &Fence, leadership: &Leadership) -> Result<()> {
    for entry in fs::read_dir(storage.staging())?.take_while(|_| !leadership.is_cancelled()) {
        let entry = entry?;
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > RETENTION) {
            fence.write(|| fs::remove_file(entry.path()))?;
            tracing::info!("collected {}", entry.file_name().display());
        }
    }
    Ok(())
}
