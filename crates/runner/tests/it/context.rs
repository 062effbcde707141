//! Variables, inputs, results and output tails of commands that belong to a run.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use proto::job::Capture;
use proto::runner::{Outcome, Presence, RunnerRpc, Start, StartContext, StartReply};
use proto::task::AttemptEnd;
use runner::Options;

use crate::common::{EPOCH, Link, Node, Sleeper, attempt, eventually, options, sh, shim_pid, signal, token};

const SUCCESS: AttemptEnd = AttemptEnd::Exited { code: 0 };

async fn start(node: &Node, n: u128, script: &str) {
    start_capturing(node, n, script, None).await;
}

async fn start_capturing(node: &Node, n: u128, script: &str, capture: Option<Capture>) {
    let variables = [("TASKD_STEP", "copy"), ("TASKD_NODE", "other")];
    let context = StartContext {
        variables: BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned()))),
        inputs: Some(r#"{"list":[1]}"#.to_owned()),
        wants_result: true,
        capture,
        wants_tail: true,
        workspace: None,
        not_yet_codes: Vec::new(),
        webhook_body: None,
    };
    let start =
        Start { attempt: attempt(n), spec: sh(script), checkpoint: None, context: Some(context.into()) };
    assert_eq!(node.try_start(node.batch(vec![start])).await, Ok(vec![StartReply::Accepted]));
}

async fn outcome(link: &Link, n: u128) -> Outcome {
    eventually("an outcome", || link.outcome(attempt(n))).await
}

#[tokio::test]
async fn a_command_reads_its_inputs_and_returns_only_a_valid_result() {
    // The task's user, and the permissions of the data directory.
    let setups = [(None, 0o700), (Some("nobody"), 0o711), (Some("nobody"), 0o700)];
    let is_root = nix::unistd::geteuid().is_root();
    if !is_root {
        harness::skip("the cases with another user require root");
    }
    for (user, mode) in setups.into_iter().filter(|(user, _)| is_root || user.is_none()) {
        let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
        fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        let options = Options { user: user.map(str::to_owned), slots: 16, ..options(dir.path(), &link, 1) };
        let node = Node::boot(options, &link).await;
        let rows = [
            ("cat $I > $R", Ok(Some(r#"{"list":[1]}"#))),
            ("echo $TASKD_STEP $TASKD_NODE $(ls -A) > $R", Ok(Some(r#""copy n1""#))),
            ("stat -Lc %a ${R%/*} $I > $R", Ok(Some(r#""700\n400""#))),
            ("echo 1.10 > $R.new; mv $R.new $R", Ok(Some("1.10"))),
            ("true", Ok(None)),
            (": > $R", Ok(Some(r#""""#))),
            ("printf '\\377' > $R", Err("not valid UTF-8")),
            ("truncate -s 1G $R", Err("too large")),
            ("ln -sf $I $R", Err("regular file")),
            ("ln -f $I $R", Err("regular file")),
            ("mkfifo $R", Err("regular file")),
        ];
        for (n, (script, _)) in (1..).zip(rows) {
            start(&node, n, &format!("set -e; I=$TASKD_INPUTS_FILE R=$TASKD_RESULT_FILE; {script}")).await;
        }
        for (n, (script, expected)) in (1..).zip(rows) {
            let outcome = outcome(&link, n).await;
            let is_expected = match (&outcome.end, expected) {
                (AttemptEnd::Refused { message }, Err(text)) => {
                    message.contains(text) && outcome.result.is_none()
                }
                (end, expected) => *end == SUCCESS && expected == Ok(outcome.result.as_deref()),
            };
            assert!(is_expected, "{user:?}, {mode:o}, {script}: {outcome:?}");
        }
        start_capturing(&node, 19, "echo 1; echo log >&2; echo 2 >/dev/stdout; echo 3", Some(Capture::Lines))
            .await;
        assert_eq!(
            outcome(&link, 19).await.result.as_deref(),
            Some(r#"["1","2","3"]"#),
            "{user:?}, {mode:o}"
        );
        assert_eq!(node.text(attempt(19)).await, "log\n");
        start_capturing(&node, 18, "head -c 20000000 /dev/zero", Some(Capture::Text)).await;
        let end = outcome(&link, 18).await.end;
        assert!(matches!(&end, AttemptEnd::Refused { message } if message.contains("too large")), "{end:?}");
        node.start(attempt(20), sh("echo \"[$TASKD_RESULT_FILE$TASKD_INPUTS_FILE]\"")).await;
        assert_eq!(outcome(&link, 20).await.tail, None);
        assert_eq!(node.text(attempt(20)).await, "[]\n");
        node.stop().await;
    }
}

#[tokio::test]
async fn results_and_tails_survive_restarts_until_they_are_acknowledged() {
    const LARGE: u128 = 9;
    let (dir, link, sleeper) = (tempfile::tempdir().unwrap(), Link::new(), Sleeper::new(601));
    let options = |link: &Link, life| Options { adopt: true, slots: 16, ..options(dir.path(), link, life) };
    link.with(|leader| leader.acknowledges = false);
    let node = Node::boot(options(&link, 1), &link).await;
    for n in 1..=LARGE {
        start(&node, n, "head -c 260000 /dev/zero | tr '\\0' x > $TASKD_RESULT_FILE").await;
    }
    let gate = dir.path().join("gate");
    let wait = format!("until [ -e {} ]; do sleep 0.02; done", gate.display());
    start(&node, 10, &format!("echo before; {wait}; echo 7 > $TASKD_RESULT_FILE; echo after")).await;
    start(&node, 11, "echo 7 > $TASKD_RESULT_FILE; seq 5000; exit 3").await;
    start(&node, 12, &format!("echo stuck; {}", sleeper.command())).await;
    sleeper.runs(1).await;
    for n in [10, 12] {
        let output = dir.path().join(format!("runner/attempts/{}/out.{:020}", attempt(n), 0));
        eventually("output", || output.metadata().ok().filter(|file| file.len() > 0)).await;
    }
    signal(shim_pid(dir.path(), attempt(12)), Signal::SIGKILL);
    eventually("the ends", || (node.handle.status().borrow().running == 1).then_some(())).await;

    let large = (1..=LARGE).map(attempt).collect();
    let answers = node.handle.server().confirm(tarpc::context::current(), token(EPOCH), large).await.unwrap();
    let deferred = answers.iter().filter(|answer| **answer == Presence::Running).count();
    assert_eq!(deferred, 1, "a reply has room for 2 MiB of results");
    let _ = node.runner.drain().leave(std::time::Duration::from_secs(1)).await;

    let link = Link::new();
    let node = Node::boot(options(&link, 2), &link).await;
    fs::write(&gate, "").unwrap();
    for n in 1..=LARGE {
        assert_eq!(outcome(&link, n).await.result.map(|result| result.len()), Some(260_002));
    }
    let adopted = outcome(&link, 10).await;
    assert_eq!((adopted.result.as_deref(), adopted.tail.as_deref()), (Some("7"), Some("before\nafter\n")));
    let failed = outcome(&link, 11).await;
    assert_eq!((failed.end, failed.result), (AttemptEnd::Exited { code: 3 }, None));
    assert!(failed.tail.is_some_and(|tail| tail.len() == 4096 && tail.ends_with("4999\n5000\n")));
    assert_eq!(outcome(&link, 12).await.tail.as_deref(), Some("stuck\n"), "the shim was killed");
    let done = dir.path().join(format!("runner/attempts/{}/done.json", attempt(1)));
    eventually("the removal of the result", || done.metadata().ok().filter(|file| file.len() < 4096)).await;
    node.stop().await;
}
