//! A shim that is reused passes nothing from one attempt to the next.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use proto::task::AttemptEnd;

use crate::common::{
    Link, MODES, Mode, Node, Sleeper, attempt, eventually, exec, options, sh, shim_pid, signal,
};

/// Number of tries to get the same shim twice. A busy machine can delay an attempt beyond the shim's idle time.
const TRIES: u128 = 10;

/// Runs `script` as attempt `n`. Returns the process ID of its shim, and its output.
async fn run(node: &Node, n: u128, script: &str) -> (i32, String) {
    node.start(attempt(n), sh(&format!("cat \"$TASKD_ATTEMPT_DIR/shim.json\"; echo; {script}"))).await;
    node.link.end_of(attempt(n)).await;
    let text = node.text(attempt(n)).await;
    let (state, output) = text.split_once('\n').unwrap();
    let state: serde_json::Value = serde_json::from_str(state).unwrap();
    (state["shim"]["pid"].as_i64().unwrap().try_into().unwrap(), output.to_owned())
}

async fn boot(dir: &Path, mode: Mode) -> Node {
    let link = Link::new();
    let mut options = options(dir, &link, 1);
    mode.set(&mut options);
    Node::boot(options, &link).await
}

fn is_alive(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[tokio::test]
async fn the_next_task_inherits_no_state_and_no_usage() {
    const SHOW: &str = "umask; ulimit -n; ls /proc/$$/fd; env | grep -v '^TASKD_\\|PWD=' | sort; \
        grep -E '^(SigBlk|SigIgn|THP_enabled)' /proc/self/status";
    for mode in MODES {
        let dir = tempfile::tempdir().unwrap();
        let node = boot(dir.path(), mode).await;
        let (_, fresh) = run(&node, 1, SHOW).await;
        let mut is_reused = false;
        for n in (1..=TRIES).map(|n| n * 10) {
            let heavy =
                "dd if=/dev/zero of=/dev/null bs=64M count=1 2>/dev/null; echo '{\"checkpoint\": 7}' >&4";
            let (first, _) = run(&node, n, heavy).await;
            let mut spec = exec(&[]);
            spec.payload = br#"{"argv": ["true"], "env": {"LEAK": "1", "PATH": "/usr/bin:/bin"}, "umask": 63,
                "resources": {"open_files": 50}}"#
                .to_vec();
            node.start(attempt(n + 1), spec).await;
            assert_eq!(node.link.end_of(attempt(n + 1)).await, AttemptEnd::Exited { code: 0 });
            let (second, shown) = run(&node, n + 2, &format!("{SHOW}; exit 3")).await;
            assert_eq!(shown, fresh, "{mode:?}");
            let [heavy, light] = [n, n + 2].map(|n| node.link.outcome(attempt(n)).unwrap());
            assert_eq!((light.end, light.checkpoint), (AttemptEnd::Exited { code: 3 }, None));
            let [heavy, light] =
                [heavy.usage, light.usage].map(|usage| usage.unwrap().peak_memory_bytes >> 20);
            assert!(heavy >= 64 && light < 64, "{mode:?}: {heavy} MiB and {light} MiB");
            is_reused = first == second;
            if is_reused {
                eventually("the exit of the idle shim", || (!is_alive(first)).then_some(())).await;
                break;
            }
        }
        assert!(is_reused, "{mode:?}");
        node.stop().await;
    }
}

#[tokio::test]
async fn the_next_task_inherits_no_change_to_the_parent() {
    const SHOW: &str = "nice; ionice; chrt -p $$ | cut -d: -f2; grep Cpus_allowed: /proc/self/status; \
        cat /proc/self/limits /proc/self/oom_score_adj";
    let changes = [
        "renice -n 19 -p $PPID",
        "ionice -c 3 -p $PPID",
        "chrt --batch -p 0 $PPID",
        "taskset -cp $(grep -Po 'Cpus_allowed_list:\\s*\\K\\d+' /proc/self/status) $PPID",
        "prlimit --nofile=64:64 --pid $PPID",
        "echo 999 > /proc/$PPID/oom_score_adj",
    ];
    for mode in MODES {
        let dir = tempfile::tempdir().unwrap();
        let node = boot(dir.path(), mode).await;
        let (_, fresh) = run(&node, 1, SHOW).await;
        for (n, change) in (1..).map(|n| n * 2).zip(changes) {
            let (_, changed) = run(&node, n, &format!("({change}) > /dev/null")).await;
            assert_eq!(changed, "", "{mode:?}: {change}");
            assert_eq!(run(&node, n + 1, SHOW).await.1, fresh, "{mode:?}: {change}");
        }
        node.stop().await;
    }
}

#[tokio::test]
async fn a_shim_is_not_reused_after_a_cancellation_or_a_signal() {
    let dir = tempfile::tempdir().unwrap();
    let node = boot(dir.path(), Mode::Namespace).await;
    let sleeper = Sleeper::new(901);
    node.start(attempt(1), sh(&sleeper.command())).await;
    sleeper.runs(1).await;
    let cancelled = shim_pid(dir.path(), attempt(1));
    node.cancel(attempt(1)).await;
    assert_eq!(node.link.end_of(attempt(1)).await, AttemptEnd::Cancelled);
    let (idle, _) = run(&node, 2, "true").await;
    assert_ne!(idle, cancelled);
    // The shim may have exited already.
    let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(idle), Signal::SIGTERM);
    eventually("the exit of the idle shim", || (!is_alive(idle)).then_some(())).await;
    assert_eq!(run(&node, 3, "echo ran").await.1, "ran\n");
    node.stop().await;
}

/// Each init has its own copy of the mounts, which a later task must not see in a stale or changed state.
#[tokio::test]
async fn a_task_sees_the_present_mounts_of_the_machine() {
    let dir = tempfile::tempdir().unwrap();
    let [theirs, ours] = ["task", "machine"].map(|name| dir.path().join(name));
    let mount = |path: &Path| format!("mkdir {0} && mount -t tmpfs tmpfs {0}", path.display());
    let shell = |script: &str| Command::new("sh").args(["-c", script]).output().unwrap().status.success();
    if !nix::unistd::geteuid().is_root() || !shell("unshare --mount --pid --fork true") {
        return harness::skip("this user cannot create namespaces");
    }
    let node = boot(dir.path(), Mode::Namespace).await;
    let device = |path: &Path| format!("{}\n", path.metadata().unwrap().dev());
    let show = |path: &Path| format!("stat -c %d {}", path.display());
    let (first, _) = run(&node, 1, &format!("mount --make-rprivate / && {}", mount(&theirs))).await;
    let (second, seen) = run(&node, 2, &show(&theirs)).await;
    assert_eq!(seen, device(&theirs));
    assert!(shell(&mount(&ours)));
    let (third, seen) = run(&node, 3, &show(&ours)).await;
    let expected = device(&ours);
    harness::unmount(&ours);
    assert_eq!(seen, expected);
    assert!(first != second && second != third);
    node.stop().await;
}

#[tokio::test]
async fn the_output_of_the_init_is_that_of_its_present_task() {
    const LOG: &str =
        "grep -qx taskd-init /proc/1/comm || exit; echo out >/proc/1/fd/1; echo err >/proc/1/fd/2";
    let dir = tempfile::tempdir().unwrap();
    let node = boot(dir.path(), Mode::Namespace).await;
    if run(&node, 1, "cat /proc/1/comm").await.1 == "taskd-init\n" {
        assert_eq!(run(&node, 2, LOG).await.1, "out\nerr\n");
    } else {
        harness::skip("this user cannot create namespaces");
    }
    node.stop().await;
}

/// A stale record would let a daemon kill the processes of the shim's next attempt.
#[tokio::test]
async fn no_record_names_a_shim_that_runs_another_attempt() {
    let dir = tempfile::tempdir().unwrap();
    let node = boot(dir.path(), Mode::Namespace).await;
    node.link.with(|leader| leader.acknowledges = false);
    let (first, _) = run(&node, 1, "true").await;
    let sleeper = Sleeper::new(902);
    node.start(attempt(2), sh(&sleeper.command())).await;
    sleeper.runs(1).await;
    let second = shim_pid(dir.path(), attempt(2));
    let records = dir.path().join(format!("runner/attempts/{}", attempt(1)));
    assert!(records.join("exit.json").exists());
    assert!(first != second || !records.join("shim.json").exists());
    signal(second, Signal::SIGKILL);
    assert!(matches!(node.link.end_of(attempt(2)).await, AttemptEnd::Lost { .. }));
    assert!(sleeper.is_gone());
    node.link.with(|leader| leader.acknowledges = true);
    node.stop().await;
}

#[tokio::test]
async fn an_outcome_that_no_leader_acknowledges_is_synced() {
    if crate::isolation::rerun_in_own_process() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    if !nix::unistd::geteuid().is_root() || !harness::process::succeeds(Command::new("strace").arg("-V")) {
        return harness::skip("tracing this process needs root and strace: apt-get install strace");
    }
    // Attempt 2 has the record that a daemon leaves if it crashes right after the attempt has finished.
    let node = boot(dir.path(), Mode::Namespace).await;
    run(&node, 2, "true").await;
    let records = dir.path().join(format!("runner/attempts/{}", attempt(2)));
    eventually("the acknowledgment", || records.join("done.json").exists().then_some(())).await;
    node.stop().await;
    std::fs::rename(records.join("done.json"), records.join("exit.json")).unwrap();
    let trace = dir.path().join("trace");
    let mut strace = harness::Daemon::new("strace", dir.path().join("strace.log"));
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-e", "trace=fsync,fdatasync", "-p", &std::process::id().to_string(), "-o"]);
    strace.start(command.arg(&trace)).unwrap();
    eventually("strace to attach to every thread", || {
        let mut threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let status = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("status"));
        threads
            .all(|thread| !status(thread).is_ok_and(|status| status.contains("TracerPid:\t0")))
            .then_some(())
    })
    .await;
    let link = Link::new();
    link.with(|leader| leader.acknowledges = false);
    let node = Node::boot(options(dir.path(), &link, 2), &link).await;
    run(&node, 1, "true").await;
    eventually("the sync of the records and their directories", || {
        let trace = std::fs::read_to_string(&trace).unwrap();
        let names = [1, 2].map(|n| [format!("{}/exit.", attempt(n)), format!("{}>", attempt(n))]);
        names.iter().flatten().all(|name| trace.contains(name)).then_some(())
    })
    .await;
    strace.signal(Signal::SIGINT).unwrap();
    eventually("the exit of strace", || strace.ended().unwrap()).await;
    node.link.with(|leader| leader.acknowledges = true);
    node.stop().await;
}
