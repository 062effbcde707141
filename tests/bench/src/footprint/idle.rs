//! The syncs, written bytes and CPU time of a node without work.
//!
//! Tracing costs CPU time, so `strace` counts the syncs of a second node.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::cluster::Host;

use super::subject::{READY_WITHIN, Subject};
use crate::cpu::Snapshot;

pub(super) const DAY_S: f64 = 86_400.0;
/// The time for the work that follows a start.
const SETTLE: Duration = Duration::from_secs(10);
const SYNC_CALLS: &str = "trace=fsync,fdatasync,sync,syncfs,msync";

/// The resources that a node has used.
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) syncs: f64,
    pub(super) written_bytes: f64,
    pub(super) cpu_s: f64,
}

impl Usage {
    fn read(pid: i32, trace: &Path) -> Result<Self> {
        let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
        let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        Ok(Self {
            // Concurrent calls take two lines each, of which only the second has the result.
            syncs: fs::read_to_string(trace)?.matches(" = ").count() as f64,
            written_bytes: written.context("the kernel does not count written bytes")?.parse()?,
            cpu_s: Snapshot::take()?.trees_s(&[pid]),
        })
    }
}

/// Measures an idle node for `window`, and extrapolates its usage to a day.
pub(super) fn daily_usage(subject: &Subject<'_>, window: Duration) -> Result<Usage> {
    let mut plain = subject.prepare()?;
    plain.start(READY_WITHIN)?;
    let mut traced = subject.prepare()?;
    let trace = traced.dir().join("syncs");
    let mut strace = Host::Loopback.command("strace");
    // With -D, the node remains the direct child.
    strace.args(["-D", "-f", "--seccomp-bpf", "-e", SYNC_CALLS, "-o"]).arg(&trace);
    strace.arg(&traced.program).args(&traced.nodes[0].arguments);
    traced.nodes[0].start_with(|_| strace)?;
    traced.wait_ready(READY_WITHIN)?;
    subject.interrupt.sleep(SETTLE)?;

    let pid = plain.nodes[0].process.pid()?;
    let before = Usage::read(pid, &trace)?;
    let start = Instant::now();
    ensure!(before.syncs > 0.0, "strace recorded no sync during the node's start");
    ensure!(before.written_bytes > 0.0, "{} must be on a disk", plain.dir().display());
    subject.interrupt.sleep(window)?;
    let after = Usage::read(pid, &trace)?;
    let scale = DAY_S / start.elapsed().as_secs_f64();
    // A node that has failed would also be quiet.
    plain.wait_ready(READY_WITHIN)?;
    traced.wait_ready(READY_WITHIN)?;
    Ok(Usage {
        syncs: (after.syncs - before.syncs) * scale,
        written_bytes: (after.written_bytes - before.written_bytes) * scale,
        cpu_s: (after.cpu_s - before.cpu_s) * scale,
    })
}
