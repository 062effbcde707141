//! The stored state of a workflow, and its form for workers.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use proto::task::TaskState;
use proto::worker::Unavailable;
use proto::workflow::{Decision, HISTORY_BYTES_MAX, Registration, Replay, ReplayedStep, STEPS_MAX};
use task_engine::Engine;
use task_store::{Owner, Returned, RunRecord, Task};

/// The name prefix of a workflow's entries that each contain the [`Registration`] of one decision.
const REGISTERED: &str = "registered/";

/// The name of a step's entry that contains its error, if a late success has replaced that.
pub(super) const FIRST_ERROR: &str = "error";

/// Size of a step, value or cleanup in the history without its name and content, in bytes.
const ITEM_BYTES: usize = 100;

/// Size of an error in the history, in bytes. It is fixed, so that a late success cannot shrink the history.
const ERROR_BYTES: usize = 750;

/// A step other than a cleanup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step<'a> {
    pub(super) name: &'a str,
    pub(super) task: &'a Task,
    /// The outcome that decisions see, once the step has finished.
    pub(super) outcome: Option<TaskState>,
}

impl Step<'_> {
    pub(super) fn has_lost_result(&self) -> bool {
        self.outcome == Some(TaskState::Succeeded) && self.task.has_lost_result()
    }

    /// Returns true if the step had finished when `other` was created.
    pub(super) fn precedes(&self, other: &Task) -> bool {
        self.outcome.is_some() && self.task.outcome_order() < other.order()
    }
}

/// All state that the log contains about one workflow.
#[derive(Debug)]
pub(super) struct History<'a> {
    pub(super) run: &'a Task,
    pub(super) record: &'a RunRecord,
    /// The steps that no retry has replaced, oldest first.
    pub(super) steps: Vec<Step<'a>>,
    positions: BTreeMap<&'a str, usize>,
    /// The latest task of each cleanup that has one.
    pub(super) cleanups: BTreeMap<&'a str, &'a Task>,
    /// The task of the latest decision, and its result if it has succeeded.
    pub(super) decider: Option<&'a Task>,
    pub(super) decision: Option<Cow<'a, Decision>>,
    /// The tasks of earlier decisions.
    pub(super) superseded: Vec<TaskId>,
    /// The registrations of all decisions.
    pub(super) registered: Registration,
    /// The name and the value of the entry that the latest decision still needs.
    pub(super) unstored: Option<(String, Registration)>,
    pub(super) bytes: usize,
}

impl<'a> History<'a> {
    /// Returns `None` if the task is not a run.
    pub(super) fn load(engine: &'a Engine, run: &'a Task) -> Option<Self> {
        let record = run.run.as_deref()?;
        let mut history = Self {
            run,
            record,
            steps: Vec::new(),
            positions: BTreeMap::new(),
            cleanups: BTreeMap::new(),
            decider: None,
            decision: None,
            superseded: Vec::new(),
            registered: Registration::default(),
            unstored: None,
            bytes: 0,
        };
        for (task, of) in engine.db().steps_of(run).filter_map(|task| Some((task, task.step_of()?))) {
            if task.is_cleanup() {
                history.cleanups.insert(&of.step, task);
            } else if !task.is_decision() {
                history.add_step(engine, &of.step, task);
            } else if of.round == record.cleans_up.unwrap_or(record.round) {
                history.superseded.extend(history.decider.replace(task).map(Task::id));
            } else {
                history.superseded.push(task.id());
            }
        }
        let succeeded = history.decider.filter(|task| task.first_outcome() == TaskState::Succeeded);
        history.decision = succeeded.and_then(|task| engine.decision_of(task));
        history.load_registrations(engine);
        Some(history)
    }

    fn add_step(&mut self, engine: &Engine, name: &'a str, task: &'a Task) {
        if self.record.replaced.binary_search(&task.order()).is_ok() {
            return;
        }
        let state =
            if self.record.revived.contains(&task.order()) { task.state() } else { task.first_outcome() };
        let outcome = state.is_final().then_some(state);
        self.bytes += ITEM_BYTES + name.len() + task.spec.kind.len();
        self.bytes += match (outcome, task.returned.as_deref()) {
            (Some(TaskState::Succeeded), Some(Returned::Entry)) => {
                engine.step_result(task.id()).ok().flatten().map_or(0, |result| result.len())
            }
            (Some(TaskState::Succeeded), returned) => returned.map_or(0, Returned::bytes),
            (Some(_), _) => ERROR_BYTES,
            (None, _) => 0,
        };
        self.positions.insert(name, self.steps.len());
        self.steps.push(Step { name, task, outcome });
    }

    fn load_registrations(&mut self, engine: &Engine) {
        let (owner, mut count) = (Owner::Task(self.run.id()), 0);
        for name in engine.db().entry_names(owner).filter(|name| name.starts_with(REGISTERED)) {
            self.register(engine.db().entry(owner, name).unwrap_or_default());
            count += 1;
        }
        let new = self.decision.as_ref().map(|decision| self.unknown(&decision.registers));
        if let Some(new) = new.filter(|new| !new.is_empty()) {
            self.register(new.clone());
            self.unstored = Some((format!("{REGISTERED}{count:06}"), new));
        }
    }

    fn register(&mut self, new: Registration) {
        let values = new.values.iter().map(|(name, value)| name.len() + value.len());
        let cleanups = new.cleanups.iter().map(|it| it.name.len() + it.task.payload.len());
        self.bytes += values.chain(cleanups).map(|bytes| ITEM_BYTES + bytes).sum::<usize>();
        self.registered.version = self.registered.version.or(new.version);
        self.registered.values.extend(new.values);
        self.registered.cleanups.extend(new.cleanups);
    }

    /// Returns the parts of a registration that the workflow does not have yet.
    pub(super) fn unknown(&self, new: &Registration) -> Registration {
        let known = &self.registered;
        let cleanups: BTreeSet<_> = known.cleanups.iter().map(|it| &it.name).collect();
        let values = new.values.iter().filter(|(name, _)| !known.values.contains_key(*name));
        Registration {
            version: new.version.filter(|_| known.version.is_none()),
            values: values.map(|(name, value)| (name.clone(), value.clone())).collect(),
            cleanups: new.cleanups.iter().filter(|it| !cleanups.contains(&it.name)).cloned().collect(),
        }
    }

    pub(super) fn step(&self, name: &str) -> Option<&Step<'a>> {
        self.steps.get(*self.positions.get(name)?)
    }

    /// Returns true if a step was created after `step` had finished, so that it may be a reaction.
    pub(super) fn has_successor(&self, step: &Step<'_>) -> bool {
        self.steps.last().is_some_and(|last| step.precedes(last.task))
    }

    /// Returns the tasks of the steps and of the latest decision.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &'a Task> {
        self.steps.iter().map(|step| step.task).chain(self.decider)
    }

    /// Returns the number of steps and cleanups.
    pub(super) fn count(&self) -> usize {
        self.steps.len() + self.registered.cleanups.len()
    }

    /// Returns the number of steps that have finished.
    pub(super) fn finished_count(&self) -> usize {
        self.steps.iter().filter(|step| step.outcome.is_some()).count()
    }

    /// Names the limit of which the workflow has used more than half.
    pub(super) fn warning(&self) -> Option<String> {
        if self.count() > STEPS_MAX / 2 {
            return Some(format!("over half of the limit of {STEPS_MAX} steps"));
        }
        (self.bytes > HISTORY_BYTES_MAX / 2).then(|| "over half of the limit of 2 MiB of history".to_owned())
    }

    /// Returns the limit that the workflow exceeds if it gets `new` more steps.
    pub(super) fn exceeded_limit(&self, new: usize) -> Option<ExceededLimit> {
        if self.count() + new > STEPS_MAX {
            return Some(ExceededLimit::Steps);
        }
        (self.bytes > HISTORY_BYTES_MAX).then_some(ExceededLimit::History { bytes: self.bytes })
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
         return references to large data"
    )]
    History {
        /// The size of the history.
        bytes: usize,
    },
}

/// Returns the state that a decision replays, and its size in bytes. Returns `None` if the task is not a decision.
pub fn replay(engine: &Engine, task: &Task) -> Option<Result<(Replay, usize), ExceededLimit>> {
    let run = engine.db().run_of(task).filter(|_| task.is_decision())?;
    let history = History::load(engine, run)?;
    if let Some(problem) = history.exceeded_limit(0) {
        return Some(Err(problem));
    }
    let History { mut steps, registered: Registration { version, values, cleanups }, bytes, .. } = history;
    steps.sort_by_key(|step| step.outcome.map_or(u64::MAX, |_| step.task.outcome_order()));
    let steps = steps.iter().map(|step| replayed(engine, step)).collect();
    let cleanups = cleanups.into_iter().map(|it| it.name).collect();
    Some(Ok((Replay { run: run.id(), version, values, cleanups, steps }, bytes)))
}

fn replayed(engine: &Engine, step: &Step<'_>) -> ReplayedStep {
    let id = step.task.id();
    let has_succeeded = step.outcome == Some(TaskState::Succeeded);
    let error = || engine.db().entry(Owner::Task(id), FIRST_ERROR).or_else(|| engine.error_of_step(id));
    let mut error = (step.outcome.is_some() && !has_succeeded).then(error).flatten();
    error.iter_mut().for_each(|error| error.traceback = None);
    ReplayedStep {
        name: step.name.to_owned(),
        kind: step.task.spec.kind.clone(),
        id,
        state: step.outcome,
        result: has_succeeded.then(|| engine.step_result(id).ok()).flatten().flatten(),
        error,
        unavailable: step.has_lost_result().then_some(Unavailable::Expired),
    }
}
