//! The files in an attempt's directory from which the next daemon resumes an upload. Blocking.
//!
//! The markers are not synced. If they are lost, output is uploaded again, and the archive's size limit deletes it later than necessary.
//! Earlier releases remove them as scratch files.

use std::io;
use std::path::Path;

use proto::AttemptId;
use proto::runner::Outcome;

use super::queue::{Progress, Queue, Upload};
use super::stored_end;
use crate::shim::wire::StartFile;
use crate::store::{self, ARCHIVED, BULK, PURGED, Store};

/// Creates the empty marker [`BULK`] or [`PURGED`].
pub(crate) fn set(dir: &Path, marker: &str) -> io::Result<()> {
    store::create(&dir.join(marker)).map(drop)
}

fn is_set(dir: &Path, marker: &str) -> bool {
    dir.join(marker).symlink_metadata().is_ok()
}

pub(super) fn write_progress(dir: &Path, progress: Progress) -> io::Result<()> {
    store::write_new(&dir.join(ARCHIVED), &progress)
}

/// The attempts of an earlier daemon whose archive state must be restored in the ledger.
#[derive(Debug, Default)]
pub(crate) struct Resumed {
    /// The finished attempts with unarchived output.
    pub(crate) unarchived: Vec<AttemptId>,
    /// The attempts whose tasks were purged while their output was waiting for the archive.
    pub(crate) purged: Vec<AttemptId>,
}

/// Adds the attempts of an earlier daemon to `queue`. `ended` is sorted from oldest to newest.
pub(crate) fn resume(store: &Store, queue: &mut Queue, ended: &[Outcome], adopted: &[AttemptId]) -> Resumed {
    let mut resumed = Resumed::default();
    for outcome in ended {
        let (attempt, dir) = (outcome.attempt, store.attempt(outcome.attempt));
        // An outcome that the shim did not record lacks the size of the output.
        let is_size_known = outcome.output_bytes > 0 || outcome.usage.is_some() || outcome.end.is_success();
        let end = if is_size_known { outcome.output_bytes } else { stored_end(&dir) };
        if end == 0 {
            continue;
        }
        resumed.purged.extend(is_set(&dir, PURGED).then_some(attempt));
        queue.started(attempt, load(&dir, end));
        if queue.ended(outcome, true) {
            resumed.unarchived.push(attempt);
        }
        // The acknowledgment of the outcome removes the start file.
        if queue.is_bulk(attempt) && !is_set(&dir, BULK) {
            let _ = set(&dir, BULK);
        }
    }
    for attempt in adopted {
        queue.started(*attempt, load(&store.attempt(*attempt), 0));
    }
    resumed
}

fn load(dir: &Path, end: u64) -> Upload {
    let archived: Progress = store::read(&dir.join(ARCHIVED)).unwrap_or_default();
    let starts_standalone =
        |name: &str| store::read::<StartFile>(&dir.join(name)).is_ok_and(|start| start.is_standalone);
    let is_standalone = !archived.is_complete
        && (is_set(dir, BULK) || [store::START, store::START_CANCELLED].into_iter().any(starts_standalone));
    Upload::resume(is_standalone, archived, end)
}
