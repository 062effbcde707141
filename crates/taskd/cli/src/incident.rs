//! The commands for incidents: `taskd kind`, `taskd failure`, `task run-now` and the preview of `task cancel`.

use client::{Client, incidents};
use proto::bulk::BulkOrder;
use proto::failures::{FailureGroup, FailureList, GroupAction};
use proto::search::Conditions;
use proto::task::TaskState;

use super::args::{FailureCommand, GroupArgs, KindCommand};
use super::failure::Failure;
use super::output::{Output, Tone, json, short, table, tasks};
use super::{bulk, node};
use crate::exit::Exit;

pub(super) async fn kind(client: &Client, output: Output, command: &KindCommand) -> Result<Exit, Failure> {
    let (kind, pause) = match command {
        KindCommand::Pause { kind, pause } => {
            node::confirm_kind(client, kind, "Pause it anyway?").await?;
            (kind, Some(node::annotation(pause.reason.as_ref())))
        }
        KindCommand::Resume { kind } => (kind, None),
    };
    let done = incidents::pause_kind(client, kind, pause.as_ref()).await?;
    let quota = done.now.quotas.iter().find(|view| view.kind == *kind);
    node::report(output, &done, || match quota.and_then(|view| view.quota.running) {
        Some(0) => format!(
            "kind {kind} is{} paused with {} still running; to resume, run taskd kind resume {kind}",
            if done.changed { "" } else { " already" },
            tasks(quota.map_or(0, |view| view.running))
        ),
        _ if !done.changed => format!("kind {kind} is not paused"),
        Some(max) => format!("kind {kind} resumed; its quota allows {} at a time", tasks(max.into())),
        None => format!("kind {kind} resumed"),
    })
}

pub(super) async fn failure(
    client: &Client,
    output: Output,
    command: &FailureCommand,
) -> Result<Exit, Failure> {
    let (action, GroupArgs { group, yes, dry_run }, reason) = match command {
        FailureCommand::List { kind } => {
            let list = incidents::failures(client, kind.as_deref()).await?;
            return output.finish(|| json(&list), || describe(&list));
        }
        FailureCommand::Retry { args, .. } => (GroupAction::Retry, args, None),
        FailureCommand::Cancel(args) => (GroupAction::Cancel, args, None),
        FailureCommand::Ack { args, reason } => (GroupAction::Acknowledge, args, reason.clone()),
    };
    let (mut order, scope) = action.request(group.clone(), reason);
    order.filter.history = matches!(command, FailureCommand::Retry { history: true, .. });
    let send = async |order: &BulkOrder| incidents::bulk_group(client, order, &scope).await;
    let conditions = Conditions { failure_group: Some(group.clone()), ..Conditions::default() };
    let request = bulk::Request { action, order, conditions, yes: *yes, dry_run: *dry_run };
    bulk::count_and_apply(client, output, request, send).await
}

pub(super) async fn run_now(client: &Client, output: Output, id: &str) -> Result<Exit, Failure> {
    let task = incidents::run_now(client, id).await;
    let task = task.map_err(|error| Failure::from(error).look(&format!("taskd task why {id}")))?;
    let status = match task.state {
        TaskState::Queued | TaskState::Retrying => "is due",
        _ if proto::job::is_run(&task.spec) => "has its retrying steps queued",
        _ => "is already running",
    };
    output
        .finish(|| json(&task), || format!("{0}  {status}; to check on it, run taskd task why {0}", task.id))
}

pub(super) async fn preview_cancel(client: &Client, output: Output, id: &str) -> Result<Exit, Failure> {
    let counted = incidents::preview_cancel(client, id).await?;
    output.finish(
        || json(&counted),
        || match counted.matched {
            0 => "the task has finished or is already being cancelled".to_owned(),
            _ if counted.effects.is_empty() => "cancelling the task affects no other task".to_owned(),
            _ => format!("if you cancel the task:{}", bulk::effects(&counted)),
        },
    )
}

fn describe(list: &FailureList) -> String {
    if list.total == 0 {
        return "no tasks are being retried, and there are no unacknowledged failures".to_owned();
    }
    let rows: Vec<_> = list.groups.iter().map(row).collect();
    let mut text = table(&["GROUP", "RETRYING", "FAILED", "OWNER", "EXAMPLE", "SOURCE", "ERROR"], &rows);
    if list.total > rows.len() as u64 {
        text.push_str(&format!("\nshowing {} of {} groups", rows.len(), list.total));
    }
    text
}

fn row(group: &FailureGroup) -> (Tone, Vec<String>) {
    let cells = vec![
        group.id.as_ref().unwrap_or(&group.kind).clone(),
        group.retrying.to_string(),
        group.failed.to_string(),
        group.owner.as_deref().unwrap_or("-").to_owned(),
        group.example.map(short).unwrap_or_default(),
        group.source.as_deref().unwrap_or("-").to_owned(),
        group.error.clone(),
    ];
    (Tone::Plain, cells)
}
