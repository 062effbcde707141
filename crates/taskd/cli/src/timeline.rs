//! `taskd task show --timeline`: a task's events as a table.

use ordered::OrderByKey as _;
use proto::job::StepState;
use view::{Event, StepEvent, Timeline, What};

use super::output::{self, Tone, date, span_cell, table};

/// Length to which the result or the error of a step is shortened.
const DETAIL_CHARS_MAX: usize = 120;

const fn label(what: What) -> &'static str {
    match what {
        What::Submitted => "submitted",
        What::Scheduled => "scheduled",
        What::Blocked => "waiting for dependencies",
        What::Queued => "queued",
        What::Assigned => "assigned",
        What::Started => "started",
        What::AttemptEnded => "attempt finished",
        What::BackingOff => "waiting to retry",
        What::CancelAsked => "cancellation requested",
        What::Ended => "finished",
    }
}

/// Formats a timeline as a table, followed by its gaps. `runner_column` is the heading for nodes or workers.
pub(super) fn text(timeline: &Timeline, runner_column: &str) -> String {
    let first = timeline.timeline.first().map_or(0, |event| event.at_ms);
    let mut text = if timeline.steps.is_empty() {
        let rows: Vec<_> = timeline.timeline.iter().map(|event| row(event, first, runner_column)).collect();
        table(&["TIME", "ELAPSED", "ATTEMPT", runner_column, "EVENT", "DETAIL"], &rows)
    } else {
        table(&["TIME", "ELAPSED", "STEP", "EVENT", "DETAIL"], &run_rows(timeline, first))
    };
    for gap in &timeline.gaps {
        text.push_str(&format!("\nnot retained: {}", output::clean(gap)));
    }
    if !timeline.state.is_final() {
        text.push_str(&format!(
            "\ncurrent state: {}; run taskd task why {} for details",
            timeline.state, timeline.id
        ));
    }
    text
}

/// Merges the events of a run with those of its steps.
fn run_rows(timeline: &Timeline, first_ms: u64) -> Vec<(Tone, Vec<String>)> {
    let own = timeline.timeline.iter().map(|event| {
        let (tone, mut cells) = row(event, first_ms, "NODE");
        // A run has neither attempts nor a node. One of these columns becomes that of the step.
        cells.remove(2);
        ((event.at_ms, if event.what == What::Ended { 2 } else { 0 }), (tone, cells))
    });
    let steps = timeline.steps.iter().map(|event| ((event.at_ms, 1), step_row(event, first_ms)));
    let mut rows: Vec<_> = own.chain(steps).collect();
    rows.order_by_key(|(position, _)| *position);
    rows.into_iter().map(|(_, row)| row).collect()
}

fn step_row(event: &StepEvent, first_ms: u64) -> (Tone, Vec<String>) {
    let mut detail = output::shorten(event.detail.as_deref().unwrap_or_default(), DETAIL_CHARS_MAX);
    detail.extend(event.by.as_ref().map(|by| format!(" from {by}")));
    let cells = vec![
        date(event.at_ms),
        format!("+{}", span_cell(event.at_ms.saturating_sub(first_ms))),
        event.step.clone(),
        event.state.map_or_else(|| event.what.to_owned(), |state| state.to_string()),
        detail,
    ];
    (if event.state == Some(StepState::Failed) { Tone::Bad } else { Tone::Plain }, cells)
}

/// Describes who caused the event, as a suffix for its detail.
fn caller(event: &Event) -> Option<String> {
    let by = event.by.as_ref().map(|by| format!("by {by}"));
    let through = event.through.as_ref().map(|through| format!("via {through}"));
    let parts = [by, through].into_iter().flatten().reduce(|by, through| format!("{by} {through}"))?;
    Some(match (event.what, &event.detail) {
        (What::Queued, _) => format!("retried {parts}"),
        (What::Submitted, Some(_)) => format!(", triggered {parts}"),
        (_, Some(_)) => format!(" {parts}"),
        (_, None) => parts,
    })
}

fn row(event: &Event, first_ms: u64, runner_column: &str) -> (Tone, Vec<String>) {
    let none = || "-".to_owned();
    let mut detail = event.detail.as_deref().map_or_else(String::new, output::clean);
    if let Some(caller) = caller(event) {
        detail.push_str(&output::clean(&caller));
    }
    if let Some(until) = event.until_ms {
        let separator = if detail.is_empty() { "" } else { " " };
        detail.push_str(&format!("{separator}until {}", date(until)));
    }
    if event.clock == "node" {
        detail.push_str(&format!("measured by the {}'s clock", runner_column.to_lowercase()));
    }
    let is_gate = event.what == What::Blocked && event.detail.is_some();
    let cells = vec![
        date(event.at_ms),
        event.at_ms.checked_sub(first_ms).map_or_else(none, |ms| format!("+{}", span_cell(ms))),
        event.attempt.map_or_else(none, |number| number.to_string()),
        event.node.as_ref().map_or_else(none, ToString::to_string),
        if is_gate { "waiting" } else { label(event.what) }.to_owned(),
        detail,
    ];
    let tone = match event.what {
        What::Ended => Tone::Title,
        What::Started | What::Assigned => Tone::Busy,
        _ => Tone::Plain,
    };
    (tone, cells)
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::audit::AuditEntry;
    use proto::history::{Step, Steps};
    use proto::task::{TaskSpec, TaskState, TaskView};

    use super::*;

    #[test]
    fn the_audit_log_tells_who_gave_the_orders() {
        let step = |at_ms, state| Step { at_ms, state, until_ms: None };
        let mut task: TaskView = serde_json::from_value(serde_json::json!({
            "id": TaskId::from_u128(7), "revision": 9, "spec": TaskSpec::new("noop", vec![]), "state": "cancelled",
            "submitted_ms": 100_000, "finished_ms": 900_000, "attempt_count": 0, "attempts": [],
        }))
        .expect("a view of an older release");
        let failed = step(200_000, TaskState::Failed);
        task.steps = Steps { steps: vec![failed, step(300_000, TaskState::Queued)], forgotten: 0 };
        let entry = |at_ms: u64, who: &str, call: &str, answer: &str| -> AuditEntry {
            let entry = serde_json::json!({
                "at_ms": at_ms, "node": "n2", "who": who, "from": "unix", "call": call, "answer": answer
            });
            serde_json::from_value(entry).expect("an entry")
        };
        let entries = [
            entry(901_000, "user:eve", "cancel", "done"),
            entry(900_002, "user:ada", "cancel", "unknown"),
            entry(299_000, "user:bob", "retry", "done"),
            entry(298_000, "user:eve", "retry", "refused"),
            entry(100_001, "unknown", "submit", "done"),
        ];
        let mut timeline = Timeline::of(&task);
        let without = text(&timeline, "NODE");
        timeline.add_callers(&[]);
        assert_eq!(text(&timeline, "NODE"), without);
        timeline.add_callers(&entries);
        let table = output_free(&text(&timeline, "NODE"));
        let lines: Vec<_> = table.lines().skip(1).map(|line| line.trim_end()).collect();
        let ends = [
            "submitted  via n2",
            "queued",
            "finished   failed; requeued later",
            "queued     retried by user:bob via n2",
            "finished   cancelled by user:ada via n2",
        ];
        assert_eq!(lines.len(), ends.len(), "{table}");
        for (line, end) in lines.iter().zip(ends) {
            assert!(line.ends_with(end), "{line:?} should end with {end:?}");
        }
    }

    fn output_free(text: &str) -> String {
        anstream::adapter::strip_str(text).to_string()
    }
}
