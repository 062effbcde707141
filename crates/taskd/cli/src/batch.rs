//! `taskd task submit --batch`: submits many tasks from a file with one JSON object per task. Tasks may depend on each
//! other.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod lines;
mod pieces;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use client::Client;
use ordered::OrderByKey as _;
use proto::api::{ApiError, ApiErrorKind, Submitted};
use serde_json::Value;
use task_spec::graph::{self, Item, Source};

use self::wait::Batch;
use super::failure::Failure;
use super::output::{self, Output};
use crate::exit::Exit;

/// Upper bound on an error message, in bytes. Messages quote values of any length.
const ERROR_BYTES_MAX: usize = 1_000;

pub(super) async fn run(
    client: &Client,
    output: Output,
    path: &Path,
    within: Duration,
    wait: bool,
) -> Result<Exit, Failure> {
    let usage = |message: String| Failure::new(Exit::Usage, message);
    let shown = path.display();
    let items = if path == Path::new("-") {
        parse(std::io::stdin())
    } else {
        let file =
            std::fs::File::open(path).map_err(|error| usage(format!("cannot open {shown}: {error}")))?;
        // The size of a pipe is checked while it is read.
        pieces::check_size(file.metadata().map_or(0, |metadata| metadata.len())).and_then(|()| parse(file))
    };
    let items = items.map_err(|message| usage(format!("{shown}: {message}")))?;
    let late = |item: &&Item| super::submit::past(&item.submission.spec).is_some();
    if let Some(first) = items.iter().filter(late).min_by_key(|item| item.position) {
        let (count, line) = (items.iter().filter(late).count(), first.position);
        let ago = super::submit::past(&first.submission.spec).unwrap_or_default();
        output::eprint_line(&match count {
            1 => format!(
                "taskd: line {line}: \"at\" is in the past ({ago}); the task will start as soon as possible"
            ),
            _ => format!(
                "taskd: \"at\" is in the past for {count} tasks (line {line}: {ago}); they will start \
                 as soon as possible"
            ),
        });
    }
    for (first, second) in same_keys(&items) {
        output::eprint_line(&format!(
            "taskd: lines {first} and {second} have the same idempotency key; only one of them will run"
        ));
    }
    let submissions = items.iter().map(|item| item.submission.clone()).collect();
    let mut results: Vec<Option<Submitted>> = vec![None; items.len()];
    let on_result = |index: usize, submitted: &Submitted| results[index] = Some(submitted.clone());
    let done = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => None,
        done = client.submit_each(submissions, within, on_result) => Some(done?),
    };
    let Some(results) = done else { return interrupted(output, &items, &results) };
    let differs = compare(client, &items, &results).await;
    let is_interrupted = differs.is_none();
    let differs = differs.unwrap_or_default();
    if !wait || is_interrupted || results.iter().any(|submitted| matches!(submitted, Submitted::Refused(_))) {
        let exit = report(output, &items, &results, &differs)?;
        return Ok(if wait && is_interrupted { Exit::Interrupted } else { exit });
    }
    // IDs are printed immediately, but the JSON document includes the final states.
    let (rows, mut batch) = (ordered(&items, &results), Batch::new(&items, &results));
    if !output.is_json() {
        print(output, &rows, &differs, None)?;
    }
    let exit = batch.wait(client).await;
    if output.is_json() {
        print(output, &rows, &differs, Some(&batch))?;
    }
    exit
}

/// Returns, for each line, whether its task differs from the existing one with the same idempotency key, and warns about those
/// that do. Returns `None` if the user skips the comparison with Ctrl-C.
async fn compare(client: &Client, items: &[Item], responses: &[Submitted]) -> Option<BTreeMap<usize, bool>> {
    if !responses.iter().any(|submitted| matches!(submitted, Submitted::Existing { .. })) {
        return Some(BTreeMap::new());
    }
    let tasks = items.iter().map(|item| item.submission.clone()).collect();
    let comparison = client::compare::differences(client, tasks, responses);
    let results = super::submit::unless_interrupted(tokio::signal::ctrl_c(), comparison).await?;
    let differs = graph::differences(items.iter().map(|item| item.position), results);
    let mut lines = differs.iter().filter_map(|(line, differs)| differs.then_some(line));
    for line in lines.by_ref().take(10) {
        output::eprint_line(&format!(
            "taskd: warning: line {line}: the task differs from the existing task with the same idempotency key and was not queued; use a new key to run it"
        ));
    }
    match lines.count() {
        0 => {}
        more => {
            output::eprint_line(&format!("taskd: warning: this also applies to {more} more of the tasks"))
        }
    }
    Some(differs)
}

/// Reads a batch file, and returns its tasks in an order in which they can be submitted.
pub(super) fn parse(from: impl Read + 'static) -> Result<Vec<Item>, String> {
    let items = lines::parse(from)
        .and_then(|entries| graph::build(entries, Source::File).map_err(|error| error.to_string()));
    items.map_err(|message| text::excerpt(&message, ERROR_BYTES_MAX))
}

/// Finds pairs of lines that use the same idempotency key for different tasks.
fn same_keys(items: &[Item]) -> Vec<(usize, usize)> {
    let mut seen = BTreeMap::new();
    let keyed = items.iter().filter_map(|item| Some((item.submission.spec.idempotency_key.as_ref()?, item)));
    keyed
        .filter_map(|(key, item)| {
            let first = *seen.entry(key).or_insert(item);
            (first.submission.spec != item.submission.spec).then_some((first.position, item.position))
        })
        .take(10)
        .collect()
}

/// Reports the tasks that were accepted before the user interrupted the submission.
fn interrupted(output: Output, items: &[Item], results: &[Option<Submitted>]) -> Result<Exit, Failure> {
    let tasks = || items.iter().zip(results).filter(|(item, _)| !item.join);
    let known = tasks().filter(|(_, submitted)| submitted.is_some()).count();
    let unknown = || {
        let message = "interrupted before the response arrived; the task may have been accepted";
        Submitted::Refused(ApiError::new(ApiErrorKind::Unknown, message))
    };
    let all: Vec<_> = results.iter().map(|submitted| submitted.clone().unwrap_or_else(unknown)).collect();
    print(output, &ordered(items, &all), &BTreeMap::new(), None)?;
    output::eprint_line(&format!(
        "\ntaskd: interrupted after receiving responses for {known} of {} tasks; others may have been \
         accepted\nhint: check with taskd task list --since 1m",
        tasks().count()
    ));
    Ok(Exit::Interrupted)
}

/// Reports the result of each task, in the order of the file.
fn report(
    output: Output,
    items: &[Item],
    results: &[Submitted],
    differs: &BTreeMap<usize, bool>,
) -> Result<Exit, Failure> {
    let rows = ordered(items, results);
    print(output, &rows, differs, None)?;
    let mut worst = None;
    let mut rejected = 0;
    for (item, submitted) in &rows {
        if let Submitted::Refused(error) = submitted {
            rejected += 1;
            if rejected <= 10 {
                output::eprint_line(&format!(
                    "taskd: line {}: {}",
                    item.position,
                    output::clean(&error.message)
                ));
            }
            // An unknown result takes precedence in the exit code, because rejected tasks can simply be resubmitted.
            if worst.is_none() || error.kind == ApiErrorKind::Unknown {
                worst = Some(error.clone());
            }
        }
    }
    match worst {
        None => Ok(Exit::Ok),
        Some(mut error) => {
            error.message = format!("{rejected} of {} tasks were not accepted", rows.len());
            Err(error.into())
        }
    }
}

/// Pairs each task with its submission result, in file order. Omits joins, which are generated tasks that are not in the file.
fn ordered<'a>(items: &'a [Item], results: &'a [Submitted]) -> Vec<(&'a Item, &'a Submitted)> {
    let mut rows =
        task_spec::graph::without_joins(items.iter().map(|item| (item, item.position, item.join)), results);
    rows.order_by_key(|(item, _)| item.position);
    rows
}

/// Prints the IDs of the accepted tasks as text, or the result of every task as JSON.
fn print(
    output: Output,
    rows: &[(&Item, &Submitted)],
    differs: &BTreeMap<usize, bool>,
    waited: Option<&Batch<'_>>,
) -> Result<(), Failure> {
    let json = || {
        let tasks: Vec<Value> = rows
            .iter()
            .map(|(item, submitted)| {
                let (id, existing, error) = match submitted {
                    Submitted::Accepted { id } => (Some(id), false, None),
                    Submitted::Existing { id, .. } => (Some(id), *id != item.submission.id, None),
                    Submitted::Refused(error) => (None, false, Some(error)),
                };
                let state = waited.map(|batch| id.and_then(|id| batch.state(*id)));
                let id = id.map(ToString::to_string);
                let mut result = serde_json::json!({
                    "line": item.position, "ref": item.name, "id": id, "existing": existing, "error": error,
                });
                if let Some(state) = state {
                    result["state"] = serde_json::json!(state);
                }
                super::submit::with_differs(result, differs.get(&item.position).copied())
            })
            .collect();
        serde_json::json!({ "tasks": tasks })
    };
    let ids = || {
        let ids = rows.iter().filter_map(|(_, submitted)| match submitted {
            Submitted::Accepted { id } | Submitted::Existing { id, .. } => Some(id.to_string()),
            Submitted::Refused(_) => None,
        });
        ids.collect::<Vec<_>>().join("\n")
    };
    output.either(json, ids)?;
    Ok(())
}
