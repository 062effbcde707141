//! The distinct previews of the tasks that a bulk operation has counted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Client;
use proto::bulk::{BulkDone, BulkOrder, applies_to};
use proto::search::Conditions;
use proto::task::{TaskState, TaskView};
use text::count;

use crate::list::matching_pages;
use crate::output::{self, Tone, table};

/// The number of tasks whose previews are read.
const TASKS_MAX: u32 = 5_000;

/// The time after which an incomplete search is not continued.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of distinct previews that are shown.
const ROWS_MAX: usize = 20;

/// Prints the previews to standard error. An error does not prevent the operation.
pub(super) async fn print(client: &Client, order: &BulkOrder, conditions: &Conditions, counted: &BulkDone) {
    let mut filter = order.filter.clone();
    if filter.states.is_empty() {
        filter.states.extend(TaskState::ALL.into_iter().filter(|state| applies_to(order.action, *state)));
    }
    // A finished step is retried only through its run.
    filter.without_steps |= filter.states.iter().all(|state| state.is_final());
    let text = match matching_pages(client, filter, conditions, TASKS_MAX, SEARCH_TIMEOUT).await {
        Ok(page) => describe(page.tasks, counted),
        Err(error) => format!("taskd: cannot list the matching tasks: {error}"),
    };
    text.lines().for_each(output::eprint_line);
}

fn describe(mut tasks: Vec<TaskView>, counted: &BulkDone) -> String {
    tasks.retain(|task| task.submitted_ms <= counted.as_of_ms);
    let mut counts = BTreeMap::<_, u64>::new();
    for task in &tasks {
        let label = task.spec.rules().job.as_ref().map_or(task.spec.kind.as_str(), |job| job.as_str());
        *counts.entry((label, task.preview.as_deref().unwrap_or("-"))).or_default() += 1;
    }
    let ranked: BTreeSet<_> = counts.into_iter().map(|(row, number)| (Reverse(number), row)).collect();
    let rows = ranked.iter().take(ROWS_MAX).map(|&(Reverse(number), (label, preview))| {
        (Tone::Plain, vec![count(number), label.to_owned(), preview.to_owned()])
    });
    let mut lines = Vec::new();
    lines.extend((!tasks.is_empty()).then(|| table(&["COUNT", "TASK", "ARGUMENTS"], &Vec::from_iter(rows))));
    if ranked.len() > ROWS_MAX {
        let others = ranked.iter().skip(ROWS_MAX).map(|(Reverse(number), _)| number).sum();
        lines.push(format!("and {} with other arguments", output::tasks(others)));
    }
    if ranked.iter().any(|(Reverse(number), (_, preview))| *number > 1 && preview.ends_with('…')) {
        lines.push("the tasks of a row can differ after the …; --argument selects an exact value".to_owned());
    }
    if (1..counted.matched).contains(&(tasks.len() as u64)) {
        lines.push(format!(
            "this list covers {} of {} tasks",
            count(tasks.len() as u64),
            count(counted.matched)
        ));
    }
    if tasks.len() as u64 > counted.matched {
        lines.push(
            "this list includes tasks that will not be changed, such as those of other owners".to_owned(),
        );
    }
    lines.join("\n")
}
