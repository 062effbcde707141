//! `taskd maintenance enter`, `exit` and `status`.

use std::env;
use std::time::{Duration, Instant};

use client::{CallError, Client};
use proto::NodeId;
use proto::api::ApiErrorKind;
use proto::maintenance::{ExitRequest, MaintenanceRequest, MaintenanceStatus};

use super::args::{MaintenanceCommand, NodeWait};
use super::failure::Failure;
use super::node::annotation;
use super::output::{self, Output, clean, json};
use crate::exit::Exit;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which the first request is repeated while the cluster has no leader.
const ELECTION_MAX: Duration = Duration::from_secs(30);

/// The time for which the wait continues while no node or no leader responds.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(120);

pub(super) async fn run(
    client: &Client,
    output: Output,
    command: &MaintenanceCommand,
) -> Result<Exit, Failure> {
    let (args, request) = match command {
        MaintenanceCommand::Status(args) => {
            let status = client::maintenance::status(client, args.node.clone()).await?;
            return print(output, &args.node, &status).map(|()| Exit::Ok);
        }
        MaintenanceCommand::Exit(args) => (&args.wait, None),
        MaintenanceCommand::Enter(args) => {
            if !args.wait.no_wait && is_task_on(&args.wait.node) {
                let message = format!(
                    "this command runs in a task on {}, so it would wait for itself; use --no-wait, or run it on another node",
                    args.wait.node
                );
                return Err(Failure::new(Exit::Usage, message));
            }
            let mut request = MaintenanceRequest::default();
            request.annotation = annotation(args.reason.as_ref());
            request.deadline_in_ms = args.deadline.map(proto::millis);
            request.force = args.force;
            (&args.wait, Some(request))
        }
    };
    let (node, begun) = (&args.node, Instant::now());
    let first = loop {
        let result = match command {
            MaintenanceCommand::Exit(args) if args.keep_drains => {
                let mut request = ExitRequest::default();
                request.keep_drains = true;
                client::maintenance::exit(client, node.clone(), request).await
            }
            _ => client::maintenance::set(client, node.clone(), request.clone()).await,
        };
        let has_no_leader =
            matches!(&result, Err(CallError::Api(error)) if error.kind == ApiErrorKind::NoLeader);
        if !has_no_leader || begun.elapsed() >= args.timeout.unwrap_or(ELECTION_MAX).min(ELECTION_MAX) {
            break result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let first = first.map_err(|error| {
        Failure::from(error).look("taskd cluster status; it is safe to repeat the command")
    })?;
    let status = if args.no_wait { first } else { wait(client, args, first, begun).await? };
    print(output, node, &status)?;
    Ok(if args.no_wait || status.waiting_for.is_empty() { Exit::Ok } else { Exit::Failure })
}

fn print(output: Output, node: &NodeId, status: &MaintenanceStatus) -> Result<(), Failure> {
    if !output.is_json() {
        status.warnings.iter().for_each(|it| output::eprint_line(&format!("taskd: warning: {}", clean(it))));
    }
    let text = || match (status.in_maintenance, status.waiting_for.is_empty()) {
        (true, true) => format!(
            "{node} is in maintenance and can be switched off; to return it to service, run taskd maintenance exit {node}"
        ),
        (true, false) => format!("{node} is entering maintenance and must stay on; {}", waiting(status)),
        (false, true) => format!("{node} is in service"),
        (false, false) => format!("{node} is returning to service; {}", waiting(status)),
    };
    Ok(output.either(|| json(status), text)?)
}

/// Returns whether this process belongs to a task that runs on `node`.
fn is_task_on(node: &NodeId) -> bool {
    env::var_os("TASKD_ATTEMPT_DIR").is_some() && env::var("TASKD_NODE").is_ok_and(|it| it == node.as_str())
}

/// Polls until nothing remains to be waited for or the timeout has passed, and prints each change.
async fn wait(
    client: &Client,
    args: &NodeWait,
    mut status: MaintenanceStatus,
    begun: Instant,
) -> Result<MaintenanceStatus, Failure> {
    let (mut printed, mut responded) = (String::new(), Instant::now());
    while !status.waiting_for.is_empty() && args.timeout.is_none_or(|timeout| begun.elapsed() < timeout) {
        if printed != waiting(&status) {
            printed = waiting(&status);
            output::eprint_line(&printed);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match client::maintenance::status(client, args.node.clone()).await {
            Ok(next) if next.in_maintenance == status.in_maintenance => {
                (status, responded) = (next, Instant::now())
            }
            Ok(_) => {
                let message = format!(
                    "another command has changed the maintenance of {}; see taskd cluster status",
                    args.node
                );
                return Err(Failure::new(Exit::Failure, message));
            }
            // The returning node has not joined the cluster yet.
            Err(CallError::Api(error)) if error.kind == ApiErrorKind::NotFound && !status.in_maintenance => {
                responded = Instant::now()
            }
            Err(error) if is_transient(&error) && responded.elapsed() < UNAVAILABLE_MAX => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(status)
}

fn waiting(status: &MaintenanceStatus) -> String {
    clean(&format!("waiting for {}", status.waiting_for.join(", and for ")))
}

fn is_transient(error: &CallError) -> bool {
    match error {
        CallError::Api(error) => matches!(error.kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown),
        CallError::Unreachable(_) | CallError::NoAnswer { .. } => true,
    }
}
