//! Compares the status with the processes and the kernels.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::application::SUSPENDED;
use super::day::Day;
use crate::failsafe::names;
use crate::vips::cluster::SERVICES;

/// Succeeds if the cluster is reported as healthy and protected, with the true members, holders and nodes in maintenance.
pub(super) fn check(day: &Day<'_>) -> Result<()> {
    let status = day.status()?;
    check_members(day, &status)?;
    check_servers(day, &status)?;
    // The guides wait for this command after each restart.
    day.run(&["cluster", "status", "--nodes"])?;
    for name in day.taken_out.iter().map(|node| day.name(*node)) {
        ensure!(status["leader"]["node"] != name, "{name} leads although it is in maintenance");
        let mut notes = status["notes"].as_array().into_iter().flatten().map(Value::to_string);
        let is_noted = notes.any(|note| note.contains(&name) && note.contains("maintenance"));
        ensure!(is_noted, "no note says that {name} is in maintenance: {}", status["notes"]);
    }
    let page = day.query(&["vip", "list"])?;
    for (index, name) in SERVICES.into_iter().enumerate() {
        let holder = day.name(day.holder(index)?);
        let mut services = page["services"].as_array().into_iter().flatten();
        let is_true =
            services.any(|it| it["service"] == name && it["state"] == "held" && it["holder"] == holder);
        ensure!(is_true, "{holder} has the addresses of {name}, but the list shows {}", page["services"]);
    }
    Ok(())
}

/// Succeeds if the status shows the true health and machine of each ZooKeeper server.
fn check_servers(day: &Day<'_>, status: &Value) -> Result<()> {
    // Earlier releases do not report the servers.
    if !day.site.is_upgraded() {
        return Ok(());
    }
    for (index, server) in day.site.lab.servers.iter().enumerate() {
        let shown = &status["coordination"]["ensemble"]["servers"][index];
        let health = if server.process.runs() { "up" } else { "down" };
        let is_true = shown["health"] == health && shown["nodes"][0] == day.name(index);
        ensure!(is_true, "{} is {health}, but the status shows {shown}", server.name);
    }
    Ok(())
}

/// Returns the problems in a status, except for the suspended workflow.
pub(super) fn problems(status: &Value) -> Vec<&str> {
    let findings = status["findings"].as_array().into_iter().flatten();
    findings
        .map(|it| it["problem"].as_str().unwrap_or_default())
        .filter(|it| !it.contains(SUSPENDED))
        .collect()
}

/// Succeeds if the cluster has no [`problems`], the running nodes are its members, and those in service are admitted to the roster.
pub(super) fn check_members(day: &Day<'_>, status: &Value) -> Result<()> {
    let is_healthy =
        status["health"] != "no_leader" && status["leader"]["serving"] == true && problems(status).is_empty();
    ensure!(is_healthy, "{}", status["summary"]);
    let nodes = || day.site.lab.nodes.iter().enumerate();
    let running: BTreeSet<_> = nodes().filter(|(_, it)| it.runs()).map(|(_, it)| it.name.as_str()).collect();
    let members = names(&status["members"]);
    ensure!(members == running, "the members are {members:?}, but {running:?} are running");
    let in_service = nodes().filter(|(index, _)| !day.taken_out.contains(index));
    let failsafe = &status["failsafe"];
    let is_ready = failsafe["problem"].is_null()
        && failsafe["active"] == false
        && names(&failsafe["pending"]).is_empty()
        && names(&failsafe["roster"]) == in_service.map(|(_, node)| node.name.as_str()).collect();
    ensure!(is_ready, "failsafe mode is not ready with exactly the nodes in service: {failsafe}");
    Ok(())
}
