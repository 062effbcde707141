//! The resources that the daemons have used, as the kernel reports them.

use std::fs;

use anyhow::{Context, Result};
use harness::cluster::Cluster;
use harness::{stats, usage};

/// The totals of one daemon.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    cpu_s: f64,
    /// Bytes sent and received.
    traffic_mib: f64,
    resident_mib: f64,
}

/// The totals of all nodes, which are zero for those that have not started.
#[derive(Debug)]
pub(super) struct Sample(Vec<Usage>);

/// The cost of a phase. The first node is the leader, and the figures of followers are medians.
#[derive(Debug)]
pub(super) struct Cost {
    pub(super) leader_s: f64,
    pub(super) follower_s: f64,
    pub(super) follower_mib: f64,
    pub(super) resident_mib: f64,
}

impl Sample {
    pub(super) fn take(cluster: &Cluster) -> Result<Self> {
        let nodes = cluster.nodes.iter();
        nodes
            .map(|node| node.process.pid().map_or(Ok(Usage::default()), read))
            .collect::<Result<_>>()
            .map(Self)
    }

    pub(super) fn since(&self, before: &Self) -> Cost {
        let used = |figure: fn(&Usage) -> f64| -> Vec<f64> {
            self.0.iter().zip(&before.0).map(|(now, before)| figure(now) - figure(before)).collect()
        };
        let followers = |values: &[f64]| values.get(1..).and_then(stats::median).unwrap_or(f64::NAN);
        let cpu_s = used(|usage| usage.cpu_s);
        Cost {
            leader_s: cpu_s.first().copied().unwrap_or(f64::NAN),
            follower_s: followers(&cpu_s),
            follower_mib: followers(&used(|usage| usage.traffic_mib)),
            resident_mib: followers(&self.0.iter().map(|usage| usage.resident_mib).collect::<Vec<_>>()),
        }
    }
}

fn read(pid: i32) -> Result<Usage> {
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"));
    // The first column has the received bytes, and the ninth the sent ones.
    let bytes = counters.context("a node has no eth0")?.split_whitespace().step_by(8).map(str::parse::<f64>);
    Ok(Usage {
        cpu_s: usage::cpu_time(pid)?.as_secs_f64(),
        traffic_mib: bytes.sum::<Result<f64, _>>()? / f64::from(1 << 20),
        resident_mib: usage::memory_mib(pid, "VmRSS")?,
    })
}
