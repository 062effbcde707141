//! Each failure has one hook under every leader, and a full log is not filled further.

use std::time::Duration;

use attempts::Fence;
use clock::Instant;
use lifecycle::Progress;
use notices::Failure;
use proto::TaskId;
use proto::api::Submission;
use proto::task::{Rules, TaskSpec, TaskState};
use task_engine::testing::settings;
use task_engine::{Now, Settings};
use task_store::Database;

use crate::OnFailure;
use crate::core::Core;
use crate::storage::{Change, Live};

const FENCE: Duration = Duration::from_secs(30);
const NOW: Now = Now { at: Instant::from_nanos(1_000_000_000), wall_ms: 1_000 };
const FAILED: TaskId = TaskId::from_u128(1 << 96);

/// Returns the next leader, recovered from its predecessor's changes.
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

/// Returns the failures that are logged once all changes so far have committed.
fn told(core: &mut Core) -> Vec<Failure> {
    core.take_effects();
    core.take_failures()
}

/// Returns a leader that has recorded a task's failure, and the changes from which the next leader recovers.
fn failed() -> (Core, Vec<Change>) {
    let mut core = leader(&[]);
    let task = Submission { id: FAILED, spec: TaskSpec::new("noop", vec![]) };
    core.engine.submit(NOW, vec![(task, None)], &mut 1_000_000);
    core.engine.internals().db.change(FAILED, |task| task.finish(TaskState::Dead, 7));
    let changes = core.engine.internals().db.take_changes();
    assert_eq!(told(&mut core), [], "what becomes of its hook is not known yet");
    (core, changes)
}

#[test]
fn a_hook_is_one_task_wherever_its_leader_dies() {
    let (mut first, mut log) = failed();
    // The first leader crashes after writing each possible prefix of its next changes, including the empty one.
    first.run_hooks(NOW, &mut 1_000_000);
    let next = first.take_changes();
    assert_eq!(next.len(), 2, "the hook, and that it is not due any more");
    for survive in 0..=2 {
        log.extend(next[..survive].iter().cloned());
        let mut core = leader(&log);
        core.run_hooks(NOW, &mut 1_000_000);
        let told = told(&mut core);
        assert_eq!(told.len(), usize::from(survive < 2), "{told:?}");
        let tasks: Vec<_> = core.db().iter().map(|task| task.id()).collect();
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
    assert!(matches!(&hook, Some(Err(why)) if why.contains("budget is exhausted")), "{told:?}");
    assert_eq!(core.db().iter().count(), 1);
    assert!(!core.has_pending_hooks(), "and nobody waits for room");
}

#[test]
fn a_leader_of_an_earlier_release_would_drop_what_a_task_says_of_its_hook() {
    let core = leader(&[]);
    let mut spec = TaskSpec::new("noop", vec![]);
    assert_eq!(core.engine.check_hook(&spec), Ok(()));
    spec.rules = Some(Box::new(Rules { on_failure: Some("page".to_owned()), ..Rules::default() }));
    let error = core.engine.check_hook(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--on-failure") && error.contains("taskd cluster finish-upgrade"), "{error}");
}

#[test]
fn a_runner_of_an_earlier_release_would_refuse_a_command_with_limits() {
    let core = leader(&[]);
    let mut spec = TaskSpec::new("exec", br#"{"argv": ["id"]}"#.to_vec());
    assert_eq!(core.engine.check_capabilities(&spec), Ok(()));
    spec.payload = br#"{"argv": ["id"], "task_limits": {"processes": 9}}"#.to_vec();
    let error = core.engine.check_capabilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--task-memory-max") && error.contains("taskd cluster finish-upgrade"), "{error}");
    spec.payload = br#"{"argv": ["id"], "secrets": {"P": "vault-db"}}"#.to_vec();
    let error = core.engine.check_capabilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.starts_with("secrets (--secret), "), "{error}");
}
