//! Waits for a run, and reports its progress and its outcome on stderr.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, JobCalls as _};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ordered::OrderByKey as _;
use proto::TaskId;
use proto::job::{RunQuery, RunView, StepState, StepTask, StepView};
use proto::task::{TaskState, TaskView};

use super::logs::{self, Selection};
use super::{describe, fans_out, is_all_nodes, is_finished, pause, read};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::follow::{self, From, Waits};
use crate::outage::retrying;
use crate::output::{self, span};
use crate::{submit, worker};

/// The maximum number of failed tasks whose output is shown. The table of steps lists the others.
const TAILS_MAX: usize = 3;
/// The number of lines that are shown from the end of a failed task's output.
const TAIL_LINES: usize = 10;
/// Length to which each of these lines is shortened.
const LINE_CHARS_MAX: usize = 400;
/// The time limit for reading a failed task's output, whose node may be unreachable.
const TAIL_WITHIN: Duration = Duration::from_secs(5);

/// Waits for a run that `taskd task submit --wait` has submitted. Prints the output of all nodes, or the result of a job.
pub(crate) async fn as_task(client: &Client, task: &TaskView) -> Result<Exit, Failure> {
    let run = until_finished(client, task.id, is_all_nodes(task)).await?;
    if !is_all_nodes(task) && run.task.state == TaskState::Succeeded {
        worker::print_outcome(client, task, "").await?;
    }
    output::eprint_line(&format!("\n{}", describe::steps(&run, false)));
    Ok(conclude(client, &run, !is_all_nodes(task)).await)
}

/// Waits until a run has finished, and returns it. Reports the progress of its steps, or else prints their output.
pub(crate) async fn until_finished(
    client: &Client,
    id: TaskId,
    with_output: bool,
) -> Result<RunView, Failure> {
    let text = id.to_string();
    let (mut progress, mut waits) = (Progress::new(), Waits::default());
    loop {
        let run = retrying(|| client.run(&text, RunQuery::default())).await?;
        waits.look(client, &run.task).await;
        if !with_output {
            progress.update(&run);
        } else if run.task.run_started_ms.is_some() || run.task.state.is_final() {
            logs::print(client, id, &Selection::default(), From::FirstAttempt, true).await?;
            break;
        }
        if run.task.state.is_final() {
            break;
        }
        pause(client, &run).await?;
    }
    Ok(retrying(|| read(client, &text, None)).await?)
}

/// Reports why a finished run failed and how to resume it. Returns the exit code of the first command that failed.
pub(crate) async fn conclude(client: &Client, run: &RunView, with_output: bool) -> Exit {
    let (id, state) = (run.task.id, run.task.state);
    if state == TaskState::Succeeded {
        let note =
            run.task.note.as_ref().map(|note| format!("; {}", output::clean(note))).unwrap_or_default();
        output::eprint_line(&format!("taskd: run {id} succeeded in {}{note}", output::duration(&run.task)));
        return Exit::Ok;
    }
    let steps = run.steps.iter().filter(|step| !step.failure_allowed);
    let tasks = steps.flat_map(|step| step.tasks.iter().map(move |task| (step, task)));
    let mut failed: Vec<_> = tasks.filter(|(_, task)| task.state.is_failure()).collect();
    failed.order_by_key(|(_, task)| task.finished_ms);
    let mut exit = Exit::Own;
    for (position, (step, task)) in failed.into_iter().take(TAILS_MAX).enumerate() {
        let shown = client.show(&task.id.to_string()).await.ok();
        if position == 0 && state == TaskState::Failed {
            exit = shown.as_ref().map(submit::status).filter(|exit| *exit != Exit::Ok).unwrap_or(Exit::Own);
        }
        if with_output {
            let label = describe::label_with_item(run, step, task);
            output::eprint_line(&failure(client, &label, task, shown.as_ref()).await);
        }
    }
    let reason =
        proto::cause::of_task_with_output(&run.task).map(|cause| format!(": {}", output::clean(&cause)));
    output::eprint_line(&format!("\ntaskd: run {id} {state}{}", reason.unwrap_or_default()));
    // The outcome is already known, so an error here only suppresses the hint.
    if let Ok(why) = client.why(&id.to_string()).await {
        crate::outdated::advice(&why).iter().for_each(|line| output::eprint_line(line));
    }
    exit
}

/// Describes a failed task with the end of its output, or of its traceback if a worker ran it.
async fn failure(client: &Client, label: &str, task: &StepTask, shown: Option<&TaskView>) -> String {
    let reason = task.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let mut text = format!("\n{}", output::clean(&format!("{label} {}{reason}", task.state)));
    let tail = match shown {
        Some(shown) if shown.spec.rules().worker => worker::traceback(shown),
        _ if task.attempt_count == 0 => None,
        _ => tokio::time::timeout(TAIL_WITHIN, follow::tail(client, task.id)).await.ok().and_then(Result::ok),
    };
    let lines: Vec<_> = tail.iter().flat_map(|tail| tail.trim_end().lines()).collect();
    for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
        text.push_str(&format!("\n  {}", output::shorten(&output::clean(line), LINE_CHARS_MAX)));
    }
    if lines.len() > TAIL_LINES {
        text.push_str(&format!("\nhint: for the details, run taskd task logs {}", output::short(task.id)));
    }
    text
}

/// Prints a line when a step starts or finishes. On a terminal, also maintains a status line.
struct Progress {
    states: BTreeMap<String, StepState>,
    status: ProgressBar,
}

impl Progress {
    fn new() -> Self {
        let status = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template("{wide_msg}") {
            status.set_style(style);
        }
        Self { states: BTreeMap::new(), status }
    }

    fn update(&mut self, run: &RunView) {
        let mut changed: Vec<_> = run.steps.iter().filter(|step| step.state != StepState::Pending).collect();
        changed.retain(|step| self.states.insert(step.step.name.clone(), step.state) != Some(step.state));
        changed.order_by_key(|step| (!is_finished(step), step.finished_ms.unwrap_or(u64::MAX)));
        for step in changed {
            self.status.suspend(|| {
                output::eprint_line(&describe::tone(step).paint(&output::clean(&change(run, step))))
            });
        }
        let running: Vec<_> = run.steps.iter().filter(|step| step.state == StepState::Running).collect();
        if running.is_empty() {
            self.status.set_message("");
            return;
        }
        let finished = run.steps.iter().filter(|step| is_finished(step)).count();
        let running: Vec<_> = running.into_iter().map(activity).collect();
        let (total, duration) = (run.steps.len(), output::duration(&run.task));
        self.status
            .set_message(output::clean(&format!("[{finished}/{total}] {duration}  {}", running.join("; "))));
    }
}

/// Describes the new state of a step in one line.
fn change(run: &RunView, step: &StepView) -> String {
    let name = &step.step.name;
    if let Some(gate) = step.tasks.iter().find(|task| task.gate.is_some() && !task.state.is_final()) {
        return format!("{name}: {}", describe::result(gate));
    }
    if step.state == StepState::Running {
        let tasks =
            if fans_out(step) { format!(" ({})", output::tasks(step.total.into())) } else { String::new() };
        return format!("{name}: started{tasks}");
    }
    let after =
        output::elapsed_ms(step.started_ms, step.finished_ms).map(|ms| format!(" after {}", span(ms)));
    let detail = match step.tasks.first() {
        _ if fans_out(step) => describe::counts(step),
        Some(task) if step.state == StepState::Failed => describe::result(task),
        _ => String::new(),
    };
    let detail = if detail.is_empty() { detail } else { format!(" ({detail})") };
    let failed = step.tasks.iter().find(|task| fans_out(step) && task.state.is_failure());
    let cause = failed
        .map(|task| format!("; {}: {}", describe::label_with_item(run, step, task), describe::result(task)));
    format!(
        "{name}: {}{}{detail}{}",
        describe::state(step),
        after.unwrap_or_default(),
        cause.unwrap_or_default()
    )
}

/// Describes a running step for the status line.
fn activity(step: &StepView) -> String {
    let detail = match step.tasks.first() {
        _ if fans_out(step) => format!("{}/{}, {}", step.succeeded, step.total, describe::counts(step)),
        Some(StepTask { progress: Some(progress), .. }) => progress.to_string(),
        _ => describe::state(step),
    };
    format!("{}: {detail}", step.step.name)
}
