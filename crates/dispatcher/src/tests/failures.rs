//! Who hears of a failure: each has one hook, whoever leads, and a full log is not filled further.

use clock::Instant;
use lifecycle::Progress;
use proto::task::{ExecPayload, Rules};
use task_store::Database;

use super::bounds::settings;
use super::*;
use crate::OnFailure;
use crate::core::{Core, Settings};
use crate::effect::{Effect, Now};
use crate::failures::Failure;
use crate::fence::Fence;
use crate::storage::{Change, Live};

const NOW: Now = Now { at: Instant::from_nanos(1_000_000_000), wall_ms: 1_000 };
const FAILED: TaskId = TaskId::from_u128(1 << 96);

/// The next leader, which finds what the one before has written.
fn leader(log: &[Change]) -> Core {
    let fence = Fence::new(NOW.at, Duration::from_secs(4), FENCE, Duration::ZERO);
    let general = OnFailure { command: Some("page".to_owned()), retries: 2 };
    let mut live = std::collections::BTreeMap::new();
    for Change { key, revision, body, .. } in log {
        live.insert(
            *key,
            Live { key: *key, revision: *revision, body: body.clone().expect("nothing is deleted") },
        );
    }
    let db = Database::replay(live.into_values()).expect("readable");
    let rng = rand::SeedableRng::seed_from_u64(1);
    Core::recover(
        Settings { on_failure: general, ..settings() },
        db,
        fence,
        FENCE,
        rng,
        NOW,
        &Progress::default(),
    )
}

/// What is named in the log once everything until now has committed.
fn told(core: &mut Core) -> Vec<Failure> {
    let effects = core.take_effects().into_iter();
    effects
        .filter_map(|effect| if let Effect::LogFailure(failure) = effect { Some(*failure) } else { None })
        .collect()
}

/// A leader that has written down that a task has failed, and that the next one finds.
fn failed() -> (Core, Vec<Change>) {
    let mut core = leader(&[]);
    let task = Submission { id: FAILED, spec: TaskSpec::new("noop", vec![]) };
    core.submit(NOW, vec![(task, None)], &mut 1_000_000);
    core.db.change(FAILED, |task| task.finish(TaskState::Dead, 7));
    let changes = core.db.take_changes();
    assert_eq!(told(&mut core), [], "what becomes of its hook is not known yet");
    (core, changes)
}

#[test]
fn a_hook_is_one_task_wherever_its_leader_dies() {
    let (mut first, mut log) = failed();
    // The first one dies at once, or when of its next changes a beginning is written.
    first.run_hooks(NOW, &mut 1_000_000);
    let next = first.db.take_changes();
    assert_eq!(next.len(), 2, "the hook, and that it is not due any more");
    for survive in 0..=2 {
        log.extend(next[..survive].iter().cloned());
        let mut core = leader(&log);
        core.run_hooks(NOW, &mut 1_000_000);
        let told = told(&mut core);
        assert_eq!(told.len(), usize::from(survive < 2), "{told:?}");
        let tasks: Vec<_> = core.db.iter().map(|task| task.id()).collect();
        assert_eq!(tasks.len(), 2, "{survive} changes survive: {tasks:?}");
        assert!(told.iter().all(|failure| matches!(failure.hook, Some(Ok(hook)) if tasks.contains(&hook))));
        log.truncate(log.len() - survive);
    }
}

#[test]
fn a_full_log_is_not_filled_with_hooks() {
    let (mut core, _) = failed();
    core.run_hooks(NOW, &mut 100);
    let told = told(&mut core);
    let hook = told.first().and_then(|failure| failure.hook.clone());
    assert!(matches!(&hook, Some(Err(why)) if why.contains("budget is used up")), "{told:?}");
    assert_eq!(core.db.iter().count(), 1);
    assert!(!core.has_pending_hooks(), "and nobody waits for room");
}

#[test]
fn a_leader_of_an_earlier_release_would_drop_what_a_task_says_of_its_hook() {
    let core = leader(&[]);
    let mut spec = TaskSpec::new("noop", vec![]);
    assert_eq!(core.check_hook(&spec), Ok(()));
    spec.rules = Some(Box::new(Rules { on_failure: Some("page".to_owned()), ..Rules::default() }));
    let error = core.check_hook(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--on-failure") && error.contains("taskd cluster finish-upgrade"), "{error}");
}

#[test]
fn a_runner_of_an_earlier_release_would_refuse_a_command_with_limits() {
    let core = leader(&[]);
    let mut spec = TaskSpec::new("exec", br#"{"argv": ["id"]}"#.to_vec());
    assert_eq!(core.check_abilities(&spec), Ok(()));
    spec.payload = br#"{"argv": ["id"], "task_limits": {"processes": 9}}"#.to_vec();
    let error = core.check_abilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--task-memory-max") && error.contains("taskd cluster finish-upgrade"), "{error}");
    spec.payload = br#"{"argv": ["id"], "secrets": {"P": "vault-db"}}"#.to_vec();
    let error = core.check_abilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.starts_with("secrets (--secret), "), "{error}");
}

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
        assert!(why.contains(&format!("because task {id} failed")), "{why}");
        let why = handle.why(id.to_string()).await.expect("it exists").reason;
        assert!(why.contains(&format!("is task {}, which is running", attempt.task)), "{why}");
        hooks.insert(attempt.task);
        // It is retried, and then that is all.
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
