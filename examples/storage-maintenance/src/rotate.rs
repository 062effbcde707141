//! Snapshot rotation: copies the volume to the next numbered snapshot and removes the oldest snapshots.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use taskd::service::{Context, Service, TaskError};

use crate::guard::Guard;
use crate::volume::{self, SNAPSHOTS};

/// The task kind.
pub(crate) const KIND: &str = "rotate";

/// The task payload.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rotate {
    pub(crate) volume: PathBuf,
    /// Number of snapshots to keep; at least one.
    pub(crate) keep: usize,
}

/// The task result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rotated {
    pub(crate) created: String,
    pub(crate) removed: Vec<String>,
}

/// The service.
#[derive(Debug)]
pub(crate) struct Rotation;

impl Service for Rotation {
    type Payload = Rotate;
    type Output = Rotated;

    async fn run(&self, context: Context, Rotate { volume, keep }: Rotate) -> Result<Rotated, TaskError> {
        if keep == 0 {
            return Err(TaskError::permanent("keep must be at least 1"));
        }
        let inside = context.clone();
        context.blocking(move || rotate(&inside, &volume, keep)).await
    }
}

fn rotate(context: &Context, volume: &Path, keep: usize) -> Result<Rotated, TaskError> {
    let guard = Guard::take(volume, context)?;
    let dir = volume.join(SNAPSHOTS);
    // Leftovers of interrupted attempts. Each attempt uses a separate directory, so that attempts do not interfere.
    let partial = dir.join(format!("partial-{}-{}", context.task(), context.attempt()));
    guard.publish(|| {
        fs::create_dir_all(&dir)?;
        remove_partial(&dir)?;
        fs::create_dir(&partial)
    })?;
    let files = volume::files(volume)?;
    for (done, file) in files.iter().enumerate() {
        context.check()?;
        let percent = u8::try_from(done * 100 / files.len()).unwrap_or(100);
        context.progress(percent, format!("copying {}", file.display()));
        if let Some(parent) = file.parent() {
            fs::create_dir_all(partial.join(parent))?;
        }
        fs::copy(volume.join(file), partial.join(file))?;
    }
    let mut snapshots = list(&dir)?;
    let created = name(snapshots.last().map_or(1, |last| last + 1));
    // Publish the snapshot atomically, and only if the token is still valid.
    guard.publish(|| fs::rename(&partial, dir.join(&created)))?;
    snapshots = list(&dir)?;
    let mut removed = Vec::new();
    for number in &snapshots[..snapshots.len().saturating_sub(keep)] {
        // Rename first, so that a partially deleted snapshot is never mistaken for a complete one.
        let doomed = dir.join(format!("partial-{}", name(*number)));
        guard.publish(|| fs::rename(dir.join(name(*number)), &doomed))?;
        #[expect(clippy::disallowed_methods, reason = "only this service writes below its snapshots")]
        fs::remove_dir_all(doomed)?;
        removed.push(name(*number));
    }
    Ok(Rotated { created, removed })
}

fn name(number: u64) -> String {
    format!("snapshot-{number:06}")
}

/// Returns the snapshot numbers in ascending order.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("snapshot-"));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn remove_partial(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("partial-") {
            #[expect(clippy::disallowed_methods, reason = "only this service writes below its snapshots")]
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
