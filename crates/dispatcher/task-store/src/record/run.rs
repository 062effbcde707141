//! The parts of a task's record that concern runs and their steps.

use proto::NodeId;
use proto::gate::Gate;
use proto::job::StepOf;
use proto::task::TaskState;
use serde::{Deserialize, Serialize};

use super::{NodeRecord, Task, compact};

/// Number of attempts after which a declined decision suspends its workflow. The SDKs' delays add up to about a minute.
const DECLINED_MAX: u32 = 20;

/// The shortest time for which the SDKs delay a task that they decline.
const DECLINED_DELAY_MS_MIN: u64 = 1_000;

/// The stored state of a run. All other state is derived from its definition and from the tasks of its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The number of times that the run has been retried.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub round: u32,
    /// The time at which the current round started, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The time for which at least one step ran in the finished round of a schedule's run, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy_ms: Option<u64>,
    /// True if the current round is being stopped, or was stopped, because of its timeout.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_timed_out: bool,
    /// For each step, the earliest round whose successful tasks still count. A missing entry is zero.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub valid_from: Vec<u32>,
    /// True if an operator has cancelled the current round together with its cleanups.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub skips_cleanup: bool,
    /// The reason why the next step could not be created, if the current round was stopped because of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The earlier round whose cleanups the current round completes. No other step starts in such a round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleans_up: Option<u32>,
    /// The steps that start again with their descendants, in the next round that is not only for cleanups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restart: Vec<usize>,
    /// The number of times that the run's definition has been replaced.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub definition: u32,
    /// The keys of the locks that the run holds because of its definition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<String>,
    /// The node that has the run's workspace, or for which a run that proceeds node by node creates its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The key of the workspace on `node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<u64>,
    /// True once the current round has selected its node and checked the availability of nodes, if the job requires that.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_placed: bool,
    /// The round in which the run last started over. Nothing from an earlier round counts.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub start_round: u32,
    /// True if the run starts over in the next round that is not only for cleanups.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub starts_over: bool,
    /// True if an operator has declared that the pending cleanups need not run.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub waives_cleanup: bool,
    /// True if the steps have finished unsuccessfully, so that all rollbacks apply.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub rolls_back: bool,
    /// True if `node` is unfinished from an earlier round, and the current one has not continued with it yet.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_waiting: bool,
    /// The unfinished and the failed nodes other than `node`, of a run that proceeds node by node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_nodes: Vec<NodeRecord>,
    /// The reason why the current round was stopped, if that concerns the node of a setup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interruption: Option<String>,
    /// The description of the setups that the last finished round has not undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_in_effect: Option<String>,
    /// The steps that retries have removed from a workflow's history, by [`Task::order`], ascending.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<u64>,
    /// The steps of a workflow whose late success a retry has accepted, by [`Task::order`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revived: Vec<u64>,
    /// The reason why the retry of a finished workflow has to be forced, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_refusal: Option<String>,
    /// The children of a workflow that the current round retries, by [`Task::order`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resumed: Vec<u64>,
    /// The round that the latest forced retry of a workflow has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced_round: Option<u32>,
    /// The latest restart of a workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<Restarted>,
    /// The time at which a workflow first started, in Unix milliseconds. Not set below level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_ms: Option<u64>,
    /// The description of the cleanups that had failed in a workflow or its descendants when it last finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_cleanups: Option<Box<str>>,
}

/// The point at which a workflow has begun its current history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarted {
    /// The number of restarts.
    pub count: u32,
    /// The position in the order of submission. Earlier steps no longer belong to the workflow.
    pub order: u64,
    /// The time, in Unix milliseconds.
    pub at_ms: u64,
    /// The version of the predecessor, or of the worker that made the restart if that is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

impl RunRecord {
    /// Returns the number of times that a workflow has restarted.
    pub fn restarts(&self) -> u32 {
        self.restarted.map_or(0, |restarted| restarted.count)
    }

    /// Returns the earliest round whose successful tasks of this step still count.
    pub fn valid_from(&self, step: usize) -> u32 {
        self.valid_from.get(step).copied().unwrap_or(0).max(self.start_round)
    }
}

impl Task {
    /// Returns the run and the step that the task belongs to.
    pub fn step_of(&self) -> Option<&StepOf> {
        self.spec.rules().step.as_deref()
    }

    /// Returns the position in the order of submission after which the steps of a run follow.
    pub fn history_order(&self) -> u64 {
        self.run.as_ref().and_then(|record| record.restarted).map_or(self.order, |restarted| restarted.order)
    }

    /// Returns true if the task is a workflow that is a step of another one.
    pub fn is_child_workflow(&self) -> bool {
        self.run.is_some() && self.is_in_workflow()
    }

    /// Returns true if the task undoes another step of its run.
    pub fn is_cleanup(&self) -> bool {
        self.step_of().is_some_and(|of| of.undoes.is_some())
    }

    /// Returns true if the task is a step, a cleanup or a decision of a workflow.
    pub fn is_in_workflow(&self) -> bool {
        self.step_of().is_some_and(|of| of.workflow.is_some())
    }

    /// Returns true if the task decides the next steps of a workflow.
    pub fn is_decision(&self) -> bool {
        proto::workflow::is_decision(&self.spec)
    }

    /// Returns true if the task is a decision that keeps failing, or that all workers keep declining. One lost attempt is usually
    /// not the fault of the code.
    pub fn suspends_workflow(&self) -> bool {
        (self.failed > 0 || self.wasted_attempts() > 1) && !self.state().is_final() && self.is_decision()
    }

    /// Returns true if a decision that has never failed may have become [suspending](Self::suspends_workflow) after a Unix time,
    /// through lost or declined attempts. The record may retain only its last attempt, so the number of later ones is an upper bound.
    pub fn may_have_stalled_after(&self, ms: u64) -> bool {
        let changed_ms = self.attempts.last().map_or(0, |last| last.ended_ms.unwrap_or(last.assigned_ms));
        let later = changed_ms.saturating_sub(ms).div_ceil(DECLINED_DELAY_MS_MIN);
        self.failed == 0
            && u64::from(self.lost) <= 1 + later
            && u64::from(self.attempt_count) <= u64::from(DECLINED_MAX) + later
    }

    /// Returns the number of a decision's unsuccessful attempts. Declined ones count once a rolling deployment cannot explain them.
    pub const fn wasted_attempts(&self) -> u32 {
        if self.attempt_count > DECLINED_MAX {
            self.attempt_count
        } else {
            self.failed.saturating_add(self.lost)
        }
    }

    /// Returns the position of the first outcome of a workflow's task or of a job's step on a worker, in the
    /// same sequence as [`order`](Self::order). Unlike a timestamp, it is unique and monotonic.
    pub const fn outcome_order(&self) -> u64 {
        self.outcome_order
    }

    /// Returns the reason why the retry of a finished workflow has to be forced, if there is one.
    pub fn retry_blocker(&self) -> Option<&str> {
        self.run.as_ref()?.retry_refusal.as_deref()
    }

    /// Returns the event that the task waits for, if it is a sleep or waits for a signal or a message.
    pub fn gate(&self) -> Option<&Gate> {
        self.step_of()?.gate.as_deref()
    }

    /// Returns the exit code with which the task has reached `state`. A gate has 1 after a rejection, and 2 after a timeout.
    pub fn exit_code(&self, state: TaskState) -> Option<i32> {
        match state {
            TaskState::Succeeded => Some(0),
            TaskState::Failed if self.gate().is_some_and(|gate| gate.received.is_some()) => Some(1),
            TaskState::TimedOut if self.gate().is_some() => Some(2),
            // A note gives another cause, and the code 0 is from a late report.
            TaskState::Failed | TaskState::Dead if self.note.is_none() => {
                self.attempts.last().and_then(|it| it.end.as_ref()?.exit_code()).filter(|code| *code != 0)
            }
            _ => None,
        }
    }

    /// Returns true if a drain does not apply to the task, because it completes work that has begun on its node: a cleanup, or a
    /// step of a run that proceeds node by node.
    pub fn ignores_drain(&self) -> bool {
        self.step_of().is_some_and(|of| of.node.is_some() && (of.undoes.is_some() || of.for_node.is_some()))
    }

    /// Returns true if an attempt that was assigned to a node starts there even if that is drained.
    pub fn starts_on_drained(&self, node: &NodeId) -> bool {
        self.ignores_drain() || self.step_of().is_some_and(|of| of.setup_node.as_ref() == Some(node))
    }

    /// Returns true if the task's command reboots its node.
    pub fn reboots(&self) -> bool {
        self.step_of().is_some_and(|of| of.reboot_timeout_ms.is_some())
    }

    /// Returns the first final state that the task has reached, or else its current state. A run acts on that outcome, even if a
    /// late report has since turned the task into a success.
    pub fn first_outcome(&self) -> TaskState {
        let steps = self.history.iter().flat_map(|history| &history.steps);
        steps.map(|step| step.state).find(|state| state.is_final()).unwrap_or(self.state())
    }

    /// Returns the time of the [first outcome](Self::first_outcome), in Unix milliseconds.
    pub fn first_outcome_ms(&self) -> Option<u64> {
        let mut steps = self.history.iter().flat_map(|history| &history.steps);
        steps.find(|step| step.state.is_final()).map(|step| step.at_ms).or(self.finished_ms)
    }

    /// Returns the time at which the run or the latest attempt started, in Unix milliseconds.
    pub fn started_ms(&self) -> Option<u64> {
        match &self.run {
            Some(run) => run.started_ms,
            None => self.attempts.last().map(|attempt| attempt.assigned_ms),
        }
    }
}
