//! Requests for all tasks that match a filter. They are executed in slices, between which the owner loop handles other work.
//!
//! A request first collects the matching tasks, and then changes them slice by slice. Both stages may take many turns. A task
//! that changes in between is checked again when it is processed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, ListFilter};
use proto::bulk::{BulkAction, BulkDone, BulkOrder, REFUSED_MAX, applies_to, omit, reason, reject};
use proto::failures::{GroupAction, GroupScope};
use proto::level::Feature;
use proto::operate::Annotation;
use proto::permit::Permit;
use proto::task::TaskState;
use proto::workflow::WorkflowState;
use task_engine::{Now, Unmet, deferral, restorable_dependency, stamp, with_cancelled_dependents};
use task_spec::search::Matcher;
use task_store::{Cursor, Database, Task};
use text::count;

use super::Core;
use super::cancellation::Selection;
use super::outdated::Samples;

/// Maximum number of tasks that one slice changes.
const SLICE: usize = 1_000;

/// Number of runs whose steps a retry examines in advance. Each has to be loaded.
const CHECKED_RUNS_MAX: usize = 20;

/// A bulk request in progress.
#[derive(Debug)]
pub(crate) struct Bulk {
    order: BulkOrder,
    unmet: Unmet,
    /// The failure group to which the request is restricted.
    scope: Option<GroupScope>,
    permit: Option<Arc<Permit>>,
    /// The tasks that a search has found and that have yet to be checked, if the request is restricted to them.
    selected: Option<Vec<TaskId>>,
    matcher: Option<Box<Matcher>>,
    states: BTreeSet<TaskState>,
    stage: Stage,
    /// Tasks that matched and have yet to be changed, by their position in the order of submission.
    found: BTreeMap<u64, TaskId>,
    /// Tasks that were retried so far.
    retried: BTreeSet<TaskId>,
    /// Tasks that were left out because they depend, directly or not, on a task that may yet return from the archive.
    deferred: BTreeSet<TaskId>,
    /// The lowest position that a dependent of a processed task can have.
    dependents_from: u64,
    /// Number of tasks that began to match after the count on which a cancellation is based.
    joined: u64,
    /// The first matching runs of jobs in a retry.
    runs: Vec<TaskId>,
    /// The runs whose definitions a retry compares with the current ones.
    samples: Samples,
    /// The counted tasks whose cancellation can affect others.
    selection: Selection,
    done: BulkDone,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Searches for matching tasks after this cursor.
    Search(Option<Cursor>),
    Act,
}

impl Bulk {
    /// Checks a request and prepares it.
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
        if let Some(annotation) = &scope.acknowledge {
            core.engine.require(Feature::Notifications)?;
            stamp(now, annotation.clone())?;
        }
        // The caller was authorized for the tasks that match the filter, so the request must not reach any others.
        let filter = &order.filter;
        if filter.states.is_empty() || filter.after.is_some() || filter.limit.is_some() {
            let message = "the filter for a failure group must list states, and omit limit and cursor";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        let states = filter.states.iter().copied().collect();
        Ok(Self { scope: Some(scope), ..Self::start(core, now, order, Unmet::Reject, states) })
    }

    fn start(core: &Core, now: Now, order: BulkOrder, unmet: Unmet, states: BTreeSet<TaskState>) -> Self {
        let as_of_ms = order.as_of_ms.unwrap_or_else(|| core.count_ms(now));
        let mut done = BulkDone { as_of_ms, ..BulkDone::default() };
        if order.action == BulkAction::Retry && states.iter().any(|state| core.db().has_discarded(*state)) {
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
            selected: None,
            matcher: None,
            states,
            stage: Stage::Search(None),
            found,
            retried,
            deferred: BTreeSet::new(),
            dependents_from: u64::MAX,
            joined: 0,
            runs: Vec::new(),
            samples: Samples::default(),
            selection: Selection::default(),
            done,
        }
    }

    /// Limits a retry to the tasks that `permit` covers. Other matching tasks are reported as rejected.
    pub(crate) fn restricted_to(self, permit: Option<Arc<Permit>>) -> Self {
        Self { permit, ..self }
    }

    /// Limits the request to the `selected` tasks, if that is set. A search with `matcher` has found them.
    pub(crate) fn among(self, selected: Option<Vec<TaskId>>, matcher: Option<Box<Matcher>>) -> Self {
        Self { selected, matcher, ..self }
    }

    /// Returns true if the request has changed tasks, or is about to.
    pub(crate) const fn changes(&self) -> bool {
        self.order.expect.is_some()
    }

    /// Describes the progress of an aborted request, for a caller that has to repeat it.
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
            Some(scope) => {
                is_in_group(db, task, scope, GroupAction::of(&self.order, scope), self.done.as_of_ms)
            }
            None => as_of.is_some_and(|ms| ms <= self.done.as_of_ms) && !self.matches_since_count(db, task),
        };
        is_selected && self.matches_owner(task)
    }

    /// Returns true if a task existed at the count on which a cancellation is based, but began to match later.
    fn matches_since_count(&self, db: &Database, task: &Task) -> bool {
        let applies = self.order.action == BulkAction::Cancel && self.scope.is_none();
        self.order.as_of_ms.filter(|ms| applies && task.submitted_ms <= *ms).is_some_and(|ms| {
            let mut earlier = task.attempts.iter().filter(|it| it.assigned_ms <= ms);
            !self.states.contains(&task.state_at(ms))
                || self.matcher.as_deref().is_some_and(|it| may_have_joined(db, task, it, ms))
                || self.order.filter.node.as_ref().is_some_and(|node| !earlier.any(|it| it.node == *node))
        })
    }

    fn matches_owner(&self, task: &Task) -> bool {
        self.order.owner.as_deref().is_none_or(|owner| task.spec.owner.as_deref() == Some(owner))
    }

    /// Returns the digest of the failure group that the request cancels on the basis of an earlier count.
    fn cancelled_group(&self) -> Option<u64> {
        let scope = self.scope.as_ref().filter(|_| self.order.as_of_ms.is_some())?;
        (GroupAction::of(&self.order, scope) == GroupAction::Cancel).then_some(scope.id.digest)
    }
}

impl Core {
    /// Returns the time of a count that begins now, in Unix milliseconds. No existing task is newer.
    pub(crate) fn count_ms(&self, now: Now) -> u64 {
        now.wall_ms.max(self.db().newest_ms())
    }

    /// Executes the next slice of a request. Returns the response once the request is complete.
    pub(crate) fn advance(&mut self, now: Now, bulk: &mut Bulk) -> Option<Result<BulkDone, ApiError>> {
        match bulk.stage {
            Stage::Search(after) => self.search(bulk, after),
            Stage::Act => {
                let mut slice = self.engine.settings().time_slices.start(SLICE);
                while !slice.is_over() {
                    // A task is accepted after its dependencies. Cancelling newest first starts no task because another is
                    // cancelled; retrying oldest first makes the retried tasks wait for each other.
                    let next = match bulk.order.action {
                        BulkAction::Cancel => bulk.found.pop_last(),
                        BulkAction::Retry => self.next_to_retry(&mut bulk.found),
                    };
                    let Some((_, id)) = next else { return Some(Ok(self.conclude(bulk))) };
                    let from = self.db().get(id).map_or(u64::MAX, Task::dependents_from);
                    bulk.dependents_from = bulk.dependents_from.min(from);
                    self.apply(now, bulk, id);
                    self.runs.observe(&mut self.engine.control());
                    slice.spend(1);
                }
                None
            }
        }
    }

    /// Removes the oldest task from `found`, or a dependency of it that has a later position because it was restored.
    fn next_to_retry(&self, found: &mut BTreeMap<u64, TaskId>) -> Option<(u64, TaskId)> {
        let dependency = |order: &u64| {
            let after = &self.db().get(*found.get(order)?)?.spec.rules().after;
            after
                .iter()
                .filter_map(|it| self.db().get(it.task))
                .map(Task::order)
                .find(|it| found.contains_key(it))
        };
        // Reused IDs can form a cycle.
        let order = std::iter::successors(found.keys().next().copied(), dependency).take(SLICE).last()?;
        found.remove_entry(&order)
    }

    fn conclude(&self, bulk: &mut Bulk) -> BulkDone {
        if !bulk.retried.is_empty() {
            let tasks = with_cancelled_dependents(self.engine.db(), &bulk.retried, bulk.dependents_from);
            bulk.done.with_cancelled_dependents = tasks.into_iter().take(REFUSED_MAX).collect();
        }
        std::mem::take(&mut bulk.done)
    }

    fn search(&self, bulk: &mut Bulk, after: Option<Cursor>) -> Option<Result<BulkDone, ApiError>> {
        let keeps = bulk.order.expect.is_some();
        let (mut found, mut matched) = (std::mem::take(&mut bulk.found), bulk.done.matched);
        let (mut steps, mut joined, mut runs) = (0, bulk.joined, std::mem::take(&mut bulk.runs));
        let cancelled_group = bulk.cancelled_group();
        let acknowledges = bulk.scope.as_ref().is_some_and(|scope| scope.acknowledge.is_some());
        let predicts = !keeps && bulk.order.action == BulkAction::Cancel && !acknowledges;
        let mut selection = std::mem::take(&mut bulk.selection);
        // A search of the history would skip the unfinished tasks of a failure group.
        let filter = ListFilter { history: false, ..bulk.order.filter.clone() };
        let selected = bulk.selected.as_mut().map(|ids| ids.split_off(ids.len().saturating_sub(SLICE)));
        let retries = bulk.order.action == BulkAction::Retry
            && bulk.scope.as_ref().is_none_or(|scope| scope.acknowledge.is_none());
        let mut samples = std::mem::take(&mut bulk.samples);
        let visit = |task: &Task| {
            if !bulk.matches(self.db(), task) {
                let is_member =
                    cancelled_group.is_some_and(|group| self.db().failure_group(task) == Some(group));
                joined += u64::from(
                    (is_member || bulk.matches_since_count(self.db(), task)) && bulk.matches_owner(task),
                );
                return;
            }
            // A step is retried through its run.
            if task.step_of().is_some() && task.state().is_final() {
                steps += 1;
            } else {
                matched += 1;
                if bulk.order.action == BulkAction::Retry && runs.len() <= CHECKED_RUNS_MAX {
                    runs.extend(task.spec.rules().job.as_ref().map(|_| task.id()));
                }
                if retries {
                    samples.add(task);
                }
                if keeps {
                    found.insert(task.order(), task.id());
                } else if predicts {
                    self.select(&mut selection, task);
                }
            }
        };
        let next = match selected {
            Some(ids) => {
                self.db().search_among(&filter, &bulk.states, &ids, visit);
                None
            }
            None => self.db().search(&filter, &bulk.states, after, visit),
        };
        (bulk.found, bulk.done.matched, bulk.joined) = (found, matched, joined);
        (bulk.selection, bulk.runs) = (selection, runs);
        bulk.samples = samples;
        omit(&mut bulk.done, reason::STEP, steps);
        if next.is_some() || bulk.selected.as_ref().is_some_and(|ids| !ids.is_empty()) {
            bulk.stage = Stage::Search(next);
            return None;
        }
        bulk.done.warnings.extend(self.rollback_warning(&bulk.runs));
        bulk.done.warnings.extend(self.outdated_warnings(&bulk.samples));
        let Some(expect) = bulk.order.expect else {
            return Some(Ok(BulkDone {
                effects: self.cancellation_effects(&bulk.selection),
                ..bulk.done.clone()
            }));
        };
        if matched > expect {
            let (matched, expect) = (count(matched), count(expect));
            return Some(Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!("{matched} tasks match, but at most {expect} were expected; nothing was changed"),
            )));
        }
        if cancelled_group.is_some() {
            omit(&mut bulk.done, reason::CHANGED, expect - matched);
        }
        if joined > 0 {
            let what = if bulk.scope.is_some() { "joined the group" } else { "may have begun to match" };
            bulk.done.warnings.push(format!(
                "tasks that {what} after the count were not cancelled ({}); repeat the cancellation",
                count(joined)
            ));
        }
        bulk.stage = Stage::Act;
        None
    }

    /// Returns a warning if the retry of these runs may keep steps that precede a rollback.
    fn rollback_warning(&self, ids: &[TaskId]) -> Option<String> {
        let outdated = ids.iter().take(CHECKED_RUNS_MAX).find_map(|id| {
            let steps = runs::kept_before_rollback(&self.engine, self.db().get(*id)?).join(", ");
            (!steps.is_empty()).then(|| {
                format!(
                    "a rollback can restore outdated data, because run {id} does not repeat {steps}; retry such \
                     runs individually"
                )
            })
        });
        let unchecked =
            || format!("only {CHECKED_RUNS_MAX} runs were checked for kept steps that precede a rollback");
        outdated.or_else(|| (ids.len() > CHECKED_RUNS_MAX).then(unchecked))
    }

    fn apply(&mut self, now: Now, bulk: &mut Bulk, id: TaskId) {
        if bulk.scope.is_some() && !self.db().get(id).is_some_and(|task| bulk.matches(self.db(), task)) {
            return omit(&mut bulk.done, reason::CHANGED, 1);
        }
        // A request for waiting tasks must not terminate one that has started since the search.
        let spares_running =
            bulk.order.action == BulkAction::Cancel && !bulk.states.contains(&TaskState::Running);
        if spares_running && self.db().state_of(id) == Some(TaskState::Running) {
            return omit(&mut bulk.done, reason::CHANGED, 1);
        }
        if let Some(task) = self.db().get(id).filter(|_| bulk.order.filter.history)
            && bulk.order.action == BulkAction::Retry
            && task.state().is_final()
        {
            let deferred =
                task.spec.rules().after.iter().map(|it| it.task).find(|it| bulk.deferred.contains(it));
            if let Some(dependency) = deferred.or_else(|| restorable_dependency(self.engine.db(), task)) {
                bulk.deferred.insert(id);
                return reject(&mut bulk.done, id, deferral(dependency));
            }
        }
        // A run is cancelled before its steps. Otherwise it would treat their cancellation as a failure.
        let run = self.db().get(id).and_then(|task| self.db().run_of(task));
        if let Some(run) = run.filter(|run| bulk.found.contains_key(&run.order())) {
            self.engine.stop_run(now, run.id(), false);
        }
        // The right to end the backoff of a step is that to submit its run.
        let outermost = std::iter::successors(self.db().get(id), |task| self.db().run_of(task)).last();
        let permit = bulk.permit.as_deref().zip(outermost);
        let authorized =
            permit.map_or(Ok(()), |(permit, task)| task_spec::authorize::retry(permit, &task.spec));
        let result = match bulk.order.action {
            BulkAction::Retry if authorized.is_err() => authorized,
            _ if let Some(GroupScope { acknowledge: Some(annotation), .. }) = &bulk.scope => {
                let annotation = Annotation { at_ms: now.wall_ms, ..annotation.clone() };
                self.engine.set_acknowledged(id, annotation);
                Ok(())
            }
            BulkAction::Retry
                if bulk.scope.is_some() && self.db().state_of(id) == Some(TaskState::Retrying) =>
            {
                self.engine.end_delay(now, id);
                Ok(())
            }
            // A second cancellation would declare that the task's processes have exited.
            BulkAction::Cancel if self.db().get(id).is_some_and(|it| it.state() == TaskState::Cancelling) => {
                Ok(())
            }
            BulkAction::Cancel if self.db().get(id).is_some_and(Task::is_cleanup) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!("task {id} is a cleanup, which can be cancelled only by its ID"),
            )),
            BulkAction::Cancel => self.engine.cancel_task(now, id),
            BulkAction::Retry => {
                self.engine.retry_task(now, id, bulk.unmet).map(|()| _ = bulk.retried.insert(id))
            }
        };
        match result {
            Ok(()) => bulk.done.done += 1,
            Err(error) => reject(&mut bulk.done, id, error),
        }
    }
}

/// Returns the states of the tasks to which the action applies.
pub(crate) fn states(action: BulkAction, filter: &ListFilter) -> Result<BTreeSet<TaskState>, ApiError> {
    let invalid = |message| Err(ApiError::new(ApiErrorKind::Invalid, message));
    if filter.after.is_some() || filter.limit.is_some() {
        return invalid(format!("{action} by filter applies to all matching tasks; omit limit and cursor"));
    }
    let fits = |state| applies_to(action, state);
    let those = match action {
        BulkAction::Cancel => "unfinished tasks",
        BulkAction::Retry => "tasks that finished unsuccessfully",
    };
    let requested: BTreeSet<_> = filter.state.iter().chain(&filter.states).copied().collect();
    if let Some(never) = requested.iter().find(|state| !fits(**state)) {
        return invalid(match never {
            TaskState::Cancelling => "tasks in state cancelling are already being cancelled".to_owned(),
            _ => format!("{action} applies only to {those}; remove state {never} from the filter"),
        });
    }
    if action == BulkAction::Cancel && (filter.ended_since_ms.is_some() || filter.ended_until_ms.is_some()) {
        return invalid(format!("{action} applies only to {those}; remove the end time from the filter"));
    }
    Ok(if requested.is_empty() {
        TaskState::ALL.into_iter().filter(|state| fits(*state)).collect()
    } else {
        requested
    })
}

/// Returns true if a task may have begun to match the error, failure group, workflow state or version of a search after `as_of_ms`.
fn may_have_joined(db: &Database, task: &Task, matcher: &Matcher, as_of_ms: u64) -> bool {
    let conditions = matcher.conditions();
    let is_later = |ms: Option<u64>| ms.is_some_and(|ms| ms > as_of_ms);
    let changes_state = |step: &Task| match conditions.workflow_state {
        Some(WorkflowState::Running) => step.gate().is_some() && is_later(step.finished_ms),
        Some(WorkflowState::Suspended) => {
            step.suspends_workflow()
                && (is_later(db.failing_since_ms(step)) || step.may_have_stalled_after(as_of_ms))
        }
        _ => is_later(step.finished_ms.or(Some(step.submitted_ms))),
    };
    // The first decision of a history records the version, and precedes all steps.
    let proves_version = |step: &Task| {
        let decided_ms = if step.is_decision() { step.finished_ms } else { Some(step.submitted_ms) };
        decided_ms.is_some_and(|ms| ms <= as_of_ms)
    };
    (conditions.failure_group.is_some() || conditions.error.is_some()) && is_later(db.failing_since_ms(task))
        || !matcher.matches_error(&task.spec, |with_output| task.error_texts_at(as_of_ms, with_output))
        || conditions.workflow_version.is_some() && !db.steps_of(task).any(proves_version)
        || conditions.workflow_state.is_some() && db.steps_of(task).any(changes_state)
}

/// Returns true if an action that was counted at `as_of_ms` applies to the task.
///
/// Tasks keep failing while an operator confirms the count. Those that joined the group since then do not match, and a repeated
/// request does not retry a task that has failed again.
pub(super) fn is_in_group(
    db: &Database,
    task: &Task,
    scope: &GroupScope,
    action: GroupAction,
    as_of_ms: u64,
) -> bool {
    let failed_ms = match action {
        GroupAction::Cancel => db.failing_since_ms(task),
        GroupAction::Retry | GroupAction::Acknowledge => {
            task.finished_ms.or_else(|| task.attempts.last()?.ended_ms)
        }
    };
    action.applies_to(task.state())
        && failed_ms.unwrap_or(task.submitted_ms) < as_of_ms
        && db.failure_group(task) == Some(scope.id.digest)
}
