//! The operator, who follows the status and the guides, and never releases a node whose processes may be running.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use harness::process;
use serde_json::Value;

use super::plan::Plan;
use super::site::{Site, WITHIN};
use crate::lab::PEOPLE;
use crate::vips::observer::Observer;

/// The timeout of a command that is repeated if it fails.
const COMMAND_WITHIN: Duration = Duration::from_secs(10);

/// Waits until the nodes in service are admitted, each address is held, and a task runs under each lock. If the plan permits,
/// runs the `node release` command that the status prints, and adds it to `commands` or to `failed`.
pub(super) fn recover(
    site: &mut Site,
    plan: &Plan,
    eyes: &Observer,
    commands: &mut BTreeSet<String>,
    failed: &mut BTreeSet<String>,
) -> Result<Result<(), String>> {
    site.wait(&mut |site| {
        let status = site.status();
        if let Some(line) = release_command(&status).filter(|_| plan.may_need_release) {
            let args: Vec<_> = line.split_whitespace().skip(1).collect();
            power_off_named(site, plan, &args)?;
            let list = if site.succeeds(&args, COMMAND_WITHIN) { &mut *commands } else { &mut *failed };
            list.insert(line.to_owned());
        }
        let (members, failsafe) = (names(&status["members"]), &status["failsafe"]);
        let (roster, pending) = (names(&failsafe["roster"]), names(&failsafe["pending"]));
        let is_admitted =
            |name: &str| members.contains(name) && roster.contains(name) && !pending.contains(name);
        let is_settled = status["leader"]["serving"] == true
            && names(&status["fences"]).is_empty()
            && plan.in_service.iter().all(|node| is_admitted(&site.machines[*node].name));
        let recovered = if is_settled {
            site.check_held(eyes).and(site.check_running()?)
        } else {
            Err("not all nodes and tasks are back".to_owned())
        };
        Ok(recovered.map_err(|problem| {
            format!(
                "{problem}; status: {}; hint: {}; failsafe: {failsafe}",
                status["summary"], status["remedy"]
            )
        }))
    })
}

/// Returns the most urgent `taskd node release` command of a status.
fn release_command(status: &Value) -> Option<&str> {
    let hints = [status].into_iter().chain(status["findings"].as_array().into_iter().flatten());
    hints
        .filter_map(|hint| hint["command"]["line"].as_str())
        .find(|line| line.starts_with("taskd node release"))
}

/// Powers off the machines on which the nodes in `args` ran. Those that are in service, now as other nodes, boot again.
fn power_off_named(site: &mut Site, plan: &Plan, args: &[&str]) -> Result<()> {
    for node in 0..site.machines.len() {
        let (machine, is_in_service) = (&site.machines[node], plan.in_service.contains(&node));
        let mut former = machine.predecessors.iter().chain((!is_in_service).then_some(&machine.name));
        if former.any(|name| args.contains(&name.as_str())) {
            site.power_off(node)?;
            site.machines[node].is_enabled = is_in_service;
        }
    }
    Ok(())
}

/// Powers off the machines that are not in service, and releases and forgets all former nodes, as the guide for replacing a machine
/// describes. Then waits until the cluster is healthy.
pub(super) fn retire(site: &mut Site, plan: &Plan) -> Result<Result<(), String>> {
    (0..site.machines.len())
        .filter(|node| !plan.in_service.contains(node))
        .try_for_each(|node| site.power_off(node))?;
    site.wait(&mut |site| {
        let status = site.status();
        let mut former = &names(&status["failsafe"]["roster"]) | &names(&status["absent"]);
        former.retain(|name| plan.in_service.iter().all(|node| site.machines[*node].name != *name));
        for name in former {
            // Both fail until the node's session has expired.
            if site.succeeds(&["node", "release", name], COMMAND_WITHIN) {
                site.succeeds(&["node", "forget", name], COMMAND_WITHIN);
            }
        }
        Ok(Site::check_healthy(&status, plan.in_service.len()))
    })
}

/// Takes a machine out and powers it off. Its tasks are requeued, and must be running elsewhere when this returns.
pub(super) fn take_out(site: &mut Site, node: usize, eyes: &Observer) -> Result<()> {
    let (name, client) = (&site.machines[node].name, &site.cluster.client);
    let mut command = client.command(&client.addresses, &["maintenance", "enter", name, "--deadline", "1s"]);
    let output = process::output(&mut command, WITHIN)?;
    ensure!(output.status.success(), "taskd maintenance enter {name} failed: {}", output.stderr.trim());
    site.power_off(node)?;
    let moved = site.wait(&mut |site| Ok(site.check_held(eyes).and(site.check_running()?)))?;
    moved.map_err(|reason| anyhow!("the work did not move off the machine that was taken out: {reason}"))
}

/// Repeats `taskd maintenance exit` until it succeeds.
pub(super) fn bring_back(site: &mut Site, node: usize) -> Result<Result<(), String>> {
    site.wait(&mut |site| {
        let is_back = site.succeeds(&["maintenance", "exit", &site.machines[node].name], COMMAND_WITHIN);
        Ok(if is_back {
            Ok(())
        } else {
            Err(format!("taskd maintenance exit fails: {}", site.status()["summary"]))
        })
    })
}

pub(super) fn save_snapshot(site: &mut Site) -> Result<()> {
    snapshot(site, &["save"])
}

pub(super) fn restore_snapshot(site: &mut Site) -> Result<()> {
    snapshot(site, &["restore", "--force"])
}

/// Repeats a `taskd snapshot` command until it succeeds.
fn snapshot(site: &mut Site, args: &[&str]) -> Result<()> {
    let done = site.wait(&mut |site| {
        let cluster = &site.cluster;
        let mut command = cluster.net().command(PEOPLE, &site.taskd);
        command.arg("snapshot").args(args).arg(cluster.dir.join("snapshot"));
        command.args(["--coordination", &format!("{}/taskd", cluster.servers.hosts())]);
        let output = process::output(&mut command, WITHIN)?;
        Ok(if output.status.success() { Ok(()) } else { Err(output.stderr) })
    })?;
    done.map_err(|error| anyhow!("taskd snapshot {} failed: {error}", args.join(" ")))
}

/// Returns the nodes in a list of names, or of objects with the field `node`.
pub(crate) fn names(list: &Value) -> BTreeSet<&str> {
    let entries = list.as_array().into_iter().flatten();
    entries.filter_map(|entry| entry.as_str().or_else(|| entry["node"].as_str())).collect()
}
