//! `taskd task list`: requests pages until there are enough tasks.

mod table;

use std::time::Duration;

use client::{CallError, Client, search};
use proto::api::{ListFilter, TaskPage};
use proto::search::Conditions;
use proto::task::TaskView;
use text::date_in_seconds;
use tokio::time::Instant;

use super::archive;
use super::args::ListArgs;
use super::failure::Failure;
use super::output::{self, Output, json};
use crate::exit::Exit;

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
    let conditions = args.filter.conditions();
    let TaskPage { tasks, total, next, warnings, incomplete } =
        matching_pages(client, filter.clone(), &conditions, args.limit, args.search_timeout).await?;
    let text = || {
        table::render(
            &tasks,
            table::Layout { history: args.history, workflows: conditions.selects_workflows() },
        )
    };
    let structured = || {
        let mut page = serde_json::json!({ "tasks": tasks.iter().map(json).collect::<Vec<_>>(), "total": total, "next": next });
        if !warnings.is_empty() {
            page["warnings"] = serde_json::json!(warnings);
        }
        if incomplete {
            page["incomplete"] = true.into();
        }
        page
    };
    output.either(structured, text)?;
    if let (true, Some(next)) = (incomplete, &next) {
        output::eprint_line(&format!(
            "taskd: the search is incomplete, and older tasks may match\nhint: to continue, add --after {next}; \
             or narrow the search with --kind or --since, or increase --search-timeout"
        ));
    } else if let (false, Some(next)) = (output.is_json(), &next) {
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
    let is_search = conditions.text.is_some() || conditions.argument.is_some() || conditions.error.is_some();
    if filter.without_steps && (is_search || tasks.is_empty() && Box::pin(has_steps(client, filter)).await) {
        output::eprint_line("hint: add --steps to include the steps of jobs and workflows");
    }
    if args.history {
        archive::explain_history(client).await;
    } else if run.is_none()
        && next.is_none()
        && !only_unfinished
        && (tasks.is_empty() || has_period || is_search)
    {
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

/// Returns true if the first page of an empty list would have a task with `--steps`.
async fn has_steps(client: &Client, filter: ListFilter) -> bool {
    let filter = ListFilter { without_steps: false, limit: Some(1), ..filter };
    client.list(filter).await.is_ok_and(|page| !page.tasks.is_empty())
}

/// Lists up to `limit` tasks, and warns if some may be missing. Continues after empty pages, because a node scans a limited number
/// of tasks for each page.
pub(super) async fn pages(client: &Client, filter: ListFilter, limit: u32) -> Result<TaskPage, CallError> {
    matching_pages(client, filter, &Conditions::default(), limit, Duration::MAX).await
}

/// Like [`pages`], for the tasks that also match `conditions`. An incomplete search is continued until `timeout`.
pub(super) async fn matching_pages(
    client: &Client,
    mut filter: ListFilter,
    conditions: &Conditions,
    limit: u32,
    timeout: Duration,
) -> Result<TaskPage, CallError> {
    let begun = Instant::now();
    let mut tasks: Vec<TaskView> = Vec::new();
    let mut warnings = Vec::new();
    loop {
        let left = limit.saturating_sub(u32::try_from(tasks.len()).unwrap_or(u32::MAX));
        filter.limit = Some(left.min(PAGE));
        let page = search::list(client, filter.clone(), conditions).await?;
        tasks.extend(page.tasks);
        for warning in page.warnings {
            if !warnings.contains(&warning) {
                output::eprint_line(&format!("taskd: {}", output::clean(&warning)));
                warnings.push(warning);
            }
        }
        let incomplete = page.incomplete && begun.elapsed() >= timeout;
        if page.next.is_none() || tasks.len() >= limit as usize || incomplete {
            return Ok(TaskPage { tasks, total: page.total, next: page.next, warnings, incomplete });
        }
        filter.after = page.next;
    }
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
