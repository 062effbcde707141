//! Clock corrections, backups and restarts.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Layout;
use super::application::Application;
use super::clock::{DAY_S, HOUR_S};
use super::ledger::Ledger;
use super::retention;
use super::site::{Site, Stored, WITHIN};

/// The time by which the archive's backlog in the status can lag.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(2);

/// Steps the clock back just before work is due, and then forward past that work and later work.
pub(super) fn correct_clock(site: &mut Site, app: &mut Application) -> Result<()> {
    let start = Instant::now();
    app.defer(site, "forward", 8 * HOUR_S, 1)?;
    // The leader must notice the step before the work is due, which takes longer on a slow machine.
    let lead = Duration::from_secs(5) + 4 * start.elapsed();
    app.defer(site, "back", lead.as_secs().cast_signed(), 1)?;
    site.clock.step(-6 * HOUR_S)?;
    // The task waits for its start time, but a step back at most doubles the duration of a sleep.
    app.ledger.shift("workflow-back", -6 * HOUR_S);
    site.cluster.interrupt.sleep(lead)?;
    app.work(site)?;
    site.clock.step(18 * HOUR_S)?;
    app.work(site)
}

/// Saves a snapshot, and returns the work that is pending in it.
pub(super) fn save(site: &Site, app: &Application) -> Result<Ledger> {
    site.taskd(&["snapshot", "save", "snapshot"])?;
    Ok(app.ledger.clone())
}

/// Restores the snapshot after a day of downtime, as the backup guide describes. The work that was `pending`
/// in it must run again, but no scheduled time may.
pub(super) fn restore(site: &mut Site, app: &mut Application, pending: Ledger) -> Result<()> {
    site.cluster.interrupt.sleep(BACKLOG_AGE_MAX)?;
    retention::flush_archive(site)?;
    let status = site.call("GET", "/v1/status", "")?;
    let predecessor = status["cluster"].as_str().context("the status has no cluster ID")?;
    let last_run = app.last_scheduled.clone();
    site.cluster.stop_nodes(WITHIN)?;
    site.clock.advance(DAY_S)?;
    for node in &site.cluster.nodes {
        fs::rename(&node.data_dir, node.data_dir.with_extension("before-restore"))?;
    }
    let mut args = vec!["snapshot", "restore", "snapshot"];
    // Release 0.5.0 lacks the option, and demonstrates that the ledger detects the repeated runs.
    args.extend(
        site.taskd(&["snapshot", "restore", "--help"])?.contains("--skip-missed").then_some("--skip-missed"),
    );
    if site.layout == Layout::Cluster {
        args.extend(["--force", "--stopped"]);
    }
    // The sessions of the stopped nodes may still be open.
    let output = site.retry(WITHIN, || site.taskd(&args))?;
    if !output.contains("taskd schedule backfill report") {
        site.report("the restore printed no backfill command");
    }
    if site.layout == Layout::Single {
        fs::rename(site.cluster.dir().join("n1.before-restore/archive"), site.archive_dir())?;
    }
    site.start()?;
    app.ledger = pending;
    app.skip_missed(site);
    app.work(site)?;
    site.retry(WITHIN, || site.taskd(&["archive", "adopt", predecessor, "--yes"]))?;
    site.expect("the history after the restore", || {
        site.ensure_stored("the last run before the restore", &last_run, &[Stored::Archive])
    })
}

/// Restarts the nodes one at a time.
pub(super) fn restart(site: &mut Site) -> Result<()> {
    for index in 0..site.cluster.nodes.len() {
        let node = &mut site.cluster.nodes[index];
        let stopped = node.process.stop(WITHIN)?;
        ensure!(stopped.is_some_and(|it| it.status.success()), "{} did not stop cleanly", node.id);
        site.start()?;
    }
    Ok(())
}
