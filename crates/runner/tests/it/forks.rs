//! The fork server can exit at any time without affecting running tasks.

use std::time::Duration;

use harness::process::command_line;
use nix::sys::signal::Signal;
use proto::task::AttemptEnd;

use crate::common::{Link, Node, attempt, eventually, options, sh, shim, shim_by, signal};

/// Returns the process ID of the fork server of the runner in `dir`.
fn server(dir: &std::path::Path) -> Option<i32> {
    let dir = dir.canonicalize().unwrap().display().to_string();
    let found = harness::process::processes_with(&dir).into_iter().find(|process| {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", process.pid)).unwrap_or_default();
        name.trim_end() == "taskd-shims"
    });
    found.map(|process| process.pid)
}

#[tokio::test]
async fn shims_outlive_the_process_that_forked_them_and_it_is_replaced() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let (started, gate) = (dir.path().join("started"), dir.path().join("gate"));
    let waits =
        format!("touch {}; until [ -e {} ]; do sleep 0.02; done; exit 3", started.display(), gate.display());
    node.start(attempt(1), sh(&waits)).await;
    let first = eventually("the server", || server(dir.path())).await;
    // The shim writes its state earlier, while the start can still be canceled.
    eventually("the command's start", || started.exists().then_some(())).await;
    signal(first, Signal::SIGKILL);
    // Wait for the server's exit, because the next request would be lost with it.
    eventually("its end", || server(dir.path()).is_none().then_some(())).await;
    node.start(attempt(2), sh("exit 4")).await;
    assert_eq!(link.end_of(attempt(2)).await, AttemptEnd::Exited { code: 4 });
    let second = eventually("another server", || server(dir.path())).await;
    assert_ne!(first, second);
    assert!(link.outcome(attempt(1)).is_none(), "it runs on");
    std::fs::write(&gate, "").unwrap();
    assert_eq!(link.end_of(attempt(1)).await, AttemptEnd::Exited { code: 3 }, "its own shim saw it");
    node.stop().await;
    eventually("the server's end", || server(dir.path()).is_none().then_some(())).await;
}

/// If the server is killed at any point of a start, the attempt either runs once, or never runs and counts as a node fault.
#[tokio::test]
async fn a_server_that_dies_with_orders_in_hand_loses_no_attempt_and_doubles_none() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    let ran = dir.path().join("ran");
    let mut never = 0;
    for n in 1..=24_u32 {
        node.start(attempt(n.into()), sh(&format!("echo {n} >> {}", ran.display()))).await;
        tokio::time::sleep(Duration::from_micros(u64::from(n % 12) * 400)).await;
        if let Some(pid) = server(dir.path()) {
            signal(pid, Signal::SIGKILL);
        }
        match link.end_of(attempt(n.into())).await {
            AttemptEnd::Exited { code: 0 } => {}
            AttemptEnd::Lost { .. } => {
                never += 1;
                assert!(link.outcome(attempt(n.into())).unwrap().node_failed, "attempt {n}");
            }
            other => panic!("attempt {n}: {other:?}"),
        }
        eventually("a node that takes work", || {
            link.with(|leader| (!leader.beats.last()?.capacity.draining).then_some(()))
        })
        .await;
    }
    let ran = std::fs::read_to_string(&ran).unwrap_or_default();
    assert_eq!(ran.lines().count(), 24 - never, "each once, but for those that never began: {ran:?}");
    node.stop().await;
}

/// A binary of the first release cannot fork shims, and is executed for each one.
#[tokio::test]
async fn a_program_that_cannot_fork_shims_is_started_for_each() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let mut options = options(dir.path(), &link, 1);
    options.shim = shim_by(dir.path(), "[ $# = 1 ] || exit 1\nexec \"$SHIM\" \"$@\"");
    let node = Node::boot(options, &link).await;
    let gate = dir.path().join("gate");
    node.start(attempt(1), sh(&format!("until [ -e {} ]; do sleep 0.02; done; exit 3", gate.display())))
        .await;
    let shim = shim().program;
    let alone = eventually("its shim", || {
        let own = attempt(1).to_string();
        let found = harness::process::processes_with(&own).into_iter();
        found
            .map(|process| process.pid)
            .find(|pid| command_line(*pid).is_some_and(|line| line.contains(shim.to_str().unwrap())))
    })
    .await;
    assert!(alone > 0 && server(dir.path()).is_none());
    std::fs::write(gate, "").unwrap();
    assert_eq!(link.end_of(attempt(1)).await, AttemptEnd::Exited { code: 3 });
    node.stop().await;
}
