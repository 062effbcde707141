//! The checks: pure functions from facts and settings to findings.

pub(crate) mod access;
pub(crate) mod addresses;
pub(crate) mod archive;
pub(crate) mod certificate;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod exec;
pub(crate) mod limits;
pub(crate) mod packages;
pub(crate) mod permissions;
pub(crate) mod relays;
pub(crate) mod running;
pub(crate) mod server;
pub(crate) mod tokens;
pub(crate) mod unit;
mod values;
pub(crate) mod webhooks;
pub(crate) mod zookeeper;

use crate::report::{Finding, Report};
use crate::settings::Settings;

/// Checks the node's configuration file, as `taskd config check` does.
pub(crate) fn configuration(settings: &Settings) -> Report {
    const CHECK: &str = "configuration";
    let name = settings.name();
    if let Err(why) = &settings.file {
        return Report::unchecked(CHECK, why);
    }
    let finding = settings.invalid.as_ref().map(|why| {
        Finding::error(
            "config-invalid",
            format!("{name}: {why}"),
            "the node cannot start or reload its configuration",
            format!("correct the errors, then run taskd config check {name}"),
        )
    });
    Report::of(CHECK, finding.into_iter().collect(), format!("{name} is valid"))
}
