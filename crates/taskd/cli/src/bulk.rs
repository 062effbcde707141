//! `taskd task cancel` and `taskd task retry` for all tasks that match a filter.

mod previews;

use std::io::{self, IsTerminal};
use std::time::Duration;

use client::{CallError, Client, search};
use proto::api::{ApiErrorKind, ListFilter};
use proto::bulk::{BulkAction, BulkDone, BulkOrder, append, reason};
use proto::failures::GroupAction;
use proto::search::Conditions;
use text::count;
use tokio::time::Instant;

use super::args::{ManyArgs, RetryArgs};
use super::failure::Failure;
use super::output::{self, Output, json, tasks};
use crate::exit::Exit;

/// How long a request is retried after its response was lost. Long enough for a failover.
const REPEAT_FOR: Duration = Duration::from_secs(60);
/// The delay before a request is retried.
const PAUSE: Duration = Duration::from_millis(500);

/// A bulk operation and its command-line options.
pub(super) struct Request {
    pub(super) action: GroupAction,
    pub(super) order: BulkOrder,
    /// The conditions with which a list finds the same tasks.
    pub(super) conditions: Conditions,
    pub(super) yes: bool,
    pub(super) dry_run: bool,
}

/// Cancels the tasks that match the filter in `args`, or retries them if `retry` is set.
pub(super) async fn run(
    client: &Client,
    output: Output,
    args: &ManyArgs,
    with_steps: bool,
    retry: Option<&RetryArgs>,
) -> Result<Exit, Failure> {
    let filter = args.filter.filter(with_steps);
    let filter = if retry.is_some_and(|args| args.history) { super::list::history(filter) } else { filter };
    let ignore_dependencies = retry.is_some_and(|args| args.ignore_dependencies);
    let action = if retry.is_some() { BulkAction::Retry } else { BulkAction::Cancel };
    let order = BulkOrder { action, filter, expect: None, owner: None, as_of_ms: None };
    let conditions = args.filter.conditions();
    if order.filter.without_steps && !output.is_json() {
        report_steps(client, &order, &conditions).await?;
    }
    let action = if action == BulkAction::Retry { GroupAction::Retry } else { GroupAction::Cancel };
    let send = async |order: &BulkOrder| {
        search::bulk(client, order.clone(), &conditions, ignore_dependencies && order.expect.is_some()).await
    };
    let schedule = order.filter.schedule.clone().filter(|_| retry.is_none());
    let request =
        Request { action, order, conditions: conditions.clone(), yes: args.yes, dry_run: args.dry_run };
    let exit = count_and_apply(client, output, request, send).await?;
    if let Some(name) = schedule {
        super::backfill::report_unfinished(client, &name).await;
    }
    Ok(exit)
}

/// Reports the steps that match the filter of a cancellation but are not selected.
async fn report_steps(client: &Client, order: &BulkOrder, conditions: &Conditions) -> Result<(), CallError> {
    let selected = search::bulk(client, order.clone(), conditions, false).await?;
    let filter = ListFilter { without_steps: false, ..order.filter.clone() };
    let with_steps = BulkOrder { filter, as_of_ms: Some(selected.as_of_ms), ..order.clone() };
    let all = search::bulk(client, with_steps, conditions, false).await?;
    let steps = all.matched.saturating_sub(selected.matched);
    if steps > 0 {
        output::eprint_line(&format!(
            "taskd: not selected: {} in runs; to cancel steps without their run, add --steps",
            tasks(steps)
        ));
    }
    Ok(())
}

/// Counts the tasks, prompts for confirmation, and changes them.
pub(super) async fn count_and_apply(
    client: &Client,
    output: Output,
    args: Request,
    send: impl AsyncFn(&BulkOrder) -> Result<BulkDone, CallError>,
) -> Result<Exit, Failure> {
    let (mut order, action) = (args.order, args.action.as_str());
    let counted = all_pages(&order, async |order| Ok(send(order).await?)).await?;
    let matching = tasks(counted.matched);
    if counted.matched > 0 && !args.yes && !(args.dry_run && output.is_json()) {
        Box::pin(previews::print(client, &order, &args.conditions, &counted)).await;
    }
    if args.dry_run || counted.matched == 0 {
        let text = || match counted.matched {
            0 if !counted.omitted.is_empty() => format!("no tasks to {action}"),
            0 => "no tasks match".to_owned(),
            1 => format!("1 task matches; rerun without --dry-run to {action} it"),
            _ => format!("{matching} match; rerun without --dry-run to {action} them"),
        };
        return output.finish(|| json(&counted), || text() + &effects(&counted) + &omissions(&counted));
    }
    if !args.yes {
        (effects(&counted) + &omissions(&counted)).lines().skip(1).for_each(output::eprint_line);
        confirm(&format!("{action} {matching}"))?;
    }
    (order.expect, order.as_of_ms) = (Some(counted.matched), Some(counted.as_of_ms));
    let done = all_pages(&order, async |order| send_with_retries(order, &send).await).await?;
    output.either(|| json(&done), || summary(args.action, &done) + &omissions(&done))?;
    let rejected = done.refused.len() as u64 + done.refused_more;
    Ok(if rejected == 0 { Exit::Ok } else { Exit::Failure })
}

/// Sends a request and its continuations, and adds up the results.
async fn all_pages(
    order: &BulkOrder,
    send: impl AsyncFn(&BulkOrder) -> Result<BulkDone, Failure>,
) -> Result<BulkDone, Failure> {
    let mut total = send(order).await?;
    let mut order = BulkOrder { as_of_ms: Some(total.as_of_ms), ..order.clone() };
    while total.next.is_some() {
        order.filter.after = total.next.take();
        let mut page = send(&order).await.inspect_err(|_| {
            if total.done > 0 {
                output::eprint_line(&format!(
                    "taskd: requeued at least {} before the following error",
                    tasks(total.done)
                ));
            }
        })?;
        page.warnings.retain(|warning| !total.warnings.contains(warning));
        append(&mut total, page);
    }
    Ok(total)
}

/// Describes the effects of a counted cancellation on other work. Each line is preceded by a newline.
pub(super) fn effects(counted: &BulkDone) -> String {
    counted.effects.iter().map(|effect| format!("\nwarning: {}", output::clean(effect))).collect()
}

/// Describes the tasks that a result does not include. Each line is preceded by a newline.
fn omissions(done: &BulkDone) -> String {
    let omitted = done.omitted.iter().map(|(key, count)| {
        let why = match key.as_str() {
            reason::ARCHIVED => "in the archive",
            reason::CHANGED => "that changed after the count",
            reason::DENIED => "that you are not permitted to submit",
            reason::LIMIT => "over the limit of the queue, a quota or the task log; rerun the command later",
            reason::NO_PAYLOAD => {
                "in the archive without a reusable payload (only worker tasks can be restored)"
            }
            reason::STEP => "in runs (steps are retried through their run)",
            _ => "for other reasons",
        };
        format!("\nnot included: {} {why}", tasks(*count))
    });
    let warnings = done.warnings.iter().map(|warning| format!("\nwarning: {}", output::clean(warning)));
    let hint = done
        .omitted
        .contains_key(reason::ARCHIVED)
        .then(|| format!("\nhint: to include archived tasks, run {}", command_with("--history")));
    omitted.chain(warnings).chain(hint).collect()
}

/// Returns the current command line with an additional flag.
fn command_with(flag: &str) -> String {
    let typed: Vec<_> = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    super::hint::command(&typed, Some(flag), &[])
}

/// Returns true if a user can see a prompt and respond to it.
pub(super) fn can_prompt() -> bool {
    io::stdin().is_terminal() && output::progress_is_seen()
}

/// Prompts for confirmation of `action`, which starts with a verb.
///
/// # Errors
/// The user declines, or there is no terminal.
pub(super) fn confirm(action: &str) -> Result<(), Failure> {
    if !can_prompt() {
        let line = command_with("--yes");
        return Err(Failure::new(
            Exit::Usage,
            format!(
                "cannot prompt for confirmation without a terminal; no changes were made\nhint: \
                 to {action}, run {line}"
            ),
        ));
    }
    if output::prompt(&format!("{action}?"))? {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failure, "no changes were made"))
    }
}

/// Sends the request, and retries it if the leader was lost before it responded. No task is changed twice.
async fn send_with_retries(
    order: &BulkOrder,
    send: impl AsyncFn(&BulkOrder) -> Result<BulkDone, CallError>,
) -> Result<BulkDone, Failure> {
    let begun = Instant::now();
    let mut lost = false;
    loop {
        let error = match send(order).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let again = match &error {
            CallError::Unreachable(_) => lost,
            CallError::NoAnswer { .. } => true,
            CallError::Api(error) => {
                error.kind == ApiErrorKind::Unknown || (lost && error.kind == ApiErrorKind::NoLeader)
            }
        };
        if !again || begun.elapsed() > REPEAT_FOR {
            return Err(
                Failure::from(error).look("taskd task list; it is safe to rerun the original command")
            );
        }
        if !std::mem::replace(&mut lost, true) {
            output::eprint_line(
                "taskd: no response from the leader; retrying (the result will count only the \
                 remaining tasks)",
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn summary(action: GroupAction, done: &BulkDone) -> String {
    let changed = tasks(done.done);
    let mut text = match action {
        GroupAction::Cancel => format!("cancelled {changed}; any running processes are being terminated"),
        GroupAction::Retry => format!("requeued {changed}"),
        GroupAction::Acknowledge => format!("acknowledged {changed}"),
    };
    for rejected in &done.refused {
        text.push_str(&format!("\n{}  {}", rejected.id, output::clean(&rejected.message)));
    }
    if done.refused_more > 0 {
        text.push_str(&format!("\nand {} more rejected", count(done.refused_more)));
    }
    for id in &done.with_cancelled_dependents {
        text.push_str(&format!(
            "\n{id}  dependent tasks remain cancelled; to requeue: taskd task retry --with-dependents {id}"
        ));
    }
    text
}
