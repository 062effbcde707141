//! Formats a run and its steps as text.

use proto::cause::with_output;
use proto::gate::Gate;
use proto::job::{RunView, StepState, StepTask, StepView};
use proto::task::TaskState;
use proto::workflow::WorkflowView;

use super::{created, fans_out, is_all_nodes, is_finished, label, node_label};
use crate::output::{self, Tone, ago, date, elapsed, fields, table};

/// Length to which a result or a reason is shortened in a table.
const RESULT_CHARS_MAX: usize = 160;
/// Length to which an item is shortened in a table.
const ITEM_CHARS_MAX: usize = 32;

type Row = (Tone, Vec<String>);

/// Formats a run's properties, followed by its [`steps`].
pub(crate) fn run(run: &RunView, all_items: bool) -> String {
    let task = &run.task;
    let mut rows = vec![("run", task.id.to_string())];
    let job = task.spec.rules().job.as_ref().map(ToString::to_string);
    let name = task.spec.name.clone().filter(|name| Some(name) != job.as_ref());
    rows.extend(job.map(|job| ("job", job)));
    rows.extend(task.spec.rules().workflow.then(|| ("workflow", task.spec.kind.clone())));
    rows.extend(name.map(|name| ("name", name)));
    rows.extend(
        task.spec.idempotency_key.clone().filter(|_| task.spec.rules().workflow).map(|key| ("key", key)),
    );
    rows.push(("state", task.state.to_string()));
    rows.extend(task.progress.as_ref().map(|progress| ("progress", progress.to_string())));
    crate::task::add_reason(&mut rows, task);
    rows.extend(run.workflow.as_deref().into_iter().flat_map(workflow_rows));
    rows.extend(run.params.iter().map(|(name, value)| ("parameter", format!("{name}={value}"))));
    rows.extend(task.spec.origin.as_ref().map(|origin| ("schedule", origin.schedule.to_string())));
    rows.extend(task.spec.nominal.as_ref().map(|nominal| ("nominal time", nominal.to_string())));
    rows.extend(task.spec.owner.as_ref().map(|owner| ("owner", owner.to_string())));
    rows.push(("submitted", format!("{} ({} ago)", date(task.submitted_ms), ago(task.submitted_ms))));
    rows.push(("duration", output::duration(task)));
    rows.extend(crate::task::archived(task));
    rows.extend((run.round > 0).then(|| ("retries", run.round.to_string())));
    rows.extend(
        task.acknowledged.as_ref().map(|annotation| ("acknowledged", crate::node::attribution(annotation))),
    );
    format!("{}\n\n{}", fields(&rows), steps(run, all_items))
}

fn workflow_rows(workflow: &WorkflowView) -> Vec<(&'static str, String)> {
    let WorkflowView { version, restarts, unread_signals, unread_messages, published, .. } = workflow;
    let shorten = |text: String| output::shorten(&text, RESULT_CHARS_MAX);
    let mut rows = Vec::from_iter(version.map(|version| ("version", version.to_string())));
    rows.extend((*restarts > 0).then(|| ("restarts", restarts.to_string())));
    rows.extend((!unread_signals.is_empty()).then(|| ("unread signals", shorten(unread_signals.join(", ")))));
    let topics: Vec<_> =
        unread_messages.iter().map(|(topic, count)| format!("{count} on topic {topic}")).collect();
    rows.extend((!topics.is_empty()).then(|| ("unread messages", shorten(topics.join(", ")))));
    rows.extend(published.iter().map(|(name, value)| ("published", shorten(format!("{name}={value}")))));
    rows
}

/// Formats a table with a row for each step and node. Items have rows only if they are unsuccessful, unless `all_items` is set.
pub(crate) fn steps(run: &RunView, all_items: bool) -> String {
    let nodes_only = is_all_nodes(&run.task);
    let mut rows = Vec::new();
    for step in &run.steps {
        rows.extend((!nodes_only).then(|| step_row(step)));
        if fans_out(step) {
            rows.extend(task_rows(run, step, all_items));
        }
    }
    if !nodes_only {
        return table(&["STEP", "STATE", "DONE", "DURATION", "NODE", "TASK", "RESULT"], &rows);
    }
    if rows.is_empty() {
        return "the task has not started on any node".to_owned();
    }
    for (_, cells) in &mut rows {
        if let [name, state, _, duration, _, id, result] = cells.as_slice() {
            *cells = [name.trim_start(), state, duration, id, result].map(str::to_owned).to_vec();
        }
    }
    table(&["NODE", "STATE", "DURATION", "TASK", "RESULT"], &rows)
}

fn step_row(step: &StepView) -> Row {
    let only = step.tasks.first().filter(|_| !fans_out(step));
    let done = if step.total == 0 { none() } else { format!("{}/{}", step.succeeded, step.total) };
    let condition = if step.step.rollback { " on failure" } else { "" };
    let setup = step.step.undoes.as_ref().map(|setup| format!(" (undoes {setup}{condition})"));
    let cells = vec![
        format!("{}{}", step.step.name, setup.unwrap_or_default()),
        state(step),
        done,
        elapsed(step.started_ms, step.finished_ms),
        only.and_then(|task| task.node.as_ref()).map_or_else(none, ToString::to_string),
        only.map_or_else(none, |task| output::short(task.id)),
        only.map_or_else(|| counts(step), result),
    ];
    (tone(step), cells)
}

/// Returns the rows for the items or nodes of a step.
fn task_rows(run: &RunView, step: &StepView, all_items: bool) -> Vec<Row> {
    let shown = step.tasks.iter().filter(|task| all_items || step.step.all_nodes || task.state.is_failure());
    let mut rows: Vec<Row> = shown
        .map(|task| {
            let cells = vec![
                format!("  {}", label_with_item(run, step, task)),
                task.state.to_string(),
                String::new(),
                elapsed(task.started_ms, task.finished_ms),
                task.node.as_ref().map_or_else(none, ToString::to_string),
                output::short(task.id),
                result(task),
            ];
            (Tone::of(task.state), cells)
        })
        .collect();
    let (state, reason) = match step.state {
        StepState::Pending | StepState::Running => ("pending", ""),
        StepState::Failed => ("skipped", "not started after a failure"),
        _ => ("skipped", "not started"),
    };
    let waiting = |name: String, node: String| {
        let cells = [format!("  {name}"), state.into(), String::new(), none(), node, none(), reason.into()];
        (Tone::Plain, cells.to_vec())
    };
    rows.extend(
        step.remaining_nodes.iter().map(|node| waiting(node_label(run, step, node), node.to_string())),
    );
    let unlisted =
        (step.total.saturating_sub(created(step)) as usize).saturating_sub(step.remaining_nodes.len());
    if step.step.all_nodes && unlisted > 0 {
        rows.push(waiting(format!("{unlisted} more"), none()));
    }
    rows
}

/// Returns the [`label`] of a step's task, followed by its item if it has one.
pub(super) fn label_with_item(run: &RunView, step: &StepView, task: &StepTask) -> String {
    let item = task.item.as_ref().filter(|_| step.step.for_each);
    let item = item.map(|item| format!(" {}", output::shorten(item, ITEM_CHARS_MAX)));
    label(run, step, task) + &item.unwrap_or_default()
}

/// Returns a step's state. A plain step whose task is waiting or has timed out has the more precise state of that task.
pub(super) fn state(step: &StepView) -> String {
    match (step.state, step.tasks.first()) {
        _ if step.failure_allowed => "failed (allowed)".to_owned(),
        (StepState::Running, Some(task)) if task.gate.is_some() => "waiting".to_owned(),
        (StepState::Running | StepState::Failed, Some(task)) if !fans_out(step) => task.state.to_string(),
        (state, _) => state.to_string(),
    }
}

pub(super) fn tone(step: &StepView) -> Tone {
    match step.state {
        StepState::Running => Tone::Busy,
        StepState::Succeeded => Tone::Good,
        StepState::Failed if step.failure_allowed => Tone::Plain,
        StepState::Failed => Tone::Bad,
        StepState::Pending | StepState::Skipped | StepState::Cancelled => Tone::Plain,
    }
}

/// Counts the items or nodes of a step that have not succeeded, such as "1 failed, 2 skipped".
pub(super) fn counts(step: &StepView) -> String {
    let counts = [
        (step.running, "running"),
        (step.failed, if step.state == StepState::Cancelled { "unsuccessful" } else { "failed" }),
        (step.total.saturating_sub(created(step)), if is_finished(step) { "skipped" } else { "pending" }),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
    counts.collect::<Vec<_>>().join(", ")
}

/// Returns the cause of a task's failure, its result, or its progress.
pub(super) fn result(task: &StepTask) -> String {
    let progress = task.progress.as_ref().map(ToString::to_string);
    let gate = task.gate.as_ref().and_then(|it| gate(it, task.state, task.submitted_ms));
    let reason = task.reason.as_ref().map(|reason| with_output(reason, task.output_line.as_deref()));
    let text = reason.as_ref().or(gate.as_ref()).or(task.result.as_ref()).or(progress.as_ref());
    text.map(|text| output::shorten(&output::clean(text), RESULT_CHARS_MAX)).unwrap_or_default()
}

/// Describes what a gate waits for, or the signal that it has received. `since_ms` is the time at which it opened.
pub(crate) fn gate(gate: &Gate, state: TaskState, since_ms: u64) -> Option<String> {
    let until =
        proto::gate::deadline_ms(gate, since_ms).map(|ms| format!(" until {}", date(ms))).unwrap_or_default();
    match (proto::gate::event(gate), &gate.received) {
        // The value of a message says more.
        (_, Some(_)) if gate.topic.is_some() => None,
        (Some(event), Some(received)) => {
            let by = received.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
            Some(format!("{event} {}{by}", if received.rejected { "rejected" } else { "sent" }))
        }
        _ if state.is_final() => None,
        (Some(event), None) => Some(format!("waiting for {event}{until}")),
        (None, _) => Some(format!("sleeping{until}")),
    }
}

fn none() -> String {
    "-".to_owned()
}
