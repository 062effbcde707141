//! Cleanups across restarts and trees of workflows.

use proto::TaskId;
use proto::task::TaskState;
use proto::workflow::Decision;

use super::fixture::{Shop, any, child, cleanup, decision, fail, restart, run, signal, succeed, workflow};

fn with_cleanup(mut decision: Decision, name: &str, only_on_failure: bool) -> Decision {
    decision.registers.cleanups.push(cleanup(name, only_on_failure));
    decision
}

/// Starts a root that waits for the signal `stop` or its child. The grandchild is about to decide.
fn tree() -> (Shop, TaskId) {
    let mut shop = Shop::new();
    let root = shop.submit(workflow());
    shop.decide(decision(vec![child("a"), signal("stop", None)], any(&["a", "stop"])));
    shop.decide(run(vec![child("b")]));
    (shop, root)
}

#[test]
fn a_successor_has_the_cleanups_of_its_predecessor_until_it_decides() {
    for has_decided in [false, true] {
        let mut shop = Shop::new();
        let id = shop.submit(workflow());
        shop.decide(with_cleanup(with_cleanup(restart("[]", &[]), "undo", true), "close", false));
        shop.worker.request.kinds.truncate(1 + usize::from(has_decided));
        shop.succeed("close", "null");
        if has_decided {
            shop.decide(run(vec![signal("paid", None)]));
        }
        shop.fail_over();
        shop.cancel(id);
        if !has_decided {
            shop.fail("undo");
            assert!(shop.outcome(id).1.starts_with("cleanup undo failed"));
            shop.retry(id).unwrap();
            shop.succeed("undo", "null");
        }
        assert!(shop.task(id).state().is_final() && shop.names().is_empty());
    }
}

#[test]
fn a_failed_cleanup_fails_the_root_however_it_ends_and_one_retry_repeats_it() {
    let endings = [
        (None, TaskState::Failed),
        (Some(succeed("5")), TaskState::Succeeded),
        (Some(fail(None)), TaskState::Failed),
        (Some(restart("[]", &[])), TaskState::Running),
    ];
    for (ending, repaired) in endings {
        let (mut shop, root) = tree();
        shop.decide(with_cleanup(run(vec![signal("paid", None)]), "undo", true));
        if let Some(ending) = ending {
            shop.signal(root, "stop", "1").unwrap();
            shop.decide(ending);
        } else {
            shop.cancel(root);
        }
        for _ in 0..2 {
            shop.fail("undo");
            assert_eq!(shop.task(root).state(), TaskState::Failed);
            let message = shop.leader.result(root).error.unwrap().message;
            assert!(message.starts_with("child a: child b: cleanup undo failed"), "{message}");
            shop.retry(root).unwrap();
            shop.fail_over();
            assert_eq!(shop.names(), "undo");
        }
        shop.succeed("undo", "null");
        assert_eq!(shop.task(root).state(), repaired);
        assert!(!shop.outcome(root).1.contains("cleanup"), "{:?}", shop.outcome(root));
    }
}

#[test]
fn the_retry_of_a_root_that_has_returned_continues_no_descendant() {
    for ending in [succeed("1"), restart("[]", &[])] {
        let (mut shop, root) = tree();
        shop.decide(with_cleanup(ending, "close", false));
        shop.fail("close");
        shop.decide(fail(Some("b")));
        shop.decide(succeed("5"));
        assert_eq!(shop.task(root).state(), TaskState::Failed);
        shop.retry(root).unwrap();
        shop.succeed("close", "null");
        assert_eq!((shop.task(root).state(), shop.names().as_str()), (TaskState::Succeeded, ""));
    }
}

#[test]
fn the_retry_of_a_root_that_has_failed_with_its_child_continues_the_tree() {
    let (mut shop, root) = tree();
    shop.decide(with_cleanup(succeed("1"), "close", false));
    shop.fail("close");
    shop.decide(fail(Some("b")));
    shop.decide(fail(Some("a")));
    shop.retry(root).unwrap();
    assert_eq!(shop.names(), "? ? close");
}
