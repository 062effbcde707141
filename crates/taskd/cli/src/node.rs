//! `taskd node`, `taskd quota`, `taskd cluster pause` and `resume`.

use std::collections::BTreeSet;
use std::time::Duration;

use client::Client;
use proto::NodeId;
use proto::operate::{
    Annotation, Drain, NodeState, NodeView, OperateDone, OperateOrder, Operations, QuotaView,
};
use serde_json::json;

use proto::millis;

use super::args::{DrainArgs, SetQuotaArgs, Tasks};
use super::failure::Failure;
use super::output::{self, Output, Tone, ago, bytes, date, fields, json, span, span_cell, table, tasks};
use crate::exit::Exit;

pub(super) async fn list(client: &Client, output: Output) -> Result<Exit, Failure> {
    let now = client.operations().await?;
    let text = || {
        let rows: Vec<_> = now.nodes.iter().map(row).collect();
        let table = table(&["NODE", "STATE", "SLOTS", "RUNNING", "LAST SEEN", "LABELS", "DRAINED"], &rows);
        let paused = now.paused.iter().map(|annotation| {
            format!("the cluster was paused {}; to resume, run taskd cluster resume", attribution(annotation))
        });
        let faults = now.nodes.iter().filter_map(|node| {
            let fault = node.fault.as_ref()?;
            Some(format!(
                "node {} is not accepting tasks because it {}; {}",
                node.node, fault.words, fault.remedy
            ))
        });
        let first: Vec<_> =
            paused.chain(faults).map(|message| Tone::Busy.paint(&output::clean(&message))).collect();
        if first.is_empty() { table } else { format!("{}\n\n{table}", first.join("\n")) }
    };
    output.finish(|| json!({ "paused": json(&now.paused), "nodes": json(&now.nodes) }), text)
}

fn row(node: &NodeView) -> (Tone, Vec<String>) {
    let tone = match node.state {
        NodeState::Ready => Tone::Good,
        NodeState::Draining | NodeState::Stopping => Tone::Busy,
        NodeState::Drained => Tone::Plain,
        NodeState::Silent | NodeState::Gone => Tone::Bad,
    };
    let last_seen = node.heard_ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", span_cell(ms)));
    let cells = vec![
        node.node.to_string(),
        state(node).to_owned(),
        format!("{}/{}", node.used, node.slots),
        node.attempts.to_string(),
        last_seen,
        labels(node),
        node.drain.as_ref().map_or_else(|| "-".to_owned(), drained),
    ];
    (tone, cells)
}

/// Returns a node's state for display. A node that accepts no tasks because of a local fault is "unhealthy". The protocol has no
/// such state, because older releases could not decode it.
fn state(node: &NodeView) -> &'static str {
    match (node.state, &node.fault) {
        (NodeState::Stopping, Some(_)) => "unhealthy",
        (state, _) => state.as_str(),
    }
}

fn labels(node: &NodeView) -> String {
    let labels: Vec<_> = node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.join(",")
}

/// Describes the drain of a node: who requested it, and how much time is left.
fn drained(drain: &Drain) -> String {
    let mut text = attribution(&drain.said);
    if let Some(deadline_ms) = drain.deadline_ms {
        let left = deadline_ms.saturating_sub(output::now_ms());
        let when = if left == 0 { "deadline passed".to_owned() } else { format!("{} left", span(left)) };
        text.push_str(&format!("; {when}"));
    }
    text
}

pub(super) fn attribution(annotation: &Annotation) -> String {
    let by = annotation.by.as_deref().unwrap_or("an unknown user");
    let reason = annotation.reason.as_deref().map_or_else(String::new, |reason| format!(": {reason}"));
    format!("by {by} {} ago{reason}", ago(annotation.at_ms))
}

pub(super) async fn show(client: &Client, output: Output, name: &NodeId) -> Result<Exit, Failure> {
    let now = client.operations().await?;
    let node = now.nodes.iter().find(|node| node.node == *name).ok_or_else(|| missing(name))?;
    output.finish(|| json(node), || describe(&now, node))
}

fn missing(name: &NodeId) -> Failure {
    Failure::new(Exit::NotFound, format!("node {name} not found; see taskd node list"))
}

fn describe(now: &Operations, node: &NodeView) -> String {
    let mut rows = vec![
        ("node", node.node.to_string()),
        ("state", state(node).to_owned()),
        ("slots", format!("{} of {} in use", node.used, node.slots)),
        ("running", node.attempts.to_string()),
        ("labels", labels(node)),
        ("kinds", node.kinds.join(", ")),
        ("address", node.address.clone()),
        ("last seen", node.heard_ms.map_or_else(|| "never".to_owned(), |ms| format!("{} ago", span(ms)))),
    ];
    if let Some(fault) = &node.fault {
        rows.push(("fault", format!("the node {} (since {})", fault.words, date(fault.since_ms))));
        rows.push((
            "hint",
            format!("{}; the node will then resume accepting tasks automatically", fault.remedy),
        ));
    }
    if let Some(Drain { said: annotation, deadline_ms }) = &node.drain {
        rows.push(("drained", attribution(annotation)));
        let deadline = match deadline_ms {
            Some(ms) => format!("{}; remaining tasks are then terminated and requeued", date(*ms)),
            None => "none; running tasks are allowed to finish".to_owned(),
        };
        rows.push(("deadline", deadline));
        rows.push(("hint", format!("taskd node undrain {}", node.node)));
    }
    rows.extend(node.runs.iter().map(|run| ("held by", format!("run {run}"))));
    if let Some(annotation) = &now.paused {
        rows.push(("paused", format!("{}; to resume, run taskd cluster resume", attribution(annotation))));
    }
    fields(&rows)
}

pub(super) async fn drain(client: &Client, output: Output, args: &DrainArgs) -> Result<Exit, Failure> {
    if args.tasks == Tasks::Requeue && args.deadline.is_some() {
        return Err(Failure::new(
            Exit::Usage,
            "--tasks requeue terminates running tasks immediately; omit --deadline, or use --tasks wait",
        ));
    }
    let deadline = if args.tasks == Tasks::Requeue { Some(Duration::ZERO) } else { args.deadline };
    let order = OperateOrder::Drain {
        node: args.node.clone(),
        deadline_in_ms: deadline.map(millis),
        absent: args.absent,
        said: annotation(args.reason.as_ref()),
    };
    let done = client.operate(order).await?;
    let text = || {
        let node = done.now.nodes.iter().find(|node| node.node == args.node);
        let running = node.map_or(0, |node| node.attempts);
        let runs = node.map_or(&[][..], |node| &node.runs);
        let what = match (running, deadline) {
            (0, None) if let Some(run) = runs.first() => {
                format!("waiting for run {run} to complete its steps there")
            }
            (0, Some(_)) if let Some(run) = runs.first() => format!(
                "run {run} has steps there; at the deadline, it cleans up and fails unless it proceeds node by node"
            ),
            (0, _) => "no tasks are running".to_owned(),
            (count, None) => format!("waiting for {} to finish (see taskd node list)", tasks(count)),
            (count, Some(Duration::ZERO)) => format!("terminating and requeuing {}", tasks(count)),
            (count, Some(deadline)) => {
                format!("{} will be requeued if still running in {}", tasks(count), span(millis(deadline)))
            }
        };
        format!("node {} no longer accepts new tasks; {what}", args.node)
    };
    let exit = report(output, &done, text)?;
    if !output.is_json() {
        mention_services(client, &args.node).await;
    }
    Ok(exit)
}

/// Prints a note if the node holds virtual IPs, which a drain of its tasks does not move.
async fn mention_services(client: &Client, node: &NodeId) {
    let services = client.vips().await.map(|page| page.services).unwrap_or_default();
    let held = services.iter().filter(|service| service.holder.as_ref() == Some(node));
    let held: Vec<_> = held.map(|service| service.service.to_string()).collect();
    if !held.is_empty() {
        output::eprint_line(&format!(
            "note: {node} still holds the virtual IPs of {}; before you switch it off, run taskd maintenance enter {node}",
            text::and(&held)
        ));
    }
}

pub(super) async fn undrain(client: &Client, output: Output, node: &NodeId) -> Result<Exit, Failure> {
    let done = client.operate(OperateOrder::Undrain { node: node.clone() }).await?;
    let text = || {
        if done.changed {
            format!("node {node} is accepting tasks again")
        } else {
            format!("node {node} is not drained")
        }
    };
    report(output, &done, text)
}

pub(super) async fn remove(client: &Client, output: Output, node: &NodeId) -> Result<Exit, Failure> {
    client.forget_node(node.clone()).await?;
    output.finish(
        || json!({ "forgotten": node }),
        || {
            format!(
                "removed node {node} from the list of known nodes\nnote: if the failsafe roster still \
                 lists {node} and it is powered off, run taskd node release {node}"
            )
        },
    )
}

/// Releases each node, even if another one is rejected, and returns the first failure.
pub(super) async fn release(client: &Client, output: Output, nodes: &[NodeId]) -> Result<Exit, Failure> {
    // The list only determines the wording.
    let workers = client::workers::list(client).await.unwrap_or_default().workers;
    let (mut total, mut lines) = (proto::operate::NodeReleased::default(), Vec::new());
    let mut failure = None;
    for node in nodes {
        let released = match client.release_node(node.clone()).await {
            Ok(released) => released,
            Err(error) => {
                failure.get_or_insert(error);
                continue;
            }
        };
        total.attempts += released.attempts;
        let is_worker = workers.iter().any(|worker| worker.worker == *node);
        let holder = if is_worker { "worker" } else { "node" };
        lines.push(match released.attempts {
            0 => format!("released no attempts on {holder} {node}"),
            1 => format!("released 1 attempt on {holder} {node}"),
            count => format!("released {count} attempts on {holder} {node}"),
        });
        if !is_worker {
            lines.push(format!("note: the failsafe roster no longer waits for a stopped node named {node}"));
        }
    }
    if !lines.is_empty() {
        output.either(|| json!(total), || lines.join("\n"))?;
    }
    failure.map_or(Ok(Exit::Ok), |error| Err(error.into()))
}

pub(super) async fn pause(client: &Client, output: Output, reason: Option<&String>) -> Result<Exit, Failure> {
    let done = client.operate(OperateOrder::Pause { said: annotation(reason) }).await?;
    let text = || {
        let running: u64 = done.now.nodes.iter().map(|node| node.attempts).sum();
        let before = if done.changed { "" } else { " already" };
        format!(
            "the cluster is{before} paused with {} still running; no new tasks will start until you run taskd cluster \
             resume",
            tasks(running)
        )
    };
    report(output, &done, text)
}

pub(super) async fn resume(client: &Client, output: Output) -> Result<Exit, Failure> {
    let done = client.operate(OperateOrder::Resume).await?;
    let text = || {
        let text = if done.changed { "cluster resumed" } else { "the cluster is not paused" };
        text.to_owned()
    };
    report(output, &done, text)
}

pub(super) async fn quotas(client: &Client, output: Output) -> Result<Exit, Failure> {
    let now = client.operations().await?;
    let text = || {
        if now.quotas.is_empty() {
            return "no quotas are set; see taskd quota set --help".to_owned();
        }
        quota_table(&now.quotas)
    };
    output.finish(|| json!({ "quotas": json(&now.quotas) }), text)
}

fn quota_table(quotas: &[QuotaView]) -> String {
    let of = |used: String, max: Option<String>| match max {
        Some(max) => format!("{used}/{max}"),
        None => format!("{used}/-"),
    };
    let row = |view: &QuotaView| {
        let QuotaView { kind, quota, running, queued, bytes: used } = view;
        let full =
            quota.queued.is_some_and(|max| *queued >= max) || quota.bytes.is_some_and(|max| *used >= max);
        let cells = vec![
            kind.clone(),
            of(running.to_string(), quota.running.map(|max| max.to_string())),
            quota.per_node.map_or_else(|| "-".to_owned(), |max| max.to_string()),
            of(queued.to_string(), quota.queued.map(|max| max.to_string())),
            of(bytes(*used), quota.bytes.map(bytes)),
        ];
        (if full { Tone::Busy } else { Tone::Plain }, cells)
    };
    let rows: Vec<_> = quotas.iter().map(row).collect();
    table(&["KIND", "RUNNING", "PER NODE", "QUEUED", "PAYLOAD SIZE"], &rows)
}

/// Warns about a kind that may be misspelled, and prompts with `question` on a terminal.
pub(super) async fn confirm_kind(client: &Client, kind: &str, question: &str) -> Result<(), Failure> {
    let now = client.operations().await?;
    let mut known: BTreeSet<_> = now.nodes.into_iter().flat_map(|node| node.kinds).collect();
    // Releases before 0.3.0 cannot list workers.
    let workers = client::workers::list(client).await.unwrap_or_default();
    known.extend(workers.kinds.into_iter().map(|view| view.kind));
    if !known.contains(kind) {
        let names = Vec::from_iter(known).join(", ");
        // Scripts may configure a kind before its nodes or workers join.
        if !output::confirm(
            &format!("no node supports task kind {kind:?}; available kinds: {names}"),
            question,
        )? {
            return Err(Failure::new(Exit::Failure, "no changes were made"));
        }
    }
    Ok(())
}

pub(super) async fn set_quota(client: &Client, output: Output, args: &SetQuotaArgs) -> Result<Exit, Failure> {
    confirm_kind(client, &args.kind, "Set the quota anyway?").await?;
    let order = OperateOrder::SetQuota { kind: args.kind.clone(), quota: args.quota() };
    let done = client.operate(order).await?;
    report(output, &done, || quota_table(&done.now.quotas))
}

pub(super) async fn remove_quota(client: &Client, output: Output, kind: &str) -> Result<Exit, Failure> {
    let done = client.operate(OperateOrder::RemoveQuota { kind: kind.to_owned() }).await?;
    let text = || {
        let pause = if done.now.paused_kinds.contains_key(kind) {
            format!("; the kind remains paused until you run taskd kind resume {kind}")
        } else {
            String::new()
        };
        if done.changed {
            format!("removed the quota for kind {kind}{pause}")
        } else {
            format!("kind {kind} has no quota{pause}")
        }
    };
    report(output, &done, text)
}

pub(super) fn report(
    output: Output,
    done: &OperateDone,
    text: impl FnOnce() -> String,
) -> Result<Exit, Failure> {
    output.finish(|| json!({ "changed": done.changed, "now": json(&done.now) }), text)
}

/// Returns an operator's reason together with the operator's user name, which is read from the environment.
pub(super) fn annotation(reason: Option<&String>) -> Annotation {
    let user = ["SUDO_USER", "USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok());
    Annotation { by: user.filter(|user| !user.is_empty()), reason: reason.cloned(), at_ms: 0 }
}
