//! Client views of jobs and runs.

mod listing;

use std::collections::BTreeMap;

use jobs::{Run, StepId};
use ordered::CollectMap as _;
use proto::api::{ApiError, ApiErrorKind};
use proto::hint::Hint;
use proto::job::{
    Job, JobList, JobName, JobStep, JobView, RunQuery, RunView, StepOutline, StepState, StepTask, StepView,
};
use proto::schedule::ScheduleName;
use proto::task::TaskState;
use task_engine::{Engine, Explanation, Now};
use task_store::Task;
use text::excerpt;

use self::listing::{Listed, Listing};
use crate::Runs;
use crate::finish::step_failure;
use crate::gates::why_gate;
use crate::load::{find_step, load_runs};
use crate::steps::progress;
use crate::workflows::{self, workflow_view};

/// Number of schedules that a job lists.
const SCHEDULES_MAX: usize = 20;

/// Number of runs that await an approval in a list of jobs, and in one job.
const APPROVALS_MAX: usize = 200;
const JOB_APPROVALS_MAX: usize = 20;

/// Number of tasks that each step lists in a view of the whole run.
const SAMPLE_MAX: usize = 20;

/// Number of tasks in one view, which keeps it within a frame.
const TASKS_MAX: usize = 1_000;

/// Number of tasks that the archived record of a run lists. Further steps list a sample.
const ARCHIVED_TASKS_MAX: usize = 10_000;

/// Number of remaining nodes that a step lists.
const NODES_MAX: usize = 100;

/// Maximum length of an item in a view, in bytes.
const ITEM_BYTES_MAX: usize = 128;

/// Maximum length of a result in a view, in bytes.
const RESULT_BYTES_MAX: usize = 512;

impl Runs {
    /// Returns a run with its steps.
    ///
    /// # Errors
    /// No task or several tasks match `prefix`, the task is not a run, or it has no such step.
    pub fn run_view(&self, engine: &Engine, prefix: &str, query: &RunQuery) -> Result<RunView, ApiError> {
        let task = engine.db().find(prefix)?;
        let Some(record) = &task.run else {
            let message = format!(
                "task {0} is not a run of a job, a workflow or a task on all nodes; see taskd task show {0}",
                task.id()
            );
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        };
        if task.spec.rules().workflow {
            return match query.omits_steps {
                true => Ok(workflows::workflow_summary(engine, task)),
                false => workflow_view(engine, task, query.step.as_deref()),
            };
        }
        let loaded;
        let runs: Vec<_> = match self.active.get(&task.id()) {
            Some(active) => active.runs().collect(),
            None => {
                loaded = load_runs(engine, task);
                loaded.iter().collect()
            }
        };
        let listing = Listing::new(engine, task, runs);
        let (run, steps) = (listing.run, &listing.run.job().steps);
        let selected = query.step.as_deref().map(|name| find_step(run, task.id(), name)).transpose()?;
        let steps = (0..steps.len()).map(|step| {
            let tasks = match selected {
                Some(selected) if selected == step => {
                    listing.tasks(step, query.offset).take(TASKS_MAX).collect()
                }
                Some(_) => Vec::new(),
                None => sample(&listing, step, sample_max(steps.len())),
            };
            step_view(engine, &listing, step, tasks)
        });
        let mut view = task.view(false);
        let current = task.spec.rules().job.as_ref().and_then(|name| engine.jobs().find(name).ok());
        if let Some(note) = view
            .note
            .as_mut()
            .filter(|_| task.can_be_retried() && current.is_some_and(|job| job != run.job()))
        {
            note.push_str(
                "; the job has changed since this run began, and only a new run or taskd job resume \
                 --current-definition uses the new definition",
            );
        }
        if !task.state().is_final() {
            view.note = view.note.or(listing.skip_note.clone());
        }
        Ok(RunView {
            task: view,
            params: run.params().clone(),
            round: record.round,
            steps: steps.collect(),
            workflow: None,
        })
    }

    /// Explains the state of a run that is queued or has started.
    pub fn why_run(
        &self,
        engine: &Engine,
        now: Now,
        task: &Task,
        why_step: impl FnOnce(&Task) -> String,
    ) -> Explanation {
        let Some(active) = self.active.get(&task.id()) else {
            let why = workflows::why(&self.workflows, engine, now, task, why_step);
            return why.unwrap_or_else(|| engine.why_run_waits(now, task));
        };
        let open = || active.runs().flat_map(Run::open).filter_map(|(id, _)| engine.db().get(id));
        let needs_signal = |step: &Task| step.gate().is_some_and(|gate| gate.signal.is_some());
        let Some(step) = open().min_by_key(|step| (!needs_signal(step), step.order())) else {
            return match &active.obstacle {
                Some((obstacle, _)) => {
                    Explanation::new(format!("cannot create the next step: {obstacle}"), Hint::ClusterStatus)
                }
                None => Explanation::without_hint("the run is about to continue"),
            };
        };
        let name = step.spec.name.as_deref().unwrap_or_default();
        let why = why_open_step(step, why_step);
        let record = task.run.as_deref().cloned().unwrap_or_default();
        let lead = match record.obstacle {
            _ if let Some(reason) = &record.interruption => {
                format!("the run is being stopped because {reason}")
            }
            _ if record.is_timed_out => "the run exceeded its timeout and is being stopped".to_owned(),
            Some(obstacle) => {
                format!("the run is being stopped because it cannot create the next step ({obstacle})")
            }
            None if task.state() == TaskState::Cancelling => "the run is being cancelled".to_owned(),
            None if record.cleans_up.is_some() => {
                "the run completes its cleanups before it resumes".to_owned()
            }
            None => format!("{} finished", progress(active).message.unwrap_or_default()),
        };
        let setup = step.step_of().and_then(|of| of.undoes.as_ref());
        let name =
            setup.map_or_else(|| name.to_owned(), |setup| format!("{name}, which undoes step {setup}"));
        let hint = match step.state() {
            // The table of steps has neither the error nor a way to end the backoff.
            TaskState::Retrying => Hint::Explain(step.id()),
            _ => why_gate(now, step).and_then(|gate| gate.hint).unwrap_or(Hint::JobStatus(task.id())),
        };
        Explanation::new(format!("{lead}; {name}: {why}"), hint)
    }
}

/// Explains an unfinished step within the explanation of its run.
pub(crate) fn why_open_step(step: &Task, why_step: impl FnOnce(&Task) -> String) -> String {
    // Not every reader may see the message of a failed attempt or the queue keys.
    if step.state() == TaskState::Retrying || step.spec.rules().keys.is_some() {
        format!("task {} is {}", step.id(), step.state())
    } else {
        why_step(step)
    }
}

/// Returns all jobs, or the one with this name.
///
/// # Errors
/// No job has this name.
pub fn job_list(engine: &Engine, only: Option<&JobName>) -> Result<JobList, ApiError> {
    only.map(|name| engine.jobs().find(name)).transpose()?;
    let mut schedules: BTreeMap<&JobName, Vec<ScheduleName>> = BTreeMap::new();
    for schedule in engine.db().schedules_after(None) {
        let names = schedule.spec.task.rules().job.as_ref().map(|job| schedules.entry(job).or_default());
        if let Some(names) = names.filter(|names| names.len() < SCHEDULES_MAX) {
            names.push(schedule.name().clone());
        }
    }
    let jobs = engine.jobs().iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let mut approvals_left = APPROVALS_MAX;
    let jobs = jobs.map(|(name, job)| JobView {
        name: name.clone(),
        description: job.description.clone(),
        params: job.params.clone(),
        steps: job.steps.iter().map(|step| outline(job, step)).collect(),
        workspace_bytes: job.workspace_bytes,
        node_by_node: job.node_by_node,
        timeout_ms: job.timeout_ms,
        schedules: schedules.remove(name).unwrap_or_default(),
        recent: engine.db().job_results(name),
        awaiting_approval: awaiting_approval(engine, name, job, &mut approvals_left),
        commands: if only.is_some() { commands(job) } else { BTreeMap::new() },
    });
    Ok(JobList { jobs: jobs.collect() })
}

/// Returns runs of a job that have an open approval, and subtracts their number from `left`.
fn awaiting_approval(
    engine: &Engine,
    name: &JobName,
    job: &proto::job::Job,
    left: &mut usize,
) -> Vec<proto::job::RunSummary> {
    if !job.steps.iter().any(|step| step.gate.as_ref().is_some_and(|gate| gate.signal.is_some())) {
        return Vec::new();
    }
    let is_approval = |id| engine.db().get(id).and_then(Task::gate).is_some_and(|gate| gate.signal.is_some());
    let running = engine.db().runs_of(name).filter(|run| run.state() == TaskState::Running);
    let waiting = running.filter(|run| engine.db().unfinished_steps(run.id()).any(is_approval));
    let found: Vec<_> = waiting.take(JOB_APPROVALS_MAX.min(*left)).map(Task::as_summary).collect();
    *left -= found.len();
    found
}

/// Returns the command of each step that has one.
fn commands(job: &proto::job::Job) -> BTreeMap<String, Vec<String>> {
    let steps = job.steps.iter().filter(|step| step.task.kind == "exec");
    let argv =
        |payload: &[u8]| serde_json::from_slice::<proto::task::ExecPayload>(payload).ok().map(|it| it.argv);
    steps.filter_map(|step| Some((step.name.clone(), argv(&step.task.payload)?))).collect_map()
}

/// Returns a finished run with as many of its steps' tasks as the archive stores.
pub fn archived_run(engine: &Engine, task: &Task) -> RunView {
    if let Some(Ok(view)) = task.spec.rules().workflow.then(|| workflow_view(engine, task, None)) {
        return view;
    }
    let runs = load_runs(engine, task);
    let listing = Listing::new(engine, task, runs.iter().collect());
    let (run, round) = (listing.run, listing.round);
    let count = run.job().steps.len();
    let mut left = ARCHIVED_TASKS_MAX;
    let steps = (0..count).map(|step| {
        let mut tasks: Vec<_> = listing.tasks(step, 0).take(left + 1).collect();
        if tasks.len() > left {
            tasks = sample(&listing, step, left.max(sample_max(count)));
            tasks.sort_unstable_by_key(|(index, ..)| *index);
        }
        left = left.saturating_sub(tasks.len());
        step_view(engine, &listing, step, tasks)
    });
    RunView {
        task: task.view(false),
        params: run.params().clone(),
        round,
        steps: steps.collect(),
        workflow: None,
    }
}

/// Returns the outline of a step. In a job that runs node by node, every step has tasks for all nodes.
fn outline(job: &Job, step: &JobStep) -> StepOutline {
    let outline = jobs::outline(step);
    StepOutline { all_nodes: outline.all_nodes || job.node_by_node, ..outline }
}

fn step_view(engine: &Engine, listing: &Listing<'_>, step: StepId, listed: Vec<Listed>) -> StepView {
    let (run, round, state, counts) = (listing.run, listing.round, listing.state(step), listing.counts(step));
    let all = listing.tasks(step, 0).filter_map(|(_, id, _)| engine.db().get(id));
    // The times of a resumed step cover its latest round, as those of the run do.
    let is_current = move |task: &&Task| task.step_of().is_some_and(|of| of.round == round);
    let is_resumed = all.clone().any(|task| is_current(&task));
    let all = all.filter(move |task| !is_resumed || is_current(task));
    let tasks = listed.into_iter().filter_map(|(index, id, end)| {
        let item = listing.item(step, index).map(|item| excerpt(&item, ITEM_BYTES_MAX));
        Some(StepTask { index, item, ..step_task(engine, engine.db().get(id)?, end) })
    });
    StepView {
        step: outline(run.job(), &run.job().steps[step]),
        state,
        total: listing.total(step),
        running: counts.running,
        succeeded: counts.succeeded,
        failed: counts.failed,
        failure_allowed: state == StepState::Failed && listing.runs().all(|run| run.failures(step) == 0),
        started_ms: all.clone().filter_map(first_start_ms).min(),
        finished_ms: all.filter_map(|task| task.finished_ms).max().filter(|_| state != StepState::Running),
        tasks: tasks.collect(),
        remaining_nodes: listing.remaining_nodes(step).take(NODES_MAX).cloned().collect(),
    }
}

/// Describes the task of a plain step. `end` is the outcome that its run has recorded.
pub(crate) fn step_task(engine: &Engine, task: &Task, end: Option<TaskState>) -> StepTask {
    let pinned = task.step_of().and_then(|of| of.node.clone().or(of.for_node.clone()));
    StepTask {
        id: task.id(),
        index: 0,
        item: None,
        node: pinned.or_else(|| task.attempts.last().map(|attempt| attempt.node.clone())),
        state: end.unwrap_or(task.state()),
        attempt_count: task.attempt_count,
        submitted_ms: task.submitted_ms,
        started_ms: first_start_ms(task),
        finished_ms: task.finished_ms,
        progress: task.progress().cloned().or_else(|| polling_progress(task)),
        reason: end
            .filter(|end| *end != TaskState::Succeeded || task.is_cleanup() && task.note.is_some())
            .map(|_| step_failure(task)),
        output_line: task.output_line().map(str::to_owned),
        result: match task.result_reference() {
            Some(reference) => Some(proto::arguments::size_preview(reference.bytes)),
            None => engine.step_result(task.id()).ok().flatten().map(|text| excerpt(&text, RESULT_BYTES_MAX)),
        },
        gate: task.gate().cloned().map(Box::new),
        may_signal: false,
    }
}

/// Returns the number of tasks that each step lists in the view of a run with this many steps.
fn sample_max(steps: usize) -> usize {
    (TASKS_MAX / steps.max(1)).clamp(1, SAMPLE_MAX)
}

/// Returns up to `max` tasks of a step: the unsuccessful ones, then the unfinished ones, then the others.
fn sample(listing: &Listing<'_>, step: StepId, max: usize) -> Vec<Listed> {
    let rank = |end: Option<TaskState>| match end {
        Some(state) if state.is_failure() => 0,
        None => 1,
        Some(TaskState::Cancelled) => 2,
        Some(_) => 3,
    };
    (0..4)
        .flat_map(|wanted| listing.tasks(step, 0).filter(move |(.., end)| rank(*end) == wanted))
        .take(max)
        .collect()
}

/// Describes what an unfinished step polls for.
fn polling_progress(task: &Task) -> Option<proto::progress::Progress> {
    let exit_code = task.polling().filter(|_| !task.state().is_final())?.exit_code;
    let timing = proto::task::poll::timing(task.spec.rules().poll.as_deref()?);
    Some(proto::progress::Progress::new(
        None,
        Some(&format!("polling {timing}; last check: exit {exit_code}")),
    ))
}

fn first_start_ms(task: &Task) -> Option<u64> {
    if let Some(polling) = task.polling() {
        return Some(polling.since_ms);
    }
    task.attempts
        .iter()
        .find(|attempt| !task.never_started(attempt.number))
        .map(|attempt| attempt.assigned_ms)
        .or_else(|| task.gate().map(|_| task.submitted_ms))
        .or_else(|| task.run.as_ref()?.started_ms)
}
