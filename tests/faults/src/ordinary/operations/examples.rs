//! The pipelines in `examples/pipelines` that change machines, with [mocks](crate::ordinary::mocks) of the system's programs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::configuration::apply;
use super::machines::{check_vacated, power_on, shut_down, try_second_maintenance};
use crate::ordinary::day::Day;
use crate::ordinary::mocks::{self, Calls};

const OS_UPDATE: &str = include_str!("../../../../../examples/pipelines/os-update.toml");
const UPGRADE: &str = include_str!("../../../../../examples/pipelines/upgrade.toml");

/// The call with which the update waits for a node's other work. It is repeated.
const POLL: &str = "taskd node show";
const REBOOT: &str = "systemctl reboot";
/// The suite's record of a boot.
const BOOT: &str = "boots";
/// The other records of each node's update.
const TURN: [&str; 9] = [
    "taskd maintenance enter",
    "apt-get update",
    "taskd maintenance status",
    "unattended-upgrade",
    "taskd maintenance status",
    REBOOT,
    BOOT,
    "systemctl is-system-running --wait",
    "taskd maintenance exit",
];
/// The deadline of each call. It includes the previous node's return to service.
const CALLED_WITHIN: Duration = Duration::from_secs(90);

/// Runs the rolling update, and reboots each machine that requests it. Every node must complete its turn once, before the next begins.
pub(super) fn update_os(day: &mut Day<'_>) -> Result<()> {
    let calls = &install(day, OS_UPDATE)?;
    let (nodes, mut run) = (0..day.site.lab.nodes.len(), String::new());
    for node in nodes.clone() {
        let name = day.name(node);
        // The addresses move as soon as the previous node is back.
        day.vacating(node, |day| {
            match node.checked_sub(1) {
                Some(previous) => boot(day, calls, previous)?,
                None => run = day.start_run("os-update", &[])?,
            }
            await_call(day, calls, &run, &format!("{name} {POLL}"), 2)
        })?;
        day.application.release(&name)?;
        await_call(day, calls, &run, &format!("{name} {REBOOT}"), 1)?;
        day.taken_out.insert(node);
        check_vacated(day, node)?;
        shut_down(day, node)?;
        day.expect_healthy(&format!("during the reboot of {name}"))?;
        try_second_maintenance(day, node)?;
    }
    boot(day, calls, nodes.end - 1)?;
    day.await_run(&run, "succeeded", "")?;

    let names: Vec<_> = nodes.map(|node| day.name(node)).collect();
    let expected: Vec<_> = names.iter().flat_map(|name| TURN.map(|call| format!("{name} {call}"))).collect();
    let mut found = calls.lines()?;
    found.retain(|line| !line.ends_with(POLL));
    ensure!(found == expected, "the nodes were not updated once each and in turn: {found:?}");
    apply(day, &day.config)
}

/// Runs the upgrade with a migration that fails, and resumes it after its rollback.
pub(super) fn roll_back(day: &mut Day<'_>) -> Result<()> {
    let [old, new] = ["releases/1.0.0", "releases/1.1.0"];
    let shop = day.create_dir("shop")?;
    [old, new].into_iter().try_for_each(|release| fs::create_dir_all(shop.join(release)))?;
    mocks::write(&shop.join(new).join("manage"))?;
    symlink(old, shop.join("current"))?;
    let calls = install(day, &UPGRADE.replace("/srv/shop", &shop.to_string_lossy()))?;
    let mut expected = Vec::new();
    let mut expect = |release: &str, more: &[&str]| {
        expected.extend(more.iter().map(|call| format!("n2 {call}")));
        let (current, found) = (fs::read_link(shop.join("current"))?, calls.lines()?);
        ensure!(current == Path::new(release), "{} is installed instead of {release}", current.display());
        ensure!(found == expected, "the upgrade has made the calls {found:?} instead of {expected:?}");
        anyhow::Ok(())
    };
    let [stop, start] = ["systemctl stop shop", "systemctl start shop"];

    fs::write(shop.join("broken-migrate"), "")?;
    let run = day.start_run("upgrade", &["version=1.1.0"])?;
    day.await_run(&run, "failed", "step migrate failed")?;
    expect(old, &[stop, "pg_dump shop", "manage migrate", "systemctl restart shop", start])?;
    day.expect_healthy("after the rollback")?;

    fs::remove_file(shop.join("broken-migrate"))?;
    day.run(&["task", "retry", &run])?;
    day.await_run(&run, "succeeded", "")?;
    expect(new, &[stop, "pg_dump shop", "manage migrate", start, "systemctl is-active shop"])?;
    apply(day, &day.config)
}

/// Installs the mocks, and adds an example to the configuration once every node is known to use them.
fn install(day: &Day<'_>, example: &str) -> Result<Calls> {
    let calls = Calls::install(&day.site)?;
    day.run(&["task", "submit", "--wait", "--all-nodes", "--", "sh", "-c", &mocks::guard()])
        .context("a node would run the real programs")?;
    apply(day, &format!("{}\n{example}", day.config))?;
    Ok(calls)
}

/// Waits until a run has made a call `count` times.
fn await_call(day: &mut Day<'_>, calls: &Calls, run: &str, call: &str, count: usize) -> Result<()> {
    let called = day.wait_within(CALLED_WITHIN, |_| {
        let lines = calls.lines()?;
        let found = lines.iter().filter(|line| *line == call).count();
        ensure!(found >= count, "{call:?} was called {found} times; the last call is {:?}", lines.last());
        Ok(())
    });
    // The timeline receives the output.
    day.attempt(&["job", "status", run])?;
    called
}

fn boot(day: &mut Day<'_>, calls: &Calls, node: usize) -> Result<()> {
    calls.record(&format!("{} {BOOT}", day.name(node)))?;
    // The run returns the node to service.
    day.taken_out.remove(&node);
    power_on(day, node)
}
