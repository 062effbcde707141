//! The steps of a command, and the points at which they become stale.

use std::time::Duration;

use super::action::Action;
use crate::Error;

/// Identifies a step across the plans of one command. Every command has its steps in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Check,
    Certificates,
    Removal,
    JoinFiles,
    Configuration,
    ServerStart,
    Quorum,
    Cluster,
    Pause,
    NodeStop,
    Save,
    Restore,
    Switch,
    NodeStart,
    Resume,
    Report,
}

impl Stage {
    /// Returns true if the step can grant a vote, restart a service or change the node's cluster.
    fn needs_new_plan(self) -> bool {
        matches!(self, Self::ServerStart | Self::Switch | Self::NodeStart)
    }
}

/// The steps that this process has completed, in order.
#[derive(Debug, Default)]
pub(super) struct Progress(pub(super) Vec<Stage>);

impl Progress {
    pub(super) fn has_begun(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn has_completed(&self, stage: Stage) -> bool {
        self.0.contains(&stage)
    }

    /// Returns true if neither `stage` nor a later one is complete.
    pub(super) fn is_pending(&self, stage: Stage) -> bool {
        self.0.last() < Some(&stage)
    }
}

/// An unmet condition of a step. The command plans again until the condition is met.
pub(super) struct Blocker {
    pub(super) reason: Error,
    /// The longest wait, if the command's timeout is not shorter.
    pub(super) limit: Duration,
}

pub(super) struct Step {
    pub(super) stage: Stage,
    /// The progress message. It is empty if the step reports none.
    pub(super) title: String,
    pub(super) blocker: Option<Blocker>,
    pub(super) actions: Vec<Action>,
}

impl Step {
    /// Blocks the step, for at most `limit`, if `condition` is an error.
    pub(super) fn require<T>(&mut self, condition: Result<T, Error>, limit: Duration) -> &mut Self {
        self.blocker = condition.err().map(|reason| Blocker { reason, limit });
        self
    }

    /// Appends actions. Those after a wait must not change anything.
    pub(super) fn then(&mut self, actions: impl IntoIterator<Item = Action>) -> &mut Self {
        self.actions.extend(actions);
        self
    }
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The outcome after the last step.
    pub(super) summary: String,
}

impl Plan {
    /// Appends an empty step.
    pub(super) fn step(&mut self, stage: Stage, title: &str) -> &mut Step {
        let index = self.steps.len();
        self.steps.push(Step { stage, title: title.to_owned(), blocker: None, actions: Vec::new() });
        &mut self.steps[index]
    }

    /// Removes the steps that are behind `progress`.
    pub(super) fn remaining(mut self, progress: &Progress) -> Self {
        self.steps.retain(|step| progress.is_pending(step.stage));
        self
    }

    /// Returns the number of steps that may be applied before the machine is observed again. It is zero if
    /// the first step is blocked.
    pub(super) fn valid_steps(&self) -> usize {
        let is_stale = |index: usize| {
            let step = &self.steps[index];
            let previous = self.steps[..index].last();
            step.blocker.is_some()
                || previous
                    .is_some_and(|it| step.stage.needs_new_plan() || it.actions.iter().any(Action::waits))
        };
        (0..self.steps.len()).find(|index| is_stale(*index)).unwrap_or(self.steps.len())
    }

    /// Returns a line for each wait and each change. The lines contain no contents of files.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for step in &self.steps {
            lines.extend(step.blocker.iter().map(|blocker| format!("wait, because {}", blocker.reason)));
            lines.extend(step.actions.iter().filter_map(Action::describe));
        }
        lines
    }
}
