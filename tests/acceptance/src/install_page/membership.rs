//! The scenarios that add and replace machines.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::ensemble::Https;
use super::operator::{Operator, eventually};
use super::submitter::with_submissions;
use super::workload::Workload;
use super::{
    ADD_NODE, GROW_MIGRATE, GROW_PREPARE, INIT, INSTALL, INSTALL_ONE, INSTALL_THREE, ONE, OWN_BUNDLES,
    OWN_ENSEMBLE, OWN_TLS, REPLACE, RESTORE_ONE, THREE, VERIFY, ensemble, restore,
};
use crate::machines::Disk;

const FOUR: &[u8] = &[1, 2, 3, 4];
/// Time for which empty servers must not serve. A new ensemble needs about 10 s on two cores.
const NO_QUORUM_FOR: Duration = Duration::from_secs(30);

pub(super) fn grow(operator: &mut Operator) -> Result<()> {
    operator.follow(INSTALL_ONE, ONE)?;
    restore(operator, RESTORE_ONE, ONE)?;

    operator.follow(GROW_PREPARE, THREE)?;
    operator.interrupt_setup(FOUR)?;
    let workload = Workload::submit(operator, "grow", ONE)?;
    // The migration must wait for the running task, which finishes only after the pause.
    let finish = "until taskd cluster status | grep -qi paused; do sleep 1; done; sleep 5; touch /run/grow";
    operator.run(1, &format!("systemd-run sh -c '{finish}'"))?;
    with_submissions(operator, 1, |operator| operator.follow(GROW_MIGRATE, THREE))?;
    operator.healthy(THREE)?;
    workload.verify(operator, THREE, &[])?;
    ensemble::is_secure(operator, THREE, Https::Disabled)?;

    add_node(operator)?;
    operator.run(1, "taskd db verify").map(drop)
}

fn add_node(operator: &mut Operator) -> Result<()> {
    with_submissions(operator, 1, |operator| operator.follow(ADD_NODE, FOUR))?;
    operator.healthy(FOUR)?;
    FOUR.iter().try_for_each(|&number| operator.runs_a_task(number))
}

pub(super) fn replace(operator: &mut Operator) -> Result<()> {
    operator.interrupt_setup(FOUR)?;
    operator.follow(INSTALL_THREE, THREE)?;
    operator.healthy(THREE)?;

    let nodes = &[1, 2, 4];
    let workload = Workload::submit(operator, "replace", THREE)?;
    with_submissions(operator, 1, |operator| {
        operator.machines.cut_power(3)?;
        operator.follow(REPLACE, nodes)
    })?;
    operator.healthy(nodes)?;
    workload.verify(operator, nodes, &[3])?;
    ensemble::is_secure(operator, nodes, Https::Enabled)?;

    reinstall(operator, 2, 1, nodes)?;
    operator.run(1, "scp -rp /etc/taskd/ca n2:/etc/taskd/")?;
    reinstall(operator, 1, 2, nodes)?;
    // No original disk remains. The last replacement must count towards the quorum.
    operator.machines.cut_power(2)?;
    eventually(|| operator.runs_a_task(4))?;
    workload.verify(operator, &[1, 4], &[3])
}

/// Replaces the machine `number` with one of the same name and address. The machine `inviter` has the CA.
fn reinstall(operator: &mut Operator, number: u8, inviter: u8, nodes: &[u8]) -> Result<()> {
    let name = format!("n{number}");
    println!("== replace {name} under the same name and address");
    with_submissions(operator, inviter, |operator| {
        operator.wipe(number)?;
        operator.interrupt_setup(&[number])?;
        operator.run(number, INSTALL)?;
        let invite = format!("taskd cluster invite {name}=10.0.0.{number} --replaces {name}");
        operator.show(inviter, &format!("{invite}\nscp {name}.join {name}:"))?;
        operator.show(number, &format!("taskd cluster join {name}.join"))?;
        ensemble::leader(operator, nodes)?;
        operator.healthy(nodes).map(drop)
    })
}

/// Checks that two machines that have lost their disks form no quorum with their original join files, which
/// would discard the data of the third.
pub(super) fn wiped(operator: &mut Operator) -> Result<()> {
    let join = |operator: &Operator, number: u8| {
        let join = format!("systemd-run --unit join --same-dir taskd cluster join n{number}.join");
        operator.run(number, &join)
    };
    let prepare = |operator: &Operator, number: u8| {
        operator.run(number, &format!("{INSTALL} && scp n1:n{number}.join ."))
    };
    operator.run(1, &format!("{INSTALL} && {INIT}"))?;
    for number in [2, 3] {
        prepare(operator, number)?;
        join(operator, number)?;
    }
    operator.healthy(THREE)?;

    println!("== delete only ZooKeeper's database on n2 and n3");
    for command in
        ["stop taskd-zookeeper && rm -r /var/lib/taskd-zookeeper/version-2", "start taskd-zookeeper"]
    {
        for number in [2, 3] {
            operator.run(number, &format!("systemctl {command}"))?;
        }
    }
    for number in [2, 3] {
        ensemble::certificate(operator, number)?;
    }
    no_quorum(operator)?;

    for is_survivor_on in [false, true] {
        println!("== wipe n2 and n3, and join while n1 is {}", if is_survivor_on { "on" } else { "off" });
        operator.wipe(2)?;
        operator.wipe(3)?;
        // After a reboot without a quorum, n1 most resembles a machine that has just run `init`.
        operator.machines.reboot(1, Disk::Kept)?;
        prepare(operator, 2)?;
        prepare(operator, 3)?;
        if !is_survivor_on {
            operator.machines.cut_power(1)?;
        }
        join(operator, 2)?;
        join(operator, 3)?;
        no_quorum(operator)?;
        for number in [2, 3] {
            eventually(|| operator.run(number, "systemctl show -P ExecMainStatus join | grep -x 1"))?;
            operator.show(number, "journalctl --output cat --unit join")?;
        }
    }
    Ok(())
}

/// Checks that neither n2 nor n3 serves for [`NO_QUORUM_FOR`].
fn no_quorum(operator: &Operator) -> Result<()> {
    let deadline = Instant::now() + NO_QUORUM_FOR;
    while Instant::now() < deadline {
        for number in [2, 3] {
            ensure!(ensemble::mode(operator, number)?.is_none(), "the empty server on n{number} is serving");
        }
        thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

/// Installs a cluster with Debian's ZooKeeper and `coordination setup`, as in release 0.5, and adds a node.
pub(super) fn debian(operator: &mut Operator) -> Result<()> {
    const SETUP: &str = "taskd coordination setup --members 10.0.0.1,10.0.0.2,10.0.0.3";
    for &number in THREE {
        operator.run(number, "apt-get install -y ./taskd-node_*.deb")?;
    }
    operator.follow(OWN_BUNDLES, THREE)?;
    operator.follow(OWN_ENSEMBLE, THREE)?;
    eventually(|| operator.run(1, "taskd coordination setup --check"))?;
    for &number in THREE {
        operator.run(number, "systemctl enable --now taskd-node")?;
    }
    operator.show(1, VERIFY)?;
    operator.healthy(THREE)?;
    let before = operator.invocations(THREE, "zookeeper")?;
    operator.run(1, SETUP)?;
    add_node(operator)?;
    ensure!(operator.invocations(THREE, "zookeeper")? == before, "ZooKeeper was restarted");
    operator.follow(OWN_TLS, THREE)?;
    operator.healthy(FOUR).map(drop)
}
