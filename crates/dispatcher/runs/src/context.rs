//! The variables and inputs that an attempt receives.

use std::collections::BTreeMap;

use jobs::Input;
use proto::runner::StartContext;
use proto::schedule::Origin;
use proto::task::TaskState;
use proto::webhook::Delivery;
use proto::worker::{TaskResult, Unavailable};
use task_engine::Engine;
use task_store::Task;

use crate::Runs;
use crate::workspaces::workspace;

impl Runs {
    /// Returns the variables and inputs that a command receives from its run and that run's schedule.
    pub fn command_context(&self, engine: &Engine, task: &Task) -> StartContext {
        let mut variables = BTreeMap::new();
        let mut set = |name: &str, value: String| variables.insert(format!("TASKD_{name}"), value);
        if let Some(Origin { schedule, tick_ms, .. }) = engine.origin_of(task) {
            set("SCHEDULE", schedule.to_string());
            set("TICK", cron::rfc3339(*tick_ms));
            set("TICK_EPOCH", (tick_ms / 1_000).to_string());
        }
        if let Some(nominal) = task_engine::nominal_time(engine.db(), task) {
            set("DATE", nominal.date().to_owned());
            set("LOCAL_TIME", nominal.local_time);
            set("TZ", nominal.zone);
        }
        if let Some(of) = task.step_of() {
            set("RUN_ID", of.run.to_string());
            set("STEP", of.step.clone());
            if let Some(job) = &of.job {
                set("JOB", job.to_string());
            }
            let run = self.active.get(&of.run).and_then(|active| active.run_of(of));
            for (name, value) in run.iter().flat_map(|run| run.params()) {
                set(&format!("PARAM_{}", name.to_ascii_uppercase()), value.clone());
            }
            if let Some((index, item)) =
                of.index.and_then(|index| Some((index, run?.item(run?.step_id(&of.step)?, index)?)))
            {
                set("ITEM", item);
                set("ITEM_INDEX", index.to_string());
            }
        }
        let delivery = task.step_of().and_then(|of| engine.db().delivery(of.run));
        if let Some(Delivery { webhook, event, .. }) = &delivery {
            set("WEBHOOK", webhook.clone());
            set("WEBHOOK_EVENT", event.clone().unwrap_or_default());
        }
        let step = task.step_of().and_then(|of| {
            let run = self.active.get(&of.run)?.run_of(of)?;
            run.job().steps.get(run.step_id(&of.step)?)
        });
        StartContext {
            variables,
            capture: step.and_then(|step| step.capture),
            inputs: self.step_inputs(engine, task).map(Input::to_json),
            wants_result: task.step_of().is_some(),
            wants_tail: false,
            webhook_body: delivery.map(|delivery| delivery.body),
            workspace: task.step_of().and_then(|of| workspace(engine, self.active.get(&of.run)?, task)),
            not_yet_codes: proto::task::poll::not_yet_codes(&task.spec)
                .filter(|_| !task.is_last_check())
                .collect(),
        }
    }

    /// Returns the outcomes of the steps that a task's step depends on. Returns `None` if the task is not a step.
    fn step_inputs(&self, engine: &Engine, task: &Task) -> Option<Vec<Input>> {
        let of = task.step_of()?;
        let run = self.active.get(&of.run)?.run_of(of)?;
        // The inputs were checked before the step's first task was created, and do not change.
        crate::inputs::of_step(engine, run, run.step_id(&of.step)?, of.index).ok()
    }

    /// Returns the inputs of a step that runs on a worker. A skipped step and a fan-out have the ID of the run.
    pub fn worker_step_inputs(&self, engine: &Engine, task: &Task) -> Vec<TaskResult> {
        let Some((of, inputs)) = task.step_of().zip(self.step_inputs(engine, task)) else {
            return Vec::new();
        };
        let convert = |Input { task, state, result, .. }| TaskResult {
            id: task.unwrap_or(of.run),
            state,
            unavailable: (state == TaskState::Succeeded && result.is_none()).then_some(Unavailable::Expired),
            result: result.filter(|_| state == TaskState::Succeeded),
            error: task.filter(|_| state != TaskState::Succeeded).and_then(|id| engine.error_of_step(id)),
        };
        inputs.into_iter().map(convert).collect()
    }
}
