//! The operations. Each uses the commands that the docs give, and leaves the cluster ready for the next one.

mod application;
mod configuration;
mod credentials;
mod examples;
mod machines;
mod setups;

use anyhow::{Result, bail};

use super::Round;
use super::day::Day;

/// The operation for which the cluster starts with the previous release.
pub(super) const UPGRADE: &str = "upgrade";
/// The operations of the sample. Those that end held work are last.
const SAMPLE: [&str; 6] = ["typo", "second-address", "rollback", "worker-outage", "repair", "rotate-token"];

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) perform: fn(&mut Day<'_>) -> Result<()>,
    /// The notification events and the alerts that the operation justifies, apart from those of its moves.
    pub(super) causes: &'static [&'static str],
}

const fn row(
    name: &'static str,
    perform: fn(&mut Day<'_>) -> Result<()>,
    causes: &'static [&'static str],
) -> Operation {
    Operation { name, perform, causes }
}

static OPERATIONS: &[Operation] = &[
    row(UPGRADE, machines::upgrade, &[]),
    row("maintenance", machines::maintain, &[]),
    row("restart", machines::restart, &[]),
    row("reboot", machines::reboot, &[]),
    row("repair", machines::repair, &["degraded", "TaskdNoLeader"]),
    row("unrelated-change", configuration::add_schedule, &[]),
    row("change-in-use", configuration::change_in_use, &[]),
    row("second-address", configuration::second_address, &[]),
    row("typo", configuration::misspell_interface, &[]),
    row("quota", configuration::set_quotas, &[]),
    row("pause-kind", configuration::pause_kind, &[]),
    row("rotate-token", credentials::rotate_token, &["degraded"]),
    row("renew-certificates", credentials::renew_certificates, &[]),
    row("deploy", application::deploy, &[]),
    row("restart-database", application::restart_database, &[]),
    row("worker-outage", application::disconnect_worker, &[]),
    row("drain", setups::drain, &["failed"]),
    row("early-reboot", setups::reboot_early, &["failed", "degraded"]),
    row("os-update", examples::update_os, &[]),
    row("rollback", examples::roll_back, &["failed"]),
    row("add-node", machines::add_node, &[]),
];

/// Returns a round for each operation in `only`, or for all if it is empty. The sample is a single round.
pub(super) fn select(only: &[String], sample: bool) -> Result<Vec<Round>> {
    let find = |name: &str| OPERATIONS.iter().find(|operation| operation.name == name);
    if let Some(unknown) = only.iter().find(|name| find(name).is_none()) {
        let known: Vec<_> = OPERATIONS.iter().map(|operation| operation.name).collect();
        bail!("invalid value {unknown:?} for --only; possible values: {}", known.join(", "));
    }
    let is_selected =
        |operation: &&Operation| only.is_empty() || only.iter().any(|name| name == operation.name);
    Ok(if sample {
        vec![SAMPLE.into_iter().filter_map(find).filter(is_selected).collect()]
    } else {
        OPERATIONS.iter().filter(is_selected).map(|operation| vec![operation]).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_names_existing_operations_and_an_unknown_name_is_rejected() {
        assert_eq!(select(&[], true).unwrap()[0].len(), SAMPLE.len());
        assert_eq!(select(&["typo".to_owned()], false).unwrap().len(), 1);
        assert!(select(&["tyop".to_owned()], false).is_err());
    }
}
