//! `cargo xtask acceptance install`: runs the procedures of `docs/guides/` as written, on freshly booted Debian machines.
//!
//! [`guide`] describes how a page is read. Every command must succeed. The outcome of each procedure is then checked through JSON
//! output and exit codes, never through the wording of a message.

mod application;
mod ensemble;
mod membership;
mod operator;
mod submitter;
mod upkeep;
mod worker_service;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;
use tooling::sdk;
use tooling::workspace::{Profile, Workspace};

use self::ensemble::Https;
use self::operator::{Operator, eventually, items};
use self::submitter::with_submissions;
use self::workload::Workload;
use crate::guide::{self, Step};
use crate::machines::{Debian, Disk};
use crate::package;

/// Time that the installation guide promises for three machines.
const PROMISED: Duration = Duration::from_secs(600);
const ONE: &[u8] = &[1];
const THREE: &[u8] = &[1, 2, 3];
const INIT: &str = "taskd cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3";
const INSTALL: &str = "apt-get install -y ./taskd-*.deb";
const VERIFY: &str = "taskd cluster status --redundant --wait 2m";
const UNITS: &str = "taskd-node taskd-zookeeper";
/// Exit code of `taskd task show` for an unknown task.
const NOT_FOUND: i32 = 4;

/// A page in `docs/guides/`, and a heading on it.
#[derive(Clone, Copy, Debug)]
struct Procedure(&'static str, &'static str);

const INSTALL_ONE: Procedure = Procedure("install.md", "One machine");
const INSTALL_THREE: Procedure = Procedure("install.md", "Three machines");
const ADD_NODE: Procedure = Procedure("install.md", "Add a node");
const START_OVER: Procedure = Procedure("install.md", "Start over");
const APPLICATION: Procedure = Procedure("connect-an-application.md", "Create a token and start a worker");
const CHANGE_ADDRESS: Procedure = Procedure("replace-a-machine.md", "Change a machine's address");
const CONNECT: Procedure = Procedure("tls.md", "Connect from another machine");
const RENEW: Procedure = Procedure("tls.md", "Renew certificates");
const CHANGE_PASSWORD: Procedure = Procedure("zookeeper.md", "Change the password");
const UPDATE_SERVER: Procedure = Procedure("zookeeper.md", "Update a server");
const UPGRADE: Procedure = Procedure("upgrade.md", "Upgrade the nodes");
const MONITOR: Procedure = Procedure("monitoring.md", "Set up Prometheus");
const SAVE: Procedure = Procedure("backup.md", "Save a snapshot");
const RESTORE_CLUSTER: Procedure = Procedure("backup.md", "Restore a cluster");
const RESTORE_ONE: Procedure = Procedure("backup.md", "Restore a single machine");
const REPLACE: Procedure = Procedure("replace-a-machine.md", "Replace the machine");
const GROW_PREPARE: Procedure = Procedure("grow-a-cluster.md", "Prepare the machines");
const GROW_MIGRATE: Procedure = Procedure("grow-a-cluster.md", "Migrate the cluster");
const OWN_BUNDLES: Procedure = Procedure("own-zookeeper.md", "Configure the nodes");
const OWN_ENSEMBLE: Procedure = Procedure("own-zookeeper.md", "Create an ensemble");
const OWN_TLS: Procedure = Procedure("own-zookeeper.md", "TLS to ZooKeeper");

impl Procedure {
    fn steps(self, root: &Path, all: &[u8]) -> Result<Vec<Step>> {
        let path = root.join("docs/guides").join(self.0);
        let page = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
        guide::steps(&page, self.1, all).with_context(|| format!("failed to follow {}", path.display()))
    }
}

#[derive(Args, Debug)]
pub(super) struct Options {
    /// Build without optimization
    #[arg(long)]
    dev: bool,
    /// Package this binary instead of building one
    #[arg(long, value_name = "FILE", conflicts_with = "dev")]
    taskd: Option<PathBuf>,
    /// Run only this scenario
    #[arg(long, value_name = "SCENARIO")]
    only: Option<Scenario>,
    /// Only install three machines and check their security, with the debug binary
    #[arg(long, conflicts_with = "only")]
    sample: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Install three machines; monitor, maintain and reboot them; and restore a backup
    Cluster,
    /// Install three machines and a Python worker on a fourth, count the commands, and cut a node's power;
    /// then run the worker under systemd
    Application,
    /// Install three machines by name behind a firewall; update Java, change addresses, and start over
    Upkeep,
    /// Install one machine and restore a backup; then grow to three and add a node, with interruptions
    Grow,
    /// Install three machines and replace each of them, with interruptions
    Replace,
    /// Wipe two of three machines, and reuse their join files
    Wiped,
    /// Install three machines with Debian's ZooKeeper, and add a node
    Debian,
}

pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let debian = Debian::make(workspace)?;
    let dir = workspace.run_dir()?;
    let node = match &options.taskd {
        Some(binary) => package::around(workspace, binary, dir.path())?,
        None if options.sample => {
            package::around(workspace, &workspace.build_taskd(Profile::Dev)?, dir.path())?
        }
        None => package::build(workspace, Profile::from_dev_flag(options.dev), dir.path())?,
    };
    let packages = [node, package::zookeeper(dir.path())];
    let run = |name: &str, count: u8, scenario: &dyn Fn(&mut Operator) -> Result<()>| {
        let start = Instant::now();
        let mut operator = Operator::boot(&workspace.root, &debian, &packages, count)?;
        scenario(&mut operator)
            .inspect_err(|_| (1..=count).for_each(|number| operator.print_log(number)))
            .with_context(|| format!("scenario {name} failed"))?;
        println!("scenario {name} passed in {} s", start.elapsed().as_secs());
        Ok(())
    };
    if options.sample {
        return run("sample", 3, &|operator| install(operator));
    }
    let scenarios = options.only.as_ref().map_or(Scenario::value_variants(), std::slice::from_ref);
    scenarios.iter().try_for_each(|scenario| match scenario {
        Scenario::Cluster => run("cluster", 3, &cluster),
        Scenario::Application => {
            let wheel = sdk::build_wheel(workspace, dir.path())?;
            run("application", 4, &|operator| application::connect(operator, &wheel))
        }
        Scenario::Upkeep => run("upkeep", 3, &upkeep::maintain),
        Scenario::Grow => run("grow", 4, &membership::grow),
        Scenario::Replace => run("replace", 4, &membership::replace),
        Scenario::Wiped => run("wiped", 3, &membership::wiped),
        Scenario::Debian => run("debian", 4, &membership::debian),
    })
}

/// Installs three machines, and checks the result.
fn install(operator: &Operator) -> Result<()> {
    let start = Instant::now();
    operator.follow(INSTALL_THREE, THREE)?;
    operator.healthy(THREE)?;
    let took = start.elapsed();
    println!("three machines were healthy after {} s", took.as_secs());
    operator.run(1, "cd /usr/share/doc/taskd-node && ls CHANGELOG.md SECURITY.md guides/install.md && ! test -e internals")?;
    recommended_ensemble(operator)?;
    ensemble::is_quiet(operator)?;
    ensemble::is_secure(operator, THREE, Https::Enabled)?;
    repeat_init(operator)?;
    renew(operator)?;
    // Checked last, so that a slow machine does not hide other failures.
    ensure!(took < PROMISED, "the installation took {took:?}, but the guide promises {PROMISED:?}");
    Ok(())
}

fn cluster(operator: &mut Operator) -> Result<()> {
    // The package must bring its own runtime.
    operator.run(1, "apt-get autopurge -y '*-jre-headless' && ! command -v java")?;
    install(operator)?;
    let workload = Workload::submit(operator, "maintenance", THREE)?;
    for procedure in [CONNECT, MONITOR, CHANGE_PASSWORD, UPGRADE] {
        operator.follow(procedure, THREE)?;
        operator.healthy(THREE)?;
    }
    workload.verify(operator, THREE, &[])?;
    monitored(operator)?;
    // The election needs new connections, which use the certificates of the new password.
    reboot(operator, ensemble::leader(operator, THREE)?)?;
    upgrade_server(operator)?;
    restore(operator, RESTORE_CLUSTER, THREE)
}

/// Checks that doctor has no note on ZooKeeper's release or timing.
fn recommended_ensemble(operator: &Operator) -> Result<()> {
    let report = operator.json(1, "taskd doctor -o json")?;
    let is_zookeeper = |note: &Value| note["check"].as_str().is_none_or(|it| it.starts_with("ZooKeeper"));
    ensure!(report["notes"].is_array() && !items(&report["notes"]).any(is_zookeeper), "{report:#}");
    Ok(())
}

/// Checks that a repeated `init` keeps the configuration, the running services and the cluster.
fn repeat_init(operator: &Operator) -> Result<()> {
    let state = || {
        let files = "find /etc/taskd /etc/taskd-zookeeper -type f -exec sha256sum {} + | sort";
        let files = operator.run(1, &format!("{files}; ls /var/lib/taskd-zookeeper"))?;
        let cluster = operator.healthy(THREE)?["cluster"].take();
        anyhow::Ok(format!("{files}\n{:?}\n{cluster}", operator.invocations(THREE, UNITS)?))
    };
    let before = state()?;
    operator.show(1, INIT)?;
    let after = state()?;
    ensure!(after == before, "a repeated init changed\n{before}\nto\n{after}");
    Ok(())
}

/// Checks that one renewal changes the certificate of every ZooKeeper server, without a restart.
fn renew(operator: &Operator) -> Result<()> {
    let presented =
        || THREE.iter().map(|&it| ensemble::certificate(operator, it)).collect::<Result<Vec<_>>>();
    let old = presented()?;
    let invocations = operator.invocations(THREE, UNITS)?;
    operator.follow(RENEW, THREE)?;
    ensure!(!presented()?.iter().any(|new| old.contains(new)), "a certificate was not renewed");
    ensure!(operator.invocations(THREE, UNITS)? == invocations, "the renewal restarted a service");
    operator.healthy(THREE).map(drop)
}

/// Reinstalls ZooKeeper on n1. Only `cluster update` may restart it, and it must not restart the other servers.
fn upgrade_server(operator: &Operator) -> Result<()> {
    let invocations = || operator.invocations(THREE, "taskd-zookeeper");
    let before = invocations()?;
    operator.run(1, "apt-get install -y --reinstall ./taskd-zookeeper_*.deb")?;
    ensure!(invocations()? == before, "the package restarted the server");
    operator.follow(UPDATE_SERVER, THREE)?;
    let after = invocations()?;
    ensure!(
        after[0] != before[0] && after[1..] == before[1..],
        "expected a restart on n1: {before:?} {after:?}"
    );
    operator.healthy(THREE).map(drop)
}

/// Reboots a machine. Its node must stop before its server, and both must return.
fn reboot(operator: &mut Operator, number: u8) -> Result<()> {
    println!("== reboot n{number}");
    with_submissions(operator, number % 3 + 1, |operator| {
        operator.machines.reboot(number, Disk::Kept)?;
        ensemble::leader(operator, THREE)?;
        operator.healthy(THREE).map(drop)
    })?;
    let stops = "grep -Eo '^(Stopped taskd-node|Stopping taskd-zookeeper).service' | tail -n 2";
    let order = operator.run(number, &format!("journalctl --boot -1 --output cat | {stops}"))?;
    ensure!(order == "Stopped taskd-node.service\nStopping taskd-zookeeper.service", "wrong order: {order}");
    Ok(())
}

/// Saves a snapshot and restores it with `procedure`. The result must be a new cluster with the saved state.
fn restore(operator: &Operator, procedure: Procedure, nodes: &[u8]) -> Result<()> {
    let workload = Workload::submit(operator, "restore", nodes)?;
    let before = operator.healthy(nodes)?;
    operator.follow(SAVE, nodes)?;
    let later = operator.run(1, "taskd task submit --delay 24h -- true")?;
    operator.follow(procedure, nodes)?;
    ensure!(operator.healthy(nodes)?["cluster"] != before["cluster"], "the cluster ID did not change");
    operator
        .run(1, &format!("taskd task show {later}; test $? = {NOT_FOUND}"))
        .context("a task that is newer than the snapshot still exists")?;
    workload.verify(operator, nodes, nodes)
}

/// Checks that Prometheus on n1 scrapes every node and evaluates every alert rule.
fn monitored(operator: &Operator) -> Result<()> {
    let get = |path: &str| {
        operator.json(1, &format!("curl --silent --show-error --fail 'http://localhost:9090/api/v1/{path}'"))
    };
    let alerts: usize =
        operator.run(1, "grep --count -e '- alert: ' /etc/prometheus/taskd.rules.yml")?.parse()?;
    eventually(|| {
        let targets = get("targets")?;
        let up = items(&targets["data"]["activeTargets"]).filter(|target| target["health"] == "up");
        ensure!(up.count() == THREE.len(), "not every target is up: {targets:#}");
        let leaders = get("query?query=sum(taskd_leader)")?;
        ensure!(leaders["data"]["result"][0]["value"][1] == "1", "expected one leader: {leaders:#}");
        let rules = get("rules")?;
        let quiet = items(&rules["data"]["groups"][0]["rules"])
            .filter(|rule| rule["health"] == "ok" && rule["state"] == "inactive");
        ensure!(quiet.count() == alerts, "expected {alerts} evaluated, inactive alerts: {rules:#}");
        Ok(())
    })?;
    println!("Prometheus scrapes every node and evaluates {alerts} alert rules");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the commands before the first check, which must report `HEALTHY` when the suite runs.
    #[test]
    fn installation_takes_two_commands_per_machine_and_one_copied_file() {
        let steps = INSTALL_THREE.steps(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), THREE).unwrap();
        let mut copies = 0;
        for number in THREE {
            let setup = steps.iter().take_while(|step| !step.script.contains("cluster status"));
            let lines = setup.filter(|step| step.machines.contains(number)).flat_map(|it| it.script.lines());
            let (copied, commands): (Vec<_>, Vec<_>) =
                lines.flat_map(|line| line.split([';', '&'])).partition(|it| it.starts_with("scp "));
            assert_eq!(commands.len(), 2, "n{number}: {commands:?}");
            copies += copied.len();
        }
        assert_eq!(copies, THREE.len() - 1);
    }

    #[test]
    fn procedures_for_several_machines_end_with_a_check_of_the_redundancy() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for procedure in [INSTALL_THREE, REPLACE, CHANGE_ADDRESS, GROW_MIGRATE, RESTORE_CLUSTER] {
            let last = procedure.steps(&root, THREE).unwrap().pop().unwrap();
            assert!(last.script.contains("--redundant"), "{procedure:?}");
        }
    }

    /// Finds a renamed heading or an unplaced step without booting a machine.
    #[test]
    fn every_procedure_can_be_read() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let cluster = [
            INSTALL_THREE,
            ADD_NODE,
            START_OVER,
            APPLICATION,
            CHANGE_ADDRESS,
            CONNECT,
            RENEW,
            CHANGE_PASSWORD,
            UPDATE_SERVER,
            UPGRADE,
            MONITOR,
            SAVE,
            RESTORE_CLUSTER,
            REPLACE,
            GROW_PREPARE,
            GROW_MIGRATE,
            OWN_BUNDLES,
            OWN_ENSEMBLE,
            OWN_TLS,
        ];
        for (procedures, all) in [(&[INSTALL_ONE, RESTORE_ONE][..], ONE), (&cluster, THREE)] {
            for procedure in procedures {
                procedure.steps(&root, all).unwrap();
            }
        }
    }
}
