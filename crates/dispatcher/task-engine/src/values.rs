//! The large values of one term: which references are accepted, and which values the storage may delete.
//!
//! ```text
//!  open ──finish──▶ offered ──a task names it──▶ named ──▶ recent ──▶ released ──▶ doomed ──swept──▶ gone
//!    └─────────────────┴── expired or aborted ──────────────────────────────────────▲
//! ```
//!
//! [`Values`] performs no I/O. The node's storage reports what exists, and executes the sweeps. ADR 37 has
//! the rationale.
//!
//! **Invariant:** a reference from outside is accepted only if it is offered in this term, or named by a
//! retained task. A value that is neither can therefore never be named again, under any leader.
//!
//! **Invariant:** a sweep contains only such values, and none from a later term. It is released only after
//! the state that it was computed from has committed.

mod catalog;
mod demand;
pub(crate) mod ends;
mod inventory;
mod space;
pub(crate) mod starts;
#[cfg(test)]
mod tests;
mod uploads;

use std::time::Duration;

use failpoints::{Bug, Failpoints};
use placement::Now;
use proto::api::ApiError;
use proto::task::TaskSpec;
use proto::value::{
    self, Missing, MissingValues, Reference, Sweep, Upload, UploadStep, ValueId, ValuesStatus,
};
use proto::{AttemptId, FencingToken, TaskId};
use task_store::{Account, Database, PurgeTargets};

use self::catalog::Catalog;
use self::demand::Demand;
use self::inventory::Listings;
use self::space::{Purpose, Space, Usage};
use self::uploads::Uploads;
use crate::errors::invalid;
use crate::settings::{Settings, ValueLimits};

/// Upper bound on the tasks that one page of missing values examines.
const EXAMINED_MAX: usize = 20_000;

/// Upper bound on the tasks on one page of missing values.
const MISSING_MAX: usize = 1_000;

/// The uploads and the stored values, as the leader knows them.
#[derive(Debug)]
pub struct Values {
    token: FencingToken,
    retention_age: Duration,
    uploads: Uploads,
    catalog: Catalog,
    listings: Listings,
    space: Space,
    demand: Demand,
    /// The number of uploads that were rejected for lack of space.
    rejections: u64,
    failpoints: Failpoints,
}

impl Values {
    pub(crate) fn new(settings: &Settings, limits: ValueLimits) -> Self {
        Self {
            token: settings.token,
            retention_age: limits.retention_age,
            uploads: Uploads::default(),
            catalog: Catalog::default(),
            listings: Listings::default(),
            space: Space::new(limits.bytes_max),
            demand: Demand::default(),
            rejections: 0,
            failpoints: settings.failpoints.clone(),
        }
    }

    /// Applies the changes of the database and the passage of time. Call this before any decision.
    pub(crate) fn update(&mut self, now: Now, db: &mut Database) {
        for (id, bytes) in db.take_changed_values() {
            let serial = self.uploads.remove(id).map(|upload| upload.serial);
            self.catalog.name(id, bytes, serial);
            match db.named_value(id) {
                Some(_) => {}
                None if self.may_sweep(id) => self.catalog.release(now, id, None, self.retention_age),
                None => self.catalog.remove(id),
            }
        }
        while let Some((id, upload)) = self.uploads.take_expired(now.at) {
            self.catalog.doom(id, upload.bytes);
        }
        self.catalog.age(now.at);
        self.space.expire_shortage(now.at);
    }

    /// Returns true if a task may store this reference.
    pub(crate) fn accepts(&self, db: &Database, reference: &Reference) -> bool {
        db.named_value(reference.id) == Some(reference)
            || self.uploads.get(reference.id).is_some_and(|upload| upload.offers(reference))
            || self.catalog.contains(reference.id) && self.failpoints.injects(Bug::AcceptReleasedValue)
    }

    /// Executes a step of an upload. `random` is the part of a new ID that no caller can guess.
    ///
    /// # Errors
    /// The size is invalid, there is no space, or the upload is not open.
    pub fn upload(
        &mut self,
        now: Now,
        db: &Database,
        step: UploadStep,
        random: u128,
    ) -> Result<Upload, ApiError> {
        match step {
            UploadStep::Begin { bytes, kind, attempt, caller } => {
                value::check_size(bytes)?;
                let is_running = attempt.is_some_and(|attempt| is_running(db, attempt));
                let purpose = if is_running { Purpose::Outcome } else { Purpose::Submission };
                // Abandoned submissions must not block the results of the same caller.
                let caller = Account::named(&format!("{purpose:?} {}", caller.unwrap_or_default()));
                let kind = kind.filter(|_| !is_running).map(|kind| Account::named(&kind));
                self.space.check_size(purpose, bytes)?;
                let admitted = self
                    .uploads
                    .check_caller(&self.space, purpose, caller, bytes)
                    .and_then(|()| kind.map_or(Ok(()), |kind| self.check_kind(db, kind, bytes, 0)))
                    .and_then(|()| self.space.admit(now.at, self.usage(), purpose, bytes));
                self.rejections += u64::from(admitted.is_err());
                admitted?;
                let id = ValueId { cluster: self.token.cluster, epoch: self.token.epoch, random };
                self.uploads.open(now.at, id, bytes, caller, kind);
                Ok(Upload { id, bytes })
            }
            UploadStep::Continue(id) => {
                let bytes = self.uploads.extend(now.at, id).ok_or_else(value::stale)?;
                Ok(Upload { id, bytes })
            }
            UploadStep::Finish(reference) => {
                let upload = Upload { id: reference.id, bytes: reference.bytes };
                if !self.accepts(db, &reference) {
                    self.uploads.finish(now.at, reference, self.listings.latest())?;
                }
                Ok(upload)
            }
            UploadStep::Abort(id) => {
                let bytes = self.uploads.remove(id).map(|upload| upload.bytes);
                bytes.into_iter().for_each(|bytes| self.catalog.doom(id, bytes));
                Ok(Upload { id, bytes: bytes.unwrap_or(0) })
            }
        }
    }

    /// Checks that a value of `bytes` leaves room for the payloads of other kinds. `counted` of these bytes
    /// already belong to an upload.
    fn check_kind(&self, db: &Database, kind: Account, bytes: u64, counted: u64) -> Result<(), ApiError> {
        let (named, uploads) = (db.unfinished_values(), &self.uploads);
        let used = named.used(kind) as u64 + uploads.bytes_of_kind(kind);
        let total = (named.total() as u64 + uploads.volume().bytes).saturating_sub(counted);
        self.space.check_share(Purpose::Submission, used, total, bytes, "unfinished tasks of this kind")
    }

    /// Returns the volumes down to which finished tasks have to be purged.
    pub(crate) fn purge_targets(&self) -> PurgeTargets {
        self.space.purge_targets(self.uploads.volume())
    }

    /// Returns the next changes to the storage. The caller releases them only after all present changes have
    /// committed. `room_bytes` is the free space on the storage's disk, if it has one.
    pub fn next_sweep(&mut self, room_bytes: Option<u64>) -> Sweep {
        // Before the first inventory, the space of unnamed values is unknown.
        let room_bytes = room_bytes.filter(|_| self.listings.has_completed());
        self.space.set_capacity(room_bytes.map(|room| room.saturating_add(self.usage().total().bytes)));
        self.catalog.free(self.space.sweep_target() - self.uploads.volume());
        self.catalog.next_sweep()
    }

    /// Records the part of a sweep that has succeeded.
    pub fn swept(&mut self, done: &Sweep) {
        done.release.iter().for_each(|(id, _)| self.catalog.marked(*id));
        for id in &done.delete {
            if self.catalog.deleted(*id) {
                self.listings.deleted(*id);
            }
        }
    }

    /// Like [`status`](Self::status), and also reports what unfinished tasks need. With thousands of tasks,
    /// that part follows a change only after several calls.
    pub fn survey(&mut self, now: Now, db: &Database) -> ValuesStatus {
        self.demand.advance(db, self.catalog.missing());
        let mut status = self.status();
        status.is_in_use = self.demand.has_any();
        status.missing_needed = self.demand.missing().min(status.missing);
        status.freed_in_ms = self.catalog.next_grace_end().map(|at| proto::millis(at.since(now.at)));
        status
    }

    /// Returns the space that values occupy.
    pub fn status(&self) -> ValuesStatus {
        let (usage, mut status) = (self.usage(), ValuesStatus::default());
        status.count = usage.total().count;
        status.bytes = usage.total().bytes;
        status.needed_bytes = usage.needed.bytes;
        status.bytes_max = self.space.bytes_max();
        status.disk_bytes_max = self.space.disk_bytes_max();
        status.recent_bytes = usage.recent.bytes;
        status.is_full = self.space.is_full(usage);
        status.missing = self.catalog.missing().len() as u64;
        status.rejected_uploads = self.rejections;
        status
    }

    /// Returns a page of the tasks that name a value which the latest inventory lacked. A page can be empty
    /// without being the last.
    pub fn missing(&self, db: &Database, after: Option<TaskId>) -> MissingValues {
        let missing = self.catalog.missing();
        let mut page = MissingValues { checked: db.named_volume().count, ..MissingValues::default() };
        let mut last = None;
        for (count, (id, mut values)) in
            db.value_holders(after).take_while(|_| !missing.is_empty()).enumerate()
        {
            if count == EXAMINED_MAX || page.tasks.len() == MISSING_MAX {
                page.next = last;
                break;
            }
            last = Some(id);
            if values.any(|value| missing.contains(&value))
                && let Some(task) = db.peek(id)
            {
                page.tasks.push(Missing { task: id, kind: task.spec.kind.clone(), state: task.state() });
            }
        }
        page
    }

    fn usage(&self) -> Usage {
        let stored = self.catalog.usage();
        Usage { needed: stored.needed + self.uploads.volume(), ..stored }
    }

    /// Returns true if no leader other than this one or an earlier one can have admitted the value.
    fn may_sweep(&self, id: ValueId) -> bool {
        if id.cluster == self.token.cluster {
            id.epoch <= self.token.epoch || self.failpoints.injects(Bug::SweepLaterEpochs)
        } else {
            self.listings.owns(id.cluster)
        }
    }
}

fn is_running(db: &Database, attempt: AttemptId) -> bool {
    let task = db.get(attempt.task).filter(|task| task.is_for_worker());
    task.and_then(|task| task.attempt(attempt.number)).is_some_and(|attempt| attempt.end.is_none())
}

/// Checks the reference that replaces the payload of a submitted or restored task, if there is one. `values`
/// is `None` if the leader has no storage.
///
/// # Errors
/// The reference is stale, or the values of the task's kind have too much of the space.
pub(crate) fn check_payload(values: Option<&Values>, db: &Database, spec: &TaskSpec) -> Result<(), ApiError> {
    // Debouncing moves a payload into the waiting task.
    let is_for_worker =
        || spec.rules().worker || db.waiting_duplicate(spec).is_some_and(|it| it.is_for_worker());
    let Some(reference) = Reference::parse(&spec.payload).filter(|_| is_for_worker()) else { return Ok(()) };
    let values = values.ok_or_else(value::no_storage)?;
    if !values.accepts(db, &reference) {
        return Err(value::stale());
    }
    let kind = Account::named(&spec.kind);
    match values.uploads.get(reference.id) {
        // The upload has not named this kind, so its share has not been checked.
        Some(upload) if upload.kind != Some(kind) => values.check_kind(db, kind, upload.bytes, upload.bytes),
        _ => Ok(()),
    }
}

/// Rejects a task whose payload is a reference. `subject` is the kind of definition that contains the task.
///
/// # Errors
/// The payload is a reference.
pub fn reject_reference(spec: &TaskSpec, subject: &str) -> Result<(), ApiError> {
    let Some(reference) = value::of_payload(spec, &spec.payload) else { return Ok(()) };
    Err(invalid(format!(
        "the payload of {subject} cannot be a large value ({} bytes): put the data on shared storage and \
         pass its location",
        reference.bytes
    )))
}
