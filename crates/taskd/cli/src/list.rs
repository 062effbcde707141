//! `taskd task list`: requests pages until there are enough tasks.

use std::io::IsTerminal as _;

use client::{CallError, Client};
use proto::api::{ListFilter, TaskPage};
use proto::task::TaskView;
use text::date_in_seconds;

use super::archive;
use super::args::ListArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, ago_cell, json, table, title};
use crate::exit::Exit;

/// New columns go at the end, because scripts select columns by position.
const HEADER: [&str; 6] = ["ID", "STATE", "NODE", "AGE", "TASK", "DURATION"];
/// Position of the column that shows the finish time instead of the age with `--history`.
const TIME_COLUMN: usize = 3;
/// Position of the column that is shortened to fit.
const TITLE_COLUMN: usize = 4;
/// The maximum number of tasks per request.
const PAGE: u32 = 1_000;

pub(super) async fn run(client: &Client, output: Output, args: &ListArgs) -> Result<Exit, Failure> {
    let states = &args.filter.states;
    let only_unfinished = !states.is_empty() && !states.iter().any(|state| state.is_final());
    if args.history && only_unfinished {
        return Err(Failure::new(
            Exit::Usage,
            "--history lists only finished tasks: omit it, or change --state",
        ));
    }
    let filter = args.filter.filter(args.steps || args.run.is_some());
    let filter = if args.history { history(filter) } else { filter };
    let periods = check_period(filter.since_ms, filter.until_ms)
        .and_then(|()| check_period(filter.ended_since_ms, filter.ended_until_ms));
    match periods {
        // Scripts may rely on an empty list, which earlier releases print.
        Err(problem) if !args.history => output::eprint_line(&format!("taskd: {problem}")),
        periods => periods.map_err(|problem| Failure::new(Exit::Usage, problem))?,
    }
    let run = match &args.run {
        Some(id) => Some(client.show(id).await?),
        None => None,
    };
    let filter = ListFilter {
        run: run.as_ref().map(|run| run.id),
        history: args.history || run.as_ref().is_some_and(|run| run.archived),
        after: args.after.clone(),
        ..filter
    };
    let has_period =
        filter.since_ms.or(filter.until_ms).or(filter.ended_since_ms).or(filter.ended_until_ms).is_some();
    let TaskPage { tasks, total, next, warnings } = pages(client, filter, args.limit).await?;
    let text = || {
        // On a terminal, short IDs make room for the duration. Scripts get whole IDs and titles of unchanged length.
        let is_terminal = std::io::stdout().is_terminal();
        let mut rows: Vec<_> = tasks.iter().map(|task| row(task, is_terminal)).collect();
        if args.history {
            return history_table(&tasks, rows);
        }
        fit(&mut rows, if is_terminal { HEADER.len() } else { TITLE_COLUMN });
        table(&HEADER, &rows)
    };
    let structured = || {
        let mut page = serde_json::json!({ "tasks": tasks.iter().map(json).collect::<Vec<_>>(), "total": total, "next": next });
        if !warnings.is_empty() {
            page["warnings"] = serde_json::json!(warnings);
        }
        page
    };
    output.either(structured, text)?;
    if let (false, Some(next)) = (output.is_json(), &next) {
        let shown = match total {
            Some(total) => format!("{} of {total} tasks", tasks.len()),
            None => format!("{} tasks", tasks.len()),
        };
        output::eprint_line(&format!(
            "showing {shown}; increase --limit, or use --after {next} for the next page"
        ));
    }
    if output.is_json() {
        return Ok(Exit::Ok);
    }
    if args.history {
        archive::explain_history(client).await;
    } else if run.is_none() && next.is_none() && !only_unfinished && (tasks.is_empty() || has_period) {
        archive::hint(client, "add --history to include finished tasks that have been purged").await;
    }
    Ok(Exit::Ok)
}

/// Checks that a period, whose end is excluded, is not empty.
pub(super) fn check_period(since_ms: Option<u64>, until_ms: Option<u64>) -> Result<(), String> {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let Some((since, until)) = since_ms.zip(until_ms).filter(|(since, until)| since >= until) else {
        return Ok(());
    };
    let hint = if since == until && since.is_multiple_of(DAY_MS) {
        let next = date_in_seconds(since.saturating_add(DAY_MS));
        format!("to select the whole day, end the period at {}", next.trim_end_matches("T00:00:00Z"))
    } else {
        "the start must be earlier than the end, as in --since 2d --until 1d".to_owned()
    };
    let (since, until) = (date_in_seconds(since), date_in_seconds(until));
    Err(format!("the period from {since} to {until} is empty\nhint: {hint}"))
}

/// Converts a filter for `--history`, which applies `--since` and `--until` to the finish time.
pub(super) fn history(filter: ListFilter) -> ListFilter {
    ListFilter {
        history: true,
        since_ms: None,
        until_ms: None,
        ended_since_ms: filter.since_ms.max(filter.ended_since_ms),
        ended_until_ms: filter.until_ms.into_iter().chain(filter.ended_until_ms).min(),
        ..filter
    }
}

/// Formats the `rows` of `tasks` with their finish times instead of their ages.
fn history_table(tasks: &[TaskView], mut rows: Vec<(Tone, Vec<String>)>) -> String {
    let mut header = HEADER;
    header[TIME_COLUMN] = "FINISHED";
    for (task, (_, cells)) in tasks.iter().zip(&mut rows) {
        cells[TIME_COLUMN] = task.finished_ms.map_or_else(|| "-".to_owned(), date_in_seconds);
    }
    table(&header, &rows)
}

/// Lists up to `limit` tasks, and warns if some may be missing. Continues after empty pages, because a node scans a limited number
/// of tasks for each page.
pub(super) async fn pages(
    client: &Client,
    mut filter: ListFilter,
    limit: u32,
) -> Result<TaskPage, CallError> {
    let mut tasks: Vec<TaskView> = Vec::new();
    let mut warnings = Vec::new();
    loop {
        let left = limit.saturating_sub(u32::try_from(tasks.len()).unwrap_or(u32::MAX));
        filter.limit = Some(left.min(PAGE));
        let page = client.list(filter.clone()).await?;
        tasks.extend(page.tasks);
        for warning in page.warnings {
            if !warnings.contains(&warning) {
                output::eprint_line(&format!("taskd: {}", output::clean(&warning)));
                warnings.push(warning);
            }
        }
        if page.next.is_none() || tasks.len() >= limit as usize {
            return Ok(TaskPage { tasks, total: page.total, next: page.next, warnings });
        }
        filter.after = page.next;
    }
}

/// Shortens the titles so that they fit into 80 characters together with the first `columns` columns.
fn fit(rows: &mut [(Tone, Vec<String>)], columns: usize) {
    const WIDTH: usize = 80;
    const NAME_MIN: usize = 12;
    let widest = |column: usize| {
        let cells = rows.iter().filter_map(|(_, cells)| cells.get(column)).map(|cell| cell.chars().count());
        cells.chain([HEADER[column].len()]).max().unwrap_or(0) + 2
    };
    let others: usize = (0..columns).filter(|column| *column != TITLE_COLUMN).map(widest).sum();
    let left = WIDTH.saturating_sub(others).max(NAME_MIN);
    for name in rows.iter_mut().filter_map(|(_, cells)| cells.get_mut(TITLE_COLUMN)) {
        *name = output::shorten(name, left);
    }
}

/// Formats a task's state and progress.
fn standing(task: &TaskView) -> String {
    match task.progress.as_ref().and_then(|progress| progress.percent) {
        Some(percent) => format!("{} {percent}%", task.state),
        None => task.state.to_string(),
    }
}

fn row(task: &TaskView, short_id: bool) -> (Tone, Vec<String>) {
    let id = if short_id { output::short(task.id) } else { task.id.to_string() };
    let node = match task.attempts.last() {
        Some(attempt) => attempt.node.to_string(),
        None if super::run::is_all_nodes(task) => "*".to_owned(),
        None => "-".to_owned(),
    };
    let cells =
        vec![id, standing(task), node, ago_cell(task.submitted_ms), title(task), output::duration_cell(task)];
    (Tone::of(task.state), cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_period_is_explained() {
        for (since, until) in [(None, None), (Some(2), None), (None, Some(0)), (Some(1), Some(2))] {
            assert_eq!(check_period(since, until), Ok(()));
        }
        assert!(check_period(Some(0), Some(0)).unwrap_err().ends_with("end the period at 1970-01-02"));
        assert!(check_period(Some(2), Some(1)).unwrap_err().contains("must be earlier"));
    }
}
