//! The operations through which controllers change the engine.

mod pinned;
pub(crate) mod runs;

use std::ops::Deref;
use std::time::Duration;

use placement::Now;
use proto::api::ApiError;
use proto::job::{Job, JobName};
use proto::task::{TaskSpec, TaskState};
use proto::webhook::Delivery;
use proto::worker::TaskError;
use proto::{NodeId, TaskId};
use rand::RngExt;
use serde::Serialize;
use task_store::{Owner, Returned, RunRecord, Schedule, TaskEvent};

use super::Engine;
use super::requeue::Unmet;
use super::results::TAIL;
use crate::start_conditions::locks::concurrency_key;
use crate::start_conditions::renames::added_entry;

/// A controller's access to the engine: all queries, and only the changes that this type defines.
#[derive(Debug)]
pub struct Control<'a>(pub(super) &'a mut Engine);

impl Deref for Control<'_> {
    type Target = Engine;

    #[inline]
    fn deref(&self) -> &Engine {
        self.0
    }
}

impl Control<'_> {
    /// Creates a task. The caller is responsible for admission; see [`Engine::admit`].
    pub fn create(&mut self, now: Now, id: TaskId, spec: TaskSpec) {
        self.0.create(now, id, spec, None);
    }

    /// Cancels a task.
    ///
    /// # Errors
    /// The task does not exist or has finished.
    pub fn cancel(&mut self, now: Now, id: TaskId) -> Result<(), ApiError> {
        self.0.cancel_task(now, id)
    }

    /// Requeues a task that has finished unsuccessfully.
    ///
    /// # Errors
    /// See [`Engine::check_retry`].
    pub fn retry(&mut self, now: Now, id: TaskId) -> Result<(), ApiError> {
        self.0.retry_task(now, id, Unmet::Reject)
    }

    /// Finishes a task that has no open attempt, for the reason in `note`.
    pub fn abort(&mut self, now: Now, id: TaskId, state: TaskState, note: &str) {
        self.0.abort(now, id, state, note);
    }

    /// Changes a part of a task that does not affect its state.
    pub fn annotate(&mut self, id: TaskId, annotation: Annotation) {
        let db = &mut self.0.db;
        match annotation {
            Annotation::Progress(progress) => db.note_progress(id, progress),
            Annotation::Round(record) => _ = db.change(id, |task| task.run = Some(record)),
            Annotation::Result(result) => self.0.store_result(id, result),
            Annotation::Error(error) => db.note_returned(id, error.map(Returned::error)),
            Annotation::Output(tail) => db.put_entry(Owner::Task(id), TAIL, &tail),
            Annotation::OutputLine(line) => _ = db.change(id, |task| task.set_output_line(0, Some(&line))),
            Annotation::Delivery(delivery) => db.put_delivery(id, &delivery),
            Annotation::Triggered => self.0.start_conditions.mark_triggered(db, id),
            Annotation::FailureHandled => db.clear_hook_due(id),
            Annotation::WriteFirst => db.write_first(id),
            Annotation::Retain(span) => db.hold(id, span),
            Annotation::Affinity(worker) => self.0.workers.set_affinity(id, worker),
        }
    }

    /// Sets whether accepted work waits for the quota of a kind, so that new submissions are rejected.
    pub fn reserve_quota(&mut self, kind: &str, is_reserved: bool) {
        self.0.start_conditions.reserve_quota(kind, is_reserved);
    }

    /// Records that the idempotency key of `spec` refers to an existing task.
    pub fn add_merged_key(&mut self, now: Now, spec: &TaskSpec, id: TaskId) {
        self.0.db.add_merged_key(spec, id, now.wall_ms);
    }

    /// Stores a named value in the log.
    pub fn put_entry<T: Serialize + ?Sized>(&mut self, owner: Owner, name: &str, value: &T) {
        self.0.db.put_entry(owner, name, value);
        if let Owner::Task(id) = owner {
            self.0.db.charge(id);
        }
    }

    /// Deletes a superseded decision of a workflow, once its outcome has been written.
    pub fn discard(&mut self, id: TaskId) {
        self.0.db.discard(id);
    }

    /// Deletes a named value. Returns false if it did not exist.
    pub fn remove_entry(&mut self, owner: Owner, name: &str) -> bool {
        let existed = self.0.db.remove_entry(owner, name);
        if let Owner::Task(id) = owner {
            self.0.db.charge(id);
        }
        existed
    }

    /// Takes space for a job or schedule from `room` or from the log's reserve.
    ///
    /// # Errors
    /// The log is full.
    pub fn admit_definition(&mut self, room: &mut u64, bytes: u64) -> Result<(), ApiError> {
        let fits = self.0.log_space.admit_definition(&self.0.db, room, bytes);
        if fits { Ok(()) } else { Err(self.log_space.full_error()) }
    }

    /// Stores or deletes the definition of a job.
    pub fn set_job(&mut self, name: JobName, job: Option<Job>) {
        self.recheck_lock(&concurrency_key(&name));
        if let Some(job) = job {
            if !self.jobs.contains(&name) {
                let added_ms = self.db.wall_ms().max(self.db.newest_ms());
                self.put_entry(Owner::Jobs, &added_entry(&name), &added_ms);
            }
            self.put_entry(Owner::Jobs, name.as_str(), &job);
            self.0.jobs.insert(name, job);
        } else {
            self.remove_entry(Owner::Jobs, name.as_str());
            self.remove_entry(Owner::JobResults, name.as_str());
            self.remove_entry(Owner::Jobs, &added_entry(&name));
            self.0.jobs.remove(&name);
            self.0.start_conditions.track_removal(concurrency_key(&name));
        }
    }

    /// Stores the record of a new schedule.
    pub fn insert_schedule(&mut self, schedule: Schedule) {
        self.0.db.insert_schedule(schedule);
    }

    /// Changes the record of a schedule.
    pub fn change_schedule(&mut self, key: u128, change: impl FnOnce(&mut Schedule)) {
        self.0.db.change_schedule(key, change);
    }

    /// Deletes the record of a schedule.
    pub fn remove_schedule(&mut self, key: u128) {
        if let Some((name, configured)) =
            self.db.schedule_at(key).map(|it| (it.name().clone(), it.configured))
        {
            self.0.track_schedule_removal(&name, configured);
        }
        self.0.db.remove_schedule(key);
    }

    /// Makes the tasks that wait for a lock check it again, because its rules have changed.
    pub fn recheck_lock(&mut self, key: &str) {
        self.0.recheck_definition(key);
    }

    /// Appends an event for other controllers to the stream.
    pub fn publish(&mut self, event: TaskEvent) {
        self.0.db.publish(event);
    }

    /// Returns a number that is higher than those of all earlier calls, under any leader.
    pub fn next_number(&mut self) -> u64 {
        self.0.db.next_number()
    }

    /// Takes the next position in the order of tasks and outcomes, for another event. It is higher than `after`.
    pub fn next_order(&mut self, after: u64) -> u64 {
        self.0.db.next_order(after)
    }

    /// Returns a value for a new ID from the engine's seeded generator.
    pub fn random_id(&mut self) -> u128 {
        self.0.rng.random()
    }
}

/// A change for [`Control::annotate`].
#[derive(Debug)]
pub enum Annotation {
    /// Sets the progress, which is not written to the log.
    Progress(proto::progress::Progress),
    /// Replaces the record of a run.
    Round(Box<RunRecord>),
    /// Stores the result of a run that is about to succeed. `None` is a result that is not available.
    Result(Option<String>),
    /// Sets or clears the error of a workflow. It is committed with the next change of the task.
    Error(Option<TaskError>),
    /// Stores the output that explains a run's failure.
    Output(String),
    /// The line of output that explains the failure of a run.
    OutputLine(String),
    /// Stores the delivery of a webhook with the run that it has just started.
    Delivery(Delivery),
    /// Marks a schedule's task as manually triggered, so that it is no evidence that its tick has passed.
    Triggered,
    /// Records that the hook and the callback of a failed task exist, or cannot be created.
    FailureHandled,
    /// Writes the task before the other tasks of this turn.
    WriteFirst,
    /// Protects the task from purging for this time.
    Retain(Duration),
    /// Prefers this worker for the first attempt of a queued task, which is not written to the log.
    Affinity(NodeId),
}

impl Engine {
    /// Returns the access that a controller needs to change the engine.
    #[inline]
    pub const fn control(&mut self) -> Control<'_> {
        Control(self)
    }
}
