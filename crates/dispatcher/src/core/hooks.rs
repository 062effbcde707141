//! Hooks: commands that run, as tasks of their own, after another task has failed.
//!
//! A failed task's record says that its hook is due until the hook exists. The hook's id follows from the failed task's id and
//! the time of its end, and the hook is written in front of the record that clears the mark. So the next leader creates missing
//! hooks, and none twice.

use proto::api::{ApiError, ApiErrorKind};
use proto::task::{ExecPayload, Limit, Retries, Rules, TaskSpec};
use proto::{TaskId, level};
use task_store::{Task, hook_key, hook_of, hook_task, record_bytes};

use super::Core;
use crate::effect::{Effect, Now};
use crate::failures::Failure;
use crate::hook_slots;

/// Upper bound on the number of hooks that are created at once, so that other requests do not wait for long. A hook is a task
/// that runs a command because another task has failed.
const HOOKS_MAX: usize = 1_024;

/// Kind of the tasks that run a command after another task has failed.
const KIND: &str = "exec";

/// Priority of the commands that run after failures. It is higher than usual, because they report a failure to somebody.
const PRIORITY: i32 = 100;

/// Key of the limit for commands that run after failures, and how many of them may run at the same time. So ten thousand failures
/// at once still leave room for other tasks.
pub(super) const AT_A_TIME: (&str, u32) = ("taskd/on-failure", 8);

/// Pause before the first retry of a command that runs after a failure, in milliseconds. With the default of five retries it is
/// tried for about five minutes, long enough for a mail server to restart.
const BACKOFF_MS: u64 = 10_000;

/// Run timeout of a command that runs after a failure, in milliseconds. It keeps a command that hangs from blocking the others.
const RUN_TIMEOUT_MS: u64 = 600_000;

/// [Shared](task_store::Shares) limit on the waiting hooks that are exempt from the limits of the queue. Hung tasks can fill the
/// queue, and the failures that follow must still be reported.
const WAITING_EXEMPT: usize = 64;

/// Maximum length of the failed task's name inside the name of the task that runs the command, in bytes.
const NAME_BYTES_MAX: usize = 200;

impl Core {
    /// Checks whether a task may name a command to run after its failure.
    ///
    /// # Errors
    /// Not all members of the cluster support this, or no node runs commands.
    pub(super) fn check_hook(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        let Some(command) = spec.rules().on_failure.as_deref() else { return Ok(()) };
        self.require(level::HOOKS, level::HOOKS_ARE)?;
        if command.is_empty() {
            return Ok(());
        }
        self.check_kind(KIND).map_err(|why| {
            let message = format!("cannot use the on-failure command: {why}");
            ApiError::new(ApiErrorKind::Invalid, message)
        })
    }

    /// Takes up the tasks that have just failed. If a command has to run after the failure, it is created soon; otherwise the
    /// failure is only reported in the leader's log output.
    pub(super) fn collect_failures(&mut self) {
        for id in self.db.take_failed() {
            let Some(task) = self.db.get(id).filter(|task| task.state.is_failure()) else { continue };
            if task.hook_due() {
                self.hooks_due.insert(id);
            } else {
                self.effects.push(Effect::LogFailure(Box::new(Failure::of(task))));
            }
        }
    }

    /// Returns true if there are failed tasks that have yet to be taken up. As long as this is so, no finished task may be
    /// forgotten.
    pub(crate) fn has_pending_hooks(&self) -> bool {
        !self.hooks_due.is_empty() || self.db.has_failed()
    }

    /// Creates the tasks that run commands after failures. `room` is the number of bytes that new tasks may still occupy in the
    /// log, and is reduced accordingly.
    pub(crate) fn run_hooks(&mut self, now: Now, room: &mut u64) {
        for _ in 0..HOOKS_MAX {
            let Some(id) = self.hooks_due.pop_first() else { return };
            // The task may have been retried since.
            let Some(task) = self.db.get(id).filter(|task| task.hook_due()) else { continue };
            let mut failure = Failure::of(task);
            failure.hook = self.make_hook(now, id, &failure, room).transpose();
            self.create_callback(now, id);
            self.db.clear_hook_due(id);
            self.effects.push(Effect::LogFailure(Box::new(failure)));
        }
    }

    /// Creates the task that runs the command after a failure, unless an earlier leader has done so. Returns the id of this task,
    /// or none if no command has to run.
    ///
    /// # Errors
    /// The command cannot run, for the returned reason.
    fn make_hook(
        &mut self,
        now: Now,
        id: TaskId,
        failure: &Failure,
        room: &mut u64,
    ) -> Result<Option<TaskId>, String> {
        let Some(task) = self.db.get(id) else { return Ok(None) };
        let own = task.spec.rules().on_failure.as_ref();
        let general = self.settings.on_failure.command.as_ref().filter(|_| task.step_of().is_none());
        let Some(command) = own.or(general).filter(|command| !command.is_empty()) else { return Ok(None) };
        let key = hook_key(task);
        let hook = hook_task(&key);
        if self.db.state_of(hook).is_some() {
            return Ok(Some(hook));
        }
        // A task's own hook belongs to the task's owner and runs as the task's user; the general one is the operators'.
        let user = own.and(task.spec.rules().placing.as_deref()).and_then(|placing| placing.user.clone());
        let mut payload = ExecPayload {
            argv: ["sh", "-c", command].map(str::to_owned).to_vec(),
            env: failure.variables().collect(),
            user,
            ..ExecPayload::default()
        };
        if own.is_some() {
            self.inherit(task, &mut payload);
        }
        let payload = serde_json::to_vec(&payload).map_err(|error| error.to_string())?;
        let mut spec = self.follow_up_spec(KIND, payload);
        // The hook of a job's step comes from the configuration, which the run's owner may not be allowed to read.
        let is_configured = task.step_of().is_some_and(|step| step.job.is_some());
        spec.owner = own.and(task.spec.owner.clone()).filter(|_| !is_configured);
        let mut of = failure.name.clone().unwrap_or_else(|| id.to_string());
        of.truncate(of.floor_char_boundary(NAME_BYTES_MAX));
        spec.name = Some(format!("on-failure {of}"));
        spec.idempotency_key = Some(key);
        let (limit, max) = AT_A_TIME;
        let limits = vec![Limit { key: limit.to_owned(), max }];
        let mut rules = Rules { limits, ..Rules::default() };
        if self.settings.levels.borrow().cluster >= level::THIRD {
            rules.keys.get_or_insert_default().fair = Some(text::excerpt(&failure.source(), NAME_BYTES_MAX));
        }
        spec.rules = Some(Box::new(rules));

        self.check_kind(KIND)?;
        if !self.hook_slots.waiting().admits(hook_slots::account(&spec), 1, WAITING_EXEMPT) {
            self.check_room(&spec).map_err(|error| error.message)?;
        }
        let bytes = record_bytes(&spec) + spec.payload.len() as u64;
        *room = self.admit_bytes(*room, &spec, bytes).ok_or("the task log budget is exhausted")?;
        self.create(now, hook, spec, None);
        self.db.write_first(hook);
        Ok(Some(hook))
    }

    /// Returns a task with the priority, the retries and the timeout of hooks and callbacks.
    pub(super) fn follow_up_spec(&self, kind: &str, payload: Vec<u8>) -> TaskSpec {
        let mut spec = TaskSpec::new(kind, payload);
        spec.priority = PRIORITY;
        spec.retries =
            Retries { max: self.settings.on_failure.retries, backoff_ms: BACKOFF_MS, ..Retries::default() };
        spec.run_timeout_ms = Some(RUN_TIMEOUT_MS);
        spec
    }

    /// Names the task that runs because this one failed, or the failed task because of which this one runs. The text is the end
    /// of a sentence. It is empty if neither applies.
    pub(super) fn hook_words(&self, task: &Task) -> String {
        if let Some(failed) = hook_of(task) {
            return format!("; this task is the on-failure hook of task {failed}");
        }
        if let Some(failed) = self.failed_task_of(task) {
            return format!("; this task is the failure callback of task {}", failed.id());
        }
        let hook = task.state.is_failure().then(|| hook_task(&hook_key(task)));
        let callback = task.spec.rules().on_failure_kind.as_ref().map(|_| task.callback_id());
        let describe = |(what, id): (&str, Option<TaskId>)| {
            self.db.get(id?).map(|it| format!("; {what}: task {} ({})", it.id(), it.state))
        };
        [("on-failure hook", hook), ("failure callback", callback)].into_iter().filter_map(describe).collect()
    }
}
