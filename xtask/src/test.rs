//! `cargo xtask test`: builds the selected tests, installs their tools, runs them and prints one summary.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`tier`] | Divides the Rust tests between the short tier and `--all` |
//! | [`rust`] | Runs nextest and the doctests |
//! | [`sdks`] | Runs the suites of the Python and TypeScript SDKs |
//! | [`junit`], [`summary`] | Read and total the results |

mod junit;
mod rust;
mod sdks;
mod summary;
mod tier;

use std::thread;

use anyhow::Result;
use clap::Args;

use self::rust::Selection;
use self::summary::Summary;
pub(crate) use self::tier::Tier;
use crate::shell;
use crate::workspace::{Profile, Workspace};

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Run every test that is not long, instead of only the short tier
    #[arg(long, conflicts_with_all = ["long", "zookeeper", "workers", "args"])]
    all: bool,
    /// With --all, omit the short tier
    #[arg(long, requires = "all")]
    skip_short: bool,
    /// With --all, run each scenario of the outbox and of workflows with only one of the SDKs
    #[arg(long, requires = "all")]
    sample: bool,
    /// Run the long tests instead: those that need a JVM or the whole machine, and full-size simulations
    #[arg(long, conflicts_with = "zookeeper")]
    long: bool,
    /// Run the tests that need a coordination service on real ZooKeeper ensembles instead of the keeper
    #[arg(long)]
    zookeeper: bool,
    /// Run only the tests of the Python and TypeScript SDKs; with --long, their fault, scale and overload tests
    #[arg(long, conflicts_with = "zookeeper")]
    workers: bool,
    /// Arguments for `cargo nextest run`, such as the name of a test; with --workers, for pytest in tests/workers
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

impl Options {
    fn selection(&self) -> Selection {
        match self {
            Self { zookeeper: true, .. } => Selection::ZooKeeper,
            Self { long: true, .. } => Selection::Long,
            Self { args, .. } if !args.is_empty() => Selection::Named,
            Self { skip_short: true, .. } => Selection::Tier(Tier::Rest),
            Self { all: true, .. } => Selection::Tier(Tier::All),
            _ => Selection::Tier(Tier::Short),
        }
    }
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let summary =
        if options.workers { run_workers(workspace, options)? } else { run_selection(workspace, options)? };
    println!("\n{summary}");
    if options.args.iter().any(|arg| matches!(arg.as_str(), "--no-capture" | "--nocapture")) {
        println!("Without captured output, skipped Rust tests count as passed. See their output above.");
    }
    summary.check(harness::require_all())
}

fn run_selection(workspace: &Workspace, options: &Options) -> Result<Summary> {
    let selection = options.selection();
    let (binaries, (rust, sdks)) = thread::scope(|scope| -> Result<_> {
        let installation = scope.spawn(|| {
            let rust = rust::Runner::install(workspace, selection, !options.args.is_empty())?;
            let Selection::Tier(tier) = selection else { return Ok((rust, None)) };
            Ok((rust, Some(sdks::Runner::install(workspace, tier, options.sample)?)))
        });
        Ok((selection.build(workspace)?, shell::join(installation)?))
    })?;
    workspace.sync()?;
    let mut summary = Summary::default();
    let run_rust = |summary: &mut Summary| rust.run(&binaries, &options.args, summary);
    match sdks {
        Some(sdks) => sdks.run_suites(&binaries.join("taskd"), &mut summary, run_rust)?,
        None => run_rust(&mut summary)?,
    }
    if selection == Selection::Tier(Tier::Short) {
        println!("\nThis was the short tier. `cargo xtask test --all` also runs the slower tests.");
        println!("nextest calls those skipped, and counts real skips as passes. The actual totals follow.");
    }
    Ok(summary)
}

fn run_workers(workspace: &Workspace, options: &Options) -> Result<Summary> {
    let sdks = sdks::Runner::install(workspace, Tier::All, options.sample)?;
    let taskd = workspace.build_taskd(if options.long { Profile::Release } else { Profile::Dev })?;
    if !options.long {
        workspace.build(sdks::RUST_WORKER, Profile::Dev)?;
    }
    let mut summary = Summary::default();
    if options.long || !options.args.is_empty() {
        sdks.run_pytest(&taskd, options.long, &options.args, &mut summary)?;
    } else {
        sdks.run_suites(&taskd, &mut summary, |_| Ok(()))?;
    }
    Ok(summary)
}
