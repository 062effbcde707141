//! The stored state of a workflow.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::TaskId;
use proto::task::TaskState;
use proto::workflow::{
    Cleanup, Continuation, Decision, HISTORY_BYTES_MAX, Registration, STEPS_MAX, Successor,
};
use task_engine::Engine;
use task_store::{Database, Owner, RunRecord, Task};

use super::ledger::{Ledger, Role};
use super::restart;

/// A step other than a cleanup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step<'a> {
    pub(super) name: &'a str,
    pub(super) task: &'a Task,
    /// The outcome that decisions see, once the step has finished.
    pub(super) outcome: Option<TaskState>,
}

impl<'a> Step<'a> {
    pub(super) fn has_lost_result(&self) -> bool {
        self.outcome == Some(TaskState::Succeeded) && self.task.has_lost_result()
    }

    /// Returns true if the step had finished when `other` was created.
    pub(super) fn precedes(&self, other: &Task) -> bool {
        self.outcome.is_some() && self.task.outcome_order() < other.order()
    }

    /// Describes the failed cleanups of a finished child, including those of its descendants.
    pub(super) fn failed_cleanups(&self) -> Option<&'a str> {
        self.task.run.as_ref()?.failed_cleanups.as_deref().filter(|_| self.task.state().is_final())
    }

    /// Returns the topic if the step receives a message.
    pub(super) fn topic(&self) -> Option<&'a str> {
        self.task.gate()?.topic.as_deref()
    }
}

/// Returns the position of a finished step's outcome among the workflow's events.
pub(super) fn sequence(task: &Task) -> u64 {
    task.gate().and_then(|gate| gate.received.as_ref()?.sequence).unwrap_or(task.outcome_order())
}

/// All state that the log contains about one workflow, except for its signals, messages and published values.
#[derive(Debug)]
pub(super) struct History<'a> {
    pub(super) db: &'a Database,
    pub(super) run: &'a Task,
    pub(super) record: &'a RunRecord,
    pub(super) ledger: Cow<'a, Ledger>,
    /// The latest task of each cleanup that has one.
    pub(super) cleanups: BTreeMap<&'a str, &'a Task>,
    /// The task of the latest decision, and its result if it has succeeded.
    pub(super) decider: Option<&'a Task>,
    pub(super) decision: Option<Cow<'a, Decision>>,
    /// The tasks of earlier decisions.
    pub(super) superseded: Vec<TaskId>,
    /// The predecessor's cleanups for failures, until the first decision after a restart is stored.
    inherited: Vec<Cleanup>,
    /// The bytes by which the history may exceed [`HISTORY_BYTES_MAX`].
    reserve_bytes: usize,
}

impl<'a> History<'a> {
    /// Reads a history without the [cache](super::cache). Returns `None` if the task is not a run.
    pub(super) fn load(engine: &'a Engine, run: &'a Task) -> Option<Self> {
        let (record, mut ledger) = (run.run.as_deref()?, Ledger::default());
        ledger.update(engine, run, record);
        Some(Self::new(engine, run, record, Cow::Owned(ledger)))
    }

    /// Combines an updated ledger with the workflow's decisions and cleanups.
    pub(super) fn new(
        engine: &'a Engine,
        run: &'a Task,
        record: &'a RunRecord,
        ledger: Cow<'a, Ledger>,
    ) -> Self {
        let (db, mut cleanups, mut decider, mut superseded) =
            (engine.db(), BTreeMap::new(), None, Vec::new());
        let tasks = ledger.others.iter().filter_map(|id| db.get(*id));
        for (task, of) in tasks.filter_map(|task| Some((task, task.step_of()?))) {
            if task.is_cleanup() {
                cleanups.insert(of.step.as_str(), task);
            } else if of.round == record.cleans_up.unwrap_or(record.round) {
                superseded.extend(decider.replace(task).map(Task::id));
            } else {
                superseded.push(task.id());
            }
        }
        let succeeded = decider.filter(|task| task.first_outcome() == TaskState::Succeeded);
        let decision = succeeded.and_then(|task| engine.decision_of(task));
        let is_undecided = decision.is_none() && ledger.registrations.is_empty() && ledger.steps.is_empty();
        let inherited = record
            .restarted
            .filter(|_| is_undecided)
            .and_then(|it| db.entry(Owner::Task(run.id()), &restart::inherited_entry(it.count)))
            .unwrap_or_default();
        let reserve_bytes = engine.settings().reserve_bytes();
        Self { db, run, record, ledger, cleanups, decider, decision, superseded, inherited, reserve_bytes }
    }

    /// Returns the end of the latest decision, if that has succeeded.
    pub(super) fn continuation(&self) -> Option<&Continuation> {
        self.decision.as_ref().map(|decision| &decision.then)
    }

    /// Returns the successor if the latest decision restarts the workflow.
    pub(super) fn successor(&self) -> Option<&Successor> {
        self.decision.as_ref()?.restart.as_ref()
    }

    /// Returns the parts of the latest decision's registration that have not been stored, if there are any.
    pub(super) fn unstored(&self) -> Option<Registration> {
        let new = &self.decision.as_ref()?.registers;
        let is_new = |name: &str| !self.ledger.roles.contains_key(name);
        let values = new.values.iter().filter(|(name, _)| is_new(name));
        let unknown = Registration {
            version: new.version.filter(|_| self.version().is_none()),
            values: values.map(|(name, value)| (name.clone(), value.clone())).collect_map(),
            cleanups: new.cleanups.iter().filter(|it| is_new(&it.name)).cloned().collect(),
        };
        (!unknown.is_empty()).then_some(unknown)
    }

    pub(super) fn version(&self) -> Option<u32> {
        self.ledger.registrations.iter().find_map(|registration| registration.version)
    }

    /// Returns the version of the workflow, or that of its predecessor or submitter until it has its own.
    pub(super) fn version_min(&self) -> Option<u32> {
        let inherited = self.record.restarted.and_then(|restarted| restarted.version);
        self.version().max(inherited).or_else(|| self.db.submitted_version(self.run))
    }

    /// Returns the [versions](proto::job::StepOf::versions) that the workflow's next tasks require.
    pub(super) fn required_versions(&self) -> BTreeMap<String, u32> {
        let mut versions = self.run.step_of().map(|of| of.versions.clone()).unwrap_or_default();
        if let Some(own) = self.version_min().filter(|version| *version > 1) {
            let required = versions.entry(self.run.spec.kind.clone()).or_default();
            *required = own.max(*required);
        }
        versions
    }

    /// Returns true if the workflow is a child whose parent only completes the cleanups of an earlier round.
    pub(super) fn is_parent_cleaning_up(&self) -> bool {
        let parent = self.db.run_of(self.run).and_then(|parent| parent.run.as_deref());
        parent.is_some_and(|record| record.cleans_up.is_some())
    }

    /// Returns the registered cleanups, in the order in which they run.
    pub(super) fn registered_cleanups(&self) -> impl Iterator<Item = &Cleanup> {
        self.ledger
            .registrations
            .iter()
            .flat_map(|registration| &registration.cleanups)
            .rev()
            .chain(&self.inherited)
    }

    /// Returns true if a cleanup has started, and no retry was forced since.
    pub(super) fn has_begun_cleanups(&self) -> bool {
        let from = self.record.forced_round.unwrap_or(0);
        self.record.cleans_up.is_some()
            || self.cleanups.values().filter_map(|task| task.step_of()).any(|of| of.round >= from)
    }

    /// Returns the step at a position of [`Ledger::steps`].
    pub(super) fn step_at(&self, position: usize) -> Option<Step<'a>> {
        let (id, outcome) = *self.ledger.steps.get(position)?;
        let task = self.db.get(id)?;
        Some(Step { name: &task.step_of()?.step, task, outcome })
    }

    pub(super) fn step(&self, name: &str) -> Option<Step<'a>> {
        let Role::Step(position) = *self.ledger.roles.get(name)? else { return None };
        self.step_at(position)
    }

    /// Returns the steps that no retry has replaced, oldest first.
    pub(super) fn steps(&self) -> impl DoubleEndedIterator<Item = Step<'a>> {
        (0..self.ledger.steps.len()).filter_map(|position| self.step_at(position))
    }

    /// Returns the finished steps, in the order of their outcomes.
    pub(super) fn finished_steps(&self) -> impl DoubleEndedIterator<Item = Step<'a>> {
        self.ledger.finished.iter().filter_map(|position| self.step_at(*position))
    }

    /// Returns the unfinished steps, oldest first.
    pub(super) fn open_steps(&self) -> impl Iterator<Item = Step<'a>> {
        self.ledger.open.iter().filter_map(|position| self.step_at(*position))
    }

    /// Returns true if a step was created after `step` had finished, so that it may be a reaction.
    pub(super) fn has_successor(&self, step: &Step<'_>) -> bool {
        self.steps().next_back().is_some_and(|last| step.precedes(last.task))
    }

    /// Returns the steps and decisions that a retry has made obsolete, and that may still be running.
    pub(super) fn obsolete_tasks(&self) -> impl Iterator<Item = &'a Task> {
        let decisions = self.superseded.iter().filter_map(|id| self.db.get(*id));
        let steps = self.ledger.removed.iter().filter_map(|id| self.db.get(*id));
        decisions.filter(|task| !task.state().is_final()).chain(steps)
    }

    /// Returns the tasks of the steps and of the latest decision, and the obsolete ones.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &'a Task> {
        self.steps().map(|step| step.task).chain(self.decider).chain(self.obsolete_tasks())
    }

    /// Returns the number of steps and cleanups.
    pub(super) fn count(&self) -> usize {
        self.ledger.steps.len() + self.ledger.cleanup_count
    }

    /// Names the limit of which the workflow has used more than half.
    pub(super) fn warning(&self) -> Option<String> {
        if self.count() > STEPS_MAX / 2 {
            return Some(format!("over half of the limit of {STEPS_MAX} steps"));
        }
        if self.reserve_bytes > 0 {
            // Large results are uploaded instead, so only the reserve can run out.
            let is_near = self.ledger.bytes > HISTORY_BYTES_MAX + self.reserve_bytes / 2;
            return is_near.then(|| "over 2.5 MiB of the limit of 3 MiB of history".to_owned());
        }
        (self.ledger.bytes > HISTORY_BYTES_MAX / 2)
            .then(|| "over half of the limit of 2 MiB of history".to_owned())
    }

    /// Returns the limit that the workflow exceeds if it gets `new` more steps.
    pub(super) fn exceeded_limit(&self, new: usize) -> Option<ExceededLimit> {
        if self.count() + new > STEPS_MAX {
            return Some(ExceededLimit::Steps);
        }
        let bytes = self.ledger.bytes;
        match HISTORY_BYTES_MAX + self.reserve_bytes {
            bytes_max if bytes <= bytes_max => None,
            HISTORY_BYTES_MAX => Some(ExceededLimit::History { bytes }),
            bytes_max => Some(ExceededLimit::Reserve { bytes, bytes_max }),
        }
    }
}

/// The limit that a workflow exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExceededLimit {
    /// The workflow has more than [`STEPS_MAX`] steps.
    #[error("{}", proto::workflow::too_many_steps())]
    Steps,
    /// The history is larger than [`HISTORY_BYTES_MAX`].
    #[error(
        "the workflow's history is too large ({bytes} bytes, maximum {HISTORY_BYTES_MAX}): let its steps \
         return the locations of large data, or set archive.url"
    )]
    History {
        /// The size of the history.
        bytes: usize,
    },
    /// The history has also used the reserve that it has if the cluster stores large values.
    #[error(
        "the workflow's history is too large ({bytes} bytes, maximum {bytes_max}): record fewer values or \
         restart the workflow, and run its steps on workers that transfer large values"
    )]
    Reserve {
        /// The size of the history.
        bytes: usize,
        /// The limit, including the reserve.
        bytes_max: usize,
    },
}
