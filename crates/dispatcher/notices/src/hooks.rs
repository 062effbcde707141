//! Hooks: commands that run, as separate tasks, after another task has failed.
//!
//! A failed task's record marks its hook as due until the hook exists. The hook's ID is derived from the failed task's ID and
//! finish time, and the hook is written before the record that clears the mark. The next leader therefore creates missing hooks,
//! and never creates one twice.

mod callbacks;
mod environment;

use std::collections::BTreeSet;

use proto::TaskId;
use proto::level::Feature;
use proto::task::{ExecPayload, Limit, Retries, Rules, TaskSpec};
use task_engine::{Annotation, Control, Engine, HOOK_LIMIT, Now};
use task_store::{EventCursor, Task, TaskEvent, hook_key, hook_task, record_bytes};

use self::callbacks::create_callback;
use self::environment::inherit;
use crate::failures::{Failure, HookError};

/// Maximum number of hooks that are created in one turn. It bounds the delay of other requests.
const HOOKS_MAX: usize = 1_024;

/// Priority of hooks and callbacks. It is high because they report failures.
const PRIORITY: i32 = 100;

/// Pause before the first retry of a hook, in milliseconds. With the default of five retries it is
/// tried for about five minutes, long enough for a mail server to restart.
const BACKOFF_MS: u64 = 10_000;

/// Run timeout of a hook, in milliseconds. It keeps a hung hook from blocking the others.
const RUN_TIMEOUT_MS: u64 = 600_000;

/// Maximum length of the failed task's name in the hook's name, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The controller that creates the hooks and callbacks of failed tasks.
#[derive(Debug, Default)]
pub struct Hooks {
    cursor: EventCursor,
    /// The failed tasks whose hooks or callbacks do not exist yet.
    due: BTreeSet<TaskId>,
    failures: Vec<Failure>,
}

impl Hooks {
    /// Finds the failures that earlier leaders have not handled. Each task is a step of `progress`.
    pub fn recover(engine: &Engine, progress: &lifecycle::Progress) -> Self {
        let due = engine.db().iter_for_recovery().inspect(|_| progress.step()).filter(|task| task.hook_due());
        Self { due: due.map(Task::id).collect(), ..Self::default() }
    }

    /// Returns the position up to which the controller has read events.
    pub const fn cursor(&self) -> EventCursor {
        self.cursor
    }

    /// Returns the failures to log once the newest changes have committed.
    pub fn take_failures(&mut self) -> Vec<Failure> {
        std::mem::take(&mut self.failures)
    }

    /// Reads the new events. A failure without a hook or callback is only logged.
    pub fn observe(&mut self, engine: &Engine) {
        let failed = engine.db().read_events(&mut self.cursor).iter().filter_map(failed_task);
        for id in failed.collect::<BTreeSet<_>>() {
            let Some(task) = engine.db().get(id).filter(|task| task.state().is_failure()) else { continue };
            if task.hook_due() {
                self.due.insert(id);
            } else {
                self.failures.push(Failure::of(task));
            }
        }
    }

    /// Returns true if failures have yet to be handled. No task may be purged until then.
    pub fn is_due(&self, engine: &Engine) -> bool {
        !self.due.is_empty()
            || engine.db().peek_events(self.cursor).iter().any(|it| failed_task(it).is_some())
    }

    /// Creates the hooks and callbacks that are due, and subtracts their size from `room`.
    pub fn advance(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        for _ in 0..HOOKS_MAX {
            let Some(id) = self.due.pop_first() else { return };
            // The task may have been retried since.
            let Some(task) = engine.db().get(id).filter(|task| task.hook_due()) else { continue };
            let mut failure = Failure::of(task);
            failure.hook = create_hook(engine, now, id, &failure, room).transpose();
            create_callback(engine, now, id);
            engine.annotate(id, Annotation::FailureHandled);
            self.failures.push(failure);
        }
    }
}

/// Creates the hook of a failed task, unless an earlier leader has. Returns its ID, or `None` if no hook applies.
///
/// # Errors
/// The command cannot run, for the returned reason.
fn create_hook(
    engine: &mut Control<'_>,
    now: Now,
    id: TaskId,
    failure: &Failure,
    room: &mut u64,
) -> Result<Option<TaskId>, HookError> {
    let Some(task) = engine.db().get(id) else { return Ok(None) };
    let own = task.spec.rules().on_failure.as_ref();
    let general = engine.settings().on_failure.command.as_ref().filter(|_| task.step_of().is_none());
    let Some(command) = own.or(general).filter(|command| !command.is_empty()) else { return Ok(None) };
    let key = hook_key(task);
    let hook = hook_task(&key);
    if engine.db().state_of(hook).is_some() {
        return Ok(Some(hook));
    }
    // A task's own hook belongs to the task's owner and runs as the task's user; the default hook belongs to the operators.
    let user = own.and(task.spec.rules().placing.as_deref()).and_then(|placement| placement.user.clone());
    let mut payload = ExecPayload {
        argv: ["sh", "-c", command].map(str::to_owned).to_vec(),
        env: failure.variables().collect(),
        user,
        ..ExecPayload::default()
    };
    if own.is_some() {
        inherit(engine, task, &mut payload);
    }
    let payload = serde_json::to_vec(&payload).map_err(|error| HookError::Encode(error.to_string()))?;
    let mut spec = TaskSpec::new(task_spec::EXEC, payload);
    spec.nominal = task_engine::nominal_time(engine.db(), task).map(Box::new);
    // The hook of a job's step comes from the configuration, which the run's owner may not be allowed to read.
    let is_configured = task.step_of().is_some_and(|step| step.job.is_some());
    spec.owner = own.and(task.spec.owner.clone()).filter(|_| !is_configured);
    let of = failure.name.clone().unwrap_or_else(|| id.to_string());
    let of = text::shorten(&of, NAME_BYTES_MAX);
    spec.name = Some(format!("on-failure {of}"));
    spec.idempotency_key = Some(key);
    let (limit, max) = HOOK_LIMIT;
    let limits = vec![Limit { key: limit.to_owned(), max }];
    let mut rules = Rules { limits, ..Rules::default() };
    if engine.has_feature(Feature::QueueKeys) {
        rules.keys.get_or_insert_default().fair = Some(text::excerpt(&failure.source(), NAME_BYTES_MAX));
    }
    spec.rules = Some(Box::new(rules));

    engine.check_kind(task_spec::EXEC).map_err(HookError::Kind)?;
    engine.check_room_for_hook(&spec).map_err(HookError::QueueFull)?;
    let bytes = record_bytes(&spec) + spec.payload.len() as u64;
    *room = engine.log_space().admit_bytes(engine.db(), *room, &spec, bytes).ok_or(HookError::LogFull)?;
    create_follow_up(engine, now, hook, spec);
    Ok(Some(hook))
}

/// Creates a hook or a callback. It is written before the record that marks the failure as handled.
fn create_follow_up(engine: &mut Control<'_>, now: Now, id: TaskId, mut spec: TaskSpec) {
    spec.priority = PRIORITY;
    spec.retries =
        Retries { max: engine.settings().on_failure.retries, backoff_ms: BACKOFF_MS, ..Retries::default() };
    spec.run_timeout_ms = Some(RUN_TIMEOUT_MS);
    engine.create(now, id, spec);
    engine.annotate(id, Annotation::WriteFirst);
}

fn failed_task(event: &TaskEvent) -> Option<TaskId> {
    match event {
        TaskEvent::Finished(id, state) if state.is_failure() => Some(*id),
        _ => None,
    }
}
