//! `taskd task list`: requests pages until there are enough tasks.

use client::Client;
use proto::task::TaskView;

use super::args::ListArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, ago, json, table, title};
use crate::exit::Exit;

const HEADER: [&str; 5] = ["ID", "STATE", "NODE", "AGE", "TASK"];

pub(super) async fn run(client: &Client, output: Output, args: &ListArgs) -> Result<Exit, Failure> {
    let limit = args.limit as usize;
    let mut tasks: Vec<TaskView> = Vec::new();
    let mut next = args.after.clone();
    let total = loop {
        let page = client.list(args.filter(tasks.len(), next.take())).await?;
        tasks.extend(page.tasks);
        next = page.next;
        if next.is_none() || tasks.len() >= limit {
            break page.total;
        }
    };
    let text = || {
        let mut rows: Vec<_> = tasks.iter().map(row).collect();
        fit(&mut rows);
        table(&HEADER, &rows)
    };
    let structured = || serde_json::json!({ "tasks": tasks.iter().map(json).collect::<Vec<_>>(), "total": total, "next": next });
    output.either(structured, text)?;
    if let (false, Some(next)) = (output.is_json(), &next) {
        let shown = match total {
            Some(total) => format!("{} of {total} tasks", tasks.len()),
            None => format!("{} tasks", tasks.len()),
        };
        output::say(&format!("showing {shown}; increase --limit, or use --after {next} for the next page"));
    }
    Ok(Exit::Ok)
}

/// Cuts the last column so that the table fits into 80 columns.
fn fit(rows: &mut [(Tone, Vec<String>)]) {
    const COLUMNS: usize = 80;
    const NAME_MIN: usize = 12;
    let widest = |column: usize| {
        let cells = rows.iter().filter_map(|(_, cells)| cells.get(column)).map(|cell| cell.chars().count());
        cells.chain([HEADER[column].len()]).max().unwrap_or(0) + 2
    };
    let before: usize = (0..HEADER.len() - 1).map(widest).sum();
    let left = COLUMNS.saturating_sub(before).max(NAME_MIN);
    for name in rows.iter_mut().filter_map(|(_, cells)| cells.last_mut()) {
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

fn row(task: &TaskView) -> (Tone, Vec<String>) {
    let node = task.attempts.last().map_or_else(|| "-".to_owned(), |attempt| attempt.node.to_string());
    let cells = vec![task.id.to_string(), standing(task), node, ago(task.submitted_ms), title(task)];
    (Tone::of(task.state), cells)
}
