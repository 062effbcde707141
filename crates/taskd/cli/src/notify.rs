//! `taskd notify list` and `taskd notify test`.

use clap::Subcommand;
use client::{Client, JobCalls as _};
use proto::notify::TargetStatus;
use serde_json::json;

use super::failure::Failure;
use super::output::{self, Output, Tone, ago, ago_cell, table};
use crate::exit::Exit;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the notification targets and their delivery states
    #[command(after_help = "\
Examples:
  taskd notify list
  taskd notify list -o json

PENDING counts the events that have yet to be delivered. The last delivery is
that of the current leader. An error remains until a delivery or a test
succeeds, or the target's delivery settings change.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"targets\": [TARGET…]}
  TARGET  {\"name\", \"method\": \"webhook\"|\"slack\"|\"ping\"|\"email\", \"events\",
           \"pending\", \"delivered_ms\": time or null, \"error\": text or null,
           \"failing_since_ms\": time or null, \"discarded\": number of events,
           \"discarded_ms\": time or null}")]
    List,
    /// Send a test message to a notification target
    #[command(after_help = "\
Examples:
  taskd notify test ops

The leader sends the message once, with its own secrets. The exit code is 0 if
the receiver accepted it. A ping target receives an ordinary ping.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"target\", \"response\"}")]
    Test {
        /// Name of the target in the cluster configuration
        #[arg(value_name = "NAME")]
        target: String,
    },
}

pub(super) async fn run(client: &Client, output: Output, command: &Command) -> Result<Exit, Failure> {
    match command {
        Command::List => {
            let targets = client.notify_targets().await?;
            output.either(|| json!({ "targets": targets }), || describe(&targets))?;
        }
        Command::Test { target } => {
            let response = client.notify_test(target).await?;
            output.either(
                || json!({ "target": target, "response": response }),
                || output::clean(&format!("{target} accepted the test message: {response}")),
            )?;
        }
    }
    Ok(Exit::Ok)
}

fn describe(targets: &[TargetStatus]) -> String {
    if targets.is_empty() {
        return "no notification targets: add a [notify.NAME] section to the cluster configuration"
            .to_owned();
    }
    let rows: Vec<_> = targets.iter().map(row).collect();
    let mut text = table(&["TARGET", "METHOD", "STATE", "PENDING", "LAST DELIVERY", "EVENTS"], &rows);
    for target in targets {
        if let Some(error) = &target.error {
            text.push('\n');
            text.push_str(&output::clean(&format!("{}: {error}", target.name)));
        }
        if let Some(ms) = target.discarded_ms {
            let events = text::counted(target.discarded, "event");
            text.push_str(&format!("\n{}: discarded {events}, most recently {} ago", target.name, ago(ms)));
        }
    }
    text
}

fn row(target: &TargetStatus) -> (Tone, Vec<String>) {
    let (tone, state) = match (&target.error, target.delivered_ms) {
        (Some(_), _) => (Tone::Bad, "failing"),
        (None, Some(_)) => (Tone::Good, "ok"),
        (None, None) => (Tone::Plain, "-"),
    };
    let cells = vec![
        target.name.clone(),
        target.method.clone(),
        state.to_owned(),
        target.pending.to_string(),
        target.delivered_ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", ago_cell(ms))),
        target.events.join(", "),
    ];
    (tone, cells)
}
