//! The deliveries of webhooks. Each is an entry of its run, so it is committed with the run, outlasts
//! retries, and is purged with it.

use proto::TaskId;
use proto::webhook::Delivery;

use super::Database;
use crate::record::Owner;

const ENTRY: &str = "delivery";

impl Database {
    /// Stores the delivery of a run that was created in this turn. The caller is responsible for room in the
    /// log.
    pub fn put_delivery(&mut self, run: TaskId, delivery: &Delivery) {
        self.put_entry(Owner::Task(run), ENTRY, delivery);
        self.charge(run);
    }

    /// Returns the delivery of a run, if it has one.
    pub fn delivery(&self, run: TaskId) -> Option<Delivery> {
        self.entry(Owner::Task(run), ENTRY)
    }

    /// Returns the size of a run's delivery in bytes, or zero if it has none.
    pub fn delivery_bytes(&self, run: TaskId) -> u64 {
        self.entries.data_bytes(Owner::Task(run), ENTRY) as u64
    }
}
