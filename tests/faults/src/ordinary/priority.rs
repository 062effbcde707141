//! Gives the cluster precedence on the CPUs during a planned move.
//!
//! The documented bound of a move requires machines with spare CPU time. Here, all nodes and ZooKeeper servers
//! share the cores with the application, its database, Prometheus and other suites. A move takes several
//! consecutive ZooKeeper requests, and each thread on their path would wait behind those processes. The
//! cluster's own work, such as a simultaneous change of leader, still counts against the bound.

use std::process::Command;

use harness::process;

use crate::installed::journal::Journal;
use crate::lab::Lab;

/// The scheduling policy of the nodes and the ZooKeeper servers. A nice value would have no effect on the
/// processes of other sessions or cgroups.
#[derive(Clone, Copy, Debug)]
pub(super) enum Policy {
    Normal,
    RealTime,
}

/// Sets the policy of the running processes. Their children do not inherit it. A failure is only noted,
/// because a thread can exit during the call, and containers may forbid real-time policies.
pub(super) fn set(lab: &Lab, policy: Policy, journal: &Journal) {
    // A node that replays the task log must not delay ZooKeeper. The observer outranks both.
    let servers = lab.servers.iter().flat_map(|server| server.process.pid()).map(|pid| (pid, "2"));
    let nodes = lab.nodes.iter().flat_map(|node| node.pid()).map(|pid| (pid, "1"));
    for (pid, priority) in servers.chain(nodes) {
        let mut chrt = Command::new("chrt");
        chrt.args(["--all-tasks", "--reset-on-fork", "--pid"]).args(match policy {
            Policy::Normal => ["--other", "0"],
            Policy::RealTime => ["--rr", priority],
        });
        if let Err(error) = process::run(chrt.arg(pid.to_string()), "") {
            journal.note(&format!("failed to set the scheduling policy {policy:?}: {error:#}"));
        }
    }
}
