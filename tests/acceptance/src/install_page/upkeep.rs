//! The scenario for a cluster on ordinary machines: host names, firewalls, dedicated disks and updates.

use anyhow::{Result, ensure};

use super::ensemble::{self, Https};
use super::operator::{Operator, eventually, items};
use super::{CHANGE_ADDRESS, INSTALL, INSTALL_THREE, START_OVER, THREE, UNITS, VERIFY};

const INIT: &str = "taskd cluster init n1=n1 n2=n2 n3=n3";
const DATA: &str = "/var/lib/taskd-zookeeper";

pub(super) fn maintain(operator: &mut Operator) -> Result<()> {
    for &number in THREE {
        // A minimal system has no `kill` binary.
        let prepare = format!("rm /usr/bin/kill && mkdir /srv/disk {DATA} && mount --bind /srv/disk {DATA}");
        operator.run(number, &format!("{prepare} && {INSTALL}"))?;
    }
    dry_run(operator, 1, INIT)?;
    operator.show(1, &format!("{INIT}\nscp n2.join n2:\nscp n3.join n3:"))?;
    for number in [2, 3] {
        blocked_ports(operator, number)?;
        dry_run(operator, number, "taskd cluster join n?.join")?;
        operator.show(number, "taskd cluster join n?.join")?;
    }
    operator.show(1, VERIFY)?;
    dry_run(operator, 1, "taskd cluster invite n4=10.0.0.4")?;
    operator.run(1, "cp -p /etc/taskd/taskd.toml /tmp && echo 'a typo' >>/etc/taskd/taskd.toml")?;
    operator.run(1, "! systemctl reload taskd-node && systemctl is-active taskd-node")?;
    operator.run(1, "cp /tmp/taskd.toml /etc/taskd && systemctl reload taskd-node")?;

    for &number in THREE {
        operator.show(number, "taskd cluster update --https")?;
    }
    ensemble::is_secure(operator, THREE, Https::Enabled)?;
    update_java(operator)?;
    repair_names(operator)?;
    move_name(operator)?;

    operator.follow(START_OVER, THREE)?;
    operator.run(1, "! ls /etc/systemd/system | grep taskd && rm ./*.join")?;
    operator.follow(INSTALL_THREE, THREE)?;
    set_address(operator, 3, 33)?;
    operator.follow(CHANGE_ADDRESS, THREE)?;
    operator.healthy(THREE)?;
    operator.runs_a_task(3)
}

/// Returns the files and the running services that a setup command could change.
fn state(operator: &Operator, number: u8) -> Result<String> {
    let files = operator.run(number, "find /etc /root -printf '%p %C@\\n' | sort")?;
    Ok(format!("{files}{:?}", operator.invocations(&[number], UNITS)?))
}

/// Checks that a command's dry run changes nothing, and returns its plan.
fn dry_run(operator: &Operator, number: u8, command: &str) -> Result<Vec<String>> {
    let before = state(operator, number)?;
    let outcome = operator.json(number, &format!("{command} --dry-run -o json"))?;
    ensure!(state(operator, number)? == before, "`{command} --dry-run` changed n{number}");
    let plan: Vec<_> = items(&outcome["plan"]).filter_map(|line| Some(line.as_str()?.to_owned())).collect();
    println!("n{number} $ {command} --dry-run\n{}", plan.join("\n"));
    ensure!(!plan.is_empty(), "the dry run has no plan: {outcome:#}");
    Ok(plan)
}

/// Checks that `join` changes nothing while either direction to a quorum port of n1 is blocked.
fn blocked_ports(operator: &Operator, number: u8) -> Result<()> {
    let before = state(operator, number)?;
    for (from, to, port) in [(1, number, 3888), (number, 1, 2888)] {
        let rule = format!("to 10.0.0.{to} ipproto 6 dport {port} unreachable");
        operator.run(from, &format!("ip rule add {rule}"))?;
        operator.show(number, "taskd cluster join n?.join --timeout 1s && exit 1 || test $? = 1")?;
        operator.run(from, &format!("ip rule delete {rule}"))?;
    }
    ensure!(state(operator, number)? == before, "n{number} was configured behind a firewall");
    Ok(())
}

/// Runs `cluster update` on n1, which must restart the server exactly if `restarts` is set.
fn update(operator: &Operator, restarts: bool) -> Result<()> {
    let before = operator.invocations(&[1], "taskd-zookeeper")?;
    dry_run(operator, 1, "taskd cluster update")?;
    operator.show(1, "taskd cluster update")?;
    let has_restarted = operator.invocations(&[1], "taskd-zookeeper")? != before;
    ensure!(has_restarted == restarts, "expected a restart: {restarts}");
    Ok(())
}

/// Replaces a library of Java as a package manager does. Only `cluster update` may then restart the server.
fn update_java(operator: &Operator) -> Result<()> {
    let excluded = r#"do "/etc/needrestart/conf.d/taskd-zookeeper.conf"; my $all = $nrconf{override_rc};
        exit !grep { "taskd-zookeeper.service" =~ $_ && !$all->{$_} } keys %$all"#;
    operator.run(1, &format!("perl -e '{excluded}'"))?;
    update(operator, false)?;
    operator.run(1, "cd /usr/lib/jvm/default-java/lib && cp -p libnet.so new && mv new libnet.so")?;
    update(operator, true)?;
    update(operator, false)
}

/// Checks that `cluster update` gives a hosts file to a server that has none.
fn repair_names(operator: &Operator) -> Result<()> {
    let undo = "cd /etc/taskd-zookeeper && systemctl disable --now taskd-zookeeper-hosts && rm hosts \
        refresh-hosts && sed -i 's/-Djdk[^ ]* //' environment && systemctl restart taskd-zookeeper";
    operator.run(1, undo)?;
    update(operator, true)?;
    operator.run(1, "pgrep -u taskd-zookeeper -af java | grep jdk.net.hosts.file").map(drop)
}

/// Changes the address of the name n3. The server on n2 must then form a quorum with it.
fn move_name(operator: &Operator) -> Result<()> {
    set_address(operator, 3, 13)?;
    for &number in THREE {
        operator.run(number, "sed -i 's/^10.0.0.3 /10.0.0.13 /' /etc/hosts")?;
    }
    for &number in THREE {
        let entry = "grep -m 1 ' n3$' /etc/taskd-zookeeper/hosts | grep '^10.0.0.13 '";
        eventually(|| operator.run(number, entry))?;
    }
    operator.run(3, "systemctl restart taskd-zookeeper")?;
    operator.show(1, VERIFY)?;
    operator.run(1, "systemctl stop taskd-zookeeper")?;
    operator.run(2, "systemctl restart taskd-zookeeper")?;
    eventually(|| operator.runs_a_task(3))?;
    set_address(operator, 13, 3)
}

/// Moves n3 from the address 10.0.0.`old` to 10.0.0.`new`.
fn set_address(operator: &Operator, old: u8, new: u8) -> Result<()> {
    println!("== move n3 to 10.0.0.{new}");
    let command =
        format!("ip address delete 10.0.0.{old}/24 dev host0 && ip address add 10.0.0.{new}/24 dev host0");
    operator.run(3, &command).map(drop)
}
