//! `taskd audit`.

use clap::Args;
use proto::audit::{AuditFilter, ENTRIES_MAX};

use super::Common;
use super::history::parse_when;

/// Show the audit log of changes and denied requests from all nodes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd audit --since 8h
  taskd audit --on 3f2a            # a task ID or ID prefix
  taskd audit --on nightly         # a task, schedule, node or service name
  taskd audit --refused --who ada

Reading the audit log requires the operator role. Each node records the client
requests it receives in DATA_DIR/audit/. It retains the most recent 128 MiB of
commands and denied requests, and another 128 MiB of submissions. Read-only
requests are recorded only if they are denied. If a node is down, the command
reports the node and shows only those of its entries that are in the archive.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"entries\": [ENTRY…] (newest first), \"more\": true if older entries match,
   \"missing\": [{\"node\", \"why\"}…]}
  ENTRY    {\"at_ms\", \"node\": the node that received the request, \"who\", \"from\",
            \"call\", \"on\": [ID or NAME…], \"detail\", \"answer\": \"done\"|\"refused\"|
            \"failed\"|\"unknown\", \"message\"}; on, detail and message are
            omitted if empty")]
pub(crate) struct AuditArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Show only entries at or after this time, given as a timestamp or an age such as 8h
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) since: Option<u64>,
    /// Show only entries before this time
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) until: Option<u64>,
    /// Show only entries about this object: a task ID, ID prefix or name, a schedule, a node or a virtual IP service
    #[arg(long, value_name = "ID|NAME")]
    pub(crate) on: Option<String>,
    /// Show only requests from this caller, such as ada or user:ada
    #[arg(long, value_name = "USER")]
    pub(crate) who: Option<String>,
    /// Show only denied requests
    #[arg(long)]
    pub(crate) refused: bool,
    /// Maximum number of entries to show
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) limit: u32,
}

impl AuditArgs {
    /// Builds the filter for the next page. `found` entries were shown so far, and `until_ms` is the time at which they end.
    pub(crate) fn filter(&self, found: usize, until_ms: Option<u64>) -> AuditFilter {
        let left = self.limit.saturating_sub(u32::try_from(found).unwrap_or(u32::MAX));
        AuditFilter {
            since_ms: self.since,
            until_ms: until_ms.or(self.until),
            on: self.on.clone(),
            who: self.who.clone(),
            refused: self.refused,
            limit: Some(left.min(ENTRIES_MAX)),
        }
    }
}
