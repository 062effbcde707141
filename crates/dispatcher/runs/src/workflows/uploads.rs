//! Decides which outcomes a worker has to upload, so that histories and inputs stay within their limits.
//!
//! The stored sizes lag behind the accepted outcomes: a request can have many, and a workflow's result is
//! stored only after its cleanups. Each accepted outcome therefore *reserves* its bytes until they are
//! counted.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::value::REFERENCE_BYTES_MAX;
use proto::worker::{INPUTS_BYTES_MAX, RESULT_BYTES_MAX, WorkerEnd, WorkerOutcome};
use proto::workflow::{Continuation, Decision, HISTORY_BYTES_MAX};
use task_engine::{Engine, WorkerSync};
use task_store::{Database, Task};

use super::cache::Cache;
use super::ledger::ITEM_BYTES;
use crate::Runs;

/// A size that an outcome increases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// The history of this workflow.
    History(TaskId),
    /// The inputs of this task.
    Inputs(TaskId),
}

/// The bytes that an outcome adds to a target.
#[derive(Clone, Copy, Debug)]
struct Growth {
    target: Target,
    bytes: usize,
    /// True if an upload would shorten the text.
    can_upload: bool,
    /// The stored size of the target, if it is known without a ledger.
    stored_bytes: Option<usize>,
}

/// The bytes of the accepted outcomes that the stored sizes do not include yet.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The growth that each task has reserved. That of a decision belongs to its workflow.
    by_task: BTreeMap<TaskId, Vec<Growth>>,
    by_target: BTreeMap<Target, usize>,
}

impl Reservations {
    /// Reserves the result of a workflow's stored decision, if it has one, and nothing else.
    pub(super) fn keep_result(&mut self, db: &Database, run: &Task, decision: Option<&Decision>) {
        let result = decision.and_then(result_of);
        self.set(run.id(), result.map(|result| growth_by_result(db, run, result)).unwrap_or_default());
    }

    pub(super) fn release(&mut self, id: TaskId) {
        for Growth { target, bytes, .. } in self.by_task.remove(&id).unwrap_or_default() {
            match self.by_target.get_mut(&target) {
                Some(total) if *total > bytes => *total -= bytes,
                _ => _ = self.by_target.remove(&target),
            }
        }
    }

    fn set(&mut self, id: TaskId, growth: Vec<Growth>) {
        self.release(id);
        if !growth.is_empty() {
            growth.iter().for_each(|it| *self.by_target.entry(it.target).or_default() += it.bytes);
            self.by_task.insert(id, growth);
        }
    }
}

impl Runs {
    /// Adds the outcomes that are too large for their histories or dependents to the uploads of a request.
    /// Call this after [`review_decisions`](Self::review_decisions), and before the engine handles the
    /// request.
    pub fn request_uploads(&mut self, engine: &Engine, sync: &mut WorkerSync) {
        if sync.request.ends.is_empty() || !engine.settings().stores_values() {
            return;
        }
        let (cache, reservations) = (&mut self.workflows.cache, &mut self.workflows.reservations);
        // The ledgers do not change before the engine handles the request.
        let mut histories = BTreeMap::new();
        let mut results = Vec::new();
        for end in sync.request.ends.iter().filter(|end| end.outcome == WorkerOutcome::Succeeded) {
            let Some((task, growth)) = growth_by_end(engine, cache, sync, end) else { continue };
            // Only an active workflow releases its reservation.
            if task.run.is_some() && !self.workflows.active.contains_key(&task.id()) {
                continue;
            }
            reservations.release(task.id());
            let mut overflows = |growth: &Growth| {
                let (stored, max) = match growth.target {
                    Target::History(id) => {
                        let bytes = histories.entry(id).or_insert_with(|| history_bytes(engine, cache, id));
                        (*bytes, HISTORY_BYTES_MAX)
                    }
                    Target::Inputs(_) => (growth.stored_bytes.unwrap_or(0), INPUTS_BYTES_MAX),
                };
                stored + reservations.by_target.get(&growth.target).unwrap_or(&0) + growth.bytes > max
            };
            if sync.request.references && growth.iter().any(|it| it.can_upload && overflows(it)) {
                sync.uploads.insert(end.attempt);
            } else if !growth.is_empty() {
                reservations.set(task.id(), growth);
                results.extend(task.run.is_none().then(|| task.id()));
            }
        }
        // The engine stores these results now. Otherwise the worker reports them again.
        results.into_iter().for_each(|id| reservations.release(id));
    }
}

/// Returns the growth that a success causes, with the task that reserves it.
fn growth_by_end<'a>(
    engine: &'a Engine,
    cache: &mut Cache,
    sync: &WorkerSync,
    end: &WorkerEnd,
) -> Option<(&'a Task, Vec<Growth>)> {
    let task = engine.task_of_end(&sync.id, end).filter(|task| !task.state().is_final())?;
    let db = engine.db();
    if !task.is_decision() {
        return Some((task, growth_by_result(db, task, end.result.as_ref()?)));
    }
    let (run, decision) = (db.run_of(task)?, end.decided.as_deref()?.as_ref().ok()?);
    let mut growth = result_of(decision).map(|result| growth_by_result(db, run, result)).unwrap_or_default();
    if !decision.registers.cleanups.is_empty() {
        let ledger = cache.ledger(engine, run)?;
        let new =
            decision.registers.cleanups.iter().filter(|it| !ledger.roles.contains_key(it.name.as_str()));
        growth.push(Growth {
            target: Target::History(run.id()),
            bytes: new.clone().map(|it| ITEM_BYTES + it.name.len() + it.task.payload.len()).sum(),
            can_upload: new.clone().any(|it| it.task.payload.len() > REFERENCE_BYTES_MAX),
            stored_bytes: None,
        });
    }
    Some((run, growth))
}

/// Returns the growth that the result of a task or a workflow causes.
fn growth_by_result(db: &Database, task: &Task, result: &str) -> Vec<Growth> {
    // A longer result fails the task.
    let bytes = result.len();
    if bytes == 0 || bytes > RESULT_BYTES_MAX {
        return Vec::new();
    }
    let can_upload = bytes > REFERENCE_BYTES_MAX;
    let step = task.step_of().filter(|_| task.is_in_workflow() && !task.is_cleanup());
    let history =
        step.map(|of| Growth { target: Target::History(of.run), bytes, can_upload, stored_bytes: None });
    let inputs = db.input_sizes(task.id()).map(|(consumer, stored, count)| Growth {
        target: Target::Inputs(consumer),
        bytes: bytes * count,
        can_upload,
        stored_bytes: Some(stored),
    });
    history.into_iter().chain(inputs).collect()
}

fn result_of(decision: &Decision) -> Option<&str> {
    let Continuation::Succeed(result) = &decision.then else { return None };
    result.as_deref()
}

fn history_bytes(engine: &Engine, cache: &mut Cache, id: TaskId) -> usize {
    engine.db().get(id).and_then(|run| cache.ledger(engine, run)).map_or(0, |ledger| ledger.bytes)
}
