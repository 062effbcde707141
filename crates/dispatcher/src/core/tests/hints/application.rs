//! The code that the nodes and workers run: three steps in sequence, and a rollback of the first.

use std::collections::BTreeSet;

use proto::job::JobStep;
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use proto::worker::TaskError;
use proto::workflow::{Cleanup, Continuation, Decision, NewStep, Replay, Work};
use runs::testing::{cleanup, step};
use task_store::Task;

/// The name of the step that has the problem. It follows `first` and precedes `last`.
pub(super) const SUBJECT: &str = "subject";

/// The kind of the subject if a worker runs it.
pub(super) const SUBJECT_KIND: &str = "shop.ship";

/// The kind of the other steps, which have a worker of their own.
pub(super) const OTHER_KIND: &str = "shop.other";

/// The kind of the workflow that has the steps.
pub(super) const WORKFLOW_KIND: &str = "shop.order";

/// The kind of the workflow whose only step is a workflow of [`WORKFLOW_KIND`].
pub(super) const PARENT_KIND: &str = "shop.batch";

/// The behavior of the workflow's code once its first step has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    Correct,
    Buggy,
    Outdated,
}

pub(super) struct Application {
    /// The definitions of `first`, the subject and `last`.
    pub(super) steps: [JobStep; 3],
    /// The step `undo`. Chains do not have it.
    pub(super) rollback: Option<JobStep>,
    /// The names of the tasks whose attempts keep running.
    pub(super) held: BTreeSet<&'static str>,
    /// The outcome of the subject's attempts, if they fail.
    pub(super) failure: Option<AttemptEnd>,
    pub(super) code: Code,
    /// The names of the steps whose attempts have succeeded.
    pub(super) effects: Vec<String>,
}

pub(super) fn worker_task(kind: &str) -> TaskSpec {
    let mut spec = TaskSpec::new(kind, b"[]".to_vec());
    spec.rules.get_or_insert_default().worker = true;
    spec
}

pub(super) fn workflow(kind: &str) -> TaskSpec {
    let mut spec = worker_task(kind);
    spec.rules.get_or_insert_default().workflow = true;
    spec
}

/// Returns the name of a task's step, or its own name.
pub(super) fn name_of(task: &Task) -> &str {
    task.step_of().map(|of| of.step.as_str()).or(task.spec.name.as_deref()).unwrap_or_default()
}

impl Application {
    pub(super) fn new(subject: TaskSpec) -> Self {
        let other = |step| JobStep { task: worker_task(OTHER_KIND), ..step };
        Self {
            steps: [
                other(step("first", &[])),
                JobStep { task: subject, ..step(SUBJECT, &[("first", Success)]) },
                other(step("last", &[(SUBJECT, Success)])),
            ],
            rollback: Some(JobStep { is_rollback: true, ..other(cleanup("undo", "first")) }),
            held: BTreeSet::new(),
            failure: None,
            code: Code::Correct,
            effects: Vec::new(),
        }
    }

    pub(super) fn has_step(&self, name: &str) -> bool {
        self.steps.iter().chain(&self.rollback).any(|step| step.name == name)
    }

    /// Returns the outcome of a task's attempt, or `None` if it keeps running.
    pub(super) fn execute(&mut self, task: &Task) -> Option<AttemptEnd> {
        let name = name_of(task);
        if self.held.contains(name) {
            return None;
        }
        if name == SUBJECT && self.failure.is_some() {
            return self.failure.clone();
        }
        if self.has_step(name) {
            self.effects.push(name.to_owned());
        }
        Some(AttemptEnd::Exited { code: 0 })
    }

    /// Replays a workflow of this kind.
    pub(super) fn decide(&self, kind: &str, replay: &Replay) -> Decision {
        if kind == PARENT_KIND {
            return in_sequence(
                [("child".to_owned(), Work::Task(Box::new(workflow(WORKFLOW_KIND))))],
                replay,
            );
        }
        let work = |step: &JobStep| match &step.gate {
            Some(gate) => Work::Gate(gate.clone()),
            None => Work::Task(Box::new(step.task.clone())),
        };
        let mut decision = in_sequence(self.steps.iter().map(|step| (step.name.clone(), work(step))), replay);
        if let Some(step) = self.rollback.as_ref().filter(|step| !replay.cleanups.contains(&step.name)) {
            let rollback =
                Cleanup { name: step.name.clone(), task: step.task.clone(), only_on_failure: true };
            decision.registers.cleanups.push(rollback);
        }
        decision
    }
}

/// Runs one step after the other. Fails if a step does, or if a signal has no value.
fn in_sequence(steps: impl IntoIterator<Item = (String, Work)>, replay: &Replay) -> Decision {
    for (name, work) in steps {
        let wait = Continuation::All(vec![name.clone()]);
        let Some(step) = replay.steps.iter().find(|step| step.name == name) else {
            return Decision::new(vec![NewStep { name, work, digest: None }], wait);
        };
        match step.state {
            None => return Decision::new(Vec::new(), wait),
            Some(TaskState::Succeeded) if step.result.as_deref().is_some_and(|value| value != "null") => {}
            Some(_) => {
                return Decision::new(Vec::new(), Continuation::Fail(TaskError::default(), Some(name)));
            }
        }
    }
    Decision::new(Vec::new(), Continuation::Succeed(Some("1".to_owned())))
}
