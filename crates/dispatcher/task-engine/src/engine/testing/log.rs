//! A task log in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use coord::log::{Change, Live};
use proto::{Epoch, level};
use task_store::Database;

use super::{EngineOnly, levels, recover, settings};
use crate::{Engine, Now, Settings};

/// A task log in memory, from which successive leaders recover.
#[derive(Debug, Default)]
pub struct Log {
    /// The live records by their keys.
    pub records: BTreeMap<u128, Live>,
    /// The number of changes that were written.
    pub written: usize,
    epoch: u64,
}

impl Log {
    /// Returns the engine of the next leader, which has no nodes.
    pub fn elect(&mut self, now: Now) -> Engine {
        let mut settings = Settings { levels: levels(level::FOURTH), ..settings() };
        self.epoch += 1;
        settings.token.epoch = Epoch(self.epoch);
        recover::<EngineOnly>(settings, self.replay(), now, Duration::ZERO).engine
    }

    /// Returns the database that a new leader reads.
    pub fn replay(&self) -> Database {
        Database::replay(self.records.values().cloned()).expect("the engine wrote the records")
    }

    /// Commits all changes of the engine.
    pub fn commit(&mut self, engine: &mut Engine) {
        self.commit_prefix(engine, usize::MAX);
    }

    /// Commits the first `count` changes of the engine, and loses the others.
    pub fn commit_prefix(&mut self, engine: &mut Engine, count: usize) {
        self.write(engine.take_changes().into_iter().take(count));
    }

    /// Applies changes to the records.
    pub fn write(&mut self, changes: impl IntoIterator<Item = Change>) {
        for Change { key, revision, body, .. } in changes {
            self.written += 1;
            match body {
                Some(body) => self.records.insert(key, Live { key, revision, body }),
                None => self.records.remove(&key),
            };
        }
    }
}
