//! Options that are rejected while a node of an earlier release may be a member.

use std::time::Duration;

use proto::task::{Rules, TaskSpec};
use task_store::Database;

use crate::Engine;
use crate::testing::{EngineOnly, at, recover, settings};

fn first_level() -> Engine {
    recover::<EngineOnly>(settings(), Database::default(), at(1_000), Duration::ZERO).engine
}

#[test]
fn a_leader_of_an_earlier_release_would_drop_what_a_task_says_of_its_hook() {
    let engine = first_level();
    let mut spec = TaskSpec::new("noop", vec![]);
    assert_eq!(engine.check_hook(&spec), Ok(()));
    spec.rules = Some(Box::new(Rules { on_failure: Some("page".to_owned()), ..Rules::default() }));
    let error = engine.check_hook(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--on-failure") && error.contains("taskd cluster finish-upgrade"), "{error}");
}

#[test]
fn a_runner_of_an_earlier_release_would_refuse_a_command_with_limits() {
    let engine = first_level();
    let mut spec = TaskSpec::new("exec", br#"{"argv": ["id"]}"#.to_vec());
    assert_eq!(engine.check_capabilities(&spec), Ok(()));
    spec.payload = br#"{"argv": ["id"], "task_limits": {"processes": 9}}"#.to_vec();
    let error = engine.check_capabilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.contains("--task-memory-max") && error.contains("taskd cluster finish-upgrade"), "{error}");
    spec.payload = br#"{"argv": ["id"], "secrets": {"P": "vault-db"}}"#.to_vec();
    let error = engine.check_capabilities(&spec).expect_err("the cluster is at level 1").message;
    assert!(error.starts_with("secrets (--secret), "), "{error}");
}
