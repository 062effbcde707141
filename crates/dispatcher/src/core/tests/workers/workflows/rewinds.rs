//! Forced retries of suspended workflows.

use proto::TaskId;
use proto::job::Resume;
use proto::task::TaskState;
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, NewStep};

use super::fixture::{
    Shop, any, child, cleanup, decision, fail, outcomes, repeated, run, signal, sleep, step, succeed,
    workflow,
};

fn from(step: &str) -> Resume {
    Resume { force: true, from: vec![step.to_owned()], ..Resume::default() }
}

/// Fails the running decision, which is then retried after a second.
fn suspend(shop: &mut Shop) {
    shop.end("?", WorkerOutcome::Failed).retry_after_ms = Some(1_000);
    shop.settle();
}

/// Returns a suspended workflow. Its step `early` is running, `ask` has succeeded, and `later` and `last`
/// were added after that. Only `last` has finished.
fn suspended(shop: &mut Shop, later: NewStep) -> TaskId {
    let id = shop.submit(workflow());
    let mut first = decision(vec![step("early"), step("ask")], any(&["ask"]));
    first.registers.cleanups.push(cleanup("undo", false));
    shop.decide(first);
    shop.succeed("ask", &"1".repeat(5_000));
    let cached = shop.replay().cursor.clone();
    shop.decide(Decision { cached, ..decision(vec![later, step("last")], any(&["last"])) });
    // A child's decision has the same name in the fixture.
    if shop.names().contains('?') {
        shop.decide(run(vec![signal("never", None)]));
    }
    shop.succeed("last", "1");
    suspend(shop);
    id
}

/// Stores the retry, and makes the worker ignore the cancellations that follow.
fn rewind_unnoticed(shop: &mut Shop, id: TaskId) {
    shop.leader.core.resume_run(shop.leader.now(), &id.to_string(), &from("ask")).unwrap();
    shop.leader.commit(usize::MAX);
    shop.leader.pass(1_000);
}

fn open_tasks(shop: &Shop, id: TaskId) -> String {
    let describe = |id| format!("{}={}", shop.task(id).step_of().unwrap().step, shop.task(id).state());
    let mut tasks: Vec<_> = shop.leader.core.db().unfinished_steps(id).map(describe).collect();
    tasks.sort_unstable();
    tasks.join(" ")
}

#[test]
fn the_step_and_its_successors_are_repeated_without_a_cleanup() {
    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, step("later"));
    let started_ms = shop.task(id).started_ms();
    let plan = shop.resume(id, &Resume { dry_run: true, ..from("ask") }).unwrap();
    assert_eq!(repeated(&plan), ["ask", "later", "last"]);
    assert_eq!(shop.names(), "early later");

    assert_eq!(shop.resume(id, &from("ask")), Ok(plan));
    assert_eq!(shop.names(), "? early");
    assert_eq!((outcomes(shop.replay()).as_str(), shop.replay().forced), ("early", true));
    assert_eq!(shop.task(id).started_ms(), started_ms);
    assert!(!shop.leader.core.db().is_suspended(id));
    shop.decide(run(vec![step("early"), step("ask")]));
    shop.succeed("ask", "2");
    shop.succeed("early", "3");
    shop.decide(succeed("5"));
    shop.succeed("undo", "null");
    assert_eq!(shop.task(id).state(), TaskState::Succeeded);
}

#[test]
fn a_race_that_a_later_step_has_won_is_decided_again() {
    for is_finished in [false, true] {
        let mut shop = Shop::at_seventh_level();
        let id = shop.submit(workflow());
        shop.decide(decision(vec![step("ask"), step("rival")], any(&["ask", "rival"])));
        shop.succeed("ask", "1");
        let mut second = decision(vec![signal("approved", None), sleep("timeout", 1_000)], any(&["timeout"]));
        second.registers.values.insert("first:own".to_owned(), r#""ask""#.to_owned());
        shop.decide(second);
        shop.pass(2_000);
        let mut third = run(vec![step("reject")]);
        for (name, value) in [("first:later", "timeout"), ("first:later:after", "rival"), ("text", "timeout")]
        {
            third.registers.values.insert(name.to_owned(), format!("{value:?}"));
        }
        shop.decide(third);
        shop.succeed("reject", "1");
        if is_finished {
            shop.decide(fail(None));
        } else {
            suspend(&mut shop);
        }
        shop.resume(id, &from("ask")).unwrap();
        assert_eq!(Vec::from_iter(shop.replay().values.keys()), ["first:own", "text"]);

        let mut again = decision(vec![step("ask")], any(&["ask"]));
        again.registers.values.insert("first:later".to_owned(), r#""approved""#.to_owned());
        shop.decide(again);
        shop.fail_over();
        shop.succeed("ask", "2");
        assert_eq!(shop.replay().values["first:later"], r#""approved""#);
    }
}

#[test]
fn the_next_decision_waits_for_removed_steps_and_discards_one_in_flight() {
    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, step("later"));
    shop.pass(1_000);
    let cached = shop.replay().cursor.clone();
    rewind_unnoticed(&mut shop, id);
    assert_eq!(open_tasks(&shop, id), "=cancelling early=running later=cancelling");

    let stale = Decision { cached, ..run(vec![step("stale")]) };
    shop.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(stale)));
    shop.leader.sync(&mut shop.worker);
    shop.leader.fail_over();
    shop.leader.pass(2_000);
    assert_eq!(open_tasks(&shop, id), "early=running later=cancelling");
    shop.succeed("later", "1");
    assert_eq!((outcomes(shop.replay()).as_str(), &shop.replay().base), ("early", &None));
}

#[test]
fn a_cancellation_runs_the_cleanups_only_after_the_removed_steps() {
    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, step("later"));
    shop.succeed("early", "1");
    rewind_unnoticed(&mut shop, id);
    shop.leader.core.engine.cancel_task(shop.leader.now(), id).unwrap();
    shop.leader.commit(usize::MAX);
    shop.leader.pass(2_000);
    assert_eq!(open_tasks(&shop, id), "later=cancelling");
    shop.settle();
    assert_eq!(shop.names(), "undo");
}

#[test]
fn every_log_prefix_stops_the_obsolete_tasks() {
    for (turns, kept) in (0..4).flat_map(|turns| (0..4).map(move |kept| (turns, kept))) {
        let mut shop = Shop::at_seventh_level();
        let id = suspended(&mut shop, step("later"));
        shop.leader.core.resume_run(shop.leader.now(), &id.to_string(), &from("ask")).unwrap();
        shop.leader.commit(usize::MAX);
        for _ in 0..turns {
            shop.turn(None);
        }
        shop.turn(Some(kept));
        shop.pass(2_000);
        assert_eq!(open_tasks(&shop, id), "=running early=running", "{turns} turns, {kept} changes");
        assert_eq!(outcomes(shop.replay()), "early");
    }
}

#[test]
fn a_signal_does_not_reach_a_removed_gate() {
    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, signal("go", None));
    shop.leader.core.resume_run(shop.leader.now(), &id.to_string(), &from("ask")).unwrap();
    shop.signal(id, "go", "7").unwrap();
    shop.settle();
    shop.decide(run(vec![signal("go", None)]));
    assert_eq!(outcomes(shop.replay()), "go=succeeded early");
}

#[test]
fn a_suspended_child_is_retried_without_its_parent() {
    let mut shop = Shop::at_seventh_level();
    let parent = shop.submit(workflow());
    shop.decide(run(vec![child("child")]));
    let id = shop.replay().run;
    shop.decide(run(vec![step("ask")]));
    shop.succeed("ask", "null");
    suspend(&mut shop);
    shop.resume(id, &from("ask")).unwrap();
    assert_eq!((shop.replay().run, outcomes(shop.replay()).as_str()), (id, ""));
    shop.decide(succeed("1"));
    assert_eq!((shop.replay().run, outcomes(shop.replay()).as_str()), (parent, "child=succeeded"));
}

#[test]
fn an_unfinished_child_has_to_be_cancelled_first() {
    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, child("child"));
    let error = shop.resume(id, &from("ask")).unwrap_err();
    let (_, child) = error.split_once("taskd task cancel ").expect(&error);
    let child: TaskId = child.parse().unwrap();
    shop.cancel(child);
    shop.resume(id, &from("ask")).unwrap();
    // Its arguments may derive from the removed result, so the next decision must add it again.
    assert_eq!(shop.task(child).state(), TaskState::Cancelled);
    assert!(shop.replay().steps.iter().all(|step| step.name != "child"));
}

#[test]
fn rejections_name_the_next_action() {
    let mut shop = Shop::new();
    let id = suspended(&mut shop, step("later"));
    assert!(shop.resume(id, &from("ask")).unwrap_err().contains("finish-upgrade"));

    let mut shop = Shop::at_seventh_level();
    let id = suspended(&mut shop, step("later"));
    let command = format!("taskd task retry --force --from STEP {id}");
    assert!(shop.retry(id).unwrap_err().contains(&command));
    assert!(shop.resume(id, &Resume { force: true, ..Resume::default() }).unwrap_err().contains(&command));
    assert!(shop.resume(id, &from("aks")).unwrap_err().contains("see taskd job status"));
    shop.resume(id, &from("ask")).unwrap();
    assert!(shop.resume(id, &from("early")).unwrap_err().contains("not suspended"));
}
