//! The state of one run: which steps are waiting, ready, active and finished.

mod branches;
mod cleanups;
mod error;
mod nodes;
mod parsed_results;
mod resume;
mod rollbacks;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod values;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use proto::job::{Job, JobStep, StepOutline, StepState};
use proto::task::{Condition, TaskSpec, TaskState};
use proto::{NodeId, TaskId};

pub(crate) use self::cleanups::survives_reboot;
pub use self::error::{InputError, StepError, UnusableResult};
pub(crate) use self::nodes::is_bound;
pub use self::nodes::{result_by_node, with_skipped_nodes};
use self::parsed_results::ParsedResults;
pub use self::values::{Input, Results};

/// The name of the only step of a task that runs on all nodes.
const ALL_NODES_STEP: &str = "all-nodes";

/// Number of unfinished tasks of a step without `parallel`. It keeps one step from filling the queue.
const PARALLEL_DEFAULT: u32 = 1_000;

/// The position of a step in its job.
pub type StepId = usize;

/// One run of a job.
#[derive(Debug)]
pub struct Run {
    job: Job,
    params: BTreeMap<String, String>,
    /// False for a task on all nodes, whose text has no placeholders.
    has_placeholders: bool,
    ids: BTreeMap<String, StepId>,
    steps: Vec<Step>,
    /// Steps that may start, and whose items are not known yet.
    ready: BTreeSet<StepId>,
    /// Steps that may be able to start another task.
    startable: BTreeSet<StepId>,
    finished: usize,
    /// The unfinished tasks of all steps.
    open: BTreeMap<TaskId, StepId>,
    mode: Mode,
    /// True if all rollbacks apply.
    rolls_back: bool,
    /// The node on which the [bound](Self::is_bound) steps run.
    node: Option<NodeId>,
    parsed: RefCell<ParsedResults>,
}

/// The steps that a run may still start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// All steps.
    Normal,
    /// Only cleanups.
    Cleanup,
    /// No step.
    Abandoned,
}

/// The state of a task, with the exit code of its last attempt if that has caused the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The state, which is final unless a run is being restored.
    pub state: TaskState,
    /// The exit code.
    pub exit_code: Option<i32>,
    /// True if the task could not start, or was lost with its node.
    pub is_prevented: bool,
}

impl From<TaskState> for Outcome {
    fn from(state: TaskState) -> Self {
        Self { state, exit_code: None, is_prevented: false }
    }
}

#[derive(Debug, Default)]
struct Step {
    after: Vec<(StepId, Condition)>,
    dependents: Vec<StepId>,
    /// Number of entries of `after` that have not finished.
    awaited: usize,
    phase: Phase,
    items: Option<Items>,
    /// The values of the placeholders that refer to results as JSON, by the text of the placeholder.
    values: BTreeMap<String, String>,
    /// The task of each item, with its final state once it has one.
    tasks: BTreeMap<u32, (TaskId, Option<TaskState>)>,
    /// All items before this index have tasks.
    next: u32,
    counts: Counts,
    /// The items whose failures the step allows.
    allowed: BTreeSet<u32>,
    /// The exit code of the task that has finished last.
    exit_code: Option<i32>,
    /// The step that this step undoes.
    setup: Option<StepId>,
    has_cleanup: bool,
    /// The items that a prepared cleanup has to undo, each with the node on which its setup has run.
    targets: Option<BTreeMap<u32, Option<NodeId>>>,
}

impl Step {
    /// Returns the number of unsuccessful tasks that make the step fail.
    fn failures(&self) -> u32 {
        self.counts.failed - self.allowed.len() as u32
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Waiting,
    Released,
    Succeeded,
    Failed,
    /// The step was skipped, directly or indirectly, because of a failure.
    Prevented,
    /// The step was skipped although nothing failed.
    Unneeded,
    /// The step has failed, but only in ways that it allows.
    Tolerated,
    /// The run was stopped before the step could start all of its tasks.
    Stopped,
}

#[derive(Clone, Debug)]
enum Items {
    One,
    /// The items as JSON.
    List(Vec<String>),
    Nodes(Vec<NodeId>),
}

/// The numbers of a step's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Unfinished tasks.
    pub running: u32,
    /// Successful tasks.
    pub succeeded: u32,
    /// Tasks that finished unsuccessfully.
    pub failed: u32,
}

impl Counts {
    const fn of(&mut self, state: Option<TaskState>) -> &mut u32 {
        match state {
            None => &mut self.running,
            Some(TaskState::Succeeded) => &mut self.succeeded,
            Some(_) => &mut self.failed,
        }
    }
}

impl Run {
    /// Creates a run of a valid job in which no task exists yet.
    pub fn new(job: Job, params: BTreeMap<String, String>) -> Self {
        let ids: BTreeMap<_, _> = job.steps.iter().map(|step| step.name.clone()).zip(0..).collect();
        let mut steps: Vec<Step> = job.steps.iter().map(|_| Step::default()).collect();
        for (id, step) in job.steps.iter().enumerate() {
            for (other, on) in step.after.iter().filter_map(|it| Some((*ids.get(&it.step)?, it.on))) {
                steps[id].after.push((other, on));
                steps[id].awaited += 1;
                steps[other].dependents.push(id);
            }
            if let Some(&setup) = step.undoes.as_ref().and_then(|name| ids.get(name)) {
                (steps[id].setup, steps[setup].has_cleanup) = (Some(setup), true);
            }
        }
        let mut ready = BTreeSet::new();
        for (id, step) in steps.iter_mut().enumerate().filter(|(_, step)| step.awaited == 0) {
            step.phase = Phase::Released;
            ready.insert(id);
        }
        let (startable, open) = (BTreeSet::new(), BTreeMap::new());
        Self {
            job,
            params,
            has_placeholders: true,
            ids,
            steps,
            ready,
            startable,
            finished: 0,
            open,
            mode: Mode::Normal,
            rolls_back: false,
            node: None,
            parsed: RefCell::default(),
        }
    }

    /// Creates the run of a task on all nodes. The options that concern the whole run are not passed on to the nodes.
    pub fn on_all_nodes(spec: &TaskSpec) -> Self {
        let mut task = TaskSpec { idempotency_key: None, origin: None, nominal: None, ..spec.clone() };
        if let Some(rules) = &mut task.rules {
            (rules.start_at_ms, rules.delay_ms, rules.warn_after_ms) = (None, None, None);
            (rules.after, rules.on_failure) = (Vec::new(), None);
        }
        let job = Job { steps: vec![JobStep::new(ALL_NODES_STEP, task)], ..Job::default() };
        Self { has_placeholders: false, ..Self::new(job, BTreeMap::new()) }
    }

    /// Returns the run's definition.
    pub const fn job(&self) -> &Job {
        &self.job
    }

    /// Returns the values of the parameters.
    pub const fn params(&self) -> &BTreeMap<String, String> {
        &self.params
    }

    /// Returns the step with this name.
    pub fn step_id(&self, name: &str) -> Option<StepId> {
        self.ids.get(name).copied()
    }

    /// Records the tasks of a run that is being rebuilt, each with its step, index and state. Of two tasks for one item, the later
    /// one counts.
    pub fn restore(
        &mut self,
        mode: Mode,
        tasks: impl IntoIterator<Item = (StepId, Option<u32>, TaskId, Outcome)>,
    ) {
        self.mode = mode;
        for (step, index, id, outcome) in tasks {
            self.set_task(step, index, id, outcome);
        }
        (0..self.steps.len()).for_each(|step| self.update(step));
    }

    /// Restricts the steps that may start. A restriction is never lifted.
    pub fn restrict(&mut self, mode: Mode) {
        if mode > self.mode {
            self.restore(mode, []);
        }
    }

    /// Returns the steps that may start.
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns true if the run's mode permits new tasks of this step.
    pub fn may_start(&self, step: StepId) -> bool {
        self.mode == Mode::Normal || self.mode == Mode::Cleanup && self.is_cleanup(step)
    }

    /// Finishes a ready step that may not start and cannot be prepared. If it has unfinished tasks, it becomes ready again after them.
    pub fn give_up(&mut self, step: StepId) {
        self.ready.remove(&step);
        if self.steps[step].counts.running == 0 {
            self.finish(step, Phase::Stopped);
        }
    }

    /// Records a new task. `index` is `None` for the task of a plain step, or for a task that represents the failure of a whole step.
    pub fn created(&mut self, step: StepId, index: Option<u32>, id: TaskId) {
        self.set_task(step, index, id, TaskState::Queued.into());
        self.update(step);
    }

    /// Records the final state of a task, and returns its step. Returns `None` if the task is unknown or has finished before.
    pub fn finished(&mut self, index: Option<u32>, id: TaskId, outcome: Outcome) -> Option<StepId> {
        let step = *self.open.get(&id)?;
        self.set_task(step, index, id, outcome);
        self.update(step);
        Some(step)
    }

    fn set_task(&mut self, step_id: StepId, index: Option<u32>, id: TaskId, outcome: Outcome) {
        let is_allowed = self.allows(step_id, outcome);
        let step = &mut self.steps[step_id];
        if index.is_none() {
            step.items = Some(Items::One);
        }
        let (index, end) = (index.unwrap_or(0), outcome.state.is_final().then_some(outcome.state));
        if let Some((earlier, end)) = step.tasks.insert(index, (id, end)) {
            *step.counts.of(end) -= 1;
            step.allowed.remove(&index);
            self.open.remove(&earlier);
        }
        *step.counts.of(end) += 1;
        step.allowed.extend(is_allowed.then_some(index));
        step.exit_code = outcome.exit_code;
        if end.is_none() {
            self.open.insert(id, step_id);
        }
    }

    /// Finishes a ready step without further tasks.
    fn finish(&mut self, step: StepId, phase: Phase) {
        let mut changed = Vec::new();
        self.ready.remove(&step);
        self.finish_or_release(step, phase, &mut changed);
        changed.into_iter().for_each(|step| self.update(step));
    }

    /// Finishes a step if it has no remaining work, and propagates that to its dependents.
    fn update(&mut self, step: StepId) {
        let mut changed = vec![step];
        while let Some(id) = changed.pop() {
            let step = &self.steps[id];
            if step.phase == Phase::Waiting && step.awaited == 0 {
                let phase = self.phase_after_dependencies(id);
                self.finish_or_release(id, phase, &mut changed);
            } else if step.phase == Phase::Released
                && let Some(total) = self.total(id)
            {
                self.ready.remove(&id);
                let is_partial = (step.tasks.len() as u32) < total;
                if is_partial && !self.is_halted(id) && self.may_start(id) {
                    self.startable.insert(id);
                } else if step.counts.running == 0 {
                    let phase = match step.setup {
                        Some(setup) if total == 0 => self.phase_without_targets(setup),
                        _ if step.failures() > 0 => Phase::Failed,
                        _ if is_partial => Phase::Stopped,
                        _ if step.counts.failed > 0 => Phase::Tolerated,
                        _ => Phase::Succeeded,
                    };
                    self.finish_or_release(id, phase, &mut changed);
                }
            } else if step.phase == Phase::Released && step.counts.running == 0 {
                self.ready.insert(id);
            }
        }
    }

    fn finish_or_release(&mut self, id: StepId, phase: Phase, changed: &mut Vec<StepId>) {
        self.steps[id].phase = phase;
        if phase == Phase::Released {
            self.ready.insert(id);
            return changed.push(id);
        }
        self.finished += 1;
        self.steps[id].values.clear();
        for dependent in std::mem::take(&mut self.steps[id].dependents) {
            self.steps[dependent].awaited -= 1;
            changed.push(dependent);
        }
    }

    fn phase_after_dependencies(&self, id: StepId) -> Phase {
        let step = &self.steps[id];
        if self.defers(id) {
            return Phase::Unneeded;
        }
        // A cleanup that is repeated can have another outcome than the one after which its dependents have run.
        if step.setup.is_some() || self.mode != Mode::Normal && !step.tasks.is_empty() {
            return Phase::Released;
        }
        let mut phase = Phase::Released;
        for ((other, on), dependency) in step.after.iter().zip(&self.job.steps[id].after) {
            match (on, self.steps[*other].phase) {
                (Condition::Success, Phase::Failed | Phase::Prevented) => return Phase::Prevented,
                (Condition::Success, Phase::Unneeded) if dependency.or_skipped => {}
                (Condition::Success, Phase::Unneeded)
                | (Condition::Failure, Phase::Succeeded | Phase::Unneeded) => {
                    phase = Phase::Unneeded;
                }
                _ => {}
            }
        }
        if step.after.iter().any(|(other, _)| self.steps[*other].phase == Phase::Stopped) {
            return Phase::Stopped;
        }
        phase
    }

    /// Returns true if the step starts no further items because one has failed.
    pub fn is_halted(&self, step: StepId) -> bool {
        let fan_out = self.job.steps[step].task.rules().fan_out;
        fan_out.is_some_and(|it| it.stop_on_failure) && self.failures(step) > 0
    }

    /// Returns the number of a step's unsuccessful tasks, without those whose failures it allows.
    pub fn failures(&self, step: StepId) -> u32 {
        self.steps[step].failures()
    }

    /// Returns the tasks that [`failures`](Self::failures) counts.
    pub fn failed_tasks(&self, step: StepId) -> impl Iterator<Item = TaskId> {
        let Step { tasks, allowed, .. } = &self.steps[step];
        let failed = tasks.iter().filter(|(_, (_, end))| end.is_some_and(|end| end != TaskState::Succeeded));
        failed.filter(|(index, _)| !allowed.contains(index)).map(|(_, (id, _))| *id)
    }

    /// Returns the first step from `from` on that may start and has to be [prepared](Self::prepare).
    pub fn next_ready(&self, from: StepId) -> Option<StepId> {
        self.ready.range(from..).next().copied()
    }

    /// Returns the step and the item for which the next task has to be [created](Self::created). With `only_cleanups`, ignores
    /// the other steps.
    pub fn next_start(&mut self, only_cleanups: bool) -> Option<(StepId, Option<u32>)> {
        while let Some(id) = self.startable.iter().copied().find(|id| !only_cleanups || self.is_cleanup(*id))
        {
            let parallel = self.job.steps[id].task.rules().fan_out.and_then(|it| it.parallel);
            let (total, may_start) = (self.total(id).unwrap_or(0), !self.is_halted(id) && self.may_start(id));
            let step = &mut self.steps[id];
            let is_new = |index: &u32| !step.tasks.contains_key(index);
            let next = match &step.targets {
                Some(targets) => targets.range(step.next..).map(|(index, _)| *index).find(is_new),
                None => (step.next..total).find(is_new),
            };
            if let Some(next) = next.filter(|_| may_start && step.phase == Phase::Released) {
                step.next = next;
                if step.counts.running < parallel.unwrap_or(PARALLEL_DEFAULT) {
                    return Some((id, Some(next).filter(|_| !matches!(step.items, Some(Items::One)))));
                }
            }
            self.startable.remove(&id);
        }
        None
    }

    /// Returns the number of a step's items, once it is known. A cleanup has only those that it has to undo.
    pub fn total(&self, step: StepId) -> Option<u32> {
        let step = &self.steps[step];
        if step.setup.is_some() {
            return step.targets.as_ref().map(|targets| targets.len() as u32);
        }
        step.items.as_ref().map(|items| match items {
            Items::One => 1,
            Items::List(items) => items.len() as u32,
            Items::Nodes(nodes) => nodes.len() as u32,
        })
    }

    /// Returns the numbers of a step's tasks.
    pub fn counts(&self, step: StepId) -> Counts {
        self.steps[step].counts
    }

    /// Returns the tasks of a step from the item `from` on, each with its index and the final state that the run has recorded.
    pub fn tasks(
        &self,
        step: StepId,
        from: u32,
    ) -> impl Iterator<Item = (u32, TaskId, Option<TaskState>)> + Clone {
        self.steps[step].tasks.range(from..).map(|(index, (id, end))| (*index, *id, *end))
    }

    /// Returns the unfinished tasks of all steps, each with its step.
    pub fn open(&self) -> impl ExactSizeIterator<Item = (TaskId, StepId)> {
        self.open.iter().map(|(id, step)| (*id, *step))
    }

    /// Returns the nodes of a step on all nodes that have no task.
    pub fn remaining_nodes(&self, step: StepId) -> impl Iterator<Item = &NodeId> {
        let Step { items, tasks, targets, .. } = &self.steps[step];
        let nodes = if let Some(Items::Nodes(nodes)) = items { &nodes[..] } else { &[] };
        let is_needed = move |index: &u32| targets.as_ref().is_none_or(|targets| targets.contains_key(index));
        (0..)
            .zip(nodes)
            .filter(move |(index, _)| is_needed(index) && !tasks.contains_key(index))
            .map(|(_, node)| node)
    }

    /// Returns the state of a step. `is_stopped` is true if the run was canceled or has timed out.
    pub fn state(&self, step: StepId, is_stopped: bool) -> StepState {
        let Step { phase, counts, tasks, .. } = &self.steps[step];
        let has_fault = || tasks.values().any(|(_, end)| end.is_some_and(TaskState::is_failure));
        match phase {
            Phase::Succeeded => StepState::Succeeded,
            _ if counts.running > 0 => StepState::Running,
            Phase::Failed if !is_stopped || has_fault() => StepState::Failed,
            Phase::Tolerated => StepState::Failed,
            Phase::Unneeded if self.is_deferred(step) && self.outcome().is_none() => StepState::Pending,
            Phase::Unneeded => StepState::Skipped,
            _ if self.is_cleanup(step) && self.total(step) == Some(0) => StepState::Skipped,
            Phase::Failed | Phase::Stopped => StepState::Cancelled,
            _ if is_stopped && !self.is_cleanup(step) => StepState::Cancelled,
            Phase::Prevented => StepState::Skipped,
            Phase::Released if !tasks.is_empty() => StepState::Running,
            _ => StepState::Pending,
        }
    }

    /// Returns true if the step has finished or was skipped.
    pub fn is_finished(&self, step: StepId) -> bool {
        !matches!(self.steps[step].phase, Phase::Waiting | Phase::Released)
    }

    /// Returns the number of steps that have finished or were skipped.
    pub const fn finished_steps(&self) -> usize {
        self.finished
    }

    /// Returns whether the run has succeeded, once all steps have finished or were skipped.
    pub fn outcome(&self) -> Option<bool> {
        let is_good = |step: &Step| !matches!(step.phase, Phase::Failed | Phase::Stopped);
        (self.finished == self.steps.len()).then(|| !self.rolls_back && self.steps.iter().all(is_good))
    }
}

/// Returns the steps that depend on any of `steps`, directly or indirectly.
pub(crate) fn descendants(job: &Job, steps: impl IntoIterator<Item = StepId>) -> BTreeSet<StepId> {
    let mut dependents: BTreeMap<&str, Vec<StepId>> = BTreeMap::new();
    for (id, step) in job.steps.iter().enumerate() {
        step.after.iter().for_each(|it| dependents.entry(&it.step).or_default().push(id));
    }
    let (mut found, mut stack) = (BTreeSet::new(), Vec::from_iter(steps));
    while let Some(id) = stack.pop() {
        let next = job.steps.get(id).and_then(|step| dependents.remove(step.name.as_str()));
        stack.extend(next.into_iter().flatten().filter(|id| found.insert(*id)));
    }
    found
}

/// Returns the parts of a step that are visible to any caller who can run the job.
pub fn outline(step: &JobStep) -> StepOutline {
    StepOutline {
        name: step.name.clone(),
        kind: step.task.kind.clone(),
        after: step.after.clone(),
        for_each: step.for_each.is_some(),
        all_nodes: step.task.rules().fan_out.is_some_and(|it| it.all_nodes),
        undoes: step.undoes.clone(),
        rollback: step.is_rollback,
        conditional: !step.when.is_empty(),
        allow_failure: step.allow_failure.is_some(),
        poll: step.task.rules().poll.clone(),
    }
}
