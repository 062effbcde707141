//! The state of one run: which steps are waiting, ready, active and finished.

mod tasks;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use proto::job::{Job, JobStep, StepOutline, StepState};
use proto::task::{Condition, TaskSpec, TaskState};
use proto::{NodeId, TaskId};
use serde_json::Value;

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
}

#[derive(Debug, Default)]
struct Step {
    after: Vec<(StepId, Condition)>,
    dependents: Vec<StepId>,
    /// Number of entries of `after` that have not finished.
    awaited: usize,
    phase: Phase,
    items: Option<Items>,
    /// The values of the placeholders that refer to results, by the text of the placeholder.
    values: BTreeMap<String, Value>,
    /// The task of each item, with its final state once it has one.
    tasks: BTreeMap<u32, (TaskId, Option<TaskState>)>,
    /// All items before this index have tasks.
    next: u32,
    counts: Counts,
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
}

#[derive(Debug)]
enum Items {
    One,
    List(Vec<Value>),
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
        }
        let mut ready = BTreeSet::new();
        for (id, step) in steps.iter_mut().enumerate().filter(|(_, step)| step.awaited == 0) {
            step.phase = Phase::Released;
            ready.insert(id);
        }
        let (startable, open) = (BTreeSet::new(), BTreeMap::new());
        Self { job, params, has_placeholders: true, ids, steps, ready, startable, finished: 0, open }
    }

    /// Creates the run of a task on all nodes. The options that concern the whole run are not passed on to the nodes.
    pub fn on_all_nodes(spec: &TaskSpec) -> Self {
        let mut task = TaskSpec { idempotency_key: None, origin: None, ..spec.clone() };
        if let Some(rules) = &mut task.rules {
            (rules.start_at_ms, rules.delay_ms, rules.warn_after_ms) = (None, None, None);
            (rules.after, rules.on_failure) = (Vec::new(), None);
        }
        let step = JobStep { name: ALL_NODES_STEP.to_owned(), after: Vec::new(), for_each: None, task };
        let job = Job { steps: vec![step], ..Job::default() };
        Self { has_placeholders: false, ..Self::new(job, BTreeMap::new()) }
    }

    /// Returns the definition that the run began with.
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
    pub fn restore(&mut self, tasks: impl IntoIterator<Item = (StepId, Option<u32>, TaskId, TaskState)>) {
        for (step, index, id, state) in tasks {
            self.set_task(step, index, id, state);
        }
        (0..self.steps.len()).for_each(|step| self.update(step));
    }

    /// Records a new task. `index` is `None` for the task of a plain step, or for a task that represents the failure of a whole step.
    pub fn created(&mut self, step: StepId, index: Option<u32>, id: TaskId) {
        self.set_task(step, index, id, TaskState::Queued);
        self.update(step);
    }

    /// Records the final state of a task, and returns its step. Returns `None` if the task is unknown or has finished before.
    pub fn finished(&mut self, index: Option<u32>, id: TaskId, state: TaskState) -> Option<StepId> {
        let step = *self.open.get(&id)?;
        self.set_task(step, index, id, state);
        self.update(step);
        Some(step)
    }

    fn set_task(&mut self, step_id: StepId, index: Option<u32>, id: TaskId, state: TaskState) {
        let step = &mut self.steps[step_id];
        if index.is_none() {
            step.items = Some(Items::One);
        }
        let end = state.is_final().then_some(state);
        if let Some((earlier, end)) = step.tasks.insert(index.unwrap_or(0), (id, end)) {
            *step.counts.of(end) -= 1;
            self.open.remove(&earlier);
        }
        *step.counts.of(end) += 1;
        if end.is_none() {
            self.open.insert(id, step_id);
        }
    }

    /// Finishes a step if nothing of it is left, and passes that on to its dependents.
    fn update(&mut self, step: StepId) {
        let mut changed = vec![step];
        while let Some(id) = changed.pop() {
            let (total, is_halted) = (self.total(id), self.is_halted(id));
            let step = &mut self.steps[id];
            if step.phase == Phase::Waiting && step.awaited == 0 {
                let phase = self.phase_after_dependencies(id);
                self.finish_or_release(id, phase, &mut changed);
            } else if step.phase == Phase::Released
                && let Some(total) = total
            {
                self.ready.remove(&id);
                let has_more = (step.tasks.len() as u32) < total && !is_halted;
                if has_more {
                    self.startable.insert(id);
                } else if step.counts.running == 0 {
                    let phase = if step.counts.failed == 0 { Phase::Succeeded } else { Phase::Failed };
                    self.finish_or_release(id, phase, &mut changed);
                }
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
        let mut phase = Phase::Released;
        for (other, on) in &self.steps[id].after {
            match (on, self.steps[*other].phase) {
                (Condition::Success, Phase::Failed | Phase::Prevented) => return Phase::Prevented,
                (Condition::Success, Phase::Unneeded)
                | (Condition::Failure, Phase::Succeeded | Phase::Unneeded) => {
                    phase = Phase::Unneeded;
                }
                _ => {}
            }
        }
        phase
    }

    /// Returns true if the step starts no further items because one has failed.
    pub fn is_halted(&self, step: StepId) -> bool {
        let fan_out = self.job.steps[step].task.rules().fan_out;
        fan_out.is_some_and(|it| it.stop_on_failure) && self.steps[step].counts.failed > 0
    }

    /// Returns the first step from `from` on that may start and has to be [prepared](Self::prepare).
    pub fn next_ready(&self, from: StepId) -> Option<StepId> {
        self.ready.range(from..).next().copied()
    }

    /// Returns the step and the item for which the next task has to be [created](Self::created).
    pub fn next_start(&mut self) -> Option<(StepId, Option<u32>)> {
        while let Some(id) = self.startable.first().copied() {
            let parallel = self.job.steps[id].task.rules().fan_out.and_then(|it| it.parallel);
            let (total, is_halted) = (self.total(id).unwrap_or(0), self.is_halted(id));
            let step = &mut self.steps[id];
            while step.tasks.contains_key(&step.next) {
                step.next += 1;
            }
            if step.next < total && !is_halted && step.counts.running < parallel.unwrap_or(PARALLEL_DEFAULT) {
                return Some((id, Some(step.next).filter(|_| !matches!(step.items, Some(Items::One)))));
            }
            self.startable.remove(&id);
        }
        None
    }

    /// Returns the number of a step's items, once it is known.
    pub fn total(&self, step: StepId) -> Option<u32> {
        self.steps[step].items.as_ref().map(|items| match items {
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
        let Step { items, tasks, .. } = &self.steps[step];
        let nodes = if let Some(Items::Nodes(nodes)) = items { &nodes[..] } else { &[] };
        (0..).zip(nodes).filter(|(index, _)| !tasks.contains_key(index)).map(|(_, node)| node)
    }

    /// Returns the state of a step. `is_stopped` tells that the run was cancelled or has timed out.
    pub fn state(&self, step: StepId, is_stopped: bool) -> StepState {
        let Step { phase, counts, tasks, .. } = &self.steps[step];
        let has_fault = || tasks.values().any(|(_, end)| end.is_some_and(TaskState::is_failure));
        match phase {
            Phase::Succeeded => StepState::Succeeded,
            _ if counts.running > 0 => StepState::Running,
            Phase::Failed if !is_stopped || has_fault() => StepState::Failed,
            Phase::Unneeded => StepState::Skipped,
            _ if is_stopped => StepState::Cancelled,
            Phase::Prevented => StepState::Skipped,
            Phase::Released if !tasks.is_empty() => StepState::Running,
            _ => StepState::Pending,
        }
    }

    /// Returns the number of steps that have finished or were skipped.
    pub const fn finished_steps(&self) -> usize {
        self.finished
    }

    /// Returns whether the run has succeeded, once all steps have finished or were skipped.
    pub fn outcome(&self) -> Option<bool> {
        (self.finished == self.steps.len()).then(|| self.steps.iter().all(|step| step.phase != Phase::Failed))
    }
}

/// Returns the steps that depend on any of `steps`, directly or indirectly.
pub fn descendants(job: &Job, steps: impl IntoIterator<Item = StepId>) -> BTreeSet<StepId> {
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

/// Returns the parts of a step that anyone who can run the job may see.
pub fn outline(step: &JobStep) -> StepOutline {
    StepOutline {
        name: step.name.clone(),
        kind: step.task.kind.clone(),
        after: step.after.clone(),
        for_each: step.for_each.is_some(),
        all_nodes: step.task.rules().fan_out.is_some_and(|it| it.all_nodes),
    }
}
