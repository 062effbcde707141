//! The forks and execs that a command costs its node. Unlike times, counts are the same on every machine.

use std::process::{Command, Stdio};

use harness::{Daemon, until};
use nix::sys::signal::Signal;

use crate::support::{Cluster, SOON};

const COMMANDS: usize = 24;

/// System calls that create a process or execute a file.
const CALLS: &str = "trace=clone,clone3,fork,vfork,execve";

#[tokio::test]
async fn a_short_command_takes_one_program_and_reuses_a_shim() {
    if !harness::process::succeeds(Command::new("strace").arg("-V")) {
        harness::skip("strace is missing: apt-get install strace");
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return harness::skip("tracing a running process requires root");
    }
    // Mounts by other tests retire shims, and a burst of them can prevent all reuse in one batch.
    for _ in 0..5 {
        if count_processes_of_a_batch().await < 1 + COMMANDS * 3 {
            return;
        }
    }
    panic!("no shim was reused in five batches");
}

async fn count_processes_of_a_batch() -> usize {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].environment.insert("TASKD_NODE__SLOTS".to_owned(), "2".to_owned());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let trace = cluster.dir.path().join("trace");
    let mut strace = Daemon::new("strace", cluster.dir.path().join("strace.log"));
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-e", CALLS, "-e", "signal=none", "-o"]).arg(&trace);
    command.args(["-p", &cluster.nodes[0].pid().to_string()]).stdin(Stdio::null());
    strace.start(&mut command).unwrap();
    until("strace is attached", SOON, async || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid())).unwrap();
        (!status.contains("TracerPid:\t0")).then_some(())
    })
    .await;

    let batch = cluster.dir.path().join("batch.jsonl");
    std::fs::write(&batch, "{\"command\": [\"true\"]}\n".repeat(COMMANDS)).unwrap();
    let submitted = cluster.cli(&["task", "submit", "--batch", batch.to_str().unwrap()]).await;
    assert_eq!(submitted.code, 0, "{submitted:?}");
    for id in submitted.stdout.split_whitespace() {
        cluster.reaches(id, &["succeeded"]).await;
    }
    strace.signal(Signal::SIGINT).unwrap();
    until("strace is gone", SOON, async || strace.ended().unwrap()).await;

    let trace = std::fs::read_to_string(&trace).unwrap();
    // A call that another process interrupts has a second line with its result.
    let count = |is_one: fn(&str) -> bool| trace.lines().filter(|line| is_one(line)).count();
    let processes = count(|line| {
        [" clone(", " clone3(", " fork(", " vfork("].iter().any(|call| line.contains(call))
            && !line.contains("CLONE_THREAD")
    });
    let programs = count(|line| line.contains("execve") && line.ends_with(" = 0"));
    // The fork server adds one process and one exec. A new shim and its init add two processes.
    assert_eq!(programs, 1 + COMMANDS, "{trace}");
    assert!(processes > COMMANDS, "{processes} processes\n{trace}");
    processes
}
