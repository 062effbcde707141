//! Orders for all tasks that match a filter. They are carried out in slices, between which the owner loop does everything else.
//!
//! An order first collects the tasks that match, and then changes them one slice after the other. Both may take many turns. A task
//! that changes in between is looked at again when its turn comes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, ListFilter};
use proto::bulk::{BulkAction, BulkDone, BulkOrder, REFUSED_MAX, omit, reason, reject};
use proto::failures::{GroupAction, GroupScope};
use proto::level;
use proto::operate::Said;
use proto::permit::Permit;
use proto::task::TaskState;
use task_store::{Cursor, Database, Task};
use text::count;

use super::operations::stamp;
use super::requeue::Unmet;
use super::{Core, failure_groups};
use crate::effect::Now;

/// Number of tasks that one slice changes. This takes a few milliseconds, in which the leader does nothing else.
const SLICE: usize = 1_000;

/// An order that is being carried out.
#[derive(Debug)]
pub(crate) struct Bulk {
    order: BulkOrder,
    unmet: Unmet,
    /// The failure group to which the order is restricted.
    scope: Option<GroupScope>,
    permit: Option<Arc<Permit>>,
    states: BTreeSet<TaskState>,
    stage: Stage,
    /// Tasks that matched and have yet to be changed, by their position in the order of submission.
    found: BTreeMap<u64, TaskId>,
    /// Tasks that were retried so far.
    retried: BTreeSet<TaskId>,
    /// Position of the oldest task that was processed so far.
    oldest: u64,
    done: BulkDone,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Looks for tasks behind this one.
    Search(Option<Cursor>),
    Act,
}

impl Bulk {
    /// Checks an order and prepares it.
    ///
    /// # Errors
    /// The filter has a condition that no task can match.
    pub(crate) fn new(core: &Core, now: Now, order: BulkOrder, unmet: Unmet) -> Result<Self, ApiError> {
        let states = states(order.action, &order.filter)?;
        Ok(Self::start(core, now, order, unmet, states))
    }

    /// Like [`new`](Self::new), for the tasks of one failure group.
    pub(crate) fn for_group(
        core: &Core,
        now: Now,
        order: BulkOrder,
        scope: GroupScope,
    ) -> Result<Self, ApiError> {
        if let Some(said) = &scope.acknowledge {
            core.require(level::THIRD, level::NOTIFICATIONS_ARE)?;
            stamp(now, said.clone())?;
        }
        // The caller was authorized for the tasks that match the filter, so the order must not reach any others.
        let filter = &order.filter;
        if filter.states.is_empty() || filter.after.is_some() || filter.limit.is_some() {
            let message = "the filter for a failure group must list states, and omit limit and cursor";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        let states = filter.states.iter().copied().collect();
        Ok(Self { scope: Some(scope), ..Self::start(core, now, order, Unmet::Reject, states) })
    }

    fn start(core: &Core, now: Now, order: BulkOrder, unmet: Unmet, states: BTreeSet<TaskState>) -> Self {
        let as_of_ms = order.as_of_ms.unwrap_or_else(|| now.wall_ms.max(core.db.newest_ms()));
        let mut done = BulkDone { as_of_ms, ..BulkDone::default() };
        if order.action == BulkAction::Retry && states.iter().any(|state| core.db.has_discarded(*state)) {
            done.warnings.push(
                "retention has purged tasks that may have matched, and the leader has no archive".to_owned(),
            );
        }
        let (found, retried) = (BTreeMap::new(), BTreeSet::new());
        Self {
            order,
            unmet,
            scope: None,
            permit: None,
            states,
            stage: Stage::Search(None),
            found,
            retried,
            oldest: u64::MAX,
            done,
        }
    }

    /// Limits a retry to the tasks that `permit` covers. Other matching tasks are reported as rejected.
    pub(crate) fn restricted_to(self, permit: Option<Arc<Permit>>) -> Self {
        Self { permit, ..self }
    }

    /// Returns what was requested. A repeated request is recognized by it.
    pub(crate) const fn request(&self) -> (&BulkOrder, Unmet, Option<&GroupScope>) {
        (&self.order, self.unmet, self.scope.as_ref())
    }

    /// Returns true if the order has changed tasks, or is about to.
    pub(crate) const fn changes(&self) -> bool {
        self.order.expect.is_some()
    }

    /// Explains how far the order has come, for a caller who has to give it again.
    pub(crate) fn broken_off(&self) -> String {
        let (done, all) = (count(self.done.done), count(self.done.matched));
        match self.stage {
            Stage::Search(_) => "nothing was changed".to_owned(),
            Stage::Act => {
                format!("{done} of {all} tasks may have been changed; it is safe to repeat the request")
            }
        }
    }

    fn matches(&self, db: &Database, task: &Task) -> bool {
        let as_of = match self.order.action {
            BulkAction::Cancel => Some(task.submitted_ms),
            BulkAction::Retry => task.finished_ms,
        };
        let is_selected = match &self.scope {
            Some(scope) => failure_groups::matches(
                db,
                task,
                scope,
                GroupAction::of(&self.order, scope),
                self.done.as_of_ms,
            ),
            None => as_of.is_some_and(|ms| ms <= self.done.as_of_ms),
        };
        is_selected
            && self.order.owner.as_deref().is_none_or(|owner| task.spec.owner.as_deref() == Some(owner))
    }
}

impl Core {
    /// Carries out the next slice of an order. Returns the answer once everything is done.
    pub(crate) fn advance(&mut self, now: Now, bulk: &mut Bulk) -> Option<Result<BulkDone, ApiError>> {
        match bulk.stage {
            Stage::Search(after) => self.search(bulk, after),
            Stage::Act => {
                for _ in 0..SLICE {
                    // A task is accepted after those that it depends on. Newest first, none starts because another is cancelled;
                    // oldest first, those that are retried wait for each other.
                    let next = match bulk.order.action {
                        BulkAction::Cancel => bulk.found.pop_last(),
                        BulkAction::Retry => bulk.found.pop_first(),
                    };
                    let Some((order, id)) = next else { return Some(Ok(self.conclude(bulk))) };
                    bulk.oldest = bulk.oldest.min(order);
                    self.apply(now, bulk, id);
                }
                None
            }
        }
    }

    fn conclude(&self, bulk: &mut Bulk) -> BulkDone {
        if !bulk.retried.is_empty() {
            let tasks = self.with_cancelled_dependents(&bulk.retried, bulk.oldest);
            bulk.done.with_cancelled_dependents = tasks.into_iter().take(REFUSED_MAX).collect();
        }
        std::mem::take(&mut bulk.done)
    }

    fn search(&self, bulk: &mut Bulk, after: Option<Cursor>) -> Option<Result<BulkDone, ApiError>> {
        let keeps = bulk.order.expect.is_some();
        let (mut found, mut matched) = (std::mem::take(&mut bulk.found), bulk.done.matched);
        let mut steps = 0;
        let next = self.db.search(&bulk.order.filter, &bulk.states, after, |task| {
            if !bulk.matches(&self.db, task) {
                return;
            }
            // A step is retried through its run.
            if task.step_of().is_some() && task.state.is_final() {
                steps += 1;
            } else {
                matched += 1;
                if keeps {
                    found.insert(task.order(), task.id());
                }
            }
        });
        (bulk.found, bulk.done.matched) = (found, matched);
        omit(&mut bulk.done, reason::STEP, steps);
        if next.is_some() {
            bulk.stage = Stage::Search(next);
            return None;
        }
        let Some(expect) = bulk.order.expect else { return Some(Ok(bulk.done.clone())) };
        if matched > expect {
            let (matched, expect) = (count(matched), count(expect));
            return Some(Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!("{matched} tasks match, but at most {expect} were expected; nothing was changed"),
            )));
        }
        bulk.stage = Stage::Act;
        None
    }

    fn apply(&mut self, now: Now, bulk: &mut Bulk, id: TaskId) {
        if bulk.scope.is_some() && !self.db.get(id).is_some_and(|task| bulk.matches(&self.db, task)) {
            return; // The task has changed since the search.
        }
        // A run is cancelled before its steps. Otherwise it would take their cancellation for a failure.
        let run = self.db.get(id).and_then(|task| self.db.run_of(task));
        if let Some(run) = run.filter(|run| bulk.found.contains_key(&run.order())) {
            self.stop_run(now, run.id(), false);
        }
        let permit = bulk.permit.as_deref().zip(self.db.get(id));
        let authorized =
            permit.map_or(Ok(()), |(permit, task)| task_spec::authorize::retry(permit, &task.spec));
        let result = match bulk.order.action {
            BulkAction::Retry if authorized.is_err() => authorized,
            _ if let Some(GroupScope { acknowledge: Some(said), .. }) = &bulk.scope => {
                let said = Said { at_ms: now.wall_ms, ..said.clone() };
                self.db.change(id, |task| task.acknowledged = Some(Box::new(said)));
                Ok(())
            }
            BulkAction::Retry
                if bulk.scope.is_some() && self.db.state_of(id) == Some(TaskState::Retrying) =>
            {
                self.end_backoff(now, id);
                Ok(())
            }
            // Once more would declare that nothing of it runs.
            BulkAction::Cancel if self.db.get(id).is_some_and(|it| it.state == TaskState::Cancelling) => {
                Ok(())
            }
            BulkAction::Cancel => self.cancel_task(now, id),
            BulkAction::Retry => self.retry_task(now, id, bulk.unmet).map(|()| _ = bulk.retried.insert(id)),
        };
        match result {
            Ok(()) => bulk.done.done += 1,
            Err(error) => reject(&mut bulk.done, id, error),
        }
    }
}

/// Returns the states in which the action finds its tasks.
fn states(action: BulkAction, filter: &ListFilter) -> Result<BTreeSet<TaskState>, ApiError> {
    let invalid = |message| Err(ApiError::new(ApiErrorKind::Invalid, message));
    if filter.after.is_some() || filter.limit.is_some() {
        return invalid(format!("{action} by filter applies to all matching tasks; omit limit and cursor"));
    }
    let (fits, those): (fn(TaskState) -> bool, _) = match action {
        BulkAction::Cancel => {
            (|state| !state.is_final() && state != TaskState::Cancelling, "unfinished tasks")
        }
        BulkAction::Retry => {
            (|state| state.is_final() && state != TaskState::Succeeded, "tasks that finished unsuccessfully")
        }
    };
    let asked: BTreeSet<_> = filter.state.iter().chain(&filter.states).copied().collect();
    if let Some(never) = asked.iter().find(|state| !fits(**state)) {
        return invalid(match never {
            TaskState::Cancelling => "tasks in state cancelling are already being cancelled".to_owned(),
            _ => format!("{action} applies only to {those}; remove state {never} from the filter"),
        });
    }
    if action == BulkAction::Cancel && (filter.ended_since_ms.is_some() || filter.ended_until_ms.is_some()) {
        return invalid(format!("{action} applies only to {those}; remove the end time from the filter"));
    }
    Ok(if asked.is_empty() {
        TaskState::ALL.into_iter().filter(|state| fits(*state)).collect()
    } else {
        asked
    })
}
