//! A leader, its deposed predecessors, the task log and a storage, with the checks of the simulation.
//!
//! The checks search the log's bytes for references, so they do not depend on the leader's own index.

use std::collections::BTreeMap;
use std::time::Duration;

use coord::log::Changed;
use failpoints::Failpoints;
use proto::value::{MARKER, REFERENCE_BYTES_MAX, Reference, StoredValue, Sweep, ValueId};
use proto::{ClusterId, Epoch};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use task_engine::testing::values::enable;
use task_engine::testing::{self, Change, LeaderCore, Log};
use task_engine::{Now, Settings};
use task_store::{Database, Retention};

use crate::core::Core;

/// The size of the storage, which a run fills in some seeds.
const BYTES_MAX: u64 = 64_000;

/// The number of deposed leaders that keep sweeping.
const DEPOSED_MAX: usize = 2;

/// A violated guarantee.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// A reference was stored or sent to a worker although the storage lacks its value.
    Dangling,
    /// A sweep deleted a value that the log names.
    Deleted,
    /// The leader reported a value as missing.
    FalselyMissing,
    /// Values remain after all retention has ended.
    Leaked,
}

/// A listing of the storage, which is read and delivered at later times.
struct Listing {
    epoch: Epoch,
    serial: u64,
    values: Option<Vec<StoredValue>>,
}

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) leader: Core,
    pub(super) storage: BTreeMap<ValueId, StoredValue>,
    /// How often each noteworthy event has occurred.
    pub(super) counts: BTreeMap<&'static str, usize>,
    /// The monotonic clock, and the wall clock's offset from it.
    pub(super) ms: u64,
    pub(super) wall_offset_ms: u64,
    deposed: Vec<Core>,
    log: Log,
    /// The database that follows the log, from which some leaders start.
    standby: Database,
    /// The values that each record of the log mentions.
    mentions: BTreeMap<u128, Vec<ValueId>>,
    /// The sweeps that have been released and not executed, each with the term of its leader.
    sweeps: Vec<(Epoch, Sweep)>,
    listings: Vec<Listing>,
}

impl World {
    pub(super) fn new(seed: u64, failpoints: Failpoints) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (age, failed_age) = (Duration::from_secs(600), Duration::from_secs(3_600));
        let mut settings = Settings {
            retention: Retention { age, failed_age, ..Retention::default() },
            payload_inline_max: if rng.random() { 64 } else { 4_096 },
            failpoints,
            ..testing::settings()
        };
        enable(&mut settings, if seed.is_multiple_of(3) { BYTES_MAX } else { 100 * BYTES_MAX });
        let (log, wall_offset_ms) = (Log::default(), 1 << 40);
        let now = Now { wall_ms: wall_offset_ms, ..testing::at(0) };
        Self {
            rng,
            leader: testing::recover(settings, log.replay(), now, Duration::ZERO),
            storage: BTreeMap::new(),
            counts: BTreeMap::new(),
            ms: 0,
            wall_offset_ms,
            deposed: Vec::new(),
            log,
            standby: Database::default(),
            mentions: BTreeMap::new(),
            sweeps: Vec::new(),
            listings: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Now {
        Now { wall_ms: self.ms + self.wall_offset_ms, ..testing::at(self.ms) }
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// Checks that the storage has every value that the bytes mention.
    pub(super) fn check_stored(&self, bytes: &[u8]) -> Result<Vec<ValueId>, Violation> {
        let references = references(bytes);
        let is_stored = |it: &Reference| self.storage.get(&it.id).is_some_and(|file| file.bytes == it.bytes);
        if references.iter().all(is_stored) {
            Ok(references.iter().map(|reference| reference.id).collect())
        } else {
            Err(Violation::Dangling)
        }
    }

    /// Advances the time in one step, and does the leader's periodic work.
    pub(super) fn pass(&mut self, ms: u64) {
        self.ms += ms;
        let now = self.now();
        self.leader.engine.set_wall(now.wall_ms);
        self.leader.tick(now);
        self.leader.engine.maintain_fences(now);
    }

    /// Runs the controllers and assigns tasks.
    pub(super) fn decide(&mut self) {
        let (now, mut room) = (self.now(), u64::MAX);
        self.leader.run_due_controllers(now, &mut room);
        self.leader.dispatch(now);
    }

    /// Commits the leader's changes. With `may_crash`, the leader sometimes loses a suffix and is replaced
    /// instead. Returns true if the changes have committed.
    pub(super) fn commit(&mut self, may_crash: bool) -> Result<bool, Violation> {
        let mut changes = self.leader.finish_turn();
        let crashes = may_crash && !changes.is_empty() && self.rng.random_bool(0.04);
        if crashes {
            changes.truncate(self.rng.random_range(0..=changes.len()));
        }
        for Change { key, body, .. } in &changes {
            match self.check_stored(body.as_deref().unwrap_or_default())? {
                ids if ids.is_empty() => self.mentions.remove(key),
                ids => self.mentions.insert(*key, ids),
            };
        }
        let changed =
            |it: &Change| Changed { key: it.key, state: it.body.clone().map(|body| (it.revision, body)) };
        self.standby.apply(changes.iter().map(changed)).unwrap();
        self.log.write(changes);
        if crashes {
            self.count("crashes");
            self.elect();
        }
        Ok(!crashes)
    }

    /// Replaces the leader without its knowledge. It commits nothing more, but keeps sweeping.
    pub(super) fn depose(&mut self) -> Result<(), Violation> {
        self.commit(false)?;
        let previous = self.elect();
        self.deposed.insert(0, previous);
        self.deposed.truncate(DEPOSED_MAX);
        Ok(())
    }

    fn elect(&mut self) -> Core {
        let mut settings = self.leader.engine.settings().clone();
        settings.token.epoch.0 += 1;
        let warm = std::mem::replace(&mut self.standby, self.log.replay());
        let db = if self.rng.random() { warm } else { self.log.replay() };
        let next = testing::recover(settings, db, self.now(), Duration::ZERO);
        std::mem::replace(&mut self.leader, next)
    }

    /// Returns the term of the leader or of a deposed one.
    pub(super) fn any_epoch(&mut self) -> Epoch {
        let index = self.rng.random_range(0..=self.deposed.len() + 1);
        self.deposed.get(index).unwrap_or(&self.leader).engine.settings().token.epoch
    }

    fn values_of(&mut self, epoch: Epoch) -> Option<&mut task_engine::Values> {
        let now = self.now();
        let mut cores = self.deposed.iter_mut().chain([&mut self.leader]);
        let core = cores.find(|core| core.engine.settings().token.epoch == epoch)?;
        Some(core.engine.large_values(now).unwrap().0)
    }

    pub(super) fn begin_listing(&mut self, epoch: Epoch) {
        let serial = self.values_of(epoch).map(task_engine::Values::begin_inventory);
        self.listings.extend(serial.map(|serial| Listing { epoch, serial, values: None }));
    }

    /// Reads the storage for a random listing, or delivers it. Returns false if there is none.
    pub(super) fn advance_listing(&mut self) -> Result<bool, Violation> {
        let Some(mut listing) = take_any(&mut self.rng, &mut self.listings) else { return Ok(false) };
        let Some(listed) = listing.values.replace(self.storage.values().copied().collect()) else {
            self.listings.push(listing);
            return Ok(true);
        };
        let (now, Listing { epoch, serial, .. }) = (self.now(), listing);
        let is_leader = epoch == self.leader.engine.settings().token.epoch;
        let Some(values) = self.values_of(epoch) else { return Ok(true) };
        values.record_inventory(now, serial, &[ClusterId::from_u128(1)], &listed);
        assert_eq!(values.review_inventory(serial, None), None);
        if is_leader && values.status().missing > 0 { Err(Violation::FalselyMissing) } else { Ok(true) }
    }

    /// Computes a sweep. As in the driver, it is released only if the leader's changes commit.
    pub(super) fn plan_sweep(&mut self, epoch: Epoch, may_crash: bool) -> Result<(), Violation> {
        let sweep = self.values_of(epoch).map(|values| values.next_sweep(None));
        if epoch != self.leader.engine.settings().token.epoch || self.commit(may_crash)? {
            self.sweeps.extend(sweep.filter(|sweep| *sweep != Sweep::default()).map(|sweep| (epoch, sweep)));
        }
        Ok(())
    }

    /// Executes a random sweep, in which each operation succeeds with this probability. Returns false if
    /// there is none.
    pub(super) fn execute_sweep(&mut self, probability: f64) -> Result<bool, Violation> {
        let Some((epoch, mut sweep)) = take_any(&mut self.rng, &mut self.sweeps) else { return Ok(false) };
        sweep.release.retain(|_| self.rng.random_bool(probability));
        sweep.delete.retain(|_| self.rng.random_bool(probability));
        for &(id, ms) in &sweep.release {
            self.storage.entry(id).or_insert(StoredValue { id, bytes: 0, released_ms: None }).released_ms =
                Some(ms);
        }
        let is_deposed = epoch != self.leader.engine.settings().token.epoch;
        for id in &sweep.delete {
            if self.mentions.values().flatten().any(|named| named == id) {
                return Err(Violation::Deleted);
            }
            if self.storage.remove(id).is_some() {
                self.count(if is_deposed { "deletions by deposed leaders" } else { "deletions" });
            }
        }
        self.values_of(epoch).into_iter().for_each(|values| values.swept(&sweep));
        Ok(true)
    }

    /// Lets all retention pass with a working storage, and checks that nothing remains.
    pub(super) fn drain(&mut self) -> Result<(), Violation> {
        self.deposed.clear();
        self.wall_offset_ms += 1 << 35;
        for _ in 0..6 {
            let (now, epoch) = (self.now(), self.leader.engine.settings().token.epoch);
            let open =
                self.leader.db().iter().filter(|task| !task.state().is_final()).map(task_store::Task::id);
            for id in Vec::from_iter(open) {
                _ = self.leader.engine.cancel_without_cleanup(now, &id.to_string());
                _ = self.leader.engine.cancel_task(now, id);
            }
            for _ in 0..8 {
                self.pass(10 * 60_000);
                self.decide();
                self.commit(false)?;
            }
            self.begin_listing(epoch);
            while self.advance_listing()? {}
            self.plan_sweep(epoch, false)?;
            while self.execute_sweep(1.0)? {}
        }
        let status = self.leader.values_status(self.now()).unwrap();
        let is_empty = self.storage.is_empty() && (status.count, status.bytes) == (0, 0);
        if is_empty { Ok(()) } else { Err(Violation::Leaked) }
    }
}

pub(super) fn take_any<T>(rng: &mut StdRng, items: &mut Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(rng.random_range(0..items.len())))
}

/// Returns the references at any position of the bytes.
fn references(bytes: &[u8]) -> Vec<Reference> {
    let text = String::from_utf8_lossy(bytes);
    let parse = |(at, _): (usize, &str)| {
        let rest = &text.as_bytes()[at..text.len().min(at + REFERENCE_BYTES_MAX)];
        // Without its preview, the text is still a reference to the same value.
        let (end, _) = rest.iter().enumerate().filter(|(_, byte)| **byte == b':').nth(7)?;
        Reference::parse(&rest[..=end])
    };
    text.match_indices(MARKER).filter_map(parse).collect()
}
