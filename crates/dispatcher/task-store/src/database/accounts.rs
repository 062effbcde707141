//! The space in the log that retention cannot reclaim, by [account](Account::in_log). Only a leader maintains these figures.
//!
//! A task is charged again whenever its record is written. Until then, a new task or result is charged with an estimate.

use std::collections::{BTreeMap, BTreeSet};

use coord::log::BodyRef;
use proto::TaskId;
use proto::task::TaskState;
use proto::worker::RESULT_BYTES_MAX;

use super::Database;
use crate::record::{Account, Charge, Owner, Task, Use};

/// Divisor for the amount by which each smaller result lowers the expected size, so that one large result is not expected forever.
const DECAY: u32 = 64;

/// The tasks of one account that retention cannot purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// Number of unfinished tasks.
    pub open: u64,
    /// Size of the unfinished tasks, in bytes.
    pub open_bytes: u64,
    /// Size of the tasks that wait for another attempt, without their payloads, in bytes.
    pub retrying_bytes: u64,
    /// Size of the results that unfinished work needs, in bytes.
    pub pinned_bytes: u64,
    /// Expected size of such results from running attempts, in bytes.
    pub expected_bytes: u64,
    /// Number of tasks that will add such a result soon: the running ones, and the queued steps of workflows.
    pub producers: u64,
    /// Number of a workflow's decisions that are queued or running.
    pub decisions: u64,
}

impl Balance {
    fn apply(&mut self, charge: Charge, operation: fn(u64, u64) -> u64) {
        let update = |sum: &mut u64, value: u32| *sum = operation(*sum, value.into());
        if charge.usage.is_unfinished() {
            update(&mut self.open, 1);
            update(&mut self.open_bytes, charge.bytes);
        }
        match charge.usage {
            Use::Retained | Use::Open => {}
            Use::Retrying(bytes) => update(&mut self.retrying_bytes, bytes),
            Use::QueuedStep => update(&mut self.producers, 1),
            Use::Deciding => update(&mut self.decisions, 1),
            Use::Producing(bytes) => {
                update(&mut self.producers, 1);
                update(&mut self.expected_bytes, bytes);
            }
            Use::Pinned(bytes) => update(&mut self.pinned_bytes, bytes),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    accounts: BTreeMap<Account, Balance>,
    total: Balance,
    /// Size of the unfinished and pinned tasks.
    required_bytes: u64,
    /// The part of `required_bytes` that belongs to the steps and decisions of workflows.
    workflow_bytes: u64,
    /// The pinned tasks of each account that has any, by size.
    pinned: BTreeMap<Account, BTreeSet<(u32, TaskId)>>,
    /// The expected size of a result, by account and by the name of the step.
    expected: BTreeMap<Account, BTreeMap<String, u32>>,
    /// Tasks that wait for another attempt and have not been trimmed.
    untrimmed: BTreeSet<TaskId>,
    /// While the log is tight, the `retrying_bytes` above which an account's tasks are trimmed.
    trim_above: Option<u64>,
    lost_results: BTreeSet<TaskId>,
}

impl Accounts {
    /// Replaces the charge of a task.
    pub(super) fn set(&mut self, task: &mut Task, new: Charge) {
        let old = std::mem::replace(&mut task.charge, new);
        if (old.usage, new.usage) == (Use::Retained, Use::Retained) {
            return;
        }
        let id = Account::in_log(&task.spec);
        let account = self.accounts.entry(id).or_default();
        for account in [&mut *account, &mut self.total] {
            account.apply(old, u64::saturating_sub);
            account.apply(new, u64::saturating_add);
        }
        if *account == Balance::default() {
            self.accounts.remove(&id);
            self.expected.remove(&id);
        }
        let required = |it: Charge| if it.usage == Use::Retained { 0 } else { u64::from(it.bytes) };
        self.required_bytes = self.required_bytes.saturating_sub(required(old)) + required(new);
        if task.is_in_workflow() {
            self.workflow_bytes = self.workflow_bytes.saturating_sub(required(old)) + required(new);
        }
        match old.usage {
            Use::Retrying(_) => _ = self.untrimmed.remove(&task.id),
            Use::Pinned(bytes) => {
                let pinned = self.pinned.entry(id).or_default();
                pinned.remove(&(bytes, task.id));
                if pinned.is_empty() {
                    self.pinned.remove(&id);
                }
            }
            _ => {}
        }
        match new.usage {
            Use::Retrying(_) if !self.trims(task) => _ = self.untrimmed.insert(task.id),
            Use::Pinned(bytes) => {
                self.pinned.entry(id).or_default().insert((bytes, task.id));
                if task.state() == TaskState::Succeeded && !task.is_decision() && task.gate().is_none() {
                    let bytes = if task.has_lost_result() { RESULT_BYTES_MAX as u32 } else { bytes };
                    let steps = self.expected.entry(id).or_default();
                    let expected = steps.entry(step_name(task).to_owned()).or_default();
                    *expected = bytes.max(*expected - *expected / DECAY);
                }
            }
            _ => {}
        }
    }

    /// Removes a task that leaves the database.
    pub(super) fn remove(&mut self, task: &mut Task) {
        self.set(task, Charge::default());
        self.lost_results.remove(&task.id);
    }

    /// Returns true if the task has to be trimmed before it is written.
    pub(super) fn trims(&self, task: &Task) -> bool {
        let Some(limit) = self.trim_above.filter(|_| is_retrying(task)) else { return false };
        self.accounts.get(&Account::in_log(&task.spec)).is_some_and(|it| it.retrying_bytes > limit)
    }
}

impl Database {
    /// Returns the figures of one account.
    pub fn balance(&self, id: Account) -> Balance {
        self.accounts.accounts.get(&id).copied().unwrap_or_default()
    }

    /// Returns the sums over all accounts.
    pub fn total_balance(&self) -> Balance {
        self.accounts.total
    }

    /// Returns the size of the unfinished tasks, of the results that they need, and of idempotency keys, in bytes.
    pub fn required_bytes(&self) -> u64 {
        self.accounts.required_bytes + self.kept_bytes
    }

    /// Returns the part of [`required_bytes`](Self::required_bytes) that the steps and decisions of workflows occupy.
    pub fn required_workflow_bytes(&self) -> u64 {
        self.accounts.workflow_bytes
    }

    /// Returns an unfinished task or run that needs the result of `task`.
    pub fn consumer_of(&self, task: &Task) -> Option<TaskId> {
        self.worker_tasks.consumer(task.id).or_else(|| {
            let run = self.run_of(task)?;
            match run.state() {
                TaskState::Succeeded => None,
                // A retry of the parent continues an unsuccessful child from its steps.
                state if state.is_final() => run.is_child_workflow().then(|| self.consumer_of(run))?,
                _ => Some(run.id()),
            }
        })
    }

    /// Returns the size of the largest recent result of an account's steps, including its task, in bytes. Returns `None` until one
    /// has succeeded.
    pub fn largest_result_bytes(&self, account: Account) -> Option<u32> {
        self.accounts.expected.get(&account)?.values().copied().max()
    }

    /// Returns the size by which recent results have made similar tasks larger than `task`, in bytes.
    pub fn known_growth_bytes(&self, task: &Task) -> u32 {
        let steps = self.accounts.expected.get(&Account::in_log(&task.spec));
        let expected = steps.and_then(|steps| steps.get(step_name(task)));
        expected.map_or(0, |bytes| bytes.saturating_sub(task.charge.bytes))
    }

    /// Returns the expected size of a task's result, in bytes: the maximum, until similar tasks have succeeded. Returns `None` if
    /// the task returns no result, or if no unfinished work needs it.
    pub fn expected_result_bytes(&self, task: &Task) -> Option<u32> {
        let has_result =
            (task.is_for_worker() || task.is_for_service() || task.step_of().is_some()) && task.run.is_none();
        self.consumer_of(task).filter(|_| has_result && !task.is_decision())?;
        let steps = self.accounts.expected.get(&Account::in_log(&task.spec));
        Some(steps.and_then(|steps| steps.get(step_name(task)).copied()).unwrap_or(RESULT_BYTES_MAX as u32))
    }

    /// Returns the finished tasks that unfinished work needs, with their sizes, by account and largest first.
    pub fn pinned_results(&self) -> impl Iterator<Item = (Account, impl Iterator<Item = (u32, TaskId)>)> {
        self.accounts.pinned.iter().map(|(account, tasks)| (*account, tasks.iter().rev().copied()))
    }

    /// Returns the retained tasks whose results were discarded, unless they have been acknowledged or retried since.
    pub fn lost_results(&self) -> impl Iterator<Item = &Task> {
        let round = |task: &Task| Some(self.run_of(task)?.run.as_ref()?.round);
        let tasks = self.accounts.lost_results.iter().filter_map(|id| self.get(*id));
        tasks.filter(move |task| task.step_of().map(|step| step.round) == round(task))
    }

    /// Sets the [`Balance::retrying_bytes`] above which an account's retrying tasks are trimmed when they are written, and
    /// rewrites about `bytes_max` of earlier records for that purpose. `None` stops the trimming.
    pub fn trim_retrying(&mut self, above_bytes: Option<u64>, bytes_max: u64) {
        self.accounts.trim_above = above_bytes;
        let mut bytes = 0;
        while above_bytes.is_some()
            && bytes < bytes_max
            && let Some(id) = self.accounts.untrimmed.pop_first()
        {
            let Some(task) = self.get(id) else { continue };
            bytes += u64::from(task.charge.record_bytes);
            if self.accounts.trims(task) {
                self.change(id, |_| ());
            }
        }
    }

    /// Charges a task according to its present state. A new leader calls this for each task, after retaining all inputs.
    pub fn charge(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(id.as_u128()) else { return };
        let record_bytes = task.charge.record_bytes;
        let separate = task.bodies().map(BodyRef::bytes).sum::<u64>() + self.entries.bytes(Owner::Task(id));
        let bytes = record_bytes.saturating_add(narrow(separate));
        let growth = bytes.saturating_sub(narrow(task.payload_bytes()));
        let usage = match task.state() {
            state if state.is_final() && self.consumer_of(task).is_none() => Use::Retained,
            // A step was created after its run was admitted.
            state if state.is_final() => Use::Pinned(if task.step_of().is_some() { bytes } else { growth }),
            TaskState::Running if task.is_decision() => Use::Deciding,
            TaskState::Running => self.expected_result_bytes(task).map_or(Use::Open, Use::Producing),
            _ if is_retrying(task) => Use::Retrying(growth),
            TaskState::Queued if task.is_decision() => Use::Deciding,
            TaskState::Queued if task.is_in_workflow() && task.run.is_none() => Use::QueuedStep,
            _ => Use::Open,
        };
        let Some(task) = self.tasks.get_for_bookkeeping(id.as_u128()) else { return };
        self.accounts.set(task, Charge { record_bytes, bytes, usage });
        if task.has_lost_result() && task.acknowledged.is_none() {
            self.accounts.lost_results.insert(id);
        } else {
            self.accounts.lost_results.remove(&id);
        }
    }

    /// Charges the finished inputs or steps of a task, after that task has been created, has finished or has been retried.
    pub(super) fn charge_inputs(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(id.as_u128()) else { return };
        let mut inputs = task.is_for_worker().then(|| self.with_joins(task)).flatten().unwrap_or_default();
        if task.run.is_some() {
            inputs.extend(self.steps_of(task).map(Task::id));
        }
        for input in inputs {
            self.charge(input);
            if self.get(input).is_some_and(|child| child.is_child_workflow() && child.can_be_retried()) {
                self.charge_inputs(input);
            }
        }
    }
}

/// Converts the size of one task to `u32`. Tasks are far smaller than 4 GiB.
pub(super) fn narrow(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn is_retrying(task: &Task) -> bool {
    matches!(task.state(), TaskState::Queued | TaskState::Retrying | TaskState::Scheduled)
        && task.attempt_count > 0
}

/// Returns the name that similar tasks of an account share. The names of a workflow's steps can be unique.
fn step_name(task: &Task) -> &str {
    task.step_of().map_or("", |of| if of.workflow.is_some() { &task.spec.kind } else { &of.step })
}
