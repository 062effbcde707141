//! Builds, tests and packages the worker SDKs in `clients/`, and runs the suites in `tests/workers`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{process, stats};

use crate::install::{self, Unpacked};
use crate::shell;
use crate::workspace::{Profile, Workspace, prebuilt};

const PYTHON: &str = "clients/python";
const TYPESCRIPT: &str = "clients/typescript";
const SUITES: &str = "tests/workers";
const FRAMEWORKS: &str = "tests/workers/frameworks";
const LIBRARIES: &str = "tests/workers/libraries";

const OTHER_SUITES: &str = "pytest --ignore test_conformance.py --ignore test_celery.py \
    --ignore-glob *test_outbox* --ignore-glob *test_workflow*";
const OTHER_OUTBOX_SUITES: &str =
    "pytest test_outbox_relay.py test_outbox_python.py test_outbox_libraries.py";
const OTHER_WORKFLOW_SUITES: &str = "pytest test_workflow_messages.py test_workflow_children.py test_workflow_repairs.py \
    test_workflow_examples.py test_workflow_properties.py test_workflow_traffic.py";

/// The default suites: their names, directories and command lines. Those of one stage mostly wait, so they run concurrently.
/// More of them at a time would overload two cores, and miss their deadlines.
const STAGES: &[&[(&str, &str, &str)]] = &[
    &[
        ("outbox", SUITES, "pytest test_outbox.py"),
        (
            "outbox under faults, and compared with direct submission",
            SUITES,
            "pytest test_outbox_faults.py test_outbox_differential.py",
        ),
        ("workflows", SUITES, "pytest test_workflows.py"),
        (
            "workflows under faults, and with snapshots, the archive and hooks",
            SUITES,
            "pytest test_workflow_faults.py test_workflow_operations.py",
        ),
        ("messages, children, repairs and examples of workflows", SUITES, OTHER_WORKFLOW_SUITES),
    ],
    &[
        ("Python SDK and examples", PYTHON, "pytest -c pyproject.toml . ../../examples"),
        ("Python wheels and quick start", PYTHON, "pytest -m slow tests/test_quick_start.py"),
        ("TypeScript SDK", TYPESCRIPT, "npm test"),
        ("npm package and quick start", TYPESCRIPT, "npm run test:package"),
        ("SDK conformance", SUITES, "pytest test_conformance.py"),
    ],
    &[
        ("Celery applications", SUITES, "pytest test_celery.py"),
        ("workers under faults, and released SDKs", SUITES, OTHER_SUITES),
        ("relays and database libraries of the outbox", SUITES, OTHER_OUTBOX_SUITES),
    ],
];

/// The time limit for a default suite. The longest takes about seven minutes on two slow cores.
const SUITE_WITHIN: Duration = Duration::from_secs(900);

/// Stops a default suite whose shared node or worker has failed, and prints the stacks of a test that hangs.
const PYTEST_OPTIONS: &str = "--maxfail 3 -o faulthandler_timeout=400";

/// Returns the interpreter of an environment with the Python SDK's development tools.
pub(crate) fn python(workspace: &Workspace) -> Result<PathBuf> {
    install::virtual_env(workspace, &format!("{PYTHON}/requirements-dev.txt"), "python-sdk")
}

/// Compiles the TypeScript SDK and its tests with strict type checking, and returns its directory.
pub(crate) fn build_typescript(workspace: &Workspace) -> Result<PathBuf> {
    let dir = workspace.root.join(TYPESCRIPT);
    install::npm_packages(&dir)?;
    shell::run("tsc", Command::new("npm").current_dir(&dir).args(["run", "--silent", "build"]))?;
    Ok(dir)
}

/// Builds both wheels and the npm package in `output`. `licenses` contains the license texts of the binary's libraries.
/// With `fast`, the binary is not compressed.
pub(crate) fn package(
    workspace: &Workspace,
    taskd: &Path,
    licenses: Option<&Path>,
    output: &Path,
    fast: bool,
) -> Result<()> {
    let python = python(workspace)?;
    let source = workspace.root.join(PYTHON);
    let mut node = Command::new(&python);
    node.arg(source.join("build_node_wheel.py")).args(fast.then_some("--fast"));
    if let Some(licenses) = licenses {
        node.arg("--license").arg(licenses);
    }
    shell::run("build_node_wheel.py", node.arg(taskd).arg(output))?;
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "--no-index"]);
    shell::run("pip wheel", pip.arg("--wheel-dir").arg(output).arg(&source))?;
    let mut npm = Command::new("npm");
    npm.current_dir(build_typescript(workspace)?).args(["pack", "--silent", "--ignore-scripts"]);
    shell::run("npm pack", npm.arg("--pack-destination").arg(output))?;
    println!("made the wheels and the npm package in {}", output.display());
    Ok(())
}

/// Installs the packages that `test_frameworks.py` needs, and returns the environment variables that locate them.
fn install_frameworks(workspace: &Workspace) -> Result<[(&'static str, PathBuf); 2]> {
    let requirements = format!("{FRAMEWORKS}/requirements.txt");
    Ok([
        ("TASKD_FRAMEWORKS_PYTHON", install::virtual_env(workspace, &requirements, "frameworks")?),
        ("TASKD_NEST", install::npm_project(workspace, &format!("{FRAMEWORKS}/nest"), "nest")?),
    ])
}

/// The programs that the suites need.
#[derive(Debug)]
pub(crate) struct Suites {
    python: PathBuf,
    haproxy: Unpacked,
    pgbouncer: Unpacked,
    postgres: Unpacked,
}

impl Suites {
    /// Installs the programs and builds the TypeScript SDK.
    pub(crate) fn install(workspace: &Workspace) -> Result<Self> {
        let (python, haproxy) = (python(workspace)?, Unpacked::ensure(workspace, "haproxy")?);
        let (pgbouncer, postgres) =
            (Unpacked::ensure(workspace, "pgbouncer")?, Unpacked::postgres(workspace)?);
        build_typescript(workspace)?;
        Ok(Self { python, haproxy, pgbouncer, postgres })
    }

    /// Runs the suites that `cargo xtask test --workers` selects. `TASKD_BIN` can name the binary to test.
    pub(crate) fn run_selected(&self, workspace: &Workspace, long: bool, args: &[String]) -> Result<()> {
        let taskd = match prebuilt()? {
            Some(path) => path,
            None if long => workspace.build_taskd(Profile::Release)?,
            None => workspace.build_for_tests()?.join("taskd"),
        };
        if !long && args.is_empty() {
            return self.run_default(workspace, &taskd);
        }
        if long {
            install::zookeeper()?;
        }
        let line = if long { "pytest -m long --capture no" } else { "pytest" };
        let mut command = self.command(workspace, &taskd, SUITES, line);
        let mentions = |text: &str| args.iter().any(|arg| arg.contains(text));
        let runs_long = |file: &str| long && (mentions(file) || !mentions(".py"));
        if runs_long("test_frameworks.py") {
            command.envs(install_frameworks(workspace)?);
        }
        if runs_long("test_outbox_libraries.py") {
            command.env("TASKD_LIBRARIES", install::npm_project(workspace, LIBRARIES, "libraries")?);
        }
        shell::run("pytest", command.args(args))
    }

    /// Runs the default suites, and prints the output of those that fail.
    pub(crate) fn run_default(&self, workspace: &Workspace, taskd: &Path) -> Result<()> {
        let run = |name: &str, dir: &str, line: &str| -> Result<()> {
            let start = Instant::now();
            let mut command = self.command(workspace, taskd, dir, line);
            let output = process::output(command.env("PYTEST_ADDOPTS", PYTEST_OPTIONS), SUITE_WITHIN)?;
            ensure!(output.status.success(), "`{line}` in {dir}:\n{}{}", output.stdout, output.stderr);
            println!("ok: {name} ({})", stats::human(start.elapsed()));
            Ok(())
        };
        let mut failed = Vec::new();
        for stage in STAGES {
            thread::scope(|scope| {
                let threads: Vec<_> = stage
                    .iter()
                    .map(|&(name, dir, line)| (name, scope.spawn(move || run(name, dir, line))))
                    .collect();
                for (name, thread) in threads {
                    if let Err(error) = shell::join(thread) {
                        eprintln!("FAILED: {name}: {error:#}");
                        failed.push(name);
                    }
                }
            });
        }
        ensure!(failed.is_empty(), "worker suites failed: {}", failed.join("; "));
        Ok(())
    }

    fn command(&self, workspace: &Workspace, taskd: &Path, dir: &str, line: &str) -> Command {
        let mut command = match line.strip_prefix("npm ") {
            Some(args) => {
                let mut npm = Command::new("npm");
                npm.args(args.split(' '));
                npm
            }
            None => {
                let mut python = Command::new(&self.python);
                python.arg("-m").args(line.split(' ')).arg("--quiet");
                python
            }
        };
        process::without_settings(&mut command).current_dir(workspace.root.join(dir));
        // The packages are installed without bytecode, which each process would otherwise compile again.
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        // Everything is installed, so a skipped test would be a mistake.
        command.env("TASKD_REQUIRE_ALL", "1").env("TASKD_BIN", taskd);
        command.env("TASKD_HAPROXY", self.haproxy.path("usr/sbin/haproxy"));
        command.env("TASKD_PGBOUNCER", self.pgbouncer.path(""));
        command.env("TASKD_POSTGRES", self.postgres.path(""));
        command.env("LD_LIBRARY_PATH", self.haproxy.library_path());
        command
    }
}
