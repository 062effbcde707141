//! `cargo xtask faults --parts years`: a single node and a TLS cluster through three simulated years.
//!
//! Each period of the calendar begins with a deployment. The clock then advances, the schedules, delayed
//! tasks and workflows catch up, and the period's events follow.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`site`], [`clock`], [`limits`] | The nodes, their simulated clock and their settings |
//! | [`application`], [`ledger`] | The continuous work, which must run exactly once and on time |
//! | [`retention`], [`batches`] | The peaks, which exceed every retention limit |
//! | [`operations`] | Clock corrections, the restore and restarts |
//! | [`resources`] | Memory, disk use and bounded tables |

mod application;
mod batches;
mod clock;
mod ledger;
mod limits;
mod operations;
mod resources;
mod retention;
mod site;

use std::path::PathBuf;
use std::thread;

use anyhow::{Context, Result};
use clap::ValueEnum;
use harness::{Interrupt, stats};
use tooling::shell;
use tooling::workspace::Workspace;

use self::Event::{Correction, Peak, Rest, Restart, Restore, Snapshot};
use self::application::Application;
use self::clock::DAY_S;
use self::resources::Usage;
use self::site::Site;
use crate::tasks::TaskResults;

/// Three years, rounded up to whole days per period.
const DAYS: i64 = 1_104;

/// The events of each quarter. No node restarts before the second rest, so that leaks accumulate.
#[rustfmt::skip]
const CALENDAR: &[&[Event]] = &[
    &[Correction], &[Peak], &[Rest], &[],
    &[], &[Correction], &[], &[Peak, Snapshot],
    &[Rest, Restore], &[Correction], &[Restart], &[],
];
const SAMPLE: &[&[Event]] = &[&[Peak], &[Rest, Correction, Peak, Snapshot], &[Rest, Restore]];

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The load exceeds every limit of count and size.
    Peak,
    /// The age limits have deleted the last peak.
    Rest,
    Correction,
    Snapshot,
    Restore,
    Restart,
}

/// The installation under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    /// One node with an embedded keeper
    Single,
    /// Three nodes with TLS, a separate keeper and a shared archive
    Cluster,
}

/// Options of the suite.
#[derive(Debug)]
pub struct Options {
    /// The binary to test.
    pub taskd: PathBuf,
    /// The layouts to test; all if empty.
    pub only: Vec<Layout>,
    /// Whether to use small limits, and periods of a year.
    pub sample: bool,
    /// The directory for logs, which are otherwise kept only after a violation.
    pub keep_logs: Option<PathBuf>,
}

/// Runs the layouts concurrently.
///
/// # Errors
/// A site cannot be prepared, or the suite is [interrupted](crate::Interrupted).
pub fn run(workspace: &Workspace, options: &Options) -> Result<TaskResults> {
    let interrupt = Interrupt::install()?;
    let layouts = if options.only.is_empty() { Layout::value_variants() } else { &options.only };
    let prepare =
        |&layout| Site::prepare(layout, options.sample, &options.taskd, workspace.run_dir()?, &interrupt);
    let sites = layouts.iter().map(prepare).collect::<Result<Vec<_>>>()?;
    let results = thread::scope(|scope| {
        let threads: Vec<_> = sites.into_iter().map(|site| scope.spawn(|| run_site(site, options))).collect();
        threads.into_iter().map(shell::join).collect::<Result<Vec<_>>>()
    })?;
    Ok(TaskResults {
        table: results.iter().map(TaskResults::table).collect::<Vec<_>>().join("\n"),
        violations: results.into_iter().flat_map(|results| results.violations).collect(),
    })
}

fn run_site(mut site: Site, options: &Options) -> Result<TaskResults> {
    let mut rows = vec![["resource", "first", "second", "limit"].map(str::to_owned).to_vec()];
    if let Err(error) = play(&mut site, &mut rows) {
        site.cluster.interrupt.check()?;
        site.report(&format!("the run ended early: {error:#}"));
    }
    let violations = site.take_violations();
    if !violations.is_empty() || options.keep_logs.is_some() {
        let temporary = || std::env::temp_dir().join(format!("faults-{}-logs", std::process::id()));
        let logs = options.keep_logs.clone().unwrap_or_else(temporary);
        crate::batch::keep(
            site.cluster.dir(),
            &logs.join(format!("years-{:?}", site.layout).to_lowercase()),
        )?;
    }
    Ok(TaskResults { violations, table: stats::table(&rows) })
}

/// Plays the calendar, and appends the resource use to `rows`.
fn play(site: &mut Site, rows: &mut Vec<Vec<String>>) -> Result<()> {
    let calendar = if site.is_sample { SAMPLE } else { CALENDAR };
    let periods = u32::try_from(calendar.len())?;
    let days = DAYS / i64::from(periods);
    let mut app = Application::new(site);
    let mut newest = Vec::new();
    let mut snapshot = None;
    let mut first_peak = None;
    let mut first_rest = None;
    let mut measure = |site: &Site, phase, first: &mut Option<Usage>| {
        match first {
            Some(first) => rows.extend(first.check_level(phase, site)?),
            None => *first = Some(Usage::measure(site)?),
        }
        anyhow::Ok(())
    };
    site.start()?;
    for (period, events) in (0..periods).zip(calendar) {
        app.deploy(site)?;
        // The workflow runs a step in each remaining period.
        app.defer(site, "renewal", 30 * DAY_S, periods - period)?;
        site.advance(days * DAY_S)?;
        app.work(site)?;
        site.log(&format!("day {}", i64::from(period + 1) * days));
        for event in *events {
            site.log(&format!("{event:?}"));
            match event {
                Peak => {
                    newest = retention::fill(site, &app.last_scheduled)?;
                    measure(site, "at a peak", &mut first_peak)?;
                }
                Rest => {
                    retention::check_expired(site, &newest)?;
                    app.work(site)?;
                    resources::check_at_rest(site)?;
                    measure(site, "at rest", &mut first_rest)?;
                }
                Correction => operations::correct_clock(site, &mut app)?,
                Snapshot => snapshot = Some(operations::save(site, &app)?),
                Restore => {
                    operations::restore(site, &mut app, snapshot.take().context("no snapshot was saved")?)?
                }
                Restart => operations::restart(site)?,
            }
        }
    }
    app.work(site)?;
    if !site.is_sample {
        resources::check_at_rest(site)?;
    }
    site.cluster.stop_nodes(site::WITHIN)?;
    site.log("finished");
    Ok(())
}
