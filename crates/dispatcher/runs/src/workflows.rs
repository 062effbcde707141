//! Workflows: runs whose next steps a worker decides. ADR 28 has the rationale.
//!
//! ```text
//!  start ─▶ decision ─┬─ steps, wait ─▶ awaited steps finished ─▶ next decision
//!                     └─ outcome ─▶ cancel the open steps ─▶ cleanups ─▶ final state
//!                        cancellation, timeout, limit ─┘
//! ```
//!
//! The next action is a function of the stored tasks and entries ([`History`](history::History), [`plan`](plan::plan)), so a new
//! leader needs no other recovery. The in-memory state only selects the events that can change that action.
//!
//! **Invariant:** a workflow can act on a task's outcome in the turn of that outcome, unlike other runs. It then has the outcome
//! written before the consequences.
//!
//! **Invariant:** the outcomes of steps, and their order, never change within a round.

mod advance;
mod ending;
mod growth;
mod history;
mod plan;
mod review;
mod signals;
mod tasks;
mod throttle;
mod views;

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use task_engine::{Engine, RunClaim};
use task_store::{Account, Database, Returned, Task};

use self::growth::Growth;
use self::throttle::{Lane, Stage, Throttle};
use crate::Position;

pub(crate) use self::ending::next_round;
pub use self::history::{ExceededLimit, replay};
pub use self::review::review_decisions;
pub(crate) use self::signals::{is_replaced, signal_without_gate};
pub(crate) use self::tasks::account_of_steps;
pub use self::views::workflow_problems;
pub(crate) use self::views::{why, workflow_view};

/// The workflows that have started and not finished.
#[derive(Debug, Default)]
pub(crate) struct Workflows {
    active: BTreeMap<TaskId, Box<Workflow>>,
    throttle: Throttle,
    growth: Growth,
    /// The kinds for which the log has reported that a workflow approaches a limit.
    warned: BTreeSet<String>,
}

#[derive(Debug)]
struct Workflow {
    claim: RunClaim,
    order: u64,
    /// The account of the workflow's steps and decisions.
    account: Account,
    /// The size of the registrations that [`Growth`] has charged to the account, in bytes.
    registered_bytes: u64,
    awaited: Awaited,
    /// The number of tasks that can finish until the progress and the size of the history are evaluated again.
    slack: usize,
    /// The lane in which the workflow waits before it creates a task.
    parked: Option<(Lane, Stage)>,
}

/// The unfinished tasks that a workflow waits for.
#[derive(Debug, Default)]
struct Awaited {
    tasks: Vec<TaskId>,
    needs_all: bool,
}

impl Workflows {
    pub(crate) fn activate(&mut self, (order, id): Position, account: Account, claim: RunClaim) {
        let awaited = Awaited::default();
        let workflow =
            Workflow { claim, order, account, registered_bytes: 0, awaited, slack: 0, parked: None };
        self.growth.join(account);
        self.active.insert(id, Box::new(workflow));
    }

    pub(crate) fn is_active(&self, id: TaskId) -> bool {
        self.active.contains_key(&id)
    }

    /// Returns the task if it belongs to a workflow.
    pub(crate) fn child<'a>(&self, db: &'a Database, id: TaskId) -> Option<&'a Task> {
        (!self.active.is_empty()).then(|| db.get(id).filter(|task| task.is_in_workflow())).flatten()
    }

    /// Records that a task has finished. Returns its workflow if that has to be advanced.
    pub(crate) fn finished(&mut self, db: &Database, id: TaskId) -> Option<Position> {
        let task = self.child(db, id)?;
        let run = task.step_of()?.run;
        let Workflow { awaited, slack, order, .. } = &mut **self.active.get_mut(&run)?;
        let count = awaited.tasks.len();
        awaited.tasks.retain(|it| *it != id);
        let is_satisfied = awaited.tasks.len() < count && (!awaited.needs_all || awaited.tasks.is_empty());
        let may_end = matches!(task.returned.as_deref(), Some(Returned::Entry | Returned::Discarded));
        *slack = slack.saturating_sub(1);
        (is_satisfied || may_end || *slack == 0).then_some((*order, run))
    }

    /// Returns the workflow of a task that waits for a retry, if that changes the workflow's progress.
    pub(crate) fn backed_off(&self, db: &Database, id: TaskId) -> Option<Position> {
        let task = self.child(db, id).filter(|task| task.suspends_workflow())?;
        let run = db.run_of(task).filter(|run| !views::shows_suspension(run))?;
        Some((run.order(), run.id()))
    }
}

/// Returns true if the task is a workflow whose start depends on no change of another task.
pub(crate) fn is_new(engine: &Engine, task: &Task) -> bool {
    let rules = task.spec.rules();
    rules.workflow
        && rules.after.is_empty()
        && task.state() == proto::task::TaskState::Queued
        && task.run.as_ref().is_some_and(|record| record.round == 0)
        && engine.run_keys(task).is_empty()
}
