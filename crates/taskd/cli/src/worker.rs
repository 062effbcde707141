//! `taskd worker`, and the results and errors of worker tasks.

use client::Client;
use proto::task::{TaskState, TaskView};
use proto::worker::{KindView, OutboxView, RelayView, TaskError, WorkerList, WorkerState, WorkerView};

use super::failure::Failure;
use super::output::{self, Output, Tone, json, span, span_cell, table};
use crate::exit::Exit;

/// The number of kinds that the row of a worker names.
const KINDS_SHOWN: usize = 3;

pub(super) async fn list(client: &Client, output: Output) -> Result<Exit, Failure> {
    let list = client::workers::list(client).await?;
    output.finish(|| json(&list), || describe(&list))
}

pub(super) async fn remove_outbox(client: &Client, output: Output, name: &str) -> Result<Exit, Failure> {
    let removal = client::workers::remove_outbox(client, name).await;
    removal.map_err(|error| Failure::from(error).look("taskd worker list"))?;
    output.finish(|| json(&serde_json::json!({ "removed": name })), || format!("removed outbox {name}"))
}

fn describe(list: &WorkerList) -> String {
    let mut parts = Vec::new();
    if list.workers.is_empty() {
        parts.push("no workers are connected".to_owned());
    } else {
        let shows_decisions = list.workers.iter().any(|worker| worker.decision_slots.is_some());
        let rows: Vec<_> = list.workers.iter().map(|worker| worker_row(worker, shows_decisions)).collect();
        let mut header = vec!["WORKER", "STATE", "SLOTS"];
        header.extend(shows_decisions.then_some("DECISIONS"));
        header.extend(["LAST SEEN", "CALLER", "KINDS"]);
        let mut text = table(&header, &rows);
        if list.total > rows.len() as u64 {
            text.push_str(&format!("\nshowing {} of {} workers", rows.len(), list.total));
        }
        parts.push(text);
    }
    if !list.kinds.is_empty() {
        let rows: Vec<_> = list.kinds.iter().map(kind_row).collect();
        parts.push(table(
            &[
                "KIND",
                "WORKERS",
                "SLOTS",
                "RUNNING",
                "QUEUED",
                "DEFERRED",
                "OLDEST",
                "DONE/MIN",
                "FAILED/MIN",
                "PAUSED",
                "USABLE",
            ],
            &rows,
        ));
    }
    if !list.outboxes.is_empty() {
        let rows: Vec<_> = list.outboxes.iter().map(outbox_row).collect();
        parts.push(table(&["OUTBOX", "LAG", "STATE"], &rows));
    }
    if !list.relays.is_empty() {
        let rows: Vec<_> = list.relays.iter().map(relay_row).collect();
        parts.push(table(&["RELAY", "OUTBOX", "LAG", "INVALID ROWS", "LAST SEEN"], &rows));
    }
    parts.extend(list.oldest_result_ms.map(|ms| format!("the oldest retained result is {} old", span(ms))));
    parts.join("\n\n")
}

fn worker_row(worker: &WorkerView, shows_decisions: bool) -> (Tone, Vec<String>) {
    let (tone, state) = match worker.state {
        WorkerState::Ready => (Tone::Good, "ready"),
        WorkerState::Draining => (Tone::Busy, "draining"),
        WorkerState::Unresponsive => (Tone::Bad, "unresponsive"),
    };
    let shown = &worker.kinds[..worker.kinds.len().min(KINDS_SHOWN)];
    let kinds = match worker.kind_count.saturating_sub(shown.len() as u64) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    };
    let mut cells =
        vec![worker.worker.to_string(), state.to_owned(), format!("{}/{}", worker.used, worker.slots)];
    if shows_decisions {
        let decisions = worker.decision_slots_used.zip(worker.decision_slots);
        cells.push(decisions.map_or_else(|| "-".to_owned(), |(used, slots)| format!("{used}/{slots}")));
    }
    cells.extend([
        format!("{} ago", span_cell(worker.last_seen_ms)),
        worker.principal.clone().unwrap_or_else(|| "-".to_owned()),
        kinds,
    ]);
    (tone, cells)
}

fn outbox_row(outbox: &OutboxView) -> (Tone, Vec<String>) {
    let (tone, state) = match (&outbox.stalled, outbox.lag_ms) {
        (Some(reason), _) => (Tone::Bad, format!("stalled: {reason}")),
        (None, None) => (Tone::Busy, "waiting for a relay".to_owned()),
        (None, Some(_)) => (Tone::Plain, "relayed".to_owned()),
    };
    (tone, vec![outbox.name.clone(), outbox.lag_ms.map_or_else(|| "unknown".to_owned(), span_cell), state])
}

fn relay_row(relay: &RelayView) -> (Tone, Vec<String>) {
    let cells = vec![
        relay.worker.to_string(),
        relay.outbox.clone(),
        if relay.is_lag_unknown { "unknown".to_owned() } else { span_cell(relay.lag_ms) },
        relay.invalid.to_string(),
        format!("{} ago", span_cell(relay.last_seen_ms)),
    ];
    (if relay.invalid > 0 { Tone::Bad } else { Tone::Plain }, cells)
}

fn kind_row(kind: &KindView) -> (Tone, Vec<String>) {
    let counts = [kind.workers, kind.slots, kind.running, kind.queued, kind.deferred];
    let optional = [
        kind.oldest_ms.map(span_cell),
        kind.succeeded_per_minute.map(|count| count.to_string()),
        kind.failed_per_minute.map(|count| count.to_string()),
        kind.paused.as_ref().map(|_| "yes".to_owned()),
        kind.usable_slots.map(|slots| slots.to_string()),
    ];
    let cells = std::iter::once(kind.kind.clone()).chain(counts.map(|count| count.to_string()));
    let cells = cells.chain(optional.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))).collect();
    (if kind.workers == 0 && kind.queued > 0 { Tone::Bad } else { Tone::Plain }, cells)
}

/// Returns the type and the message of an error in one line.
pub(super) fn summary(error: &TaskError) -> String {
    let parts = [&error.type_name, &error.message].into_iter().filter(|part| !part.is_empty());
    parts.map(|part| output::clean(part)).collect::<Vec<_>>().join(": ")
}

/// Returns the traceback of a task's error, with its line breaks but without other control characters.
pub(super) fn traceback(task: &TaskView) -> Option<String> {
    let traceback = task.error.as_ref()?.traceback.as_ref()?;
    Some(traceback.trim_end().lines().map(output::clean).collect::<Vec<_>>().join("\n"))
}

/// Prints the result of a worker task or a run to stdout, or the traceback of its error to stderr. `prefix` precedes both.
///
/// # Errors
/// The task cannot be read, or stdout cannot be written.
pub(super) async fn print_outcome(client: &Client, task: &TaskView, prefix: &str) -> Result<(), Failure> {
    // A watched task has neither its result nor its error.
    print_result_or_error(client, &client.show(&task.id.to_string()).await?, prefix).await
}

/// Like [`print_outcome`], for a task that `show` has returned.
pub(super) async fn print_result_or_error(
    client: &Client,
    task: &TaskView,
    prefix: &str,
) -> Result<(), Failure> {
    if task.result.is_some() && task.state == TaskState::Succeeded {
        let result = Box::pin(super::value::read(client, task, view::Field::Result)).await?;
        super::terminal::write(&[prefix.as_bytes(), &result, b"\n"].concat())?;
    } else if let Some(error) = &task.error {
        output::eprint_line(&format!("{prefix}{}", traceback(task).unwrap_or_else(|| summary(error))));
    }
    Ok(())
}
