//! Jobs, tasks on all nodes, and notifications.

pub(crate) mod access;
mod all_nodes;
mod backfill;
mod canary;
mod causes;
mod details;
mod env_files;
mod examples;
mod gates;
mod nominal;
mod notifications;
mod polling;
mod repair;
pub(crate) mod runs;
mod teams;
mod webhooks;
mod workflows;
mod workspaces;

/// Returns the cells of the table row whose first cell is `name`, split at white space.
fn row<'a>(table: &'a str, name: &str) -> Vec<&'a str> {
    let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|words| words.first() == Some(&name)).unwrap_or_else(|| panic!("no row for {name}:\n{table}"))
}
