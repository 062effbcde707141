//! Behavior that ordinary scripts rely on: unique process IDs, all signals, and time for background processes to finish.

use std::path::Path;

use futures::future::join_all;
use nix::unistd::geteuid;
use proto::runner::Presence;
use proto::task::AttemptEnd;
use runner::Options;
use tempfile::TempDir;

use crate::common::{Link, MODES, Mode, Node, Sleeper, attempt, eventually, options, sh, shim_by, shim_pid};

const SUCCESS: AttemptEnd = AttemptEnd::Exited { code: 0 };

async fn boot(mode: Mode, change: impl FnOnce(&Path, &mut Options)) -> (TempDir, Node) {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let mut options = options(dir.path(), &link, 1);
    mode.set(&mut options);
    change(dir.path(), &mut options);
    (dir, Node::boot(options, &link).await)
}

/// Starts a task that writes its own id and those of two children to a file, and keeps running. Returns the ids.
async fn start_with_pids(node: &Node, dir: &Path, n: u128) -> Vec<u32> {
    let file = dir.join(format!("pids.{n}"));
    let script = format!("echo $$ $(sh -c 'echo $$') $(sh -c 'echo $$') >{}; exec sleep 60", file.display());
    node.start(attempt(n), sh(&script)).await;
    let written = || std::fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'));
    eventually("the process ids", written).await.split_whitespace().map(|pid| pid.parse().unwrap()).collect()
}

fn assert_distinct(pids: &[u32]) {
    assert_eq!(pids.iter().collect::<std::collections::BTreeSet<_>>().len(), pids.len(), "{pids:?}");
}

#[tokio::test]
async fn concurrent_and_consecutive_tasks_have_different_process_ids() {
    let (dir, node) = boot(Mode::Namespace, |_, _| ()).await;
    let mut pids = Vec::new();
    for n in 1..=6 {
        pids.extend(start_with_pids(&node, dir.path(), n).await);
    }
    node.cancel(attempt(6)).await;
    node.link.end_of(attempt(6)).await;
    pids.extend(start_with_pids(&node, dir.path(), 7).await);
    assert_distinct(&pids);
    node.stop().await;
}

#[tokio::test]
async fn a_restarted_daemon_avoids_the_process_ids_of_adopted_tasks() {
    // With the same seed, both daemons would choose the same ids for their first task.
    let same_seed = |_: &Path, options: &mut Options| (options.seed, options.adopt) = (Some([7; 32]), true);
    let (dir, node) = boot(Mode::Namespace, same_seed).await;
    let mut pids = start_with_pids(&node, dir.path(), 1).await;
    let _ = node.runner.drain().leave(crate::common::PATIENCE).await;
    let link = Link::new();
    let mut options = options(dir.path(), &link, 2);
    same_seed(dir.path(), &mut options);
    let node = Node::boot(options, &link).await;
    pids.extend(start_with_pids(&node, dir.path(), 2).await);
    assert_distinct(&pids);
    node.stop().await;
}

#[tokio::test]
async fn process_ids_differ_in_a_user_namespace_and_where_the_next_id_cannot_be_set() {
    if !geteuid().is_root()
        || !std::process::Command::new("unshare").args(["-Ur", "true"]).status().unwrap().success()
    {
        return harness::skip("this test needs root and user namespaces");
    }
    // The second resembles a container: `/proc/sys` is read-only, and no other `/proc` can be mounted.
    for (prepare, skipped) in [("true", false), ("mount -o bind,ro /proc/sys /proc/sys", true)] {
        let script =
            format!("exec unshare -m sh -c '{prepare} && exec unshare -Urm \"$@\"' - \"$SHIM\" \"$@\"");
        let (dir, node) = boot(Mode::Namespace, |dir, options| options.shim = shim_by(dir, &script)).await;
        let pids =
            [start_with_pids(&node, dir.path(), 1).await[0], start_with_pids(&node, dir.path(), 2).await[0]];
        assert_distinct(&pids);
        assert!(pids.iter().all(|pid| (*pid < 300) == skipped), "{prepare}: {pids:?}");
        node.stop().await;
    }
}

#[tokio::test]
async fn real_time_signals_are_handled_like_any_other() {
    for mode in MODES {
        let (_dir, node) = boot(mode, |_, _| ()).await;
        // The C library reserves 32 and 33.
        for signal in [32, 33, 34, 64] {
            let [main, orphan] = [0, 100].map(|base| attempt(base + signal as u128));
            node.start(main, sh(&format!("kill -{signal} $$"))).await;
            let script = format!(
                "p=$(sleep 60 >&- & echo $!); kill -{signal} $p; while kill -0 $p; do sleep 0.01; done"
            );
            node.start(orphan, sh(&script)).await;
            assert_eq!(node.link.end_of(main).await, AttemptEnd::Signaled { signal }, "{mode:?}");
            assert_eq!(node.link.end_of(orphan).await, SUCCESS, "{mode:?} {signal}");
        }
        if mode == Mode::Namespace && geteuid().is_root() {
            node.start(
                attempt(1),
                sh("[ $PPID = 1 ] && for n in 32 33 34 64; do kill -$n 1; done; sleep 0.1"),
            )
            .await;
            assert_eq!(node.link.end_of(attempt(1)).await, SUCCESS, "the init ignores them");
        } else if mode == Mode::Namespace {
            harness::skip("the case with a PID namespace requires root");
        }
        node.stop().await;
    }
}

#[tokio::test]
async fn a_shim_that_dies_of_a_real_time_signal_does_not_take_the_fork_server_along() {
    let (dir, node) = boot(Mode::Namespace, |_, _| ()).await;
    let parent = |pid: i32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.lines().find(|line| line.starts_with("PPid:")).unwrap().to_owned()
    };
    start_with_pids(&node, dir.path(), 1).await;
    let shim = shim_pid(dir.path(), attempt(1));
    let server = parent(shim);
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &format!("kill -35 {shim}")])
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(
        node.link.end_of(attempt(1)).await,
        AttemptEnd::Lost { reason: "the shim was killed".to_owned() }
    );
    start_with_pids(&node, dir.path(), 2).await;
    assert_eq!(parent(shim_pid(dir.path(), attempt(2))), server);
    node.stop().await;
}

/// Shell command that waits until the task's main process has exited and has been reaped.
const AFTER_MAIN: &str = "while kill -0 $$ 2>/dev/null; do sleep 0.01; done";

#[tokio::test]
async fn leftovers_that_finish_in_time_keep_their_output_and_are_not_reported() {
    for mode in MODES {
        let (_dir, node) = boot(mode, |_, _| ()).await;
        node.start(
            attempt(1),
            sh(&format!("({AFTER_MAIN}; sleep 0.1; echo late; exit 9) & echo early; exit 7")),
        )
        .await;
        assert_eq!(node.link.end_of(attempt(1)).await, AttemptEnd::Exited { code: 7 }, "{mode:?}");
        assert_eq!(node.text(attempt(1)).await, "early\nlate\n", "{mode:?}");
        assert_eq!(node.link.outcome(attempt(1)).unwrap().leftovers, None, "{mode:?}");
        node.stop().await;
    }
}

#[tokio::test]
async fn leftovers_that_outlast_the_grace_are_killed_and_reported() {
    let cases = (501..).zip(MODES).map(async |(salt, mode)| {
        let ((_dir, node), sleeper) = (boot(mode, |_, _| ()).await, Sleeper::new(salt));
        let sleep = sleeper.command();
        node.start(attempt(1), sh(&format!("{sleep} & trap '' TERM; setsid env -i {sleep} & exit 7"))).await;
        assert_eq!(node.link.end_of(attempt(1)).await, AttemptEnd::Exited { code: 7 }, "{mode:?}");
        assert!(sleeper.is_gone(), "{mode:?}: reported before the tree was gone");
        let leftovers = node.link.outcome(attempt(1)).unwrap().leftovers;
        assert_eq!(leftovers.as_deref(), Some(&proto::task::leftovers(2, ["sleep".to_owned()])), "{mode:?}");
        node.stop().await;
    });
    join_all(cases).await;
}

#[tokio::test]
async fn an_attempt_in_its_grace_can_be_cancelled_and_keeps_its_result_when_its_node_stops() {
    let cases = MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]);
    for (salt, (mode, stop)) in (511..).zip(cases) {
        let ((_dir, node), sleeper) = (boot(mode, |_, _| ()).await, Sleeper::new(salt));
        node.start(attempt(1), sh(&format!("({AFTER_MAIN}; sleep 0.1; exec {}) &", sleeper.command()))).await;
        sleeper.runs(1).await;
        let link = node.link.clone();
        if !stop {
            assert_eq!(node.cancel(attempt(1)).await, [Presence::Running], "{mode:?}");
            link.end_of(attempt(1)).await;
        }
        node.stop().await;
        let expected = if stop { SUCCESS } else { AttemptEnd::Cancelled };
        assert_eq!(link.end_of(attempt(1)).await, expected, "{mode:?}");
        assert!(sleeper.is_gone() && link.outcome(attempt(1)).unwrap().leftovers.is_some(), "{mode:?}");
    }
}

#[tokio::test]
async fn the_children_of_a_cancelled_task_get_the_kill_grace_although_the_main_process_exits_first() {
    for (salt, mode) in (521..).zip(MODES) {
        let patient =
            |_: &Path, options: &mut Options| options.kill_grace = std::time::Duration::from_secs(2);
        let ((_dir, node), sleeper) = (boot(mode, patient).await, Sleeper::new(salt));
        let script = format!("(trap '{AFTER_MAIN}; echo flushed' TERM; {} & wait) & wait", sleeper.command());
        node.start(attempt(1), sh(&script)).await;
        sleeper.runs(1).await;
        node.cancel(attempt(1)).await;
        assert_eq!(node.link.end_of(attempt(1)).await, AttemptEnd::Cancelled, "{mode:?}");
        assert!(node.text(attempt(1)).await.ends_with("flushed\n"), "{mode:?}");
        assert_eq!(node.link.outcome(attempt(1)).unwrap().leftovers, None, "{mode:?}");
        node.stop().await;
    }
}
