//! Grammar of `taskd kind` and `taskd failure`.

use clap::{Args, Subcommand};
use proto::failures::GroupId;

use super::PauseArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum KindCommand {
    /// Stop the tasks of one kind from starting
    #[command(after_help = "\
Examples:
  taskd kind pause shop.mail --reason 'mail server is down'

Running tasks continue, new tasks are accepted, and queue timeouts still apply.
A pause is a quota of 0 running tasks. It survives restarts and changes to the
cluster configuration. taskd worker list shows the backlog of each kind.")]
    Pause {
        /// Task kind
        kind: String,
        #[command(flatten)]
        pause: PauseArgs,
    },
    /// Resume a paused kind with its previous quota
    Resume {
        /// Task kind
        kind: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum FailureCommand {
    /// List the tasks that are being retried or have failed, grouped by error
    #[command(after_help = "\
Examples:
  taskd failure list
  taskd failure list --kind shop.mail

The tasks of a group have the same kind, owner and source (job, schedule or
executable), and their errors begin alike apart from IDs and numbers. RETRYING
counts the tasks that are waiting for a retry or running one. FAILED counts
unacknowledged final failures.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"groups\": [GROUP…], \"total\": number of groups, including unlisted ones}
  GROUP  {\"id\": null unless you own the tasks or are an operator, \"kind\",
          \"owner\", \"error\", \"retrying\", \"failed\", \"example\": a task ID,
          \"failed_ms\": when the example failed, \"source\" if there is one}")]
    List {
        /// Show up to 200 groups of this kind, instead of up to 10 of each kind
        #[arg(long, value_name = "KIND")]
        kind: Option<String>,
    },
    /// Requeue the failed tasks of a group, and end the backoff of its retrying tasks
    Retry {
        #[command(flatten)]
        args: GroupArgs,
        /// Also retry the group's worker tasks that exist only in the archive
        #[arg(long)]
        history: bool,
    },
    /// Cancel the retrying tasks of a group
    Cancel(GroupArgs),
    /// Acknowledge the failed tasks of a group
    Ack {
        #[command(flatten)]
        args: GroupArgs,
        /// Reason why the failures need no further attention
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    /// Group ID from taskd failure list
    pub(crate) group: GroupId,
    /// Skip the confirmation prompt
    #[arg(short, long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// Count the matching tasks without changing them
    #[arg(long)]
    pub(crate) dry_run: bool,
}
