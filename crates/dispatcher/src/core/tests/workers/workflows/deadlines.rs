//! Sleeps and timeouts that end at a point in time.

use clock::{Setting, WallMs};
use proto::job::Resume;
use proto::task::{Rules, TaskState};
use proto::workflow::{NewStep, Work};
use task_engine::Now;

use super::fixture::{Shop, any, decision, fail, outcomes, receive, run, signal, sleep, workflow};
use crate::core::tests::workers::fixture::Explain;

/// Replaces the duration of a gate with a point in time.
fn until(ms: u64, mut step: NewStep) -> NewStep {
    let Work::Gate(gate) = &mut step.work else { panic!("{} is not a gate", step.name) };
    gate.wait_ms = None;
    gate.until_ms = Some(ms);
    step
}

fn gates(ms: u64) -> Vec<NewStep> {
    vec![
        until(ms, sleep("nap", 0)),
        until(ms + 500, signal("go", None)),
        until(ms + 1_000, receive("in", "t", None)),
    ]
}

/// Advances the time until the next decision starts, and returns the times of the outcomes that it sees.
fn await_outcomes(shop: &mut Shop) -> Vec<u64> {
    while shop.held.is_empty() {
        assert!(shop.leader.ms < 60_000, "the wait has not ended");
        shop.pass(500);
    }
    shop.replay().steps.iter().filter_map(|step| step.finished_ms).collect()
}

#[test]
fn the_time_survives_a_delayed_decision_and_a_leader_change() {
    let mut shop = Shop::at_seventh_level();
    shop.submit(workflow());
    shop.pass(5_000);
    shop.decide(run(gates(20_000)));
    shop.pass(5_000);
    shop.fail_over();
    assert_eq!(await_outcomes(&mut shop), [20_000, 20_500, 21_000]);
    assert_eq!(outcomes(shop.replay()), "nap=succeeded go=timed_out in=timed_out");
    let error = shop.replay().steps[1].error.as_ref().unwrap();
    assert!(error.message.contains("signal go did not arrive by 1970-01-01T00:00:20Z"), "{error:?}");
}

#[test]
fn a_retry_waits_only_for_the_rest_of_the_time() {
    let mut shop = Shop::at_seventh_level();
    let id = shop.submit(workflow());
    shop.decide(run(vec![until(20_000, sleep("nap", 0))]));
    shop.pass(5_000);
    shop.leader.core.wake(shop.leader.now(), &id.to_string(), None).unwrap();
    shop.settle();
    assert_eq!(outcomes(shop.replay()), "nap=succeeded");
    shop.decide(fail(None));
    shop.resume(id, &Resume { force: true, from: vec!["nap".to_owned()], ..Resume::default() }).unwrap();
    shop.decide(run(vec![until(20_000, sleep("nap", 0))]));
    assert_eq!(await_outcomes(&mut shop), [20_000]);
}

#[test]
fn a_past_time_ends_the_wait_at_once_but_stored_events_win() {
    for (has_events, expected) in [(false, TaskState::TimedOut), (true, TaskState::Succeeded)] {
        let mut shop = Shop::at_seventh_level();
        let id = shop.submit(workflow());
        shop.pass(5_000);
        if has_events {
            shop.signal(id, "go", "1").unwrap();
            shop.send(id, "t", "2").unwrap();
        }
        shop.decide(run(gates(1)));
        let state = |name| shop.replay().steps.iter().find(|step| step.name == name).unwrap().state.unwrap();
        assert_eq!(["nap", "go", "in"].map(state), [TaskState::Succeeded, expected, expected]);
    }
}

#[test]
fn a_timeout_follows_a_verified_step_of_the_clock() {
    let mut shop = Shop::at_seventh_level();
    let id = shop.submit(workflow());
    shop.decide(run(vec![until(3_600_000, signal("go", None))]));
    let gate = shop.leader.core.db().unfinished_steps(id).next().unwrap();
    let now = Now { wall_ms: 7_200_000, ..shop.leader.now() };
    let engine = &mut shop.leader.core.engine;
    engine.settings().verified_clock.set(Setting::new(now.at, WallMs(now.wall_ms)));
    engine.set_wall(now.wall_ms);
    engine.tick(now);
    assert_eq!(shop.task(gate).state(), TaskState::TimedOut);
}

#[test]
fn explanations_and_lists_show_the_time() {
    for (step, expected) in
        [(sleep("a", 0), "(until 1970-01-01T01:00:00Z)"), (signal("a", None), "(at 1970-01-01T01:00:00Z)")]
    {
        let mut shop = Shop::at_seventh_level();
        let id = shop.submit(workflow());
        shop.decide(decision(vec![until(3_600_000, step)], any(&["a"])));
        assert!(shop.leader.why(id).contains(expected), "{}", shop.leader.why(id));
        let status = runs::workflow_status(&shop.leader.core.runs, &shop.leader.core.engine, shop.task(id));
        assert_eq!(status.unwrap().until_ms, Some(3_600_000));
    }
}

#[test]
fn a_low_level_or_a_distant_time_suspends_the_workflow() {
    let rows = [
        (Shop::new(), 20_000, "require feature level 7"),
        (Shop::at_seventh_level(), 1_001 + Rules::DELAY_MS_MAX, "up to 10 years from now"),
        (Shop::at_seventh_level(), u64::MAX, "up to 10 years from now"),
        (Shop::at_seventh_level(), 1_000 + Rules::DELAY_MS_MAX, "waiting for signal go"),
    ];
    for (mut shop, ms, expected) in rows {
        let id = shop.submit(workflow());
        shop.decide(run(vec![until(ms, signal("go", None))]));
        assert!(shop.leader.why(id).contains(expected), "{}", shop.leader.why(id));
    }
}
