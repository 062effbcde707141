//! Each failure has one hook under every leader, and a full log is not filled further.

use std::time::Duration;

use proto::TaskId;
use proto::api::Submission;
use proto::task::{TaskSpec, TaskState};
use task_engine::testing::{Change, LeaderCore, Log, at, recover, settings};
use task_engine::{Now, OnFailure, Settings};

use super::fixture::EngineWithHooks;
use crate::Failure;

const NOW: Now = at(1_000);
const FAILED: TaskId = TaskId::from_u128(1 << 96);

/// Returns the next leader, recovered from its predecessor's changes.
fn leader(changes: &[Change]) -> EngineWithHooks {
    assert!(changes.iter().all(|change| change.body.is_some()), "nothing is deleted");
    let mut log = Log::default();
    log.write(changes.iter().cloned());
    let on_failure = OnFailure { command: Some("page".to_owned()), retries: 2 };
    recover(Settings { on_failure, ..settings() }, log.replay(), NOW, Duration::ZERO)
}

/// Returns the failures that are logged once all changes so far have committed.
fn told(core: &mut EngineWithHooks) -> Vec<Failure> {
    core.observe();
    core.hooks.take_failures()
}

/// Returns a leader that has recorded a task's failure, and the changes from which the next leader recovers.
fn failed() -> (EngineWithHooks, Vec<Change>) {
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
    first.run_due_controllers(NOW, &mut 1_000_000);
    let next = first.engine.take_changes();
    assert_eq!(next.len(), 2, "the hook, and that it is not due any more");
    for survive in 0..=2 {
        log.extend(next[..survive].iter().cloned());
        let mut core = leader(&log);
        core.run_due_controllers(NOW, &mut 1_000_000);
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
    core.run_due_controllers(NOW, &mut 100);
    let told = told(&mut core);
    let hook = told.first().and_then(|failure| failure.hook.clone());
    assert!(matches!(&hook, Some(Err(why)) if why.to_string().contains("budget is exhausted")), "{told:?}");
    assert_eq!(core.db().iter().count(), 1);
    assert!(!core.hooks.is_due(&core.engine), "and nobody waits for room");
}
