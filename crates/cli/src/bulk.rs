//! `taskd task cancel` and `taskd task retry` for all tasks that match a filter.

use std::io::{self, IsTerminal};
use std::time::Duration;

use client::{CallError, Client};
use proto::api::ApiErrorKind;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::failures::GroupAction;
use text::count;
use tokio::time::Instant;

use super::args::ManyArgs;
use super::failure::Failure;
use super::output::{self, Output, json, tasks};
use crate::exit::Exit;

/// Time for which the order is repeated after its answer was lost. Long enough for a failover.
const REPEAT_FOR: Duration = Duration::from_secs(60);
/// Pause before the order is repeated.
const PAUSE: Duration = Duration::from_millis(500);

/// A bulk operation as the user has requested it.
pub(super) struct Request {
    pub(super) action: GroupAction,
    pub(super) order: BulkOrder,
    pub(super) yes: bool,
    pub(super) dry_run: bool,
}

/// Cancels or retries the tasks that match the filter in `args`.
pub(super) async fn run(
    client: &Client,
    output: Output,
    action: BulkAction,
    args: &ManyArgs,
    ignore_dependencies: bool,
) -> Result<Exit, Failure> {
    let filter = args.filter.filter();
    let order = BulkOrder { action, filter, expect: None, owner: None, as_of_ms: None };
    let action = if action == BulkAction::Retry { GroupAction::Retry } else { GroupAction::Cancel };
    let send = async |order: &BulkOrder| {
        if ignore_dependencies && order.expect.is_some() {
            client.bulk_ignoring_dependencies(order.clone()).await
        } else {
            client.bulk(order.clone()).await
        }
    };
    count_and_apply(output, Request { action, order, yes: args.yes, dry_run: args.dry_run }, send).await
}

/// Counts the tasks, prompts for confirmation, and changes them.
pub(super) async fn count_and_apply(
    output: Output,
    args: Request,
    send: impl AsyncFn(&BulkOrder) -> Result<BulkDone, CallError>,
) -> Result<Exit, Failure> {
    let (mut order, action) = (args.order, args.action.as_str());
    let counted = send(&order).await?;
    let matching = tasks(counted.matched);
    if args.dry_run || counted.matched == 0 {
        let text = || match counted.matched {
            0 => "no tasks match".to_owned(),
            1 => format!("1 task matches; rerun without --dry-run to {action} it"),
            _ => format!("{matching} match; rerun without --dry-run to {action} them"),
        };
        output.either(|| json(&counted), text)?;
        return Ok(Exit::Ok);
    }
    if !args.yes {
        confirm(&format!("{action} {matching}"))?;
    }
    (order.expect, order.as_of_ms) = (Some(counted.matched), Some(counted.as_of_ms));
    let done = carry_out(&order, send).await?;
    output.either(|| json(&done), || summary(args.action, &done))?;
    let refused = done.refused.len() as u64 + done.refused_more;
    Ok(if refused == 0 { Exit::Ok } else { Exit::Failure })
}

/// Prompts for confirmation of `action`, which starts with a verb.
///
/// # Errors
/// The user declines, or there is no terminal.
pub(super) fn confirm(action: &str) -> Result<(), Failure> {
    if !(io::stdin().is_terminal() && output::progress_is_seen()) {
        let typed: Vec<_> =
            std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
        let line = super::hint::command(&typed, Some("--yes"), &[]);
        return Err(Failure::new(
            Exit::Usage,
            format!(
                "cannot prompt for confirmation without a terminal; no changes were made\nhint: \
                 to {action}, run {line}"
            ),
        ));
    }
    if output::ask(&format!("{action}?"))? {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failure, "no changes were made"))
    }
}

/// Gives the order, and gives it again if the leader was lost before it answered. No task is changed twice.
async fn carry_out(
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
            output::say(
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
    for refused in &done.refused {
        text.push_str(&format!("\n{}  {}", refused.id, output::clean(&refused.message)));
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
