//! Applies the age and size limits.
//!
//! The limits depend only on the archive's own files. A full disk stops uploads, but never causes a deletion.

use std::collections::HashMap;
use std::time::Duration;

use clock::Instant;
use futures::StreamExt as _;
use tokio::time::{sleep, timeout};

use crate::context::{Context, POLL_INTERVAL, SOURCE_TIMEOUT};
use crate::health::Activity;
use crate::layout::{DAY_MS, FileName, Stream};
use crate::lineage::Lineage;
use crate::manifest::{self, Manifest};
use crate::store::Error;

/// The ratio of the size limit to the share of it that bulk files keep. Without a share, an archive that
/// other files have filled would delete each new bulk file immediately.
const BULK_SHARE_DIVISOR: u64 = 4;
/// The maximum number of files that one pass deletes.
const PASS_FILES_MAX: usize = 256;
/// The number of files that could not be deleted after which the cleaner returns to the first of them.
const SKIPPED_FILES_MAX: usize = 4_096;
/// The bounds of the time between passes, which is otherwise the flush interval.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent deletions.
const DELETIONS_MAX: usize = 4;
/// The interval of the sweeps and of the updates of `cleaned_ms`. It is also the age at which a temporary file is stale.
const HOUR: Duration = Duration::from_secs(3_600);
const HOUR_MS: u64 = 3_600_000;

/// A file and its size in bytes.
type Candidate = (FileName, u64);

/// Suspends the age limit for an hour after the wall clock has jumped ahead by more than a day, so that time synchronization or
/// an operator can correct a wrong clock before it deletes the history.
#[derive(Debug, Default)]
struct JumpGuard {
    /// The last wall time that was trusted, in Unix milliseconds, and when it was observed.
    trusted: Option<(u64, Instant)>,
    jumped: Option<Instant>,
}

impl JumpGuard {
    /// Returns `true` if `wall_ms` can be trusted. `cleaned_ms` is the reference after a restart or a change of leader.
    fn accepts(&mut self, wall_ms: u64, now: Instant, cleaned_ms: u64) -> bool {
        let (trusted_ms, at) = *self.trusted.get_or_insert((cleaned_ms, now));
        let expected_ms = trusted_ms.saturating_add(now.since(at).as_millis() as u64).max(cleaned_ms);
        if wall_ms.saturating_sub(expected_ms) > DAY_MS {
            if self.jumped.is_none() {
                tracing::warn!(
                    "the clock is more than a day ahead of the last cleanup; suspending the archive's age limit for an hour"
                );
            }
            if now.since(*self.jumped.get_or_insert(now)) < HOUR {
                return false;
            }
        }
        *self = Self { trusted: Some((wall_ms, now)), jumped: None };
        true
    }
}

#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    guard: JumpGuard,
    swept: Option<Instant>,
    /// The time before which bulk files were deleted for size, until `cluster.json` contains it.
    unrecorded_ms: Option<u64>,
    /// The files that could not be deleted, with their sizes and errors. They are retried when no other file is due.
    skipped: HashMap<FileName, (u64, Error)>,
}

impl Cleaner {
    /// Applies the limits while this node maintains the archive. Never returns.
    pub(crate) async fn run(&mut self, context: &Context) {
        let interval = context.options.flush_interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        loop {
            let Some(lineage) = context.current_lineage().filter(|_| context.is_maintainer()) else {
                context.health.dismiss(Activity::Cleaner);
                sleep(INTERVAL_MIN).await;
                continue;
            };
            let interval = if context.index.is_complete() { interval } else { INTERVAL_MIN };
            let pause = match self.pass(context, &lineage).await {
                Ok(is_more) => {
                    context.health.succeeded(Activity::Cleaner);
                    if is_more { POLL_INTERVAL } else { interval }
                }
                Err(error) => context.health.failed(Activity::Cleaner, &error),
            };
            sleep(pause).await;
        }
    }

    /// Deletes a bounded number of files. Returns `true` if it has deleted any, so that more may be due.
    pub(crate) async fn pass(&mut self, context: &Context, lineage: &Lineage) -> Result<bool, Error> {
        let (now_ms, now) = (context.now_ms(), context.options.clock.now());
        let trusted_ms = self.guard.accepts(now_ms, now, lineage.cleaned_ms).then_some(now_ms);
        let doomed = match self.select(context, lineage, trusted_ms).await {
            // The index reports its own errors.
            Err(_) if !context.index.is_complete() => return Ok(false),
            doomed => doomed?,
        };
        // This precedes the deletion, so that trends do not present incomplete figures as complete. A failure does not prevent
        // the deletion, because full storage may accept no write until then.
        let recorded = self.record(context, lineage, trusted_ms).await;
        let is_more = !doomed.is_empty();
        if is_more && context.is_maintainer() {
            delete(context, doomed, &mut self.skipped).await;
        } else if self.swept.is_none_or(|swept| now.since(swept) >= HOUR) {
            for cluster in lineage.owned() {
                context.store.sweep(cluster, now_ms.saturating_sub(HOUR_MS)).await?;
            }
            self.swept = Some(now);
        }
        let error = self.skipped.values().next().map(|(_, error)| error.clone());
        if !is_more || self.skipped.len() >= SKIPPED_FILES_MAX {
            self.skipped.clear();
        }
        error.map_or(recorded, Err).map(|()| is_more)
    }

    /// Returns the next files to delete.
    async fn select(
        &mut self,
        context: &Context,
        lineage: &Lineage,
        trusted_ms: Option<u64>,
    ) -> Result<Vec<Candidate>, Error> {
        let (options, index, owned) = (&context.options, &context.index, lineage.owned());
        let age_ms = proto::millis(options.retention_age);
        let before_ms = trusted_ms.map_or(0, |now_ms| now_ms.saturating_sub(age_ms));
        let oldest = self.oldest(context, lineage, false).await?;
        let mut doomed: Vec<_> = oldest.iter().filter(|(name, _)| name.at_ms < before_ms).cloned().collect();
        // Unlike the age of a file, the total size is only known from a complete index.
        if doomed.is_empty() && index.is_complete() {
            doomed = self.select_for_size(context, lineage, oldest).await?;
            let bulk = doomed.iter().filter(|(name, _)| name.is_bulk && name.stream != Stream::Audit);
            self.unrecorded_ms = self.unrecorded_ms.max(bulk.map(|(name, _)| name.at_ms + 1).max());
        }
        doomed.retain(|(name, _)| owned.contains(&name.cluster));
        Ok(doomed)
    }

    /// Returns the next files that exceed the size limit: bulk files beyond their share, or else the first of
    /// `oldest`. Those include bulk files, so a record never outlasts the one that replaces it.
    async fn select_for_size(
        &self,
        context: &Context,
        lineage: &Lineage,
        oldest: Vec<Candidate>,
    ) -> Result<Vec<Candidate>, Error> {
        let limit = context.options.retention_bytes;
        let sizes = query(context.index.sizes(lineage.owned())).await?;
        let mut excess = sizes.bytes.saturating_sub(limit);
        let mut bulk_excess = sizes.bulk_bytes.saturating_sub(limit / BULK_SHARE_DIVISOR);
        // Newer files are not deleted in place of those that cannot be.
        for (name, (size, _)) in &self.skipped {
            excess = excess.saturating_sub(*size);
            if name.is_bulk {
                bulk_excess = bulk_excess.saturating_sub(*size);
            }
        }
        let doomed = match excess.min(bulk_excess) {
            0 => covering(oldest, excess),
            bytes => covering(self.oldest(context, lineage, true).await?, bytes),
        };
        // An index that has begun a rebuild in the meantime may lack files.
        Ok(if context.index.is_complete() { doomed } else { Vec::new() })
    }

    async fn oldest(
        &self,
        context: &Context,
        lineage: &Lineage,
        bulk_only: bool,
    ) -> Result<Vec<Candidate>, Error> {
        let limit = PASS_FILES_MAX + self.skipped.len();
        let files = query(context.index.oldest(lineage.owned(), bulk_only, limit)).await?.into_iter();
        Ok(files.filter(|(name, _)| !self.skipped.contains_key(name)).take(PASS_FILES_MAX).collect())
    }

    /// Updates the times in `cluster.json`, if they are outdated.
    async fn record(
        &mut self,
        context: &Context,
        lineage: &Lineage,
        trusted_ms: Option<u64>,
    ) -> Result<(), Error> {
        let cleaned_ms = trusted_ms.filter(|now_ms| now_ms.abs_diff(lineage.cleaned_ms) >= HOUR_MS);
        let bulk_ms = self.unrecorded_ms;
        if cleaned_ms.is_some() || bulk_ms > lineage.bulk_deleted_before_ms {
            let change = |manifest: &mut Manifest| {
                manifest.bulk_deleted_before_ms = manifest.bulk_deleted_before_ms.max(bulk_ms);
                manifest.cleaned_ms = cleaned_ms.unwrap_or(manifest.cleaned_ms);
            };
            manifest::update(context, lineage.cluster, &change).await?;
        }
        self.unrecorded_ms = None;
        Ok(())
    }
}

/// Returns as many of the first `candidates` as are needed to free `bytes`.
fn covering(mut candidates: Vec<Candidate>, mut bytes: u64) -> Vec<Candidate> {
    candidates.retain(|(_, size)| {
        let is_needed = bytes > 0;
        bytes = bytes.saturating_sub(*size);
        is_needed
    });
    candidates
}

/// Deletes files, and removes them from the index. Adds those that cannot be deleted to `skipped`.
async fn delete(context: &Context, files: Vec<Candidate>, skipped: &mut HashMap<FileName, (u64, Error)>) {
    let deletions = files.into_iter().map(|(name, size)| {
        let store = context.store.clone();
        async move { (store.delete(&name).await, name, size) }
    });
    let mut results = futures::stream::iter(deletions.collect::<Vec<_>>()).buffer_unordered(DELETIONS_MAX);
    let (mut deleted, skipped_max) = (Vec::new(), skipped.len() + 2 * DELETIONS_MAX);
    while skipped.len() < skipped_max {
        match results.next().await {
            Some((Ok(()), name, _)) => deleted.push(name),
            Some((Err(error), name, size)) => drop(skipped.insert(name, (size, error))),
            None => break,
        }
    }
    context.options.metrics.deleted_files.inc_by(deleted.len() as u64);
    tracing::debug!(files = deleted.len(), "deleted archive files");
    if timeout(SOURCE_TIMEOUT, context.index.removed(deleted)).await.is_err() {
        context.index.invalidate();
    }
}

async fn query<T>(query: impl Future<Output = Result<T, crate::index::Error>>) -> Result<T, Error> {
    let result = timeout(SOURCE_TIMEOUT, query)
        .await
        .map_err(|_| Error::other("the index did not respond in time"))?;
    result.map_err(Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_jumps_ahead_is_trusted_only_after_an_hour() {
        let mut guard = JumpGuard::default();
        // The minute since boot, the day on the wall clock, and whether it is trusted. The last cleanup was on day 100.
        let rows = [
            (0, 900, false),
            (5, 100, true),
            (10, 900, false),
            (69, 900, false),
            (70, 900, true),
            (71, 50, true),
        ];
        for (minute, day, expected) in rows {
            let now = Instant::default() + Duration::from_secs(60 * minute);
            assert_eq!(guard.accepts(day * DAY_MS, now, 100 * DAY_MS), expected, "at minute {minute}");
        }
    }
}
