//! `cargo xtask acceptance install`: runs the procedures of `docs/guides/` as written, on freshly booted Debian machines.
//!
//! [`guide`] describes how a page is read. Every command must succeed. The outcome of each procedure is then checked through JSON
//! output and exit codes, never through the wording of a message.

mod operator;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;
use tooling::workspace::{Profile, Workspace};

use self::operator::{Operator, eventually, items};
use self::workload::Workload;
use crate::guide::{self, Step};
use crate::machines::Debian;
use crate::package;

/// Time that the installation guide promises for three machines.
const PROMISED: Duration = Duration::from_secs(600);
const ONE: &[u8] = &[1];
const THREE: &[u8] = &[1, 2, 3];
/// Exit code of `taskd task show` for an unknown task.
const NOT_FOUND: i32 = 4;

/// A page in `docs/guides/`, and a heading on it.
#[derive(Clone, Copy, Debug)]
struct Procedure(&'static str, &'static str);

const INSTALL_ONE: Procedure = Procedure("install.md", "One machine");
const SELECT_RELEASE: Procedure = Procedure("install.md", "Select a ZooKeeper release");
const INSTALL_THREE: Procedure = Procedure("install.md", "Three machines");
const ADD_NODE: Procedure = Procedure("install.md", "Add a node");
const CONNECT: Procedure = Procedure("tls.md", "Connect from another machine");
const RENEW: Procedure = Procedure("tls.md", "Renew certificates");
const CHANGE_PASSWORD: Procedure = Procedure("zookeeper.md", "Change the password");
const ZOOKEEPER_TLS: Procedure = Procedure("zookeeper.md", "TLS to ZooKeeper");
const UPGRADE: Procedure = Procedure("upgrade.md", "Upgrade the nodes");
const MONITOR: Procedure = Procedure("monitoring.md", "Set up Prometheus");
const SAVE: Procedure = Procedure("backup.md", "Save a snapshot");
const RESTORE_CLUSTER: Procedure = Procedure("backup.md", "Restore a cluster");
const RESTORE_ONE: Procedure = Procedure("backup.md", "Restore a single machine");
const REPLACE: Procedure = Procedure("replace-a-machine.md", "Replace the machine");
const GROW_PREPARE: Procedure = Procedure("grow-a-cluster.md", "Prepare the machines");
const GROW_MIGRATE: Procedure = Procedure("grow-a-cluster.md", "Migrate the cluster");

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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Install three machines, monitor and maintain them, restore a backup, and replace a machine
    Cluster,
    /// Install one machine, restore a backup, grow to three machines, and add a node
    Grow,
}

pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let debian = Debian::make(workspace)?;
    let dir = workspace.run_dir()?;
    let package = match &options.taskd {
        Some(binary) => package::around(workspace, binary, dir.path())?,
        None => package::build(workspace, Profile::from_dev_flag(options.dev), dir.path())?,
    };
    let begun = Instant::now();
    for scenario in options.only.as_ref().map_or(Scenario::value_variants(), std::slice::from_ref) {
        let start = Instant::now();
        let operator = Operator::boot(&workspace.root, &debian, &package, 4)?;
        match scenario {
            Scenario::Cluster => cluster(&operator)?,
            Scenario::Grow => grow(&operator)?,
        }
        println!("scenario {scenario:?} passed in {} s", start.elapsed().as_secs());
    }
    println!("all procedures passed in {} s", begun.elapsed().as_secs());
    Ok(())
}

fn cluster(operator: &Operator) -> Result<()> {
    let start = Instant::now();
    operator.follow(SELECT_RELEASE, THREE)?;
    operator.follow(INSTALL_THREE, THREE)?;
    operator.healthy(THREE)?;
    let took = start.elapsed();
    recommended_ensemble(operator)?;
    operator.run(1, "cd /usr/share/doc/taskd-node && ls CHANGELOG.md SECURITY.md guides/install.md && ! test -e internals")?;

    let workload = Workload::submit(operator, "maintenance", THREE)?;
    for procedure in [CONNECT, MONITOR, RENEW, CHANGE_PASSWORD, UPGRADE] {
        operator.follow(procedure, THREE)?;
        operator.healthy(THREE)?;
    }
    workload.verify(operator, THREE, &[])?;
    monitored(operator)?;

    restore(operator, RESTORE_CLUSTER, THREE)?;

    let workload = Workload::submit(operator, "replace", THREE)?;
    operator.machines.cut_power(3)?;
    let nodes = &[1, 2, 4];
    operator.follow(SELECT_RELEASE, &[4])?;
    operator.follow(REPLACE, nodes)?;
    operator.healthy(nodes)?;
    workload.verify(operator, nodes, &[3])?;
    // The new machine must count towards the quorum, so that the cluster tolerates the next failure.
    operator.machines.cut_power(2)?;
    eventually(|| runs_a_task(operator, 4))?;
    // Checked last, so that a slow machine does not hide other failures.
    ensure!(took < PROMISED, "the installation took {took:?}, but the guide promises {PROMISED:?}");
    Ok(())
}

fn grow(operator: &Operator) -> Result<()> {
    operator.follow(INSTALL_ONE, ONE)?;
    restore(operator, RESTORE_ONE, ONE)?;

    let workload = Workload::submit(operator, "grow", ONE)?;
    operator.follow(SELECT_RELEASE, THREE)?;
    operator.follow(GROW_PREPARE, THREE)?;
    operator.follow(GROW_MIGRATE, THREE)?;
    operator.healthy(THREE)?;
    workload.verify(operator, THREE, ONE)?;

    let nodes = &[1, 2, 3, 4];
    operator.follow(ADD_NODE, nodes)?;
    operator.follow(ZOOKEEPER_TLS, THREE)?;
    operator.healthy(nodes)?;
    operator.run(1, "taskd db verify")?;
    nodes.iter().try_for_each(|&number| runs_a_task(operator, number))
}

/// Checks that doctor has no note on ZooKeeper's release or timing, that the server logs, and that a repeated setup leaves it running.
fn recommended_ensemble(operator: &Operator) -> Result<()> {
    let report = operator.json(1, "taskd doctor -o json")?;
    let is_zookeeper = |note: &Value| note["check"].as_str().is_none_or(|it| it.starts_with("ZooKeeper"));
    ensure!(report["notes"].is_array() && !items(&report["notes"]).any(is_zookeeper), "{report:#}");
    operator.run(1, "test -s /var/log/zookeeper/zookeeper.log")?;
    let pid = || operator.run(1, "systemctl show --property MainPID zookeeper");
    let before = pid()?;
    operator.run(1, "taskd coordination setup --members 10.0.0.1,10.0.0.2,10.0.0.3")?;
    ensure!(pid()? == before, "repeating the setup restarted ZooKeeper");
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

fn runs_a_task(operator: &Operator, number: u8) -> Result<()> {
    operator
        .run(1, &format!("timeout 60 taskd task submit --wait --require node=n{number} -- true"))
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds a renamed heading or an unplaced step without booting a machine.
    #[test]
    fn every_procedure_can_be_read() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let cluster = [
            SELECT_RELEASE,
            INSTALL_THREE,
            ADD_NODE,
            CONNECT,
            RENEW,
            CHANGE_PASSWORD,
            ZOOKEEPER_TLS,
            UPGRADE,
            MONITOR,
            SAVE,
            RESTORE_CLUSTER,
            REPLACE,
            GROW_PREPARE,
            GROW_MIGRATE,
        ];
        for (procedures, all) in [(&[INSTALL_ONE, RESTORE_ONE][..], ONE), (&cluster, THREE)] {
            for procedure in procedures {
                procedure.steps(&root, all).unwrap();
            }
        }
    }
}
