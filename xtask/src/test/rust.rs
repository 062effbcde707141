//! Builds and runs the Rust tests.

mod doctests;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result};

use super::junit::Report;
use super::sdks::RUST_WORKER;
use super::summary::{Outcome, Summary};
use super::tier::Tier;
use crate::install::{self, Program, if_available};
use crate::shell;
use crate::workspace::{TEST_FEATURES, Workspace};

/// Selects the packages whose simulations grow with `TASKD_LONG`.
const SIMULATIONS: &str =
    "--filterset=package(dispatcher) | package(/^taskd-task-(engine|store)$/) | package(vip)";

/// Selects the tests outside the short tier that only compute, in virtual time.
const COMPUTING: &str = "(package(=dispatcher) & kind(lib) - test(/^tests::sweep::/)) \
    | (package(=taskd-runs) & kind(lib)) | package(=model)";

/// The tests that the command line selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Tier(Tier),
    /// The tests that match the arguments, even if they are long.
    Named,
    /// The tests marked `#[ignore = "long: REASON"]`, and full-size simulations.
    Long,
    ZooKeeper,
}

impl Selection {
    /// Builds the tests and the binaries that they run, and returns the directory of the binaries.
    pub(super) fn build(self, workspace: &Workspace) -> Result<PathBuf> {
        let tier = if let Self::Tier(tier) = self { tier } else { Tier::All };
        let mut args = tier.packages(workspace);
        args.extend(["--tests", "--bin=taskd"].map(str::to_owned));
        if matches!(self, Self::Tier(Tier::Rest | Tier::All)) {
            args.push(format!("--bin={RUST_WORKER}"));
        }
        args.extend((self == Self::ZooKeeper).then(|| "--example=ensemble".to_owned()));
        workspace.build_for_tests(&args)
    }

    /// Returns the arguments for each run of nextest that has deadlines. These run one after the other.
    fn runs(self, workspace: &Workspace, has_args: bool) -> Vec<Vec<String>> {
        let whole = |args: &[&str]| ["--workspace"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
        match self {
            Self::Tier(tier) => {
                let mut args = tier.packages(workspace);
                args.push(format!(
                    "--filterset=({}) - ({})",
                    tier.filterset(workspace),
                    computing(workspace)
                ));
                vec![args]
            }
            Self::Named => vec![whole(&["--run-ignored=all"])],
            Self::Long if has_args => vec![whole(&["--profile=long", "--run-ignored=all"])],
            // A filterset cannot select ignored tests, so this takes two runs.
            Self::Long => vec![whole(&[SIMULATIONS]), whole(&["--profile=long", "--run-ignored=only"])],
            Self::ZooKeeper => vec![whole(&["--profile=zookeeper", "--run-ignored=all"])],
        }
    }
}

/// Returns the filterset of the tests that run in the background.
fn computing(workspace: &Workspace) -> String {
    format!("({COMPUTING}) & ({})", Tier::Rest.filterset(workspace))
}

/// A selection of tests, with their tools.
#[derive(Debug)]
pub(super) struct Runner<'a> {
    workspace: &'a Workspace,
    selection: Selection,
    nextest: PathBuf,
    promtool: Option<Program>,
}

impl<'a> Runner<'a> {
    /// Installs the tools. If one is unavailable, the tests that need it report themselves as skipped.
    pub(super) fn install(workspace: &'a Workspace, selection: Selection, has_args: bool) -> Result<Self> {
        let nextest = install::NEXTEST.ensure(workspace)?;
        let _ = if_available(install::test_tools())?;
        let mut promtool = None;
        if selection != Selection::Tier(Tier::Short) {
            promtool = if_available(Program::ensure(workspace, "promtool", "prometheus", "usr/bin"))?.ok();
            let _ = if_available(install::moto_and_duckdb(workspace))?;
        }
        // Most named tests need no released binary, so they do not wait for the build of one.
        let is_optional = has_args && !harness::require_all();
        if selection != Selection::Tier(Tier::Short) && !is_optional {
            tooling::released::prepare(workspace)?;
        }
        if matches!(selection, Selection::Long | Selection::ZooKeeper) {
            install::zookeeper()?;
            install::curator()?;
        }
        if selection == Selection::Long {
            let _ = if_available(install::network_lab())?;
        }
        Ok(Self { workspace, selection, nextest, promtool })
    }

    /// Runs the tests, passing `args` to nextest.
    pub(super) fn run(&self, binaries: &Path, args: &[String], summary: &mut Summary) -> Result<()> {
        let has_background = matches!(self.selection, Selection::Tier(Tier::Rest | Tier::All));
        thread::scope(|scope| {
            let background = has_background.then(|| scope.spawn(|| self.run_in_background(binaries)));
            for run in self.selection.runs(self.workspace, !args.is_empty()) {
                summary.add("Rust", self.nextest(binaries, &[&run, args].concat())?);
            }
            if let Some(background) = background {
                shell::join(background)?
                    .into_iter()
                    .for_each(|(group, outcomes)| summary.add(group, outcomes));
                self.workspace.sync()?;
            }
            Ok(())
        })
    }

    /// Runs the tests without deadlines at the lowest priority, in the CPU time that waiting clusters leave.
    fn run_in_background(&self, binaries: &Path) -> Result<[(&'static str, Vec<Outcome>); 2]> {
        // On Linux, this affects only the calling thread and the processes that it starts.
        rustix::process::nice(shell::LOWEST_PRIORITY).context("failed to lower the priority")?;
        let filterset = format!("--filterset={}", computing(self.workspace));
        // Two progress bars would overwrite each other.
        let args = ["--workspace", &filterset, "--profile=background", "--show-progress=none"];
        let simulations = self.nextest(binaries, &args.map(str::to_owned))?;
        Ok([("Rust", simulations), ("Rust doctests", doctests::run(self.workspace)?)])
    }

    fn nextest(&self, binaries: &Path, args: &[String]) -> Result<Vec<Outcome>> {
        // A path in `.config/nextest.toml` would be shared by concurrent suites.
        let report = Report::new(self.workspace)?;
        let config = report.path().with_file_name("nextest.toml");
        let path = serde_json::to_string(&report.path())?;
        fs::write(&config, format!("[profile.default.junit]\npath = {path}\nstore-success-output = true\n"))
            .with_context(|| format!("failed to write {}", config.display()))?;

        let mut command = shell::command(&self.nextest);
        if self.selection == Selection::ZooKeeper {
            // The example starts one ensemble for all tests that do not need their own.
            command = shell::command(binaries.join("examples/ensemble"));
            command.arg(&self.nextest);
        }
        command.current_dir(&self.workspace.root).args(["nextest", "run", "--tests", TEST_FEATURES]);
        command.arg(format!("--tool-config-file=xtask:{}", config.display())).args(args);
        command.envs((self.selection == Selection::Long).then_some(("TASKD_LONG", "1")));
        command.envs(self.promtool.as_ref().map(|program| ("TASKD_PROMTOOL", &program.path)));
        Ok(report.read(shell::run("nextest", &mut command)))
    }
}
