//! `taskd cluster accept-rollback`.

use std::time::Duration;

use client::Client;
use proto::message::is_accept_rollback;
use proto::rollback::AcceptRollback;
use proto::status::{Health, LeaderStatus};
use tokio::time::{Instant, sleep};

use super::args::AcceptRollbackArgs;
use super::failure::Failure;
use super::output::{self, Output, clean, span};
use crate::exit::Exit;

/// Time allowed for an election and the recovery of the task log after the fences have passed.
const ELECTION_WITHIN: Duration = Duration::from_secs(60);

/// Interval between two queries for a leader.
const POLL: Duration = Duration::from_millis(500);

/// Number of consecutive queries that may still report the rollback as not accepted. Nodes learn of the acceptance within a second.
const UNACCEPTED_MAX: u32 = 4;

pub(super) async fn accept(
    client: &Client,
    output: Output,
    args: &AcceptRollbackArgs,
) -> Result<Exit, Failure> {
    let mut request = AcceptRollback::default();
    request.ignore_tolerance = args.ignore_tolerance;
    let accepted = client.accept_rollback(request).await?;
    let hint = (accepted.tolerance_ms > 0).then(|| {
        format!(
            "hint: the wait includes {} of disconnect tolerance; if no task with a tolerance is still \
             running, repeat the command with --ignore-tolerance",
            span(accepted.tolerance_ms)
        )
    });
    let resumes_in = (accepted.resumes_in_ms > 0).then(|| span(accepted.resumes_in_ms));
    let mut leader = None;
    let text = match accepted.evidence.as_deref().map(clean) {
        None => "no rollback is pending; no changes were made".to_owned(),
        Some(evidence) if args.no_wait => {
            let when = resumes_in.map_or_else(|| "now".to_owned(), |span| format!("in {span}"));
            let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
            format!("accepted the rollback ({evidence}); the cluster resumes {when}{hint}")
        }
        Some(evidence) => {
            let wait = resumes_in.map_or_else(
                || "for a leader".to_owned(),
                |span| format!("{span} for earlier attempts to stop"),
            );
            output::eprint_line(&format!(
                "accepted the rollback ({evidence}); waiting {wait} (the cluster resumes even if this \
                 command is interrupted)"
            ));
            if let Some(hint) = hint {
                output::eprint_line(&hint);
            }
            let within = Duration::from_millis(accepted.resumes_in_ms) + ELECTION_WITHIN;
            let LeaderStatus { node, epoch, .. } = leader.insert(resumed(client, within).await?);
            format!("the cluster has resumed: {node} leads (epoch {epoch})")
        }
    };
    let structured = || {
        serde_json::json!({
            "evidence": accepted.evidence,
            "resumes_in_ms": if leader.is_some() { 0 } else { accepted.resumes_in_ms },
            "tolerance_ms": if leader.is_some() { 0 } else { accepted.tolerance_ms },
            "leader": leader.as_ref().map(|leader| &leader.node),
            "epoch": leader.as_ref().map(|leader| leader.epoch),
        })
    };
    output.finish(structured, || text)
}

/// Waits until a leader serves. Nodes may restart meanwhile, so a failed query is repeated.
async fn resumed(client: &Client, within: Duration) -> Result<LeaderStatus, Failure> {
    let deadline = Instant::now() + within;
    let mut unaccepted = 0;
    loop {
        let status = client.status().await;
        let command = status.as_ref().ok().and_then(|status| status.command.as_ref());
        let needs_acceptance = command.is_some_and(|command| is_accept_rollback(&command.line));
        unaccepted = if needs_acceptance { unaccepted + 1 } else { 0 };
        if unaccepted > UNACCEPTED_MAX {
            return Err(Failure::new(
                Exit::Unhealthy,
                "another rollback was detected; run the command again",
            ));
        }
        let state = match status {
            Ok(status) => match status.leader {
                Some(leader) if status.health != Health::NoLeader => return Ok(leader),
                _ => status.summary,
            },
            Err(error) => text::with_causes(&error),
        };
        if Instant::now() >= deadline {
            let message =
                format!("the rollback was accepted, but the cluster has not resumed yet: {}", clean(&state));
            return Err(Failure::new(Exit::Unhealthy, message));
        }
        sleep(POLL).await;
    }
}
