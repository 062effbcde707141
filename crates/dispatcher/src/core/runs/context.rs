//! The data that an attempt exchanges with its run or schedule: variables, inputs, its result, and the end of its output.

use std::collections::BTreeMap;

use jobs::Input;
use proto::runner::{StartContext, TAIL_BYTES_MAX};
use proto::schedule::Origin;
use proto::task::TaskState;
use proto::worker::{RESULT_BYTES_MAX, TaskResult};
use proto::{TaskId, level};
use serde_json::Value;
use task_store::{Owner, Returned, Task};

use crate::core::Core;

/// The name of a task's entry that contains its result, if that is too large for the record.
const RESULT: &str = "result";

/// The name of a failed task's entry that contains the end of its output.
pub(in crate::core) const TAIL: &str = "tail";

impl Core {
    /// Returns the schedule and the tick that created a task or its run.
    pub(in crate::core) fn origin_of<'a>(&'a self, task: &'a Task) -> Option<&'a Origin> {
        self.db.run_of(task).unwrap_or(task).spec.origin.as_deref()
    }

    /// Returns the context of a command. Returns `None` if it would be empty, as for most tasks.
    pub(in crate::core) fn start_context(&self, task: &Task) -> Option<Box<StartContext>> {
        if task.spec.kind != task_spec::EXEC {
            return None;
        }
        let mut variables = BTreeMap::new();
        let mut set = |name: &str, value: String| variables.insert(format!("TASKD_{name}"), value);
        if let Some(Origin { schedule, tick_ms, .. }) = self.origin_of(task) {
            set("SCHEDULE", schedule.to_string());
            set("TICK", cron::rfc3339(*tick_ms));
            set("TICK_EPOCH", (tick_ms / 1_000).to_string());
        }
        if let Some(of) = task.step_of() {
            set("RUN_ID", of.run.to_string());
            set("STEP", of.step.clone());
            if let Some(job) = &of.job {
                set("JOB", job.to_string());
            }
            let run = self.runs.active.get(&of.run).map(|active| &active.run);
            for (name, value) in run.iter().flat_map(|run| run.params()) {
                set(&format!("PARAM_{}", name.to_ascii_uppercase()), value.clone());
            }
            if let Some((index, item)) =
                of.index.and_then(|index| Some((index, run?.item(run?.step_id(&of.step)?, index)?)))
            {
                set("ITEM", item_text(item));
                set("ITEM_INDEX", index.to_string());
            }
        }
        let has_hook =
            |task: &Task| task.spec.rules().on_failure.as_ref().is_some_and(|command| !command.is_empty());
        let context = StartContext {
            variables,
            inputs: self.step_inputs(task).map(Input::to_json),
            wants_result: task.step_of().is_some(),
            wants_tail: has_hook(task)
                || self.db.run_of(task).is_some_and(has_hook)
                || self.routes_want_output(task),
        };
        (context != StartContext::default()).then(|| Box::new(context))
    }

    /// Returns the outcomes of the steps that a task's step depends on. Returns `None` if the task is not a step.
    fn step_inputs(&self, task: &Task) -> Option<Vec<Input>> {
        let of = task.step_of()?;
        let run = &self.runs.active.get(&of.run)?.run;
        // The inputs were checked before the step's first task was created, and do not change.
        run.inputs(run.step_id(&of.step)?, &|id| self.step_result(id)).ok()
    }

    /// Returns the inputs of a step that runs on a worker. A skipped step and a fan-out have the ID of the run.
    pub(in crate::core) fn worker_step_inputs(&self, task: &Task) -> Vec<TaskResult> {
        let Some((of, inputs)) = task.step_of().zip(self.step_inputs(task)) else { return Vec::new() };
        let convert = |Input { task, state, result, .. }| TaskResult {
            id: task.unwrap_or(of.run),
            state,
            result: Some(result).filter(|_| state == TaskState::Succeeded),
            error: task.filter(|_| state != TaskState::Succeeded).and_then(|id| self.error_of_step(id)),
            unavailable: None,
        };
        inputs.into_iter().map(convert).collect()
    }

    /// Returns the result of a successful step or run.
    ///
    /// # Errors
    /// The result was not stored.
    pub(in crate::core) fn step_result(&self, id: TaskId) -> Result<Option<String>, String> {
        match self.db.get(id).and_then(|task| task.returned.as_deref()) {
            Some(Returned::Result(text)) => Ok(Some(text.to_string())),
            Some(Returned::Entry) => Ok(self.db.entry(Owner::Task(id), RESULT)),
            Some(Returned::Discarded | Returned::Body(_)) => {
                Err("the task log had no room for it; a retry of the run repeats that step".to_owned())
            }
            Some(Returned::Error(_)) | None => Ok(None),
        }
    }

    /// Stores a result in the task's record or in an entry. It is committed with the task's success. `None` is a result that is not available.
    pub(in crate::core) fn store_result(&mut self, id: TaskId, result: Option<String>) {
        let result = result.filter(|text| text.len() <= RESULT_BYTES_MAX);
        let returned = match result.filter(|text| self.admit_result_bytes(id, text.len())) {
            None => Returned::Discarded,
            Some(text) if text.len() <= self.settings.payload_inline_max => Returned::Result(text.into()),
            Some(text) => {
                self.db.put_entry(Owner::Task(id), RESULT, &text);
                Returned::Entry
            }
        };
        self.db.note_returned(id, Some(returned));
    }

    /// Handles the end of the output of the attempt that has just finished a task.
    pub(in crate::core) fn store_tail(&mut self, id: TaskId, tail: &str) {
        let tail = &tail[tail.ceil_char_boundary(tail.len().saturating_sub(TAIL_BYTES_MAX))..];
        // A step is cancelled when its run times out, and its output then explains that.
        let is_step = self.db.get(id).is_some_and(|task| task.step_of().is_some() && task.state.is_final());
        let has_level = self.settings.levels.borrow().cluster >= level::THIRD;
        match self.db.state_of(id) {
            Some(TaskState::Succeeded) => self.notice_output(id, tail),
            Some(state)
                if (state.is_failure() || is_step)
                    && has_level
                    && self.admit_result_bytes(id, tail.len()) =>
            {
                self.db.put_entry(Owner::Task(id), TAIL, tail);
            }
            _ => {}
        }
    }
}

/// Returns an item as a command receives it: a string as it is, and anything else as JSON.
pub(super) fn item_text(item: &Value) -> String {
    item.as_str().map_or_else(|| item.to_string(), str::to_owned)
}
