//! The table of `taskd task list`.

use std::io::{self, IsTerminal as _};

use proto::task::{TaskState, TaskView};
use proto::workflow::{WorkflowState, WorkflowStatus};
use text::date_in_seconds;

use crate::output::{self, Tone, ago_cell, table, title};

/// New columns go at the end, because scripts select columns by position.
const TASK_HEADER: [&str; 7] = ["ID", "STATE", "NODE", "AGE", "TASK", "DURATION", "ARGUMENTS"];
const WORKFLOW_HEADER: [&str; 7] = ["ID", "STATE", "VERSION", "AGE", "WORKFLOW", "WAITING FOR", "ARGUMENTS"];
/// Position of the column that shows the finish time instead of the age with `--history`.
const TIME_COLUMN: usize = 3;
const TITLE_COLUMN: usize = 4;
const ARGUMENTS_COLUMN: usize = 6;

/// The width of a terminal whose size is unknown. In the output for scripts, the title ends within this width.
const DEFAULT_WIDTH: usize = 80;
/// The number of characters below which a cell is not shortened.
const CELL_CHARS_MIN: usize = 12;
/// The width from which a terminal has room for a column of causes. Otherwise each follows its row.
const CAUSE_COLUMN_WIDTH_MIN: usize = 120;

type Row = (Tone, Vec<String>);

/// The choice of columns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// Whether finish times replace the ages.
    pub(super) history: bool,
    /// Whether all tasks are workflows.
    pub(super) workflows: bool,
}

/// Formats the tasks for stdout.
pub(super) fn render(tasks: &[TaskView], layout: Layout) -> String {
    let width = || terminal_size::terminal_size().map_or(DEFAULT_WIDTH, |(width, _)| width.0.into());
    render_for(tasks, layout, io::stdout().is_terminal().then(width))
}

/// Formats the tasks for a terminal of this width, or else for a script, which gets whole IDs and previews.
fn render_for(tasks: &[TaskView], layout: Layout, width: Option<usize>) -> String {
    let mut header = if layout.workflows { WORKFLOW_HEADER } else { TASK_HEADER };
    if layout.history {
        header[TIME_COLUMN] = "FINISHED";
    }
    let mut rows: Vec<_> = tasks.iter().map(|task| row(task, layout, width.is_some())).collect();
    let cause = |task: &TaskView| proto::cause::of_task_with_output(task).map(|cause| output::clean(&cause));
    let causes: Vec<_> = tasks.iter().map(cause).collect();
    let longest = causes.iter().flatten().map(|cause| cause.chars().count().max(CELL_CHARS_MIN)).max();
    let column = longest.filter(|_| width.is_none_or(|width| width >= CAUSE_COLUMN_WIDTH_MIN));
    match width {
        Some(width) => {
            let width = width - column.map_or(0, |chars| (chars + 2).min(width / 3));
            fit(&header, &mut rows, ARGUMENTS_COLUMN, width);
            fit(&header, &mut rows, TITLE_COLUMN, width);
        }
        None if layout.history => {}
        None => fit(&header[..=TITLE_COLUMN], &mut rows, TITLE_COLUMN, DEFAULT_WIDTH),
    }
    if column.is_none() {
        return with_causes_below(&table(&header, &rows), &causes, width.unwrap_or(DEFAULT_WIDTH));
    }
    let header: Vec<_> = header.into_iter().chain(["CAUSE"]).collect();
    for ((_, cells), cause) in rows.iter_mut().zip(causes) {
        cells.push(cause.unwrap_or_else(|| "-".to_owned()));
    }
    if let Some(width) = width {
        fit(&header, &mut rows, header.len() - 1, width);
    }
    table(&header, &rows)
}

/// Inserts each cause as an indented line after its row of a table.
fn with_causes_below(table: &str, causes: &[Option<String>], width: usize) -> String {
    let mut rows = table.lines().map(str::to_owned);
    let mut lines = Vec::from_iter(rows.next());
    for (row, cause) in rows.zip(causes) {
        lines.push(row);
        lines.extend(cause.as_ref().map(|cause| output::shorten(&format!("  {cause}"), width)));
    }
    lines.join("\n")
}

/// Shortens the cells of one column, so that the columns in `header` fit into `width` characters.
fn fit(header: &[&str], rows: &mut [Row], shortened: usize, width: usize) {
    let widest = |(column, name): (usize, &&str)| {
        let cells = rows.iter().filter_map(|(_, cells)| cells.get(column)).map(|cell| cell.chars().count());
        cells.chain([name.len()]).max().unwrap_or(0) + 2
    };
    let others: usize =
        header.iter().enumerate().filter(|(column, _)| *column != shortened).map(widest).sum();
    let left = width.saturating_sub(others).max(CELL_CHARS_MIN);
    for cell in rows.iter_mut().filter_map(|(_, cells)| cells.get_mut(shortened)) {
        *cell = output::shorten(cell, left);
    }
}

fn row(task: &TaskView, layout: Layout, is_terminal: bool) -> Row {
    let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    let id = if is_terminal { output::short(task.id) } else { task.id.to_string() };
    let time = if layout.history {
        or_dash(task.finished_ms.map(date_in_seconds))
    } else {
        ago_cell(task.submitted_ms)
    };
    let status = task.workflow.as_deref();
    let activity = status.and_then(|status| status.state).filter(|_| task.state == TaskState::Running);
    let tone = match activity {
        Some(WorkflowState::Suspended) => Tone::Bad,
        Some(WorkflowState::Waiting) => Tone::Plain,
        _ => Tone::of(task.state),
    };
    // Scripts that read the ordinary table rely on the released states.
    let activity = activity.filter(|_| layout.workflows || is_terminal);
    let state = activity.map_or_else(|| state_with_progress(task), |activity| activity.to_string());
    let (place, detail) = if layout.workflows {
        let version = status.and_then(|status| status.version).map(|version| version.to_string());
        (or_dash(version), or_dash(status.and_then(waiting_for)))
    } else {
        (node(task), output::duration_cell(task))
    };
    (tone, vec![id, state, place, time, title(task), detail, or_dash(task.preview.clone())])
}

fn state_with_progress(task: &TaskView) -> String {
    match task.progress.as_ref().and_then(|progress| progress.percent) {
        Some(percent) => format!("{} {percent}%", task.state),
        None => task.state.to_string(),
    }
}

fn node(task: &TaskView) -> String {
    match task.attempts.last() {
        Some(attempt) => attempt.node.to_string(),
        None if crate::run::is_all_nodes(task) => "*".to_owned(),
        None => "-".to_owned(),
    }
}

fn waiting_for(status: &WorkflowStatus) -> Option<String> {
    let event = status.waiting_for.as_ref()?;
    Some(match status.until_ms {
        Some(ms) => format!("{event} ({} left)", output::span(ms.saturating_sub(output::now_ms()))),
        None => event.clone(),
    })
}

#[cfg(test)]
mod tests {
    use anstream::adapter::strip_str;
    use serde_json::json;

    use super::*;

    fn lines(workflows: bool, width: Option<usize>) -> Vec<String> {
        let task = json!({
            "id": proto::TaskId::from_u128(1), "revision": 1, "spec": { "kind": "shop.order" }, "state": "running",
            "submitted_ms": output::now_ms() - 90_000_000, "attempt_count": 0, "attempts": [],
            "preview": "4711, ".repeat(20).trim_end(),
            "workflow": { "state": "waiting", "waiting_for": "signal paid", "version": 2 },
        });
        let tasks = [serde_json::from_value(task).unwrap()];
        let text = render_for(&tasks, Layout { history: false, workflows }, width);
        strip_str(&text).to_string().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_cause_is_a_column_or_follows_its_row() {
        let task = json!({
            "id": proto::TaskId::from_u128(1), "revision": 1, "spec": { "kind": "job" }, "state": "failed",
            "submitted_ms": 1, "attempt_count": 0, "attempts": [], "note": "exit 3", "output_line": "disk full",
        });
        let tasks = [serde_json::from_value(task).unwrap()];
        for (width, lines) in [(None, 2), (Some(132), 2), (Some(80), 3)] {
            let text = render_for(&tasks, Layout { history: false, workflows: false }, width);
            assert!(text.lines().count() == lines && text.contains("  exit 3; output: disk full"), "{text}");
        }
    }

    #[test]
    fn a_terminal_gets_rows_of_its_width_and_a_script_gets_the_released_states() {
        for width in [80, 132] {
            let row = lines(false, Some(width)).remove(1);
            assert!((width - 5..=width).contains(&row.chars().count()), "{row}");
            assert!(row.contains(" waiting ") && row.ends_with('…'), "{row}");
        }
        let row = lines(false, None).remove(1);
        assert!(row.contains(" running ") && row.matches("4711").count() == 20, "{row}");
        let row = lines(true, None).remove(1);
        assert!(row.contains(" waiting  2 ") && row.contains(" signal paid "), "{row}");
    }
}
