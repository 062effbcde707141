//! The output and the resource usage that the runner provides for the archive.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use proto::archive::OutputPiece;
use proto::runner::{RunnerError, Start, StartReply};
use runner::{Handle, OutputCalls as _};
use tokio::time::{Instant, sleep};

use crate::common::{Link, MODES, Node, PATIENCE, attempt, eventually, options, sh};

async fn boot(dir: &Path, link: &Link, incarnation: u128, archives_output: bool) -> Node {
    let mut options = options(dir, link, incarnation);
    (options.adopt, options.archives_output) = (true, archives_output);
    Node::boot(options, link).await
}

/// Waits until `count` attempts have unarchived output. Returns their pieces by task.
async fn pieces(handle: &Handle, count: usize) -> BTreeMap<u128, OutputPiece> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let pieces = handle.unarchived_output(1 << 20).await.unwrap();
        if pieces.len() == count {
            return pieces.into_iter().map(|piece| (piece.attempt.task.as_u128(), piece)).collect();
        }
        assert!(Instant::now() < deadline, "{pieces:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn confirm(handle: &Handle, pieces: &[&OutputPiece]) {
    let ends = pieces.iter().map(|it| (it.attempt, it.offset + it.bytes.len() as u64, it.is_last));
    handle.output_archived(ends.collect()).await;
}

fn summary(piece: &OutputPiece) -> (u64, &str, bool, bool) {
    (piece.offset, std::str::from_utf8(&piece.bytes).unwrap(), piece.is_last, piece.is_bulk)
}

#[tokio::test]
async fn output_waits_for_the_archive_across_purges_and_restarts() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let file = |n, name: &str| dir.path().join(format!("runner/attempts/{}/{name}", attempt(n)));
    let node = boot(dir.path(), &link, 1, false).await;
    node.start(attempt(1), sh("echo old; exit 1")).await;
    eventually("the acknowledgment", || file(1, "done.json").exists().then_some(())).await;
    assert_eq!(node.handle.output_backlog().await, None);
    node.stop().await;

    let node = boot(dir.path(), &link, 2, true).await;
    let gate = dir.path().join("gate");
    let waits = format!("echo begun; until [ -e {} ]; do sleep 0.02; done; echo ended", gate.display());
    for (n, script) in [(2, "echo purged"), (3, "true"), (4, &waits)] {
        node.start(attempt(n), sh(script)).await;
    }
    eventually("the acknowledgments", || [2, 3].iter().all(|n| file(*n, "done.json").exists()).then_some(()))
        .await;
    let found = pieces(&node.handle, 3).await;
    assert_eq!(summary(&found[&1]), (0, "old\n", true, false));
    assert_eq!(summary(&found[&4]), (0, "begun\n", false, true));
    confirm(&node.handle, &[&found[&1], &found[&4]]).await;
    eventually("the offset", || file(4, "archived.json").metadata().ok().filter(|it| it.len() > 0)).await;
    link.with(|leader| leader.forgotten = vec![attempt(2)]);
    eventually("the purge", || file(2, "purged").exists().then_some(())).await;
    let _ = node.runner.drain().leave(Duration::from_secs(4)).await;

    let node = boot(dir.path(), &link, 3, true).await;
    assert!(node.handle.output_backlog().await.unwrap().is_urgent, "the purge waits for the archive");
    // Another owner reuses the ID of the purged task.
    let start = Start { attempt: attempt(2), spec: sh("true"), checkpoint: None, context: None };
    assert_eq!(node.try_start(node.batch(vec![start])).await, Ok(vec![StartReply::Busy]));
    assert_eq!(node.output(attempt(2), 0).await, Err(RunnerError::OutputRemoved { bytes: 7 }));
    std::fs::write(&gate, "").unwrap();
    let adopted = eventually("the outcome", || link.outcome(attempt(4))).await;
    assert_eq!(adopted.usage.unwrap().output_bytes, 12);
    let resumed = pieces(&node.handle, 2).await;
    assert_eq!(summary(&resumed[&2]), (0, "purged\n", true, true));
    assert_eq!(summary(&resumed[&4]), (6, "ended\n", true, true));
    assert_eq!([found[&4].started_ms, resumed[&4].started_ms].map(Some), [adopted.started_ms; 2]);
    confirm(&node.handle, &[&resumed[&2]]).await;
    eventually("the removal", || (!file(2, "").exists()).then_some(())).await;

    let handle = node.handle.clone();
    node.stop().await;
    assert_eq!(pieces(&handle, 1).await[&4], resumed[&4]);
    assert_eq!(handle.take_output_gap().await, None);
}

#[tokio::test]
async fn the_output_of_a_failure_is_offered_again_outside_the_bulk_files() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = boot(dir.path(), &link, 1, true).await;
    let gate = dir.path().join("gate");
    let script = format!("echo error; until [ -e {} ]; do sleep 0.02; done; exit 1", gate.display());
    node.start(attempt(1), sh(&script)).await;
    let running = pieces(&node.handle, 1).await;
    assert_eq!(summary(&running[&1]), (0, "error\n", false, true));
    confirm(&node.handle, &[&running[&1]]).await;
    std::fs::write(&gate, "").unwrap();
    eventually("the outcome", || link.outcome(attempt(1))).await;
    assert_eq!(summary(&pieces(&node.handle, 1).await[&1]), (0, "error\n", true, false));
    node.stop().await;
}

#[tokio::test]
async fn usage_covers_the_child_processes_but_not_the_daemon() {
    const MIB: u64 = 1 << 20;
    let ballast = std::hint::black_box(vec![1_u8; 64 * MIB as usize]);
    for (mode, fork_shims) in MODES.into_iter().zip([false, true, true]) {
        let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
        let mut options = options(dir.path(), &link, 1);
        mode.set(&mut options);
        options.fork_shims = fork_shims;
        let node = Node::boot(options, &link).await;
        // The subshell runs until the kernel has charged it 5 clock ticks of 10 ms.
        let spin =
            "until read -r s < /proc/self/stat && set -- $s && [ $((${14} + ${15})) -ge 5 ]; do :; done";
        let script = format!("({spin}); dd if=/dev/zero of=/dev/null bs=16M count=1 2> /dev/null; echo done");
        node.start(attempt(1), sh(&script)).await;
        let usage = eventually("the outcome", || link.outcome(attempt(1))).await.usage.unwrap();
        assert!(usage.cpu_ms >= 40 && usage.output_bytes == 5, "{mode:?}: {usage:?}");
        assert!((15 * MIB..48 * MIB).contains(&usage.peak_memory_bytes), "{mode:?}: {usage:?}");
        node.stop().await;
    }
    drop(ballast);
}

#[tokio::test]
async fn checks_that_are_repeated_are_not_archived() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = boot(dir.path(), &link, 1, true).await;
    for (n, script) in [(1, "echo not yet; exit 1"), (2, "echo ready"), (3, "echo typo; exit 127")] {
        let context = proto::runner::StartContext { not_yet_codes: vec![1], ..Default::default() };
        let start =
            Start { attempt: attempt(n), spec: sh(script), checkpoint: None, context: Some(context.into()) };
        assert_eq!(node.try_start(node.batch(vec![start])).await, Ok(vec![StartReply::Accepted]));
        link.end_of(attempt(n)).await;
    }
    assert_eq!(Vec::from_iter(pieces(&node.handle, 2).await.into_keys()), [2, 3]);
    node.stop().await;
}
