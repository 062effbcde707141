//! Messages for the open workflow of a unique key.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, MESSAGES_MAX, Replay};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::{Shop, cleanup, fail, message, receive, run, succeed, workflow};

/// Returns a cart whose payload names the message that has started it.
fn cart(value: &str) -> TaskSpec {
    let mut spec = TaskSpec { payload: value.into(), ..workflow() };
    spec.rules.get_or_insert_default().keys.get_or_insert_default().unique = Some("ada".into());
    spec.rules.get_or_insert_default().queue_timeout_ms = Some(1_000);
    spec
}

fn send(shop: &mut Shop, number: usize) -> Result<TaskId, ApiError> {
    let value = number.to_string();
    let sent = shop.leader.core.send_or_start(
        shop.leader.now(),
        &cart(&value),
        message("items", &value),
        &mut 1_000_000,
    );
    sent.map(|recipient| recipient.run)
}

/// Receives two items, and returns them after a cleanup.
fn order(replay: &Replay) -> Decision {
    let items: Vec<_> = replay.steps.iter().filter_map(|step| step.result.as_deref()).collect();
    let mut decision = match items.len() {
        2 => succeed(&items.join(" ")),
        count => run(vec![receive(&format!("item-{count}"), "items", None)]),
    };
    decision.registers.cleanups.push(cleanup("close", false));
    decision
}

#[test]
fn each_message_is_received_once_and_in_order_whatever_prefixes_survive() {
    const COUNT: usize = 12;
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut shop = Shop::new();
        let mut number = 0;
        for turn in 0.. {
            assert!(turn < 2_000, "seed {seed}");
            for (attempt, start) in shop.held.clone().into_iter().filter(|_| rng.random_bool(0.7)) {
                let decision = start.workflow.map(|replay| Box::new(Ok(order(&replay))));
                shop.end_attempt(attempt, WorkerOutcome::Succeeded).decided = decision;
            }
            let kept = rng.random_bool(0.3).then(|| rng.random_range(0..8));
            if number < COUNT && rng.random_bool(if seed % 2 == 0 { 0.15 } else { 0.6 }) {
                send(&mut shop, number).unwrap();
                // The sender repeats a message until it has a response.
                number += usize::from(kept.is_none());
            }
            shop.turn(kept);
            if number == COUNT && shop.leader.core.db().open_workflows(&cart("")).next().is_none() {
                break;
            }
        }
        (0..COUNT).for_each(|number| _ = send(&mut shop, number).unwrap());
        let mut carts: Vec<_> = shop.leader.core.db().iter().filter(|task| task.run.is_some()).collect();
        carts.sort_by_key(|task| task.order());
        let orders =
            carts.iter().map(|task| (task.spec.payload.clone(), shop.leader.result(task.id()).result));
        let expected =
            (0..COUNT).step_by(2).map(|it| (it.to_string().into_bytes(), Some(format!("{it} {}", it + 1))));
        assert_eq!(Vec::from_iter(orders), Vec::from_iter(expected), "seed {seed}");
    }
}

#[test]
fn a_message_that_is_never_read_starts_one_workflow() {
    let mut shop = Shop::new();
    (0..3).for_each(|number| _ = send(&mut shop, number).unwrap());
    shop.settle();
    for number in 0..3 {
        assert_eq!(shop.start("?").payload, number.to_string());
        shop.decide(fail(None));
    }
    assert_eq!(shop.names(), "");
}

#[test]
fn a_cancellation_retains_the_messages_and_their_number_is_limited() {
    let mut shop = Shop::new();
    let id = send(&mut shop, 0).unwrap();
    shop.settle();
    (1..MESSAGES_MAX).for_each(|number| assert_eq!(send(&mut shop, number), Ok(id)));
    assert_eq!(send(&mut shop, MESSAGES_MAX).unwrap_err().kind, ApiErrorKind::Full);
    shop.cancel(id);
    assert_eq!((shop.task(id).state(), shop.names().as_str()), (TaskState::Cancelled, ""));
    assert_ne!(send(&mut shop, 1).unwrap(), id);
}

#[test]
fn the_next_workflow_outlasts_its_queue_timeout_and_receives_no_cancelled_message() {
    let mut shop = Shop::new();
    let id = send(&mut shop, 0).unwrap();
    shop.settle();
    shop.decide(order(shop.replay()));
    send(&mut shop, 1).unwrap();
    send(&mut shop, 2).unwrap();
    shop.cancel(id);
    let next = send(&mut shop, 2).unwrap();
    shop.pass(5_000);
    shop.fail("close");
    assert_eq!((shop.replay().run, shop.view(next).unread_messages["items"]), (next, 1));
}

#[test]
fn a_submitted_workflow_that_reads_nothing_forwards_an_older_message() {
    let mut shop = Shop::new();
    shop.submit(cart("first"));
    send(&mut shop, 7).unwrap();
    shop.submit(cart("second"));
    for payload in ["first", "second", "7"] {
        assert_eq!(shop.start("?").payload, payload);
        shop.decide(fail(None));
    }
    assert_eq!(shop.names(), "");
}

#[test]
fn a_retry_does_not_deliver_a_message_that_was_sent_again_after_the_cancellation() {
    let mut shop = Shop::new();
    let id = send(&mut shop, 0).unwrap();
    send(&mut shop, 1).unwrap();
    shop.settle();
    shop.cancel(id);
    assert_ne!(send(&mut shop, 0).unwrap(), id);
    shop.settle();
    shop.decide(run(vec![receive("item", "items", None)]));
    shop.decide(succeed("0"));
    shop.retry(id).unwrap();
    shop.decide(run(vec![receive("item", "items", None)]));
    assert_eq!(shop.replay().steps[0].result.as_deref(), Some("1"));
}
