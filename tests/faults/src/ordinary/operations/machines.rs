//! Operations on machines. The machine of each of the first three nodes also runs the ZooKeeper server with the same index.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Daemon;
use nix::sys::signal::Signal;

use crate::ordinary::day::{self, Day, WITHIN};
use crate::ordinary::status;
use crate::vips::ground::{INTERFACE, VIPS};

/// The time for which ZooKeeper is stopped. It exceeds the session timeout and the fence of 10 s.
const OUTAGE: Duration = Duration::from_secs(12);
/// The deadline of ZooKeeper's own election, which includes one `initLimit` of 40 s.
const ELECTED_WITHIN: Duration = Duration::from_secs(90);
/// The time for which `maintenance enter` must keep waiting for a running command.
const WAITS: Duration = Duration::from_secs(2);

pub(super) fn upgrade(day: &mut Day<'_>) -> Result<()> {
    for node in 0..day.site.lab.nodes.len() {
        day.vacating(node, |day| day.site.upgrade(node, day.journal))?;
        day.expect_healthy(&format!("after the upgrade of {}", day.name(node)))?;
        await_eligible(day, node)?;
    }
    day.site.finish_upgrade()
}

/// Restarts each daemon in turn, as `systemctl restart` does.
pub(super) fn restart(day: &mut Day<'_>) -> Result<()> {
    for node in 0..day.site.lab.nodes.len() {
        day.vacating(node, |day| day.site.restart(node, Signal::SIGTERM, day.journal))?;
        day.expect_healthy(&format!("after the restart of {}", day.name(node)))?;
        await_eligible(day, node)?;
    }
    Ok(())
}

/// Waits until a restarted node can take over addresses, as the upgrade guide requires. A leader can grant a
/// failsafe promise while it stops, and then adds no address for 4 s although the cluster is healthy.
fn await_eligible(day: &mut Day<'_>, node: usize) -> Result<()> {
    let name = day.name(node);
    day.wait(|day| {
        let status = day.query(&["maintenance", "status", &name])?;
        ensure!(status["waiting_for"].as_array().is_some_and(Vec::is_empty), "{name} is not ready: {status}");
        Ok(())
    })
}

/// Takes out the node that leads and holds a service, and brings it back.
pub(super) fn maintain(day: &mut Day<'_>) -> Result<()> {
    let node = leading_holder(day)?;
    take_out(day, node)?;
    day.expect_healthy("during the maintenance")?;
    try_second_maintenance(day, node)?;
    bring_back(day, node)
}

/// Takes a machine out, shuts it down as systemd does, and boots it.
pub(super) fn reboot(day: &mut Day<'_>) -> Result<()> {
    let node = day.holder(1)?;
    take_out(day, node)?;
    shut_down(day, node)?;
    day.expect_healthy("during the reboot")?;
    try_second_maintenance(day, node)?;
    power_on(day, node)?;
    bring_back(day, node)
}

/// Takes the leader's machine out and cuts its power. The remaining ZooKeeper servers are then stopped for a while.
pub(super) fn repair(day: &mut Day<'_>) -> Result<()> {
    let node = leading_holder(day)?;
    take_out(day, node)?;
    power_off(day, node)?;
    day.expect_healthy("while the machine is off")?;
    try_second_maintenance(day, node)?;

    // A leader that outlived its follower would log writes that the follower lacks, after which ZooKeeper 3.8.0 can stall for a whole
    // `initLimit` when it returns.
    let leader = day.site.lab.ensemble_leader()?;
    day.site.lab.servers[leader].process.stop(WITHIN)?;
    day.site.lab.servers.stop()?;
    day.sleep(OUTAGE)?;
    let status = day.status()?;
    if status["health"] == "healthy" || status["failsafe"]["active"] != true {
        day.violation(&format!(
            "the status does not show failsafe mode: {}: {}",
            status["summary"], status["failsafe"]
        ));
    }
    for (_, server) in day.site.lab.servers.iter_mut().enumerate().filter(|(index, _)| *index != node) {
        server.start()?;
    }
    day.wait_within(ELECTED_WITHIN, |day| day.site.lab.ensemble_leader())?;
    day.expect_healthy("after the return of ZooKeeper")?;
    power_on(day, node)?;
    bring_back(day, node)
}

pub(super) fn add_node(day: &mut Day<'_>) -> Result<()> {
    let dir = day.site.lab.dir.clone();
    // A repetition finds no machine left.
    if day.site.lab.nodes.len() < day.site.ground.nodes.len() {
        day.site.add_node(&|node| day::prepare(node, &dir))?;
    }
    day.expect_healthy("with the new node")?;
    run_on(day, day.site.lab.nodes.len() - 1)
}

/// Makes the holder of the first service the leader, and returns it.
fn leading_holder(day: &mut Day<'_>) -> Result<usize> {
    let node = day.holder(0)?;
    day.site.hand_over(node, day.journal)?;
    day.wait(|day| status::check_members(day, &day.status()?))?;
    Ok(node)
}

/// Checks that no other machine with a ZooKeeper server can be taken out while that of `out` is.
pub(super) fn try_second_maintenance(day: &Day<'_>, out: usize) -> Result<()> {
    let servers = day.site.lab.servers.len();
    if out >= servers {
        return Ok(());
    }
    let name = day.name((out + 1) % servers);
    let output = day.attempt(&["maintenance", "enter", "--no-wait", &name])?;
    let is_rejected = !output.status.success() && output.stderr.contains("would lose its quorum");
    ensure!(is_rejected, "the maintenance of {name} was not rejected: {}{}", output.stdout, output.stderr);
    Ok(())
}

/// Checks that a node runs commands.
fn run_on(day: &Day<'_>, node: usize) -> Result<()> {
    day.run(&["task", "submit", "--wait", "--require", &format!("node={}", day.name(node)), "--", "true"])
        .map(drop)
}

/// Runs `taskd maintenance enter`, which must wait for the node's long command and its pipeline, and say so.
fn take_out(day: &mut Day<'_>, node: usize) -> Result<()> {
    let (name, client) = (day.name(node), day.site.lab.client.clone());
    let mut enter = Daemon::new("taskd maintenance enter", day.site.lab.dir.join("maintenance.log"));
    fs::write(enter.log(), "")?;
    day.vacating(node, |day| {
        enter.start(
            &mut client.command(&client.addresses, &["maintenance", "enter", &name, "--reason", "new disks"]),
        )?;
        let interrupt = &day.site.lab.interrupt;
        let explained = interrupt.until(WITHIN, || {
            let status = enter.ended()?;
            ensure!(status.is_none(), "{} did not wait ({status:?}): {}", enter.name(), enter.last_words());
            Ok(enter.last_words().contains("task").then_some(()))
        })?;
        explained
            .with_context(|| format!("{} does not mention tasks: {}", enter.name(), enter.last_words()))?;
        ensure!(enter.wait(WAITS)?.is_none(), "{} did not wait: {}", enter.name(), enter.last_words());
        day.application.release(&name)?;
        let status = interrupt.until(WITHIN, || enter.ended())?;
        ensure!(
            status.is_some_and(|it| it.success()),
            "{} failed ({status:?}): {}",
            enter.name(),
            enter.last_words()
        );
        Ok(())
    })?;
    day.journal.note(&format!("$ {} {name}\n{}", enter.name(), enter.last_words()));
    day.taken_out.insert(node);
    check_vacated(day, node)
}

/// Checks that a node which is about to be switched off has neither a setup of the held work nor an address.
pub(super) fn check_vacated(day: &Day<'_>, node: usize) -> Result<()> {
    let name = day.name(node);
    if !day.application.is_cleaned_up(&name)? {
        day.violation(&format!("{name} is taken out, but a run has yet to undo its setup there"));
    }
    for vip in (0..VIPS.len()).filter(|vip| day.site.eyes.owners(*vip).contains(&node)) {
        day.violation(&format!("{name} is taken out, but still has {}", VIPS[vip]));
    }
    Ok(())
}

pub(super) fn bring_back(day: &mut Day<'_>, node: usize) -> Result<()> {
    day.run(&["maintenance", "exit", &day.name(node)])?;
    day.taken_out.remove(&node);
    run_on(day, node)
}

/// Stops a machine's node and its ZooKeeper server as systemd does, and switches it off.
pub(super) fn shut_down(day: &mut Day<'_>, node: usize) -> Result<()> {
    day.site.stop(node, Signal::SIGINT, day.journal)?;
    if let Some(server) = day.site.lab.servers.get_mut(node) {
        server.process.stop(WITHIN)?;
    }
    power_off(day, node)
}

/// Disconnects a machine, and kills its processes.
fn power_off(day: &mut Day<'_>, node: usize) -> Result<()> {
    let site = &mut day.site;
    site.ground.isolate(node, true)?;
    site.lab.nodes[node].kill_all()?;
    site.ground.net.ip(&site.ground.nodes[node].0, &format!("address flush dev {INTERFACE} dynamic\n"))?;
    if let Some(server) = site.lab.servers.get_mut(node) {
        server.process.kill()?;
    }
    // The operator works on another machine.
    site.lab.client.addresses.retain(|address| address != site.lab.nodes[node].listen());
    Ok(())
}

pub(super) fn power_on(day: &mut Day<'_>, node: usize) -> Result<()> {
    let site = &mut day.site;
    site.lab.nodes[node].change_boot_id()?;
    site.ground.isolate(node, false)?;
    site.lab.nodes[node].start()?;
    site.lab.client.addresses.push(site.lab.nodes[node].listen().to_owned());
    site.lab.servers.start(&site.lab.interrupt)
}
