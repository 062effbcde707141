//! The rotation of a token, and the renewal of the certificates.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use harness::process;
use nix::sys::signal::Signal;

use crate::installed::credentials::APPLICATION;
use crate::lab::PEOPLE;
use crate::ordinary::day::Day;
use crate::ordinary::status;

/// The lifetime of the new secret. It is too long for a warning.
const LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// The minute in which a node loads a new bundle, and the time until its metrics are scraped.
const LOADED_WITHIN: Duration = Duration::from_secs(70);
const EXPIRY: &str = "taskd_certificate_expiry_timestamp_seconds{use=\"node\"}";

/// Replaces the application's secret. One deployment with each secret takes orders until the old one is stopped.
pub(super) fn rotate_token(day: &mut Day<'_>) -> Result<()> {
    let old = day.site.credentials.application.clone();
    let new = day.site.credentials.new_secret(&format!("{APPLICATION} --rotate"))?;
    let expires = humantime::format_rfc3339_seconds(SystemTime::now() + LIFETIME).to_string();
    let entry = format!("{{ value = {:?}, expires = {} }}", new.sha256, &expires[.."YYYY-MM-DD".len()]);
    write_rules(day, &format!("[{:?}, {entry}]", old.sha256))?;
    day.site.lab.nodes[0].signal(Signal::SIGHUP)?;
    day.wait(|day| {
        let status = day.status()?;
        ensure!(
            !status::problems(&status).is_empty(),
            "the nodes' rules differ, but the status is {}",
            status["summary"]
        );
        Ok(())
    })?;
    reload(day)?;
    day.expect_healthy("with both secrets")?;

    day.application.deploy(&new.token)?;
    let list = day.run(&["token", "list"])?;
    if ![&old, &new].iter().all(|secret| list.contains(&secret.sha256[..8])) {
        day.violation(&format!("token list does not show both secrets: {list}"));
    }
    day.application.retire(Duration::from_secs(1))?;

    write_rules(day, &format!("[{entry}]"))?;
    day.site.credentials.application = new;
    reload(day)
}

/// Writes and validates the access rules, with these hashes of the application's token.
fn write_rules(day: &Day<'_>, hashes: &str) -> Result<()> {
    day.site.credentials.write_rules(hashes)?;
    let mut check = day.site.lab.net.command(PEOPLE, day.site.command_line());
    process::run(check.args(["config", "check"]).arg(day.site.lab.dir.join("n1.toml")), "").map(drop)
}

fn reload(day: &Day<'_>) -> Result<()> {
    day.site.lab.nodes.iter().try_for_each(|node| node.signal(Signal::SIGHUP))
}

/// Installs new bundles, waits until the nodes have loaded them on their own, and makes the nodes open new connections.
pub(super) fn renew_certificates(day: &mut Day<'_>) -> Result<()> {
    let old = day.wait(|day| {
        let old = day.prometheus.query(EXPIRY, "instance")?;
        ensure!(old.len() == day.site.lab.nodes.len(), "some nodes report no certificate: {old:?}");
        Ok(old)
    })?;
    day.site.lab.nodes.iter().try_for_each(|node| day.site.credentials.renew_for(&node.name, 365))?;
    day.wait_within(LOADED_WITHIN, |day| {
        let new = day.prometheus.query(EXPIRY, "instance")?;
        let stale: Vec<_> =
            old.iter().filter(|(node, old)| new.get(*node).is_none_or(|new| new == *old)).collect();
        ensure!(stale.is_empty(), "these nodes still have their old certificates: {stale:?}");
        Ok(())
    })?;
    day.run(&["cluster", "handover"]).map(drop)
}
