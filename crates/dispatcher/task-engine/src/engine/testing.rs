//! A fixture for testing controllers against the engine alone, and access to the engine's private state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use attempts::{Attempts, Fence};
use coord::log::Live;
use lifecycle::Progress;
use placement::{Fleet, Rates};
use proto::level::{self, Levels};
use proto::status::LogStatus;
use proto::{ClusterId, Epoch, FencingToken};
use rand::SeedableRng;
use task_store::{Database, Retention};
use tokio::sync::watch;

use super::Engine;
use crate::{Now, Settings};

/// Mutable access to the fields of an [`Engine`].
#[derive(Debug)]
#[expect(missing_docs, reason = "the fields are those of the engine")]
pub struct Internals<'a> {
    pub settings: &'a mut Settings,
    pub db: &'a mut Database,
    pub fleet: &'a mut Fleet,
    pub attempts: &'a mut Attempts,
    pub rates: &'a mut Rates,
    pub dispatch_due: &'a mut bool,
}

impl Engine {
    /// Returns the private state.
    pub fn internals(&mut self) -> Internals<'_> {
        let Self { settings, db, fleet, attempts, rates, dispatch_due, .. } = self;
        Internals { settings, db, fleet, attempts, rates, dispatch_due }
    }

    /// Returns the last measurement of the log.
    pub const fn measured(&self) -> Option<(LogStatus, Retention)> {
        self.measured
    }
}

/// Returns the time `ms` milliseconds after the origin of both clocks.
pub const fn at(ms: u64) -> Now {
    Now { at: clock::Instant::from_nanos(ms * 1_000_000), wall_ms: ms }
}

/// Returns the settings of a leader at the first feature level that purges little.
pub fn settings() -> Settings {
    Settings {
        token: FencingToken { cluster: ClusterId::from_u128(1), epoch: Epoch(1) },
        fence_after: Duration::from_secs(30),
        retention: Retention { count: 1_000, age: Duration::from_secs(1_000), ..Retention::default() },
        disconnect_tolerance_max: Duration::from_secs(3_600),
        ledger: None,
        archive_backlog_bytes: None,
        queue_tasks_max: 100_000,
        payload_inline_max: 64,
        priority_ageing: Duration::from_secs(60),
        on_failure: Default::default(),
        levels: watch::channel(Default::default()).1,
        absent: watch::channel(Default::default()).1,
        failpoints: failpoints::Failpoints::none(),
    }
}

/// A task log in memory, from which successive leaders recover.
#[derive(Debug, Default)]
pub struct Log {
    records: BTreeMap<u128, Live>,
    epoch: u64,
}

impl Log {
    /// Returns the engine of the next leader, which has no nodes.
    pub fn elect(&mut self, now: Now) -> Engine {
        let levels = Arc::new(Levels { cluster: level::FOURTH, members: Vec::new() });
        let mut settings = Settings { levels: watch::channel(levels).1, ..settings() };
        self.epoch += 1;
        settings.token.epoch = Epoch(self.epoch);
        let db = Database::replay(self.records.values().cloned()).expect("the engine wrote the records");
        let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, Duration::ZERO);
        let rng = SeedableRng::seed_from_u64(self.epoch);
        Engine::recover(settings, db, fence, Duration::from_secs(3), rng, now, &Progress::default())
    }

    /// Commits all changes of the engine.
    pub fn commit(&mut self, engine: &mut Engine) {
        self.commit_prefix(engine, usize::MAX);
    }

    /// Commits the first `count` changes of the engine, and loses the others.
    pub fn commit_prefix(&mut self, engine: &mut Engine, count: usize) {
        for coord::log::Change { key, revision, body, .. } in engine.take_changes().into_iter().take(count) {
            match body {
                Some(body) => self.records.insert(key, Live { key, revision, body }),
                None => self.records.remove(&key),
            };
        }
    }
}
