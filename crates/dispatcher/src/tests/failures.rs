//! Hooks of failed tasks, from the failure to the command on a runner.

use proto::task::{ExecPayload, Rules};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_hook_knows_what_failed_and_has_none_itself() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    runners[0].state().users = Some(vec!["backup".to_owned()]);
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    assert!(runners[0].beat(handle).await);
    let mut nightly = task(1, "exec");
    nightly.spec.payload = br#"{"argv": ["x"], "user": "backup"}"#.to_vec();
    nightly.spec.name = Some("nightly".to_owned());
    nightly.spec.rules = Some(Box::new(Rules { on_failure: Some("page me".to_owned()), ..Rules::default() }));
    let id = submit(handle, nightly).await;

    let mut hooks = std::collections::BTreeSet::new();
    for round in 1..=2_u32 {
        let started = || runners[0].state().running.clone();
        until(handle, &runners, id, |_| !started().is_empty()).await;
        let (attempt, _) = started().pop_first().expect("it runs");
        runners[0].end(attempt, AttemptEnd::Exited { code: 3 });
        until(handle, &runners, id, |_| !started().is_empty()).await;
        let (attempt, spec) = started().pop_first().expect("its hook runs");
        let payload: ExecPayload = serde_json::from_slice(&spec.payload).expect("a command");
        assert_eq!(payload.argv, ["sh", "-c", "page me"]);
        assert_eq!(payload.user.as_deref(), Some("backup"), "as whom the task runs");
        let expected = [
            ("ID", id.to_string()),
            ("NAME", "nightly".to_owned()),
            ("KIND", "exec".to_owned()),
            ("STATE", "failed".to_owned()),
            ("NODE", "n1".to_owned()),
            ("ATTEMPTS", round.to_string()),
        ];
        for (name, value) in expected {
            assert_eq!(payload.env.get(&format!("FAILED_TASK_{name}")), Some(&value));
        }
        assert!(payload.env["FAILED_TASK_REASON"].contains("exit 3"), "{payload:?}");
        let why = handle.why(attempt.task.to_string()).await.expect("it exists").reason;
        assert!(why.contains(&format!("on-failure hook of task {id}")), "{why}");
        let why = handle.why(id.to_string()).await.expect("it exists").reason;
        assert!(why.contains(&format!("on-failure hook: task {} (running)", attempt.task)), "{why}");
        hooks.insert(attempt.task);
        // The hook is retried, and its final failure creates no further hook.
        for _ in 0..=2 {
            until(handle, &runners, attempt.task, is(TaskState::Running)).await;
            let (attempt, _) = started().pop_first().expect("it runs again");
            runners[0].end(attempt, AttemptEnd::Exited { code: 1 });
            until(handle, &runners, attempt.task, |view| view.state != TaskState::Running).await;
        }
        until(handle, &runners, attempt.task, is(TaskState::Dead)).await;
        let all = handle.list(ListFilter::default()).await.expect("listed").tasks.len();
        assert_eq!((hooks.len(), all), (round as usize, 1 + round as usize), "each failure has one");
        handle.retry(id.to_string()).await.expect("it has failed");
    }
}
