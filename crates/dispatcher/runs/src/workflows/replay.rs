//! The history of a workflow in its form for workers: complete, or as the changes since a cursor.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::Incarnation;
use proto::api::{ApiError, ApiErrorKind};
use proto::level::Feature;
use proto::task::TaskState;
use proto::worker::{SyncResponse, Unavailable};
use proto::workflow::{Replay, ReplayedStep};
use task_engine::{Engine, InStart, Incomplete, invalid};
use task_store::{Owner, Task};

use super::cache::Cache;
use super::ending::{Ending, ending};
use super::history::{ExceededLimit, History, Step, sequence};
use super::ledger::{Generation, Ledger};
use super::{signals, tasks};
use crate::Runs;

/// The name of a step's entry that contains its error, if a late success has replaced that.
pub(super) const FIRST_ERROR: &str = "error";

/// Size of a step, value, cleanup or unread event in a response without its name and content, in bytes.
const ITEM_BYTES: usize = 150;

/// The lengths of a ledger's lists at one time. They only grow, so the lengths identify their contents.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    steps: usize,
    finished: usize,
    registrations: usize,
}

impl Cursor {
    fn format(ledger: &Ledger) -> String {
        let Ledger { generation, steps, finished, registrations, .. } = ledger;
        format!("{}{}.{}.{}", Self::prefix(*generation), steps.len(), finished.len(), registrations.len())
    }

    /// Returns `None` unless the text describes an earlier state of this ledger.
    fn parse(ledger: &Ledger, text: &str) -> Option<Self> {
        let mut numbers = text.strip_prefix(&Self::prefix(ledger.generation))?.split('.');
        let mut next = |max: usize| numbers.next()?.parse().ok().filter(|number| *number <= max);
        Some(Self {
            steps: next(ledger.steps.len())?,
            finished: next(ledger.finished.len())?,
            registrations: next(ledger.registrations.len())?,
        })
    }

    fn prefix(Generation { order, round, replaced }: Generation) -> String {
        format!("{order}.{round}.{replaced}/")
    }
}

impl Runs {
    /// Returns the state that the latest attempt of a decision replays, and its size in bytes. Returns `None` if the task is not a
    /// decision.
    pub fn replay(&mut self, engine: &Engine, task: &Task) -> Option<Result<(Replay, usize), ExceededLimit>> {
        let id = engine.db().run_of(task).filter(|_| task.is_decision())?.id();
        let session: Option<Incarnation> = task.attempts.last().map(|attempt| attempt.incarnation);
        let retained = session.and_then(|session| self.workflows.cache.take_cursor(id, session));
        let history = self.workflows.cache.history(engine, id)?;
        if let Some(problem) = history.exceeded_limit(0) {
            return Some(Err(problem));
        }
        let replay = changes(engine, &history, tasks::seen_before(task), retained);
        let bytes = bytes(&replay);
        Some(Ok((replay, bytes)))
    }
}

/// Returns a response with the start that a workflow's next decision would receive now. During a restart,
/// that is the first decision of the successor. The inputs of a blocked workflow are unfinished.
///
/// # Errors
/// The task is not a workflow, or will make no further decision.
pub fn next_replay(engine: &Engine, prefix: &str) -> Result<Incomplete<SyncResponse, InStart>, ApiError> {
    let run = engine.db().find(prefix)?;
    let history = run.spec.rules().workflow.then(|| History::load(engine, run)).flatten();
    let history = history.ok_or_else(|| invalid(format!("task {} is not a workflow", run.id())))?;
    let ending = ending(engine, &history);
    let will_decide = match run.state() {
        TaskState::Running => matches!(ending, None | Some(Ending::Restart(_))),
        TaskState::Scheduled | TaskState::Blocked | TaskState::Queued => {
            history.record.cleans_up.is_none() && history.exceeded_limit(0).is_none()
        }
        _ => false,
    };
    let conflict = |message| ApiError::new(ApiErrorKind::Conflict, message);
    if !will_decide {
        return Err(conflict(format!("workflow {} is finishing or has finished", run.id())));
    }
    let seen =
        history.decision.as_ref().map_or_else(|| history.decider.and_then(tasks::seen_before), |it| it.seen);
    let mut input = engine.decision_input(run).map_err(conflict)?;
    if let Some(start) = input.response.starts.first_mut() {
        start.step = tasks::decision(&history, seen).rules.and_then(|rules| rules.step);
        let mut replay = changes(engine, &history, seen, None);
        if let Some(Ending::Restart(successor)) = ending {
            (start.payload, start.inputs) = (successor.payload, Vec::new());
            input.bodies.clear();
            replay = Replay {
                version: None,
                values: BTreeMap::new(),
                cleanups: Vec::new(),
                steps: Vec::new(),
                seen: None,
                forced: false,
                cursor: None,
                ..replay
            };
        }
        start.workflow = Some(Box::new(replay));
    }
    Ok(input)
}

/// Returns the part of a history that a worker with the cursor `retained` lacks.
fn changes(engine: &Engine, history: &History<'_>, seen: Option<u32>, retained: Option<String>) -> Replay {
    let History { run, record, ledger, .. } = history;
    let is_incremental = engine.has_feature(Feature::IncrementalHistories) && Cache::is_long(history);
    let base =
        retained.filter(|_| is_incremental).and_then(|text| Some((Cursor::parse(ledger, &text)?, text)));
    let (from, base) = base.unzip();
    let from = from.unwrap_or_default();
    let finished = ledger.finished.iter().skip(from.finished);
    let open = ledger.open.iter().filter(|position| **position >= from.steps);
    let steps = finished.chain(open).filter_map(|position| history.step_at(*position));
    let registrations = || ledger.registrations.iter().skip(from.registrations);
    let mut unread_messages = BTreeMap::new();
    for message in engine.db().unread_messages(run.id()) {
        if !unread_messages.contains_key(message.topic) {
            unread_messages.insert(message.topic.to_owned(), message.sequence);
        }
    }
    Replay {
        run: run.id(),
        version: history.version(),
        values: registrations().flat_map(|it| it.values.clone()).collect(),
        cleanups: registrations().flat_map(|it| &it.cleanups).map(|it| it.name.clone()).collect(),
        steps: steps.map(|step| replayed(engine, &step)).collect(),
        level: Some(engine.settings().levels.get().cluster),
        started_ms: record.restarted.map(|it| it.at_ms).or(record.began_ms).or(Some(run.submitted_ms)),
        unread_signals: signals::arrivals(engine.db(), run.id())
            .map(|(name, at)| (name.to_owned(), at))
            .collect_map(),
        unread_messages,
        seen,
        forced: record.forced_round.is_some(),
        cursor: is_incremental.then(|| Cursor::format(ledger)),
        base,
        has_storage: engine.settings().stores_values(),
    }
}

fn replayed(engine: &Engine, step: &Step<'_>) -> ReplayedStep {
    let id = step.task.id();
    let has_succeeded = step.outcome == Some(TaskState::Succeeded);
    let error = || engine.db().entry(Owner::Task(id), FIRST_ERROR).or_else(|| engine.error_of_step(id));
    let mut error = (step.outcome.is_some() && !has_succeeded).then(error).flatten();
    error.iter_mut().for_each(|error| error.traceback = None);
    let finished_ms =
        if step.task.run.is_some() { step.task.finished_ms } else { step.task.first_outcome_ms() };
    ReplayedStep {
        name: step.name.to_owned(),
        kind: step.task.spec.kind.clone(),
        id,
        state: step.outcome,
        result: has_succeeded
            .then(|| engine.step_result(id).ok())
            .flatten()
            .flatten()
            .map(|text| step.task.text_for_sdk(text)),
        error,
        unavailable: step.has_lost_result().then_some(Unavailable::Expired),
        sequence: step.outcome.map(|_| sequence(step.task)),
        finished_ms: step.outcome.and(finished_ms),
        digest: step.task.step_of().and_then(|of| of.digest),
    }
}

fn bytes(replay: &Replay) -> usize {
    let steps = replay.steps.iter().map(|ReplayedStep { name, kind, result, error, .. }| {
        let content = result.iter().chain(error.iter().flat_map(|error| [&error.type_name, &error.message]));
        content.chain([name, kind]).map(String::len).sum()
    });
    let values = replay.values.iter().map(|(name, value)| name.len() + value.len());
    let names =
        replay.cleanups.iter().chain(replay.unread_signals.keys()).chain(replay.unread_messages.keys());
    steps.chain(values).chain(names.map(String::len)).map(|bytes: usize| ITEM_BYTES + bytes).sum()
}
