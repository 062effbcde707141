//! Grammar of `taskd worker`.

use clap::{Args, Subcommand};

use super::Common;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct WorkerArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: WorkerCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum WorkerCommand {
    /// List the connected workers and the backlog of each kind
    #[command(after_help = "\
Examples:
  taskd worker list
  taskd worker list -o json

QUEUED counts the tasks that are ready to start or waiting for a retry. DEFERRED
counts those that are waiting for their start time or a dependency. A worker
shares its slots among its kinds. OLDEST is the age of the oldest queued task.
DONE/MIN counts the tasks that succeeded in the last minute, and FAILED/MIN the
attempts that failed. USABLE counts the slots of the tasks that are running, or
could start now with enough workers. DECISIONS shows the additional slots that a
worker has for the decisions of workflows, if any worker has them.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"workers\": [WORKER…], \"total\", \"kinds\": [KIND…], \"oldest_result_ms\": age
   of the oldest retained result, or null,
   \"outboxes\": [OUTBOX…], \"relays\"}
  WORKER  {\"worker\", \"principal\", \"state\": \"ready\"|\"draining\"|\"unresponsive\",
           \"kinds\": the first 16, \"kind_count\", \"labels\", \"slots\", \"used\",
           \"last_seen_ms\": time since the last contact; if it has them,
           \"decision_slots\" and \"decision_slots_used\"}
  KIND    {\"kind\", \"workers\", \"slots\", \"queued\", \"running\", \"deferred\",
           \"oldest_ms\", \"succeeded_per_minute\", \"failed_per_minute\",
           \"paused\": {\"by\", \"reason\", \"at_ms\"} or null, \"usable_slots\"}
  OUTBOX  {\"name\", \"lag_ms\" and \"invalid\": null if unknown, \"last_seen_ms\",
           \"stalled\": the reason or null}")]
    List,
    /// Stop reporting an outbox that is no longer in use; requires the operator role
    #[command(after_help = "\
Examples:
  taskd worker remove-outbox db.example:5432/shop

The cluster retains each outbox that a relay has read, and reports it as stalled
after a minute without a relay. Stop the relays first. The command does not change
the database, and a relay that connects later adds the outbox again.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"removed\": NAME}")]
    RemoveOutbox {
        /// Name of the outbox, as taskd worker list shows it
        name: String,
    },
}
