//! Installs what the competitors need: Debian's packages where this user may, PyPI's and npm's below one folder.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::{Interrupt, process};
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};

use crate::competitor::Competitor;
use crate::owned::Owned;

/// A slow network, and a busy machine.
const INSTALL_WITHIN: Duration = Duration::from_secs(900);

const REQUIREMENTS: &str = include_str!("../scripts/requirements.txt");
const PACKAGE: &str = include_str!("../scripts/package.json");
const LOCK: &str = include_str!("../scripts/package-lock.json");
const SCRIPTS: [(&str, &str); 5] = [
    ("stamps.mjs", include_str!("../scripts/stamps.mjs")),
    ("bullmq.mjs", include_str!("../scripts/bullmq.mjs")),
    ("graphile.mjs", include_str!("../scripts/graphile.mjs")),
    ("celery_noop.py", include_str!("../scripts/celery_noop.py")),
    ("package.json", PACKAGE),
];

/// Paths of all installed programs.
#[derive(Debug)]
pub(crate) struct Tools {
    pub(crate) redis: PathBuf,
    /// Folder of `initdb`, `postgres` and `pg_isready`.
    pub(crate) postgres: PathBuf,
    /// User that PostgreSQL runs as: it refuses root.
    pub(crate) postgres_user: Option<User>,
    /// Python of the environment with Celery.
    pub(crate) python: PathBuf,
    pub(crate) node: PathBuf,
    /// The scripts, beside `node_modules`.
    pub(crate) scripts: PathBuf,
    /// The folder of this run, which the next run removes.
    pub(crate) run: PathBuf,
    /// Names and versions.
    pub(crate) versions: Vec<String>,
}

impl Tools {
    /// Removes the folder of this run.
    pub(crate) fn cleanup(&self) -> Result<()> {
        removal::remove(&self.run).with_context(|| format!("failed to remove {}", self.run.display()))
    }
}

/// Installs what these competitors need and is not there.
pub(crate) fn everything(dir: &Path, competitors: &[Competitor], interrupt: &Interrupt) -> Result<Tools> {
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let dir = &dir.canonicalize().with_context(|| format!("failed to find {}", dir.display()))?;
    let run = fresh_run(&dir.join("run"))?;
    packages(&run, &|| missing(competitors), interrupt)?;
    let scripts = dir.join("scripts");
    fs::create_dir_all(&scripts)?;
    for (name, text) in SCRIPTS {
        fs::write(scripts.join(name), text).with_context(|| format!("failed to write {name}"))?;
    }
    let python = dir.join("python/bin/python");
    if competitors.contains(&Competitor::Celery) {
        celery(&dir.join("python"), &run, interrupt)?;
    }
    if competitors.iter().any(|competitor| *competitor != Competitor::Celery) {
        node_modules(&scripts, &run, interrupt)?;
    }
    let tools = Tools {
        redis: found("redis-server").unwrap_or_default(),
        postgres: postgres_programs().unwrap_or_default(),
        postgres_user: unprivileged()?,
        python,
        node: found("node").unwrap_or_default(),
        scripts,
        run,
        versions: Vec::new(),
    };
    let versions = versions(&tools, competitors);
    Ok(Tools { versions, ..tools })
}

/// `BASE/PID`, after removing what runs left that are over.
pub(crate) fn fresh_run(base: &Path) -> Result<PathBuf> {
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name.to_str().is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            // It is in nobody's way, and the next run tries again.
            let _ = removal::remove(entry.path());
        }
    }
    let run = base.join(std::process::id().to_string());
    fs::create_dir_all(&run).with_context(|| format!("failed to create {}", run.display()))?;
    Ok(run)
}

/// Installs those of Debian's packages that `wanted` names, until it names none.
pub(crate) fn packages(
    run: &Path,
    wanted: &dyn Fn() -> Vec<&'static str>,
    interrupt: &Interrupt,
) -> Result<()> {
    let missing = wanted();
    if missing.is_empty() {
        return Ok(());
    }
    let remedy = format!("sudo apt-get install -y --no-install-recommends {}", missing.join(" "));
    if !geteuid().is_root() || found("apt-get").is_none() {
        bail!("something is missing; this installs it: {remedy}");
    }
    println!("installing Debian's {}", missing.join(", "));
    let apt = |args: &[&str]| {
        let mut command = process::tied_to_us("apt-get", Signal::SIGTERM, None);
        command.args(["-qq", "-o", "Dpkg::Use-Pty=0"]).args(args).env("DEBIAN_FRONTEND", "noninteractive");
        finish("apt-get", command, run, interrupt)
    };
    apt(&["update"])?;
    apt(&[&["install", "-y", "--no-install-recommends"], &missing[..]].concat())?;
    let still = wanted();
    if still.is_empty() {
        Ok(())
    } else {
        bail!("{} did not bring what is expected: {remedy}", still.join(", "))
    }
}

/// Debian's packages whose programs are not there.
fn missing(competitors: &[Competitor]) -> Vec<&'static str> {
    let any = |wanted: fn(&Competitor) -> bool| competitors.iter().any(wanted);
    let venv = || {
        let mut command = Command::new("python3");
        succeeds(command.args(["-c", "import ensurepip, venv"]))
    };
    let mut missing = Vec::new();
    if any(|competitor| competitor.wants_redis()) && found("redis-server").is_none() {
        missing.push("redis-server");
    }
    if any(|competitor| *competitor == Competitor::Celery) && !venv() {
        missing.push("python3-venv");
    }
    if any(|competitor| *competitor != Competitor::Celery) {
        missing.extend(found("node").is_none().then_some("nodejs"));
        missing.extend(found("npm").is_none().then_some("npm"));
    }
    if any(|competitor| *competitor == Competitor::Graphile) && postgres_programs().is_none() {
        missing.push("postgresql");
    }
    missing
}

/// An environment of Python's own with exactly what the requirements say.
fn celery(venv: &Path, run: &Path, interrupt: &Interrupt) -> Result<()> {
    let installed = venv.join("requirements.txt");
    if fs::read_to_string(&installed).is_ok_and(|text| text == REQUIREMENTS) {
        return Ok(());
    }
    println!("installing Celery into {}", venv.display());
    let mut create = process::tied_to_us("python3", Signal::SIGTERM, None);
    create.args(["-m", "venv", "--clear"]).arg(venv);
    finish("python3 -m venv", create, run, interrupt)?;
    let wanted = run.join("requirements.txt");
    fs::write(&wanted, REQUIREMENTS)?;
    let mut install = process::tied_to_us(venv.join("bin/python"), Signal::SIGTERM, None);
    install.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"]).arg(&wanted);
    finish("pip install", install, run, interrupt).context("PyPI must be reachable, once")?;
    // Last: half an environment is none.
    fs::copy(&wanted, &installed).context("failed to note what was installed")?;
    Ok(())
}

/// BullMQ and graphile-worker exactly as the lock file says.
fn node_modules(scripts: &Path, run: &Path, interrupt: &Interrupt) -> Result<()> {
    let installed = scripts.join("node_modules/.installed-lock.json");
    if fs::read_to_string(&installed).is_ok_and(|text| text == LOCK) {
        return Ok(());
    }
    println!("installing BullMQ and graphile-worker into {}", scripts.display());
    fs::write(scripts.join("package-lock.json"), LOCK)?;
    let mut command = process::tied_to_us("npm", Signal::SIGTERM, None);
    // Without install scripts: what they would build is optional, and nothing here needs a compiler.
    command.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(scripts);
    finish("npm ci", command, run, interrupt).context("npm's registry must be reachable, once")?;
    fs::write(&installed, LOCK).context("failed to note what was installed")
}

fn finish(name: &str, command: Command, run: &Path, interrupt: &Interrupt) -> Result<()> {
    Owned::start(name, command, &run.join("install.log"), Signal::SIGTERM)?.succeed(INSTALL_WITHIN, interrupt)
}

/// The first of this name on the path.
pub(crate) fn found(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Debian keeps each version's programs in a folder of its own and puts only clients on the path.
fn postgres_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest = versions
        .filter_map(|entry| {
            Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path().join("bin")))
        })
        .filter(|(_, bin)| bin.join("initdb").is_file())
        .max();
    newest.map(|(_, bin)| bin).or_else(|| Some(found("initdb")?.parent()?.to_owned()))
}

/// Finds the user that PostgreSQL runs as when this process is root's.
fn unprivileged() -> Result<Option<User>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    for name in ["postgres", "nobody"] {
        if let Some(user) = User::from_name(name).with_context(|| format!("failed to look up {name}"))? {
            return Ok(Some(user));
        }
    }
    bail!("PostgreSQL refuses to run as root, and there is neither a user postgres nor a user nobody")
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn versions(tools: &Tools, competitors: &[Competitor]) -> Vec<String> {
    let says = |program: &Path| {
        let output = Command::new(program).arg("--version").output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        text.unwrap_or_default().lines().next().unwrap_or_default().to_owned()
    };
    let mut all = Vec::new();
    if competitors.contains(&Competitor::Celery) {
        let pinned =
            REQUIREMENTS.lines().filter(|line| line.starts_with("celery=") || line.starts_with("redis="));
        all.extend(pinned.map(|line| line.replace("==", " ")));
        all.push(says(&tools.python));
    }
    for (competitor, package) in [(Competitor::Bullmq, "bullmq"), (Competitor::Graphile, "graphile-worker")] {
        if competitors.contains(&competitor) {
            all.push(format!("{package} {}", pinned(package).unwrap_or_default()));
        }
    }
    if competitors.iter().any(|competitor| *competitor != Competitor::Celery) {
        all.push(format!("Node {}", says(&tools.node)));
    }
    if competitors.iter().any(|competitor| competitor.wants_redis()) {
        // `Redis server v=7.0.15 sha=…`
        all.push(says(&tools.redis).split(" sha=").next().unwrap_or_default().to_owned());
    }
    if competitors.contains(&Competitor::Graphile) {
        all.push(says(&tools.postgres.join("postgres")));
    }
    all
}

/// The version of a package in `package.json`.
fn pinned(package: &str) -> Option<String> {
    let json: serde_json::Value = serde_json::from_str(PACKAGE).ok()?;
    Some(json.get("dependencies")?.get(package)?.as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_pinned_and_no_registry_is_named() {
        assert!(REQUIREMENTS.lines().all(|line| line.split("==").count() == 2), "{REQUIREMENTS}");
        let lock: serde_json::Value = serde_json::from_str(LOCK).unwrap();
        for package in ["bullmq", "graphile-worker", "ioredis"] {
            let wanted = pinned(package).unwrap();
            assert!(wanted.starts_with(|first: char| first.is_ascii_digit()), "{package}: {wanted}");
            let locked = &lock["packages"][format!("node_modules/{package}")];
            assert_eq!(locked["version"].as_str(), Some(wanted.as_str()), "{package}");
        }
        // Whoever runs this gets the packages from where their own npm gets them.
        assert!(!LOCK.contains("http"));
    }

    #[test]
    fn what_dead_runs_left_is_removed_and_what_lives_stays() {
        let base = tempfile::tempdir().unwrap();
        for name in ["999999999", "1"] {
            fs::create_dir(base.path().join(name)).unwrap();
        }
        let run = fresh_run(base.path()).unwrap();
        assert!(run.is_dir());
        assert!(base.path().join("1").is_dir() && !base.path().join("999999999").exists());
    }
}
