//! `cargo xtask faults --parts history`: three nodes archive to SeaweedFS while leaders, the store and a disk fail.
//!
//! ```text
//!   workload ──► n1 n2 n3 ──► one proxy each ──► SeaweedFS
//!      │            ▲                               │ curl, gzip
//!      ▼            └────────── queries ◄───────────┤
//!   outcomes ─────────────────► objects ◄───────────┘
//! ```
//!
//! [`objects`] compares the files with the outcomes that clients saw, and [`queries`] compares taskd's responses with the files.

mod faults;
mod objects;
mod phases;
mod queries;
mod site;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::cluster::Kind;
use harness::{Interrupt, Interrupted};
use tooling::workspace::Workspace;

use self::objects::Objects;
use self::site::Site;
use self::workload::Workload;

/// Options of the suite.
#[derive(Clone, Debug)]
pub struct Options {
    /// The daemon.
    pub taskd: PathBuf,
    /// The coordination service.
    pub coordination: Kind,
    /// The seed of the workload and of the times of the faults.
    pub seed: u64,
    /// The number of leaders that are killed before the outage.
    pub kills: u32,
    /// The time for which the store is unavailable.
    pub outage: Duration,
}

/// Runs the suite and returns its summary.
///
/// # Errors
/// A check fails, in which case the logs are retained, or the suite is [interrupted](Interrupted).
pub fn run(workspace: &Workspace, options: &Options) -> Result<String> {
    let mut site = Site::prepare(workspace, options, &Interrupt::install()?)?;
    let summary = play(&mut site, options);
    if summary.as_ref().is_err_and(|error| !error.is::<Interrupted>()) {
        site.cluster.keep_files();
    }
    summary
}

fn play(site: &mut Site, options: &Options) -> Result<String> {
    let begun = Instant::now();
    let say = |text: &str| println!("{:>7.1} s  {text}", begun.elapsed().as_secs_f64());
    site.start_nodes()?;
    let mut workload = Workload::start(site, options.seed)?;
    say(&format!("three nodes archive to SeaweedFS; {}", site.cluster.service));
    let lost_responses = faults::kill_leaders(site, options, &say)?;
    let (during_outage, backlog) = faults::outage(site, &workload, options.outage)?;
    say(&format!("{during_outage} tasks finished during the outage, and the backlog reached {backlog}"));
    let follower = (site.leader()? + 1) % site.cluster.nodes.len();
    site.delete_index(follower)?;
    say(&format!("deleted the index of {}", site.cluster.nodes[follower].id));
    let destroyed = faults::destroy_leader(site, &mut workload)?;
    say(&format!("destroyed {} with its disk", destroyed.node));
    let outcomes = workload.finish(site)?;
    site.wait_archived()?;

    let mut objects = Objects::default();
    site.wait_for_objects(&mut objects, |objects| objects.check_outputs(&outcomes, Some(&destroyed)))?;
    objects.check_tasks(&outcomes)?;
    objects.check_secrets()?;
    let (tasks, files, outputs) = (objects.tasks.len(), objects.files.len(), objects.outputs.len());
    let rescued = objects.outputs.values().filter(|output| output.node == destroyed.node).count();
    let retried = objects.tasks.values().filter(|records| records.len() > 1).count();
    ensure!(retried > 0, "no task was archived both before and after a retry");
    say(&format!("the files contain each of {tasks} tasks exactly once"));
    // The leader serves every query from its own index.
    for leader in site.running() {
        site.hand_over(leader)?;
        queries::check(site, &objects, 1)?;
        say(&format!("queries match the files while {} leads", site.cluster.nodes[leader].id));
    }

    let gap = phases::overflow(site, &mut objects)?;
    say(&gap);
    say(&phases::corrupt(site, &mut objects)?);
    say(&phases::restore(site, &objects)?);
    site.stop()?;
    Ok(format!(
        "{tasks} tasks exactly once ({retried} archived again after a retry) and {outputs} outputs ({rescued} of a destroyed node) \
         in {files} files; {} leaders killed, {lost_responses} responses lost, {during_outage} tasks during an outage of {} s; \
         {gap}; {:.0} s",
        site.leaders_killed,
        options.outage.as_secs(),
        begun.elapsed().as_secs_f64(),
    ))
}
