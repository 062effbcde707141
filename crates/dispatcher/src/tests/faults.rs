//! Faults and shutdowns of nodes are not charged to their tasks.

use proto::AttemptId;
use proto::runner::{NODE_STOPPED, NodeFault};
use proto::task::{ExecPayload, LostPolicy};

use super::*;

async fn beat(handle: &Handle, runners: &[FakeRunner]) {
    for runner in runners {
        assert!(runner.beat(handle).await);
    }
}

fn ends(view: &TaskView) -> Vec<String> {
    view.attempts.iter().filter_map(|attempt| attempt.end.as_ref()).map(ToString::to_string).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_full_disk_costs_no_task_anything() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    // `n1` has the most free slots, so it is chosen first, and it always has room because its attempts fail immediately.
    let runners = [FakeRunner::new("n1", 9), FakeRunner::new("n2", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    runners[0].state().full = true;
    let mut ids = Vec::new();
    for id in 1..=30 {
        let mut task = task(id, "noop");
        // No attempt has started on the node, so even the policy `Fail` does not stop a task.
        task.spec.on_lost = if id % 2 == 0 { LostPolicy::Fail } else { LostPolicy::Requeue };
        ids.push(submit(&term.handle, task).await);
    }
    for id in ids {
        let view = until(&term.handle, &runners, id, |view| view.state.is_final()).await;
        assert_eq!(view.state, TaskState::Succeeded, "{view:#?}");
        for end in ends(&view).iter().rev().skip(1) {
            assert!(
                end.contains("No space left") && end.ends_with("does not count toward the attempt limit"),
                "{end}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_while_no_node_is_fit_and_ends_after_ten_that_were_not() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    let (words, remedy) =
        ("cannot write below /d: No space left on device".to_owned(), "free space".to_owned());
    runners[0].state().fault = Some(NodeFault { words, remedy, since_ms: 1 });
    beat(&term.handle, &runners).await;
    let id = submit(&term.handle, task(1, "noop")).await;
    for _ in 0..600 {
        beat(&term.handle, &runners).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let why = term.handle.why(id.to_string()).await.expect("it exists");
    assert_eq!((why.state, runners[0].state().started.len()), (TaskState::Queued, 0));
    assert!(why.reason.contains("n1 cannot write below /d: No space left"), "{}", why.reason);
    assert!(why.remedy.is_some_and(|remedy| remedy.contains("on n1: free space")));

    // Now the node reports no fault, although its disk is full.
    (runners[0].state().fault, runners[0].state().full) = (None, true);
    let began = tokio::time::Instant::now();
    let view = until(&term.handle, &runners, id, |view| view.state.is_final()).await;
    assert_eq!((view.state, runners[0].state().started.len()), (TaskState::Dead, 10));
    let note = view.note.expect("it says why");
    assert!(note.starts_with("10 consecutive attempts") && note.contains("No space left"), "{note}");
    assert!(began.elapsed() > Duration::from_secs(60), "what costs nothing backs off");
    // A manual retry resets the task's counters.
    runners[0].state().full = false;
    term.handle.retry(id.to_string()).await.expect("it can be");
    until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_receives_only_small_calls_is_quarantined_until_large_ones_arrive() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    runners[0].state().payload_bytes_max = Some(9_000);
    let mut large = task(1, "noop");
    large.spec.payload = vec![b' '; 10_000];
    let id = submit(&term.handle, large).await;
    for _ in 0..60 {
        beat(&term.handle, &runners).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let why = term.handle.why(id.to_string()).await.expect("it exists");
    assert!(why.reason.contains("n1 is quarantined"), "{why:?}");
    runners[0].state().payload_bytes_max = None;
    let view = until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert_eq!((view.attempt_count, runners[0].state().started.len()), (2, 1), "probes start nothing");
}

#[tokio::test(start_paused = true)]
async fn planned_stops_cost_nothing_until_there_are_too_many_in_a_row() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    let id = submit(&term.handle, task(1, "wait")).await;
    let mut stops = 0;
    // After 16 free shutdowns, the limit for lost attempts applies: three more are retried, and the fourth is final.
    let view = loop {
        let view = until(&term.handle, &runners, id, |view| {
            view.state.is_final() || runners[0].state().running.len() == 1
        });
        let view = view.await;
        let attempt = runners[0].state().running.keys().next().copied();
        let Some(attempt) = attempt.filter(|_| !view.state.is_final()) else { break view };
        runners[0].end(attempt, AttemptEnd::Lost { reason: NODE_STOPPED.to_owned() });
        stops += 1;
        if stops == 12 {
            assert!(
                ends(&view).iter().all(|end| end.ends_with("does not count toward the attempt limit")),
                "{view:#?}"
            );
        }
    };
    assert_eq!((view.state, stops), (TaskState::Dead, 20));
    assert_eq!(ends(&view).last().map(String::as_str), Some("lost: the node was stopped"));
}

fn command(id: u64, user: &str) -> Submission {
    let payload = ExecPayload {
        argv: vec!["id".to_owned()],
        user: Some(user.to_owned()),
        // The payload is stored separately, so the leader has only the requirements that it extracted from it.
        stdin: id.is_multiple_of(2).then(|| "x".repeat(200)),
        ..ExecPayload::default()
    };
    let mut task = task(id, "exec");
    task.spec.payload = serde_json::to_vec(&payload).expect("it is JSON");
    task
}

#[tokio::test(start_paused = true)]
async fn a_task_with_a_user_runs_where_that_is_allowed_and_fails_where_it_is_nowhere() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 9), FakeRunner::new("n2", 9), FakeRunner::new("n3", 3)];
    for (runner, users) in runners.iter().zip([&[][..], &["backup"], &["nobody", "backup"]]) {
        runner.state().users = Some(users.iter().map(|user| (*user).to_owned()).collect());
    }
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    for id in [1, 2] {
        let id = submit(&term.handle, command(id, "nobody")).await;
        let view = until(&term.handle, &runners, id, is(TaskState::Running)).await;
        assert_eq!(view.attempts[0].node.as_str(), "n3");
    }
    let id = submit(&term.handle, command(3, "root")).await;
    let began = tokio::time::Instant::now();
    let view = until(&term.handle, &runners, id, |view| view.state.is_final()).await;
    assert_eq!((view.state, view.attempt_count), (TaskState::Failed, 0));
    let note = view.note.expect("it says why");
    assert!(note.contains("\"root\"") && note.contains("checked n1, n2 and n3"), "{note}");
    assert!(began.elapsed() < Duration::from_secs(10));

    // The only eligible node is absent, and the task waits for it, even under the next leader.
    drop(term);
    let others = &runners[..2];
    let term = lead(&log, clock, 2, &runners).await;
    term.members.send_replace(members_of(others));
    beat(&term.handle, others).await;
    let id = submit(&term.handle, command(4, "nobody")).await;
    for _ in 0..60 {
        beat(&term.handle, others).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let why = term.handle.why(id.to_string()).await.expect("it exists");
    assert_eq!(why.state, TaskState::Queued, "{}", why.reason);
    assert!(why.reason.contains("as user \"nobody\""), "{}", why.reason);
    term.members.send_replace(members_of(&runners));
    until(&term.handle, &runners, id, is(TaskState::Running)).await;
}

/// Neither the node nor its fence can terminate the processes that a task has started as another user.
#[tokio::test(start_paused = true)]
async fn processes_that_a_node_may_not_end_are_named_and_outlive_its_fence() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    let ids = [submit(&term.handle, task(1, "wait")).await, submit(&term.handle, task(2, "wait")).await];
    for id in ids {
        until(&term.handle, &runners, id, |_| runners[0].state().running.len() == 2).await;
    }
    let stubborn = AttemptId { task: ids[0], number: 1 };
    let left = "process 7 (sleep, of user root)".to_owned();
    runners[0].state().left.insert(stubborn, left.clone());
    beat(&term.handle, &runners).await;
    let why = term.handle.why(ids[0].to_string()).await.expect("it exists");
    assert!(why.reason.contains(&left), "{why:?}");
    tokio::time::sleep(Duration::from_secs(1)).await;

    runners[0].state().unreachable = true;
    // The next leader has no contact with the node, and reads about the processes from the log.
    drop(term);
    let term = lead(&log, clock, 2, &runners).await;
    tokio::time::sleep(FENCE * 3).await;
    let state = async |id: TaskId| term.handle.show(id.to_string()).await.expect("it exists").state;
    assert_eq!((state(ids[0]).await, state(ids[1]).await), (TaskState::Running, TaskState::Queued));
    let said = term.handle.why(ids[0].to_string()).await.expect("it exists");
    assert!(said.reason.contains(&left) && said.reason.contains("no longer responding"), "{said:?}");
    assert!(said.remedy.is_some_and(|remedy| remedy.ends_with("run taskd node release n1")));
    for expected in [TaskState::Cancelling, TaskState::Cancelled] {
        let view = term.handle.cancel(ids[0].to_string()).await.expect("it exists");
        assert_eq!(view.state, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_runs_where_its_node_can_do_what_it_asks_for() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 9), FakeRunner::new("n2", 3)];
    for (runner, why) in runners.iter().zip(["its unit delegates nothing", ""]) {
        runner.state().users = Some(Vec::new());
        runner.state().abilities.insert("--task-memory-max".to_owned(), why.to_owned());
    }
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    let asks = |id, limits: &str| {
        let mut task = task(id, "exec");
        task.spec.payload = format!(r#"{{"argv": ["id"], "task_limits": {{{limits}}}}}"#).into_bytes();
        task
    };
    let id = submit(&term.handle, asks(1, r#""memory_bytes": 9"#)).await;
    let view = until(&term.handle, &runners, id, |view| view.state == TaskState::Running).await;
    assert_eq!(view.attempts[0].node.as_str(), "n2", "{view:#?}");
    // Neither node's release supports this capability.
    let id = submit(&term.handle, asks(2, r#""processes": 9"#)).await;
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        beat(&term.handle, &runners).await;
    }
    let view = until(&term.handle, &runners, id, |view| view.state.is_final()).await;
    let note = view.note.expect("it says why");
    assert!(note.contains("--task-processes-max (n1 and n2: not supported by the node's release)"), "{note}");
}

#[tokio::test(start_paused = true)]
async fn a_command_runs_where_its_secret_is() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 9), FakeRunner::new("n2", 3)];
    for runner in &runners {
        runner.state().users = Some(Vec::new());
        runner.state().abilities.insert("--secret".to_owned(), "/s has no such file".to_owned());
    }
    runners[1].state().abilities.insert("--secret vault-db".to_owned(), String::new());
    let term = lead(&log, clock, 1, &runners).await;
    beat(&term.handle, &runners).await;
    let asks = |id, file: &str| {
        let mut task = task(id, "exec");
        task.spec.payload = format!(r#"{{"argv": ["id"], "secrets": {{"P": "{file}"}}}}"#).into_bytes();
        task
    };
    let id = submit(&term.handle, asks(1, "vault-db")).await;
    let view = until(&term.handle, &runners, id, |view| view.state == TaskState::Running).await;
    assert_eq!(view.attempts[0].node.as_str(), "n2", "{view:#?}");
    let id = submit(&term.handle, asks(2, "vault")).await;
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        beat(&term.handle, &runners).await;
    }
    let view = until(&term.handle, &runners, id, |view| view.state.is_final()).await;
    let note = view.note.expect("it says why");
    assert!(note.contains("secret or env_file \"vault\" (n1 and n2: /s has no such file)"), "{note}");
}
