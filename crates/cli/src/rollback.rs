//! `taskd cluster accept-rollback`.

use std::time::Duration;

use client::Client;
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

pub(super) async fn accept(
    client: &Client,
    output: Output,
    args: &AcceptRollbackArgs,
) -> Result<Exit, Failure> {
    let accepted = client.accept_rollback().await?;
    let (resumes_in, mut leader) = (span(accepted.resumes_in_ms), None);
    let text = match accepted.evidence.as_deref().map(clean) {
        None => "no rollback is pending; nothing was changed".to_owned(),
        Some(evidence) if args.no_wait => {
            format!("accepted the rollback ({evidence}); the cluster resumes in {resumes_in}")
        }
        Some(evidence) => {
            output::say(&format!(
                "accepted the rollback ({evidence}); waiting {resumes_in} until earlier attempts have ended. The cluster \
                 resumes even if this command is interrupted"
            ));
            let within = Duration::from_millis(accepted.resumes_in_ms) + ELECTION_WITHIN;
            let LeaderStatus { node, epoch, .. } = leader.insert(resumed(client, within).await?);
            format!("the cluster has resumed: {node} leads (epoch {epoch})")
        }
    };
    let structured = || {
        serde_json::json!({
            "evidence": accepted.evidence,
            "resumes_in_ms": if leader.is_some() { 0 } else { accepted.resumes_in_ms },
            "leader": leader.as_ref().map(|leader| &leader.node),
            "epoch": leader.as_ref().map(|leader| leader.epoch),
        })
    };
    output.either(structured, || text)?;
    Ok(Exit::Ok)
}

/// Waits until a leader serves. Nodes may restart meanwhile, so a failed query is repeated.
async fn resumed(client: &Client, within: Duration) -> Result<LeaderStatus, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let state = match client.status().await {
            Ok(status) => match status.leader {
                Some(leader) if status.health != Health::NoLeader => return Ok(leader),
                _ => status.summary,
            },
            Err(error) => text::with_causes(&error),
        };
        if Instant::now() >= deadline {
            let message =
                format!("the rollback is accepted, but the cluster has not resumed yet: {}", clean(&state));
            return Err(Failure::new(Exit::Unhealthy, message));
        }
        sleep(POLL).await;
    }
}
