//! The order of events, messages and published values.

use proto::api::ApiErrorKind;
use proto::level;
use proto::task::TaskState;
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, MESSAGES_MAX, PUBLISHED_BYTES_MAX, Replay};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use task_engine::testing::{LeaderCore, levels, sized};

use super::fixture::{
    Shop, any, child, cleanup, decision, message, outcomes, receive, restart, results, run, signal, sleep,
    step, step_of_bytes, succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

/// Returns the names of the finished steps, ordered by their sequence numbers.
fn arrivals(replay: &Replay) -> String {
    let mut steps: Vec<_> =
        replay.steps.iter().filter_map(|step| Some((step.sequence?, &*step.name))).collect();
    steps.sort_unstable();
    steps.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(" ")
}

#[test]
fn signals_timers_and_outcomes_are_numbered_on_arrival_across_leaders() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("work"), sleep("timer", 1_000)]));
    shop.signal(id, "reject", "1").unwrap();
    shop.fail_over();
    // The timer is due, but has not fired.
    shop.leader.ms += 1_000;
    shop.signal(id, "approve", "1").unwrap();
    shop.fail_over();
    shop.succeed("work", "1");
    let unread = shop.replay().unread_signals.clone();
    assert!(unread["reject"] < unread["approve"]);
    shop.decide(decision(vec![signal("approve", None), signal("reject", None)], any(&["approve", "reject"])));
    assert_eq!(arrivals(shop.replay()), "reject timer approve work");
    assert_eq!(outcomes(shop.replay()), "timer=succeeded work=succeeded approve=succeeded reject=succeeded");
    assert!(shop.replay().unread_signals.is_empty());
}

#[test]
fn messages_arrive_in_order_and_once_per_key() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let first = shop.send(id, "items", "1").unwrap();
    shop.send(id, "other", "2").unwrap();
    shop.send(id, "items", "3").unwrap();
    assert_eq!(shop.view(id).unread_messages, [("items".to_owned(), 2), ("other".to_owned(), 1)].into());
    shop.decide(run(["a", "b", "c"].map(|name| receive(name, "items", None)).into()));
    let why = shop.leader.why(id);
    assert!(
        why.contains("waiting for a message on topic items") && why.contains("messages on topic other"),
        "{why}"
    );
    shop.fail_over();
    assert_eq!(shop.send(id, "items", "1"), Ok(first));
    shop.send(id, "items", "4").unwrap();
    assert_eq!(results(shop.replay()), "a=1 b=3 c=4");
    shop.decide(succeed("0"));
    assert_eq!(shop.outcome(id), (TaskState::Succeeded, "the workflow returned with 1 unread message"));
    assert_eq!(shop.send(id, "items", "1"), Ok(first));
    assert_eq!(shop.send(id, "items", "5").unwrap_err().kind, ApiErrorKind::Conflict);
}

#[test]
fn a_receive_that_loses_a_race_takes_no_message() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(decision(vec![receive("lost", "a", None), sleep("limit", 500)], any(&["lost", "limit"])));
    shop.pass(500);
    shop.send(id, "b", "1").unwrap();
    shop.send(id, "a", "2").unwrap();
    shop.decide(decision(vec![receive("x", "a", None), receive("y", "b", None)], any(&["x", "y"])));
    assert_eq!(results(shop.replay()), "y=1");
    assert_eq!(Vec::from_iter(shop.replay().unread_messages.keys()), ["a"]);
    shop.decide(run(vec![receive("z", "a", Some(1))]));
    assert_eq!(results(shop.replay()), "y=1 z=2");
}

#[test]
fn a_message_that_arrives_while_the_workflow_finishes_is_received_or_rejected() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![receive("next", "items", Some(500))]));
    shop.pass(500);
    assert_eq!(outcomes(shop.replay()), "next=timed_out");
    shop.send(id, "items", "1").unwrap();
    let mut last = succeed("0");
    last.registers.cleanups.push(cleanup("discarded", false));
    shop.decide(last.clone());
    assert_eq!((outcomes(shop.replay()).as_str(), shop.replay().cleanups.len()), ("", 0));
    shop.decide(run(vec![receive("next", "items", Some(500))]));
    assert_eq!(results(shop.replay()), "next=1");
    shop.decide(last);
    assert!(shop.send(id, "items", "2").unwrap_err().message.contains("is finishing"));
}

#[test]
fn a_timeout_does_not_overtake_a_message_that_arrives_during_a_decision() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(decision(vec![receive("next", "items", Some(1_000)), step("a")], any(&["next", "a"])));
    shop.succeed("a", "0");
    shop.send(id, "items", "1").unwrap();
    shop.pass(3_000);
    shop.decide(decision(Vec::new(), any(&["next"])));
    assert_eq!(results(shop.replay()), "a=0 next=1");
}

#[test]
fn a_timeout_is_final_once_a_cleanup_may_have_followed_from_it() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(decision(vec![receive("next", "items", Some(500)), step("a")], any(&["next"])));
    shop.pass(500);
    let mut reaction = Decision { seen: Some(1), ..decision(Vec::new(), any(&["a"])) };
    reaction.registers.cleanups.push(cleanup("undo", true));
    shop.decide(reaction);
    shop.send(id, "items", "1").unwrap();
    shop.succeed("a", "0");
    shop.decide(succeed("0"));
    assert_eq!(shop.outcome(id), (TaskState::Succeeded, "the workflow returned with 1 unread message"));
}

#[test]
fn unread_messages_and_retained_keys_are_bounded() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let send = |shop: &mut Shop, number: usize| {
        let (now, message) = (shop.leader.now(), message("items", &number.to_string()));
        shop.leader.core.send_message(now, &id.to_string(), message).map(|receipt| receipt.sequence)
    };
    let first = send(&mut shop, 0).unwrap();
    (1..MESSAGES_MAX).for_each(|number| _ = send(&mut shop, number).unwrap());
    assert_eq!(send(&mut shop, MESSAGES_MAX).unwrap_err().kind, ApiErrorKind::Full);
    shop.decide(run((0..MESSAGES_MAX).map(|number| receive(&number.to_string(), "items", None)).collect()));
    shop.decide(restart("[]", &[]));
    assert_eq!(send(&mut shop, 0), Ok(first));
    send(&mut shop, MESSAGES_MAX).unwrap();
    shop.decide(run(vec![receive("next", "items", None)]));
    assert!(send(&mut shop, 0).unwrap() > first);
}

/// Replays a workflow that appends messages to its payload, restarts after two, and returns if none arrives in time.
fn collect(payload: &str, replay: &Replay) -> Decision {
    let items = replay.steps.iter().filter_map(|step| step.result.as_deref());
    let list = items.fold(payload.to_owned(), |list, item| format!("{list} {item}"));
    match replay.steps.len() {
        _ if replay.steps.iter().any(|step| step.state == Some(TaskState::TimedOut)) => succeed(&list),
        2 => restart(&list, &[]),
        count => run(vec![receive(&count.to_string(), "items", Some(3_000))]),
    }
}

#[test]
fn every_acknowledged_message_is_received_once_and_in_order_whichever_prefix_of_the_log_survives() {
    let mut total = 0;
    let seeds = sized(50, 400);
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut shop = Shop::new();
        let id = shop.submit(workflow());
        let (mut expected, mut number) = ("[7]".to_owned(), 0);
        for turn in 0.. {
            assert!(turn < 2_000, "seed {seed}: {}", shop.leader.why(id));
            for (attempt, start) in shop.held.clone().into_iter().filter(|_| rng.random_bool(0.6)) {
                let decision = collect(&start.payload, start.workflow.as_deref().unwrap());
                shop.end_attempt(attempt, WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)));
            }
            shop.leader.ms += 500;
            shop.leader.core.tick(shop.leader.now());
            let kept = rng.random_bool(0.3).then(|| rng.random_range(0..6));
            // The sender repeats a message until it has a response. It does so immediately after a lost one.
            let sends = rng.random_bool(0.3) && number < 12;
            let send = |shop: &mut Shop| {
                let (now, message) = (shop.leader.now(), message("items", &number.to_string()));
                sends && shop.leader.core.send_message(now, &id.to_string(), message).is_ok()
            };
            let mut is_stored = send(&mut shop);
            shop.turn(kept);
            if kept.is_some() {
                is_stored = send(&mut shop);
                shop.turn(None);
            }
            if is_stored {
                (expected, number) = (format!("{expected} {number}"), number + 1);
            }
            if shop.task(id).state().is_final() {
                break;
            }
        }
        assert_eq!(shop.leader.result(id).result, Some(expected), "seed {seed}");
        total += number;
    }
    assert!(total > 3 * seeds, "{total}");
}

fn publishing(values: &[(&str, &str)], decision: Decision) -> Decision {
    let published = values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Decision { published, ..decision }
}

#[test]
fn published_values_outlive_leaders_restarts_and_the_workflow() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(publishing(&[("a", "1"), ("b", "1")], restart("[]", &[])));
    shop.decide(publishing(&[("c", &"1".repeat(PUBLISHED_BYTES_MAX))], succeed("0")));
    assert!(shop.leader.why(id).contains("publishes too much"), "{}", shop.leader.why(id));
    shop.pass(5_000);
    shop.decide(publishing(&[("b", "2")], succeed("0")));
    shop.fail_over();
    assert_eq!(Vec::from_iter(shop.view(id).published.into_values()), ["1", "2"]);
}

#[test]
fn nothing_that_release_0_4_cannot_read_is_stored_before_the_upgrade_is_finished() {
    let decisions = [
        run(vec![receive("a", "items", None)]),
        run(vec![child("a")]),
        run(vec![step_of_bytes("a", 20_000)]),
        publishing(&[("a", "1")], succeed("0")),
        restart("[]", &[]),
    ];
    for decision in decisions {
        let mut shop = Shop::with(|settings| settings.levels = levels(level::FOURTH));
        let id = shop.submit(workflow());
        assert_eq!(shop.replay().level, Some(level::FOURTH));
        shop.decide(decision);
        assert!(shop.leader.why(id).contains("finish-upgrade"), "{}", shop.leader.why(id));
        assert!(shop.send(id, "items", "1").unwrap_err().message.contains("finish-upgrade"));
    }
}
