//! The faults that are injected while the workload runs. None of them may lose or duplicate a record.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Flow, Proxy, process};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Options;
use super::objects::{Destroyed, Objects};
use super::site::Site;
use super::workload::Workload;

/// The time for which a fault waits for the upload that it is aimed at.
const UPLOAD_WITHIN: Duration = Duration::from_secs(10);

/// Kills leaders at random times, during uploads, and after uploads whose responses are lost. Returns the number of those.
pub(super) fn kill_leaders(site: &mut Site, options: &Options, say: &dyn Fn(&str)) -> Result<u32> {
    let (mut random, mut lost) = (StdRng::seed_from_u64(options.seed), 0);
    let interrupt = site.cluster.interrupt.clone();
    for kill in 0..options.kills {
        interrupt.sleep(Duration::from_millis(random.random_range(1_000..4_000)))?;
        let leader = site.leader()?;
        let proxy = &site.proxies[leader];
        let when = match kill % 3 {
            0 => {
                // The first loss makes this leader repeat the upload, and the second one its successor.
                lost += u32::from(lose_response(site, proxy)?);
                proxy.replace(|_| ());
                interrupt.sleep(Duration::from_secs(3))?;
                lost += u32::from(lose_response(site, proxy)?);
                "after lost responses"
            }
            1 => {
                let sent = proxy.traffic().to_server;
                interrupt.until(UPLOAD_WITHIN, || Ok((proxy.traffic().to_server > sent).then_some(())))?;
                "during a request to the store"
            }
            _ => "at a random time",
        };
        site.kill_leader(leader)?;
        say(&format!("killed {} {when}", site.cluster.nodes[leader].id));
    }
    ensure!(lost > 0, "no response to an upload was lost");
    Ok(lost)
}

/// Discards the store's response to the upload of a file of tasks, and returns whether there was such an upload.
///
/// The leader reads the manifest before it uploads, so requests and responses pass in turns until a new file has been stored.
fn lose_response(site: &Site, proxy: &Proxy) -> Result<bool> {
    let interrupt = &site.cluster.interrupt;
    let pass = |to_server, to_client| {
        proxy.set(|faults| (faults.to_server, faults.to_client) = (to_server, to_client));
        interrupt.sleep(Duration::from_millis(200))
    };
    let stored = interrupt.until(UPLOAD_WITHIN, || {
        pass(Flow::Stall, Flow::Pass)?;
        let before = site.store.files("tasks")?.len();
        pass(Flow::Pass, Flow::Stall)?;
        Ok((site.store.files("tasks")?.len() > before).then_some(()))
    })?;
    pass(Flow::Pass, Flow::Drop)?;
    Ok(stored.is_some())
}

/// Makes the store hang for half of the time and kills it for the other half, together with the leader. Returns the number of tasks
/// that finished meanwhile, and the backlog that the status reported.
pub(super) fn outage(site: &mut Site, workload: &Workload, duration: Duration) -> Result<(usize, u64)> {
    let before = workload.outcomes().len();
    site.proxies.iter().for_each(Proxy::stall);
    site.cluster.interrupt.sleep(duration / 2)?;
    check_dispatch(site, workload)?;
    site.store.process.kill()?;
    site.proxies.iter().for_each(|proxy| proxy.replace(|_| ()));
    site.kill_leader(site.leader()?)?;
    site.cluster.interrupt.sleep(duration / 2)?;
    check_dispatch(site, workload)?;
    let finished = workload.outcomes().len() - before;
    let backlog = site.eventually(|| {
        let status = site.status()?;
        // Some tasks were archived before the outage, but observed after it began.
        let is_reported = status.error.is_some() && status.backlog_tasks >= finished as u64 / 2;
        ensure!(is_reported, "the status does not report the outage and {finished} tasks: {status:?}");
        Ok(status.backlog_tasks)
    })?;
    site.store.start(&site.cluster.interrupt)?;
    Ok((finished, backlog))
}

fn check_dispatch(site: &Site, workload: &Workload) -> Result<()> {
    let target = workload.outcomes().len() + 20;
    let has_finished = || Ok((workload.outcomes().len() >= target).then_some(()));
    site.cluster.interrupt.poll("tasks to finish during the outage", Duration::from_secs(30), has_finished)
}

/// Kills the leader and its tasks, and deletes its data directory, while a command on it is printing.
pub(super) fn destroy_leader(site: &mut Site, workload: &mut Workload) -> Result<Destroyed> {
    let leader = site.leader()?;
    let (running, uploaded) = (workload.start_long(site, leader), workload.outcomes());
    site.wait_for_objects(&mut Objects::default(), |objects| {
        objects.outputs.get(&(running, 1)).context("a running command has not uploaded any output")?;
        objects.check_outputs(&uploaded, None)
    })?;
    let node = &mut site.cluster.nodes[leader];
    node.kill()?;
    site.leaders_killed += 1;
    node.helpers().1.iter().for_each(process::Process::kill);
    let (node, data_dir) = (node.id.clone(), node.data_dir.clone());
    site.eventually(|| Ok(removal::remove(&data_dir)?))?;
    site.leader()?;
    Ok(Destroyed { node, uploaded })
}
