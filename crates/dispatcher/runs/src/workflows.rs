//! Workflows: runs whose next steps a worker decides. ADR 28 has the rationale.
//!
//! ```text
//!  start ─▶ decision ─┬─ steps, wait ─▶ awaited steps finished ─▶ next decision
//!                     └─ outcome or restart ─▶ cancel the open steps ─▶ cleanups ─▶ final state, or start
//!                        cancellation, timeout, limit ─┘
//! ```
//!
//! The next action is a function of the stored tasks and entries ([`History`](history::History), [`plan`](plan::plan)), so a new
//! leader needs no other recovery. The in-memory state only selects the events that can change that action.
//!
//! **Invariant:** a workflow can act on a task's outcome in the turn of that outcome, unlike other runs. It then has the outcome
//! written before the consequences.
//!
//! **Invariant:** the outcomes of steps, and their order, never change within a round, except for a timeout that a
//! message has [overtaken](messages::overtaken).

mod advance;
mod cache;
mod ending;
mod events;
mod history;
mod lanes;
mod ledger;
mod messages;
mod plan;
mod published;
mod races;
mod replay;
mod restart;
mod retry;
mod review;
mod rewind;
mod send_or_start;
mod signals;
mod status;
mod tasks;
mod uploads;
mod views;

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use task_engine::{Engine, RunClaim, Shortage};
use task_store::{Account, Database, Returned, Task};

use self::cache::Cache;
use self::lanes::{Lane, Lanes, Stage};
use self::uploads::Reservations;
use crate::Position;

pub(crate) use self::events::recover as recover_events;
pub use self::history::ExceededLimit;
pub use self::replay::next_replay;
pub(crate) use self::retry::next_round;
pub(crate) use self::signals::{is_replaced, read_before_restart, signal_without_gate};
pub use self::status::workflow_status;
pub(crate) use self::tasks::account_of_steps;
pub use self::views::workflow_problems;
pub(crate) use self::views::{why, workflow_summary, workflow_view};

/// The workflows that have started and not finished.
#[derive(Debug, Default)]
pub(crate) struct Workflows {
    active: BTreeMap<TaskId, Box<Workflow>>,
    lanes: Lanes,
    cache: Cache,
    reservations: Reservations,
    /// The kinds for which the log has reported that a workflow approaches a limit.
    warned: BTreeSet<String>,
}

#[derive(Debug)]
struct Workflow {
    claim: RunClaim,
    order: u64,
    /// The account of the workflow's steps and decisions.
    account: Account,
    awaited: Awaited,
    /// The number of tasks that can finish until the progress and the size of the history are evaluated again.
    slack: usize,
    /// The reason why the workflow waits in a lane, and its stage there.
    parked: Option<(Obstacle, Stage)>,
}

/// The reason why a workflow cannot create its next task.
#[derive(Debug)]
enum Obstacle {
    Space(Shortage),
    /// See [`Lane::Quota`].
    Quota(String, bool),
}

impl Obstacle {
    fn lane(&self, account: Account) -> Lane {
        match self {
            Self::Space(_) => Lane::Space(account),
            Self::Quota(kind, is_oversized) => Lane::Quota(kind.clone(), *is_oversized),
        }
    }
}

/// The unfinished tasks that a workflow waits for.
#[derive(Debug, Default)]
struct Awaited {
    tasks: Vec<TaskId>,
    needs_all: bool,
}

impl Workflows {
    pub(crate) fn started(&self) -> usize {
        self.active.len()
    }

    pub(crate) fn activate(&mut self, (order, id): Position, account: Account, claim: RunClaim) {
        let workflow =
            Workflow { claim, order, account, awaited: Awaited::default(), slack: 0, parked: None };
        self.active.insert(id, Box::new(workflow));
    }

    pub(crate) fn is_active(&self, id: TaskId) -> bool {
        self.active.contains_key(&id)
    }

    /// Returns the task if it belongs to a workflow.
    pub(crate) fn child<'a>(&self, db: &'a Database, id: TaskId) -> Option<&'a Task> {
        (!self.active.is_empty()).then(|| db.get(id).filter(|task| task.is_in_workflow())).flatten()
    }

    /// Returns the first of the workflows that wait for each account's space or each quota.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = Position> {
        self.lanes.heads().map(|(_, position)| position)
    }

    /// Records that a task has finished, and adds the workflows that have to be advanced to `due`.
    pub(crate) fn finished(&mut self, db: &Database, id: TaskId, due: &mut BTreeSet<Position>) {
        if let Some(task) = self.child(db, id) {
            due.extend(self.lanes.behind(task));
            due.extend(self.step_finished(task));
        }
    }

    /// Returns the workflow of a finished task if that has to be advanced.
    fn step_finished(&mut self, task: &Task) -> Option<Position> {
        let (id, run) = (task.id(), task.step_of()?.run);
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

/// Returns the number of a workflow's registered cleanups that have no task yet.
pub(crate) fn pending_cleanups(engine: &Engine, run: &Task) -> usize {
    let Some(history) = history::History::load(engine, run) else { return 0 };
    history.registered_cleanups().filter(|it| !history.cleanups.contains_key(it.name.as_str())).count()
}
