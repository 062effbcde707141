//! Runs the tests of the SDKs in `clients/`, and the suites for both of them in `tests/workers`.

mod list;
mod tools;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use harness::{lock, process, stats};
use tooling::sdk;

use self::list::{Project, SUITES, Suite};
use self::tools::Variables;
use super::junit::Report;
use super::summary::{Outcome, Summary};
use super::tier::Tier;
use crate::install::{Unavailable, if_available};
use crate::workspace::Workspace;
use crate::{axum_service, shell};

/// The package and binary of the conformance suite's Rust worker.
pub(super) const RUST_WORKER: &str = "suite-worker";

/// The suites mostly wait, but more of them at a time would overload two cores and miss their deadlines.
const CONCURRENT_SUITES_MAX: usize = 4;

/// The number of light suites that run beside the Rust tests.
const EARLY_SUITES_MAX: usize = 2;

/// Gives a suite that runs beside the Rust tests half of their weight in the scheduler.
const EARLY_NICENESS: i32 = 3;

/// The time limit for a suite. One can take over 15 minutes on two slow cores beside the Rust tests.
const SUITE_WITHIN: Duration = Duration::from_secs(1800);

/// Stops a suite whose shared node or worker has failed, and prints the stacks of a test that hangs.
const PYTEST_OPTIONS: &str = "--maxfail 3 -o faulthandler_timeout=400";

/// The suites of a tier, with their tools.
#[derive(Debug)]
pub(super) struct Runner<'a> {
    workspace: &'a Workspace,
    tier: Tier,
    is_sample: bool,
    python: Result<PathBuf, Unavailable>,
    typescript: Result<PathBuf, Unavailable>,
    servers: Variables,
    agents: Variables,
    released: Vec<(String, PathBuf)>,
    axum_service: Option<PathBuf>,
}

impl<'a> Runner<'a> {
    /// Installs the available tools, and builds the TypeScript SDK.
    pub(super) fn install(workspace: &'a Workspace, tier: Tier, is_sample: bool) -> Result<Self> {
        let python = if_available(sdk::python(workspace))?;
        let typescript = if_available(sdk::build_typescript(workspace))?;
        let servers = if tier == Tier::Short { Variables::new() } else { tools::servers(workspace)? };
        let agents = if tier == Tier::Short { Variables::new() } else { tools::agents(workspace)? };
        let released = if tier == Tier::Short { Vec::new() } else { tools::released(workspace)? };
        let axum_service = (tier != Tier::Short).then(|| axum_service::build(workspace)).transpose()?;
        Ok(Self { workspace, tier, is_sample, python, typescript, servers, agents, released, axum_service })
    }

    /// Runs `first` and then the suites, and prints the output of those that fail. Light suites already
    /// run during `first`, whose tests have tight deadlines but leave much of the CPU time unused.
    pub(super) fn run_suites(
        &self,
        taskd: &Path,
        summary: &mut Summary,
        first: impl FnOnce(&mut Summary) -> Result<()>,
    ) -> Result<()> {
        let selected = SUITES.iter().filter(|suite| self.tier == Tier::All || suite.tier == self.tier);
        let queue = Mutex::new(selected.collect::<Vec<_>>());
        let finished = Mutex::new(Vec::new());
        let take = |may_start: &dyn Fn(&Suite) -> bool| {
            let mut queue = lock(&queue);
            let index = queue.iter().position(|suite| may_start(suite))?;
            Some(queue.remove(index))
        };
        let work = |may_start: &dyn Fn(&Suite) -> bool| {
            while let Some(suite) = take(may_start) {
                let outcomes = self.run_suite(suite, taskd)?;
                lock(&finished).push((suite.project.name(), outcomes));
            }
            Ok(())
        };
        let is_early = AtomicBool::new(true);
        let work_early = || {
            rustix::process::nice(EARLY_NICENESS).context("failed to lower the priority")?;
            work(&|suite| suite.is_light && is_early.load(Ordering::Relaxed))
        };
        thread::scope(|scope| {
            let early = [(); EARLY_SUITES_MAX].map(|()| scope.spawn(work_early));
            let result = first(summary);
            is_early.store(false, Ordering::Relaxed);
            result?;
            println!("running the remaining SDK suites");
            // Only root can raise a thread's priority again, so a new thread replaces each early one.
            let successors =
                early.map(|thread| scope.spawn(|| shell::join(thread).and_then(|()| work(&|_| true))));
            let others =
                [(); CONCURRENT_SUITES_MAX - EARLY_SUITES_MAX].map(|()| scope.spawn(|| work(&|_| true)));
            successors.into_iter().chain(others).try_for_each(shell::join)
        })?;
        lock(&finished).drain(..).for_each(|(group, outcomes)| summary.add(group, outcomes));
        Ok(())
    }

    /// Runs pytest in `tests/workers` with the user's arguments and visible output.
    pub(super) fn run_pytest(
        &self,
        taskd: &Path,
        long: bool,
        args: &[String],
        summary: &mut Summary,
    ) -> Result<()> {
        let report = Report::new(self.workspace)?;
        let mut command =
            self.command(Project::Workers, taskd, &report).map_err(|error| anyhow!("{error}"))?;
        if long {
            command
                .args(["-m", "long", "--capture", "no"])
                .envs(tools::for_long_tests(self.workspace, args)?);
        }
        summary.add(Project::Workers.name(), report.read(shell::run("pytest", command.args(args))));
        Ok(())
    }

    fn run_suite(&self, suite: &Suite, taskd: &Path) -> Result<Vec<Outcome>> {
        let name = suite.name;
        let report = Report::new(self.workspace)?;
        let mut command = match self.command(suite.project, taskd, &report) {
            Ok(command) => command,
            Err(missing) => {
                return Ok(vec![Outcome::Skipped { reason: format!("the whole suite {name:?}: {missing}") }]);
            }
        };
        command.args(suite.arguments(&self.workspace.root)?).env("PYTEST_ADDOPTS", PYTEST_OPTIONS);
        let start = Instant::now();
        let result = process::output(&mut command, SUITE_WITHIN).and_then(|output| {
            ensure!(output.status.success(), "{command:?}\n{}{}", output.stdout, output.stderr);
            Ok(())
        });
        match &result {
            Ok(()) => println!("finished: {name} ({})", stats::human(start.elapsed())),
            Err(error) => eprintln!("FAILED: {name}: {error:#}"),
        }
        Ok(report.read(result.map_err(|_| anyhow!("the suite {name:?}"))))
    }

    /// Returns the command of a project's test runner.
    fn command(&self, project: Project, taskd: &Path, report: &Report) -> Result<Command, &Unavailable> {
        let mut command;
        if project == Project::TypeScript {
            self.typescript.as_ref()?;
            command = Command::new("node");
            command.args(["--test", "--test-reporter=spec", "--test-reporter-destination=stdout"]);
            command.arg("--test-reporter=junit");
            command.arg(format!("--test-reporter-destination={}", report.path().display()));
        } else {
            command = Command::new(self.python.as_ref()?);
            command.args(["-m", "pytest", "--quiet", "-c", "pyproject.toml"]);
            command.args((self.is_sample && project == Project::Workers).then_some("--sample"));
            command.arg(format!("--junitxml={}", report.path().display()));
        }
        process::without_settings(&mut command).current_dir(self.workspace.root.join(project.dir()));
        // The packages are installed without bytecode, which each process would otherwise compile again.
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        command.envs(harness::require_all().then_some((harness::REQUIRE_ALL, "1")));
        command.env("TASKD_BIN", taskd).envs(&self.servers).envs(self.released.iter().cloned());
        command.envs(&self.agents);
        command.envs(self.axum_service.iter().map(|binary| ("TASKD_AXUM_SERVICE", binary)));
        command.env("TASKD_SUITE_WORKER", self.workspace.target.join("debug").join(RUST_WORKER));
        command.env("TASKD_XTASK", self.workspace.target.join("debug/xtask"));
        Ok(command)
    }
}
