//! `taskd events`.

use clap::Args;

use super::Common;

pub(crate) const HELP: &str = "\
Examples:
  taskd events
  taskd events -n 100 --no-follow
  taskd events -o json | jq -r 'select(.state == \"dead\").task'

The leader retains the 4,096 most recent events. After a leader change, the
history starts with the most recently finished tasks. A burst of similar task
changes is reported as a single event.

With -o json, the output is one object per line (fields may be added):
  {\"id\", \"at_ms\", \"what\": \"task\"|\"node\"|\"leader\"|\"vip\"|\"schedule\"|
  \"cluster\"|\"decision\", \"task\", \"node\", \"state\", \"words\"}
A {\"reset\": true} line marks a point where events may be missing.";

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Number of past events to print first
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10)]
    pub(crate) lines: usize,
    /// Print past events and exit
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// Also print the decisions of workflows; those that fail are always printed
    #[arg(long)]
    pub(crate) decisions: bool,
}
