//! Predicts the effects of a cancellation on other work, so that a confirmation can name them.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::api::ApiError;
use proto::bulk::BulkDone;
use proto::task::TaskState;
use task_engine::Now;
use task_store::Task;
use text::counted;

use super::Core;

/// Upper bound on the selected tasks that a prediction starts from, and on the further tasks that it visits. It keeps the
/// prediction within a few milliseconds.
const TASKS_MAX: usize = 10_000;

/// Upper bound on the runs whose cleanups are counted, because that reads their histories.
const RUNS_MAX: usize = 100;

/// The selected tasks that other work depends on or is part of.
#[derive(Debug, Default)]
pub(super) struct Selection {
    tasks: BTreeSet<TaskId>,
    is_truncated: bool,
}

/// The numbers of affected tasks, apart from the selected ones.
#[derive(Debug, Default)]
struct Effects {
    /// The workflows that lose a decision, which their code cannot handle.
    cancelled_workflows: u64,
    workflows: u64,
    runs: u64,
    steps: u64,
    cleanups: u64,
    dependents: u64,
    handlers: u64,
}

impl Core {
    /// Counts the cancellation of one task.
    pub(crate) fn preview_cancel(&self, now: Now, prefix: &str) -> Result<BulkDone, ApiError> {
        let task = self.db().find(prefix)?;
        let mut done = BulkDone { as_of_ms: now.wall_ms, ..BulkDone::default() };
        if is_cancellable(task) {
            let mut selection = Selection::default();
            self.select(&mut selection, task);
            done.matched = 1;
            done.effects = self.cancellation_effects(&selection);
        }
        Ok(done)
    }

    /// Adds a task to the selection, unless it is independent of all others.
    pub(super) fn select(&self, selection: &mut Selection, task: &Task) {
        let is_linked = task.run.is_some()
            || task.step_of().is_some()
            || !task.waits_for.is_empty()
            || self.engine.waiting().dependents(task.id()).next().is_some();
        if is_linked && selection.tasks.len() < TASKS_MAX {
            selection.tasks.insert(task.id());
        } else {
            selection.is_truncated |= is_linked;
        }
    }

    /// Describes what else would end or start. The prediction assumes that a run fails if it loses a step.
    pub(super) fn cancellation_effects(&self, selection: &Selection) -> Vec<String> {
        let db = self.db();
        let mut effects = Effects::default();
        let mut seen = selection.tasks.clone();
        let mut ending: Vec<&Task> = seen.iter().filter_map(|id| db.get(*id)).collect();
        let mut runs = 0;
        let limit = seen.len() + TASKS_MAX;
        while seen.len() < limit
            && let Some(task) = ending.pop()
        {
            let mut is_new = |other: &&Task| is_cancellable(other) && seen.insert(other.id());
            if let Some(run) = db.run_of(task).filter(&mut is_new) {
                if task.is_decision() {
                    effects.cancelled_workflows += 1;
                } else if run.spec.rules().workflow {
                    effects.workflows += 1;
                } else {
                    effects.runs += 1;
                }
                ending.push(run);
            }
            if task.run.is_some() {
                runs += 1;
                if runs <= RUNS_MAX {
                    effects.cleanups += self.runs.pending_cleanups(&self.engine, task) as u64;
                }
                let steps = db.unfinished_steps(task.id()).take(TASKS_MAX).filter_map(|id| db.get(id));
                for step in steps.filter(|step| !step.is_cleanup() && !step.is_decision()).filter(&mut is_new)
                {
                    effects.steps += 1;
                    ending.push(step);
                }
            }
            let dependents = self.engine.waiting().dependents(task.id()).take(TASKS_MAX);
            for dependent in dependents.filter_map(|id| db.get(id)) {
                let mut conditions = dependent.waits_for.iter().filter(|it| it.task == task.id());
                if conditions.all(|it| it.on.is_met_by(TaskState::Cancelled)) {
                    effects.handlers += u64::from(dependent.waits_for.len() == 1 && is_new(&dependent));
                } else if is_new(&dependent) {
                    effects.dependents += 1;
                    ending.push(dependent);
                }
            }
        }
        let mut sentences = effects.describe();
        if selection.is_truncated || !ending.is_empty() || runs > RUNS_MAX {
            sentences.push("too many tasks are involved to count all effects".to_owned());
        }
        sentences
    }
}

impl Effects {
    fn describe(&self) -> Vec<String> {
        let rows = [
            (self.cancelled_workflows, "workflow", "will be cancelled"),
            (self.workflows, "workflow", "will lose a step, and fail unless the code handles that"),
            (self.runs, "run", "will lose a step, and fail unless the job allows that"),
            (self.steps, "unfinished step", "will be cancelled if the run or workflow ends"),
            (self.cleanups, "cleanup", "will undo earlier steps if the run or workflow ends"),
            (self.dependents, "dependent task", "will be cancelled"),
            (self.handlers, "dependent task", "will start without a successful dependency"),
        ];
        let rows = rows.into_iter().filter(|(count, ..)| *count > 0);
        rows.map(|(count, noun, effect)| format!("{} {effect}", counted(count, noun))).collect()
    }
}

fn is_cancellable(task: &Task) -> bool {
    !task.state().is_final() && task.state() != TaskState::Cancelling
}
