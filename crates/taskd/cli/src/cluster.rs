//! `taskd cluster status`, `handover`, `priority` and `finish-upgrade`.

use std::time::{Duration, Instant};

use client::Client;
use proto::ensemble::{EnsembleServer, EnsembleStatus, ServerHealth};
use proto::failsafe::FailsafeStatus;
use proto::level::UpgradeFinished;
use proto::status::{ClusterStatus, CoordinationStatus, Health, MemberStatus};

use super::args::{ClusterStatusArgs, Common, FinishUpgradeArgs, HandoverArgs, PriorityArgs};
use super::failure::Failure;
use super::output::{Output, Tone, bytes, clean, date, fields, json, span, span_cell, table};
use crate::exit::Exit;

/// The pause between two checks of `cluster status --wait`.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which `--redundant --wait` must pass while a server's connections are unchecked. A node
/// that has just joined probes them within this time.
const UNCHECKED_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn status(
    client: &Client,
    common: &Common,
    args: &ClusterStatusArgs,
) -> Result<Exit, Failure> {
    let missing_redundancy =
        |status: &ClusterStatus| diagnosis::missing_redundancy(status).filter(|_| args.redundant);
    let passes =
        |status: &ClusterStatus| status.health == Health::Healthy && missing_redundancy(status).is_none();
    let started = Instant::now();
    let mut last_failure = started;
    let mut response = client.status().await;
    let mut status = loop {
        let status = response.map(|it| if args.nodes { diagnosis::nodes_only(it) } else { it });
        let passed = status.as_ref().ok().filter(|status| passes(status));
        if passed.is_none() {
            last_failure = Instant::now();
        }
        let is_final = passed.is_some_and(|status| {
            !args.redundant || !has_unchecked_paths(status) || last_failure.elapsed() >= UNCHECKED_WAIT
        });
        let remaining = args.wait.unwrap_or_default().saturating_sub(started.elapsed());
        if remaining.is_zero() || is_final {
            break status?;
        }
        tokio::time::sleep(remaining.min(CHECK_INTERVAL)).await;
        // The local node's socket is found only once the node has started.
        let client = crate::new_client(common).await?;
        response = client.status().await;
        client.close().await;
    };
    status.notes.extend(diagnosis::omitted_probes(&status));
    Output::from(common.output).either(|| json(&status), || describe(&status))?;
    if let Some(reason) = missing_redundancy(&status) {
        return Err(Failure::new(Exit::Unhealthy, format!("the cluster is not redundant: {reason}")));
    }
    Ok(if passes(&status) { Exit::Ok } else { Exit::Unhealthy })
}

fn has_unchecked_paths(status: &ClusterStatus) -> bool {
    status.coordination.ensemble.iter().flat_map(|it| &it.servers).any(|server| server.unchecked.is_some())
}

fn describe(status: &ClusterStatus) -> String {
    let tone = match status.health {
        Health::Healthy => Tone::Good,
        Health::Degraded => Tone::Busy,
        Health::NoLeader => Tone::Bad,
    };
    let mut text = tone.paint(&clean(&status.summary));
    if let Some(hint) = &status.remedy {
        text.push_str(&format!("\nhint: {}", clean(hint)));
    }
    for hint in proto::finding::further_hints(status) {
        text.push_str(&format!("\nhint: {}", clean(hint)));
    }
    for note in &status.notes {
        text.push_str(&format!("\nnote: {}", clean(note)));
    }
    let members: Vec<_> = status.members.iter().map(|member| row(status, member)).collect();
    if !members.is_empty() {
        text.push_str("\n\n");
        text.push_str(&table(
            &[
                "#", "SEQUENCE", "NODE", "ADDRESS", "ROLE", "PHASE", "PRIORITY", "SLOTS", "LEASE", "VERSION",
                "NOTE",
            ],
            &members,
        ));
    }
    let coordination = &status.coordination;
    if let Some(ensemble) = &coordination.ensemble {
        let servers: Vec<_> = ensemble.servers.iter().map(server_row).collect();
        text.push_str("\n\n");
        text.push_str(&table(&["ZOOKEEPER", "MACHINE", "HEALTH", "MODE", "NOTE"], &servers));
    }
    let mut rows = vec![
        ("coordination", coordination.service.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)),
        (
            "connection",
            format!("{} for {} ({})", coordination.state, span(coordination.for_ms), coordination.hosts),
        ),
        ("servers", servers(coordination)),
        ("session", coordination.session.clone().unwrap_or_else(|| "-".to_owned())),
        ("session timeout", span(coordination.session_timeout_ms)),
        ("cluster", status.cluster.map_or_else(|| "-".to_owned(), |cluster| cluster.to_string())),
        ("reported by", status.answered_by.to_string()),
    ];
    rows.extend(coordination.ensemble.as_deref().map(|ensemble| ("quorum", quorum(ensemble))));
    rows.extend(status.failsafe.as_deref().map(|status| ("failsafe", failsafe(status))));
    if let Some(access) = &status.access {
        rows.push(("access", access.words.clone()));
    }
    let responder = status.members.iter().find(|member| member.node == status.answered_by);
    if let Some(encryption) = responder.and_then(|member| member.encryption.as_ref())
        && let Some(step) = &encryption.step
    {
        let until = encryption.expires_ms.map(date).unwrap_or_default();
        rows.push(("encryption", format!("{step} (tls.peers); this node's certificate expires on {until}")));
    }
    if coordination.servers.is_empty() {
        rows.retain(|(name, _)| *name != "servers");
    }
    if let Some(log) = &status.log {
        rows.push((
            "task log",
            format!(
                "{} in {} segments, {} live, {}% of the {} budget",
                bytes(log.bytes),
                log.segments,
                bytes(log.live_bytes),
                proto::status::log_percent(log),
                bytes(log.budget_bytes)
            ),
        ));
    }
    rows.extend(status.archive.as_deref().map(|archive| ("archive", super::archive::summary(archive))));
    let tasks: Vec<_> = status
        .tasks
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    if !tasks.is_empty() {
        rows.push(("tasks", tasks.join(", ")));
    }
    text.push_str("\n\n");
    text.push_str(&fields(&rows));
    if status.health != Health::Healthy {
        text.push_str("\n\nrun taskd doctor for details");
    }
    text
}

fn failsafe(status: &FailsafeStatus) -> String {
    match &status.problem {
        _ if !status.enabled => "off".to_owned(),
        Some(problem) => format!("unavailable: {}", clean(problem)),
        None if status.active => "active".to_owned(),
        None => "ready".to_owned(),
    }
}

/// Lists the coordination service's servers with their states, as seen by the responding node.
fn servers(coordination: &CoordinationStatus) -> String {
    let servers = coordination.servers.iter();
    servers
        .map(|server| format!("{} {}", server.address, diagnosis::server_state(server)))
        .collect::<Vec<_>>()
        .join(", ")
}

fn quorum(ensemble: &EnsembleStatus) -> String {
    let voters = || ensemble.servers.iter().filter(|server| server.votes);
    let up = voters().filter(|server| server.health == ServerHealth::Up).count();
    let redundancy =
        diagnosis::redundancy(ensemble).unwrap_or_else(|| "the redundancy is unknown".to_owned());
    format!("{up} of {} voting servers up; {redundancy}", voters().count())
}

fn server_row(server: &EnsembleServer) -> (Tone, Vec<String>) {
    let tone = match server.health {
        ServerHealth::Up => Tone::Plain,
        ServerHealth::Down if !server.in_maintenance => Tone::Bad,
        _ => Tone::Busy,
    };
    let notes =
        server.in_maintenance.then_some("in maintenance").into_iter().chain(server.problem.as_deref());
    let cells = vec![
        server.address.clone(),
        if server.nodes.is_empty() { "-".to_owned() } else { proto::level::names(&server.nodes) },
        server.health.to_string(),
        server.mode.clone().unwrap_or_else(|| "-".to_owned()),
        notes.collect::<Vec<_>>().join("; "),
    ];
    (tone, cells)
}

fn row(status: &ClusterStatus, member: &MemberStatus) -> (Tone, Vec<String>) {
    let leader = status.leader.as_ref().filter(|leader| leader.node == member.node);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let tone = match (&member.note, leader) {
        (Some(_), _) => Tone::Busy,
        (None, Some(_)) => Tone::Good,
        (None, None) => Tone::Plain,
    };
    let cells = vec![
        member.index.to_string(),
        member.sequence.to_string(),
        member.node.to_string(),
        member.address.clone(),
        member.role.clone(),
        member.phase.clone(),
        member.priority.to_string(),
        or_dash(
            member.slots.map(|slots| format!("{}/{}", slots.total.saturating_sub(slots.free), slots.total)),
        ),
        or_dash(leader.and_then(|leader| leader.lease_ms).map(span_cell)),
        member.version.clone(),
        member.note.clone().unwrap_or_default(),
    ];
    (tone, cells)
}

pub(super) async fn handover(client: &Client, output: Output, args: &HandoverArgs) -> Result<Exit, Failure> {
    let leader = client.handover(args.to.clone()).await?;
    if let Some(to) = args.to.as_ref().filter(|to| **to != leader) {
        return Err(Failure::new(Exit::Failure, format!("handover to {to} failed; {leader} is the leader")));
    }
    output.finish(|| serde_json::json!({ "leader": leader }), || format!("{leader} leads"))
}

pub(super) async fn priority(client: &Client, output: Output, args: &PriorityArgs) -> Result<Exit, Failure> {
    client.set_priority(args.node.clone(), args.priority).await?;
    output.finish(
        || serde_json::json!({ "node": args.node, "priority": args.priority }),
        || format!("set the priority of {} to {}", args.node, args.priority),
    )
}

pub(super) async fn finish_upgrade(
    client: &Client,
    output: Output,
    args: &FinishUpgradeArgs,
) -> Result<Exit, Failure> {
    let finished = client.finish_upgrade(args.without.clone()).await?;
    let UpgradeFinished { level, was, notes } = &finished;
    let text = || {
        let mut text = if was < level {
            format!(
                "the cluster is now at feature level {level}; nodes running older releases can no longer join"
            )
        } else {
            format!("the cluster is already at feature level {level}, the highest that its nodes support")
        };
        for note in notes {
            text.push_str(&format!("\nnote: {}", clean(note)));
        }
        text
    };
    output.finish(|| json(&finished), text)
}
