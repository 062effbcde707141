//! A long outage of a three-server ensemble, while a client probes a virtual IP and commands are running.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use harness::cluster::{Kind, NodeConfig};
use harness::{Daemon, Interrupt};

use super::plan::NEW_NODE;
use super::site::Site;
use crate::node::Program;
use crate::tasks::TaskResults;
use crate::time::{between, boot_ns};
use crate::vips::cluster::Services;
use crate::vips::ground::{ASKED, Ground, INTERFACE, VIPS};
use crate::vips::observer::Observer;
use crate::vips::record::{Gap, Record, UNANSWERED};

/// The address that taskd manages.
const VIRTUAL: usize = ASKED[1];
/// A static address on the same interface. Only the machine can cause a gap in its responses.
const CONTROL: usize = ASKED[0];
/// The time for which the observation continues after the recovery. It exceeds the fence, and so every promise.
const AFTERMATH: Duration = Duration::from_secs(35);

pub(super) fn run(
    length: Duration,
    program: &Program,
    dir: &Path,
    interrupt: &Interrupt,
) -> Result<TaskResults> {
    let ground = Ground::create(1, 3, 3)?;
    let eyes = Observer::start(&ground)?;
    let defaults = |config: &mut NodeConfig| {
        for key in ["tasks.fence_after", "tasks.heartbeat", "tasks.kill_grace", "election.hold_down"] {
            config.unset(key);
        }
    };
    let mut site = Site::start(ground, dir, (program, Kind::ZooKeeper), &defaults, interrupt)?;
    site.load(Services::OnlySecond, None, &eyes)?;
    site.cluster.whole(&eyes)?.map_err(|reason| anyhow!("the address does not respond: {reason}"))?;
    let holder = *eyes.owners(VIRTUAL).first().context("no node has the address")?;
    let host = site.cluster.nodes[holder].name.clone();
    site.cluster.net().ip(&host, &format!("address add {}/32 dev {INTERFACE}\n", VIPS[CONTROL]))?;
    // The kernel also reports a removal that falls between two samples.
    let mut monitor = Daemon::new("ip monitor", dir.join("addresses.log"));
    monitor.start(site.cluster.net().command(&host, "ip").args(["-oneline", "monitor", "address"]))?;
    interrupt.sleep(Duration::from_secs(1))?;

    eyes.begin();
    let begun_ns = boot_ns();
    site.cluster.servers.stop()?;
    println!("all ZooKeeper servers are stopped for {length:?}; {host} holds {}", VIPS[VIRTUAL]);
    interrupt.sleep(length)?;
    let status = site.status();
    println!("status: {}", status["summary"]);
    let mut violations = Vec::new();
    if status["failsafe"]["active"] != true {
        violations.push(format!("the status does not show failsafe mode: {}", status["failsafe"]));
    }
    site.cluster.servers.start(interrupt)?;
    let returned_ns = boot_ns();
    violations.extend(site.healthy(NEW_NODE)?.err().map(|reason| format!("no recovery: {reason}")));
    let recovery = between(returned_ns, boot_ns());
    interrupt.sleep(AFTERMATH)?;
    let (_, views) = site.finish(&mut violations)?;
    violations
        .extend(site.healthy(NEW_NODE)?.err().map(|reason| format!("not healthy in the end: {reason}")));
    violations.extend(site.cluster.whole(&eyes)?.err());
    violations.extend(site.exits.iter().cloned());
    let repeated = views.iter().filter(|view| view.attempt_count != 1);
    violations
        .extend(repeated.clone().map(|view| format!("task {} had {} attempts", view.id, view.attempt_count)));
    let survivors = site.attempts()?.iter().filter(|it| it.started_ns < begun_ns && it.is_finished).count();

    let (record, events) = (eyes.record()?, fs::read_to_string(monitor.log())?);
    let events = events.lines().filter(|line| line.contains(&format!(" {}/", VIPS[VIRTUAL])));
    let removals = events.clone().filter(|line| line.starts_with("Deleted")).count();
    let renewals = events.count() - removals;
    let absent = record.lacked(holder, 1 << VIRTUAL, begun_ns, record.end_ns);
    let elsewhere = record.overlap(VIRTUAL);
    if removals > 0 || renewals == 0 || !absent.is_zero() || !elsewhere.is_zero() {
        violations.push(format!(
            "the address had {removals} removals and {renewals} renewals; it was absent from {host} for {absent:.2?}, and on two \
             nodes for {elsewhere:.2?}"
        ));
    }
    let (caused, machine): (Vec<Gap>, Vec<Gap>) =
        record.gaps(VIRTUAL).into_iter().partition(|gap| is_caused(&record, *gap));
    violations.extend(caused.iter().map(|gap| {
        format!(
            "only the virtual IP was silent for {:.2?}, from {:.1?}",
            gap.took(),
            between(begun_ns, gap.from_ns)
        )
    }));
    let gaps = |gaps: &[Gap]| {
        format!("{}, longest {:.0?}", gaps.len(), gaps.iter().map(|gap| gap.took()).max().unwrap_or_default())
    };
    let responses = |vip| record.receipts.iter().filter(|receipt| receipt.vip == vip).count();
    let table = format!(
        "probes in {:.0?}: {}; responses from the virtual IP: {}; from the control address: {}\n\
         gaps caused by taskd: {}; by the machine: {}; of the control address: {}\n\
         kernel events of the virtual IP: {renewals} renewals, {removals} removals\n\
         tasks: {survivors} ran throughout; {} of {} finished in their first attempt\n\
         ZooKeeper was down for {:.0?}, and the cluster was healthy {recovery:.1?} later; {} violations",
        between(begun_ns, record.end_ns),
        record.asked.len(),
        responses(VIRTUAL),
        responses(CONTROL),
        gaps(&caused),
        gaps(&machine),
        gaps(&record.gaps(CONTROL)),
        views.iter().filter(|view| view.attempt_count == 1 && view.state == "succeeded").count(),
        views.len(),
        between(begun_ns, returned_ns),
        violations.len(),
    );
    Ok(TaskResults { violations, table })
}

/// Returns true if the control address kept responding during a gap of the virtual IP.
fn is_caused(record: &Record, gap: Gap) -> bool {
    let inside = record.receipts.iter().filter(|receipt| (gap.from_ns..gap.to_ns).contains(&receipt.at_ns));
    inside.filter(|receipt| receipt.vip == CONTROL).count() > UNANSWERED
}
