//! The loop that synchronizes the index with the storage.
//!
//! A reconciliation advances in small steps, and catch-ups run between them, so that a long rebuild does not delay new files.

use std::collections::BTreeMap;
use std::time::Duration;

use ordered::CollectMap as _;
use proto::ClusterId;
use tokio::time::{Instant, timeout_at};

use super::load::Queue;
use super::{Error, Index, State};
use crate::layout::{DAY_MS, FileName, Stream};

/// The period before the newest known file that a catch-up lists, in flush intervals, and its bounds. It allows for delayed uploads
/// and for the clocks of other nodes. Files that are later still are found by the next reconciliation.
const OVERLAP_FLUSHES: u32 = 30;
const OVERLAP_MIN: Duration = Duration::from_secs(60);
const OVERLAP_MAX: Duration = Duration::from_secs(900);

/// The shortest pause between catch-ups that no query has requested.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// The ratio of the pause after a reconciliation to its duration, below which the pause is extended.
const RECONCILE_REST: u32 = 10;

/// The shortest pause between catch-ups.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The longest pause between a failed catch-up and the next one.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// The number of flush intervals between reconciliations, and the bounds of that time.
const RECONCILE_FLUSHES: u32 = 60;
const RECONCILE_MIN: Duration = Duration::from_secs(10);
const RECONCILE_MAX: Duration = Duration::from_secs(3_600);

/// The longest pause after a failed reconciliation. The pause is otherwise as long as the reconciliation took.
const RECONCILE_RETRY_MAX: Duration = Duration::from_secs(60);

/// The number of files that one transaction removes.
const REMOVALS_MAX: usize = 256;

/// The progress of the catch-ups in one of this cluster's streams.
#[derive(Debug)]
struct Position {
    /// The time in the name of the newest file that a listing has returned. Files that this node has written do not count, because
    /// another node may have written older ones that are not indexed yet.
    newest_ms: u64,
    days: Vec<u64>,
}

/// A reconciliation in progress.
#[derive(Debug)]
struct Pass {
    began: Instant,
    /// The days that remain, each with the streams that have a directory for it.
    days: BTreeMap<u64, Vec<(ClusterId, Stream)>>,
    /// The start of the day whose files are in `queue`.
    day_ms: u64,
    queue: Queue,
    /// The time in the name of the newest file of each of this cluster's streams.
    newest_ms: BTreeMap<Stream, u64>,
}

#[derive(Debug)]
pub(super) struct Follower {
    index: Index,
    /// The generation of the state that `pass` and `reconcile_at` belong to.
    generation: u64,
    positions: BTreeMap<Stream, Position>,
    pass: Option<Pass>,
    catch_up_at: Instant,
    /// The earliest time of a catch-up that a query has requested.
    on_demand_at: Instant,
    reconcile_at: Instant,
    resolve_at: Instant,
}

impl Follower {
    pub(super) fn new(index: Index) -> Self {
        let now = Instant::now();
        Self {
            index,
            generation: 0,
            positions: BTreeMap::new(),
            pass: None,
            catch_up_at: now,
            on_demand_at: now,
            reconcile_at: now,
            resolve_at: now,
        }
    }

    pub(super) async fn run(mut self) {
        let mut changes = self.index.0.state.subscribe();
        loop {
            let (clusters, generation, is_open, is_requested) = {
                let state = changes.borrow_and_update();
                let clusters = state.scope.as_ref().map(|scope| scope.clusters.clone());
                (
                    clusters.unwrap_or_default(),
                    state.generation,
                    state.is_open,
                    state.requested > state.attempted,
                )
            };
            let Some(own) = clusters.last().copied() else {
                let _ = changes.changed().await;
                continue;
            };
            let now = Instant::now();
            if generation != self.generation {
                (self.generation, self.pass, self.reconcile_at) = (generation, None, now);
            }
            let catch_up_at =
                if is_requested { self.catch_up_at.min(self.on_demand_at) } else { self.catch_up_at };
            let reconcile_at = is_open.then_some(self.reconcile_at);
            let resolve_at = (is_open && self.index.has_unresolved()).then_some(self.resolve_at);
            let due = [reconcile_at, resolve_at].into_iter().flatten().fold(catch_up_at, Instant::min);
            if now < due {
                let _ = timeout_at(due, changes.changed()).await;
                continue;
            }
            if catch_up_at <= now {
                self.catch_up(own).await;
            }
            if reconcile_at.is_some_and(|at| at <= now) {
                self.reconcile(&clusters).await;
            } else if resolve_at.is_some_and(|at| at <= now)
                && let Err(error) = self.index.resolve().await
            {
                tracing::debug!(%error, "cannot read the records of revised tasks");
                self.resolve_at = Instant::now() + RETRY_MAX;
            }
        }
    }

    async fn catch_up(&mut self, own: ClusterId) {
        let began = Instant::now();
        let mut result = self.open(own).await;
        let ticket = self.index.0.state.borrow().requested;
        if result.is_ok() {
            result = self.load_new_files(own).await;
        }
        let (now, interval) =
            (Instant::now(), self.index.0.options.flush_interval.clamp(INTERVAL_MIN, RECONCILE_MAX));
        self.catch_up_at = now + if result.is_ok() { interval } else { interval.min(RETRY_MAX) };
        // Requests for unknown tasks can keep the loop busy for at most half of the time, unless the storage is very slow.
        self.on_demand_at = now + (now - began).clamp(PAUSE_MIN, RETRY_MAX / 5);
        let has_recovered = result.is_ok() && self.index.0.state.borrow().catch_up_error.is_some();
        if has_recovered && self.index.0.state.borrow().reconcile_error.is_some() {
            self.reconcile_at = now;
        }
        self.publish(|state| {
            state.attempted = ticket;
            if result.is_ok() {
                state.served = ticket;
            }
            if has_recovered {
                state.reconcile_error = None;
            }
            state.catch_up_error = result.err().filter(|error| *error != Error::Incomplete);
        });
    }

    /// Opens the database, unless it is open and intact.
    async fn open(&mut self, own: ClusterId) -> Result<(), Error> {
        let identity = format!("{own} {}", self.index.0.options.url);
        let open = move |shared: &super::Shared| {
            let (is_intact, was_open) = (shared.database.is_open(&identity), shared.state.borrow().is_open);
            if is_intact && was_open {
                return Ok(false);
            }
            if was_open {
                shared.state.send_modify(State::restart);
            }
            if !is_intact {
                shared.database.open(&identity)?;
            }
            shared.write(|_| Ok(()))?;
            shared.state.send_modify(|state| state.is_open = true);
            Ok(true)
        };
        if self.index.blocking(&self.index.0.writer, open).await? {
            self.positions.clear();
        }
        Ok(())
    }

    async fn load_new_files(&mut self, own: ClusterId) -> Result<(), Error> {
        let (now_ms, mut queue) = (self.index.clock().wall().0, Queue::default());
        let overlap = self.index.0.options.flush_interval.saturating_mul(OVERLAP_FLUSHES);
        let overlap_ms = overlap.clamp(OVERLAP_MIN, OVERLAP_MAX).as_secs() * 1_000;
        let mut positions = BTreeMap::new();
        for stream in Stream::ALL {
            let days = self.index.0.options.store.days(own, stream).await?;
            let position = self.positions.get(&stream);
            let mut newest_ms = position.map_or(now_ms, |position| position.newest_ms);
            let since_ms = newest_ms.saturating_sub(overlap_ms);
            // A day disappears when another node has deleted its files.
            if position.is_some_and(|position| position.days.iter().any(|day| !days.contains(day))) {
                self.reconcile_at = self.reconcile_at.min(Instant::now());
            }
            for day in days.iter().rev() {
                let is_new = position.is_some_and(|position| !position.days.contains(day));
                let period = if is_new { *day } else { since_ms.max(*day) }..day + DAY_MS;
                if period.is_empty() {
                    continue;
                }
                let known = self.index.known(period.clone()).await?;
                let listed = self.index.0.options.store.list(own, stream, period.start, period.end).await?;
                newest_ms = listed.iter().map(|file| file.name.at_ms).fold(newest_ms, u64::max);
                let missing = listed.into_iter().map(|file| (file.name, file.bytes));
                queue.extend(
                    missing
                        .filter(|(name, size)| known.get(name).is_none_or(|known| known.size != *size))
                        .collect(),
                );
                while queue.len() > 0 {
                    self.publish(|state| state.new_files = queue.len());
                    self.index.load(&mut queue).await?;
                }
            }
            positions.insert(stream, Position { newest_ms: newest_ms.min(now_ms), days });
        }
        self.publish(|state| state.new_files = 0);
        queue.check()?;
        self.positions = positions;
        Ok(())
    }

    /// Advances the reconciliation by one step.
    async fn reconcile(&mut self, clusters: &[ClusterId]) {
        let began = self.pass.as_ref().map_or_else(Instant::now, |pass| pass.began);
        let stepped = match self.pass.take() {
            Some(pass) => self.step(pass, clusters).await,
            None => self.begin(clusters).await.map(Some),
        };
        let flush_interval = self.index.0.options.flush_interval;
        let pause = match stepped {
            Ok(Some(pass)) => {
                self.pass = Some(pass);
                return;
            }
            Ok(None) => flush_interval
                .saturating_mul(RECONCILE_FLUSHES)
                .max(RECONCILE_MIN)
                .max(began.elapsed() * RECONCILE_REST),
            Err(error) => {
                self.publish(|state| {
                    state.reconcile_error = Some(error).filter(|error| *error != Error::Incomplete)
                });
                flush_interval.clamp(INTERVAL_MIN, RETRY_MAX).max(began.elapsed().min(RECONCILE_RETRY_MAX))
            }
        };
        self.reconcile_at = Instant::now() + pause.min(RECONCILE_MAX);
    }

    async fn begin(&self, clusters: &[ClusterId]) -> Result<Pass, Error> {
        let began = Instant::now();
        let mut days = self.index.known_days().await?.into_iter().map(|day| (day, Vec::new())).collect_map();
        for cluster in clusters {
            for stream in Stream::ALL {
                for day in self.index.0.options.store.days(*cluster, stream).await? {
                    days.entry(day).or_default().push((*cluster, stream));
                }
            }
        }
        Ok(Pass { began, days, day_ms: u64::MAX, queue: Queue::default(), newest_ms: BTreeMap::new() })
    }

    /// Indexes one batch of files, or compares the next day. Returns `None` after the last step.
    async fn step(&mut self, mut pass: Pass, clusters: &[ClusterId]) -> Result<Option<Pass>, Error> {
        if pass.queue.len() > 0 {
            self.index.load(&mut pass.queue).await?;
        } else if let Some((day_ms, streams)) = pass.days.pop_last() {
            pass.day_ms = day_ms;
            self.compare(&mut pass, streams, clusters.last().copied()).await?;
        } else {
            pass.queue.check()?;
            self.finish(&pass);
            return Ok(None);
        }
        let since_ms = pass.queue.newest_ms().map_or(pass.day_ms, |ms| ms + 1).max(1);
        self.publish(|state| {
            // The remaining days have not been listed. A rebuild needs at least one file of each.
            let is_rebuilding = state.indexed_since_ms != Some(0) && state.old_files + pass.queue.len() > 0;
            state.old_files = pass.queue.len() + if is_rebuilding { pass.days.len() as u64 } else { 0 };
            if state.generation == self.generation && pass.queue.check().is_ok() {
                state.indexed_since_ms = Some(state.indexed_since_ms.map_or(since_ms, |ms| ms.min(since_ms)));
            }
        });
        Ok(Some(pass))
    }

    /// Queues the files of a day that the index lacks, and removes those that the storage lacks.
    async fn compare(
        &self,
        pass: &mut Pass,
        streams: Vec<(ClusterId, Stream)>,
        own: Option<ClusterId>,
    ) -> Result<(), Error> {
        // The index is read first, so that a file that is written in the meantime does not appear to be deleted.
        let mut known = self.index.known(pass.day_ms..pass.day_ms + DAY_MS).await?;
        // A corrupt file may have been repaired without a change in its size.
        let retries_corrupt = self.index.0.state.borrow().reconciled != Some(self.generation);
        for (cluster, stream) in streams {
            let listed =
                self.index.0.options.store.list(cluster, stream, pass.day_ms, pass.day_ms + DAY_MS).await?;
            if let Some(newest) = listed.last().filter(|_| own == Some(cluster)) {
                pass.newest_ms.entry(stream).or_insert(newest.name.at_ms);
            }
            let missing = listed.into_iter().map(|file| (file.name, file.bytes)).filter(|(name, size)| {
                known
                    .remove(name)
                    .is_none_or(|known| known.size != *size || (known.is_corrupt && retries_corrupt))
            });
            pass.queue.extend(missing.collect());
        }
        let deleted: Vec<FileName> = known.into_keys().collect();
        for files in deleted.chunks(REMOVALS_MAX) {
            self.index.remove(files.to_vec()).await?;
        }
        Ok(())
    }

    fn finish(&mut self, pass: &Pass) {
        let is_first = self.index.indexed_since_ms() > 0;
        if is_first {
            // Until now, catch-ups have relied on this node's clock instead of the newest file.
            for stream in Stream::ALL {
                let newest_ms = pass.newest_ms.get(&stream).copied().unwrap_or(0);
                let position =
                    self.positions.entry(stream).or_insert(Position { newest_ms, days: Vec::new() });
                position.newest_ms = position.newest_ms.min(newest_ms);
            }
        }
        self.publish(|state| {
            (state.reconcile_error, state.old_files) = (None, 0);
            if state.generation == self.generation {
                (state.reconciled, state.indexed_since_ms) = (Some(self.generation), Some(0));
                if is_first {
                    state.require_catch_up();
                }
            }
        });
    }

    /// Changes the state, and records the time at which errors began.
    fn publish(&self, change: impl FnOnce(&mut State)) {
        let now_ms = self.index.clock().wall().0;
        self.index.0.state.send_modify(|state| {
            change(state);
            if let Some(error) = state.error().filter(|_| state.failing_since_ms.is_none()) {
                tracing::warn!(%error, "cannot update the archive's index");
            }
            state.failing_since_ms =
                state.error().is_some().then(|| state.failing_since_ms.unwrap_or(now_ms));
        });
    }
}
