//! Workflows that continue as their own successors, and large payloads.

use proto::gate::Signal;
use proto::task::{Limit, TaskState};

use super::fixture::{
    Shop, any, cleanup, decision, outcomes, receive, restart, results, run, signal, step, step_of_bytes,
    succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

#[test]
fn a_successor_has_an_empty_history_and_retains_the_locks_and_the_unread_events() {
    let mut shop = Shop::new();
    let mut locked = workflow();
    locked.rules.get_or_insert_default().limits = vec![Limit { key: "cart".to_owned(), max: 1 }];
    let (id, other) = (shop.submit(locked.clone()), shop.submit(locked));
    let mut first = decision(
        vec![step("a"), signal("read", None), signal("cancel", None), signal("late", None)],
        any(&["a"]),
    );
    first.registers.version = Some(1);
    first.registers.values.insert("value".to_owned(), "1".to_owned());
    first.registers.cleanups = vec![cleanup("unlock", false), cleanup("refund", true)];
    shop.decide(first);
    let old_step = shop.start("a").attempt.task;
    shop.signal(id, "read", "1").unwrap();
    shop.succeed("a", &"1".repeat(100_000));
    shop.signal(id, "cancel", "2").unwrap();
    shop.decide(restart("[8]", &["read"]));
    shop.signal(id, "late", "3").unwrap();
    shop.send(id, "items", "4").unwrap();
    shop.succeed("unlock", "null");
    assert!(shop.leader.core.db().required_bytes() < 10_000);
    assert!(shop.leader.core.db().run_of(shop.task(old_step)).is_none());

    shop.fail_over();
    let replay = shop.replay();
    assert_eq!((replay.run, replay.version, shop.start("?").payload.as_str()), (id, None, "[8]"));
    assert!(replay.steps.is_empty() && replay.values.is_empty() && replay.cleanups.is_empty());
    assert_eq!(
        (shop.view(id).restarts, shop.view(id).unread_signals),
        (1, vec!["cancel".to_owned(), "late".to_owned()])
    );
    assert_eq!(shop.task(other).state(), TaskState::Queued);
    shop.decide(run(vec![signal("cancel", None), signal("late", None), receive("a", "items", None)]));
    assert_eq!(results(shop.replay()), "cancel=2 late=3 a=4");
    shop.decide(succeed("9"));
    assert_eq!(shop.leader.result(id).result.as_deref(), Some("9"));
}

#[test]
fn a_signal_that_was_read_is_recognized_by_its_key_after_a_restart() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    let send = |shop: &mut Shop, name: &str, value: &str, key: &str| {
        let signal = Signal {
            name: name.to_owned(),
            value: value.to_owned(),
            key: Some(key.to_owned()),
            ..Signal::default()
        };
        let receipt = shop.leader.core.signal(shop.leader.now(), &id.to_string(), &signal);
        shop.settle();
        receipt
    };
    let both = || run(vec![signal("early", None), signal("awaited", None)]);
    let early = send(&mut shop, "early", "1", "a").unwrap();
    shop.decide(both());
    let awaited = send(&mut shop, "awaited", "2", "b").unwrap();
    shop.decide(restart("[]", &["early", "awaited"]));
    shop.fail_over();

    assert_eq!(send(&mut shop, "early", "1", "a").unwrap(), early);
    shop.decide(both());
    assert_eq!(send(&mut shop, "awaited", "2", "b").unwrap(), awaited);
    send(&mut shop, "early", "3", "b").unwrap();
    send(&mut shop, "awaited", "4", "c").unwrap();
    assert_eq!(results(shop.replay()), "early=3 awaited=4");
    assert!(send(&mut shop, "other", "5", "\n").unwrap_err().to_string().contains("invalid key"));
}

#[test]
fn a_cancellation_or_a_failed_cleanup_prevents_a_restart() {
    let restarting = || {
        let mut shop = Shop::new();
        let id = shop.submit(workflow());
        let mut decision = restart("[8]", &[]);
        decision.registers.cleanups = vec![cleanup("refund", true), cleanup("unlock", false)];
        shop.decide(decision);
        assert!(shop.leader.why(id).contains("is restarting"), "{}", shop.leader.why(id));
        (shop, id)
    };
    let (mut shop, id) = restarting();
    shop.cancel(id);
    shop.succeed("unlock", "null");
    shop.succeed("refund", "null");
    assert_eq!(shop.task(id).state(), TaskState::Cancelled);

    let (mut shop, id) = restarting();
    shop.cancel(id);
    shop.succeed("unlock", "null");
    shop.fail("refund");
    shop.retry(id).unwrap();
    shop.succeed("refund", "null");
    assert_eq!(shop.outcome(id), (TaskState::Failed, "the workflow had been stopped"));

    let (mut shop, id) = restarting();
    shop.fail("unlock");
    assert!(matches!(shop.outcome(id), (TaskState::Failed, note) if note.ends_with("did not restart")));
    shop.retry(id).unwrap();
    shop.succeed("unlock", "null");
    assert_eq!((shop.start("?").payload.as_str(), outcomes(shop.replay()).as_str()), ("[8]", ""));
}

#[test]
fn steps_and_successors_take_payloads_as_large_as_those_of_tasks() {
    let max = proto::PAYLOAD_BYTES_MAX;
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step_of_bytes("a", max + 1)]));
    assert!(shop.leader.why(id).contains("payload is too large"), "{}", shop.leader.why(id));
    shop.pass(5_000);
    shop.decide(run(vec![step_of_bytes("a", max)]));
    shop.fail_over();
    let task = shop.task(shop.start("a").attempt.task);
    let shown = shop.leader.core.engine.full_view(task).response.spec.payload.len();
    assert_eq!((shop.start("a").payload.len(), shown, task.payload_bytes()), (max, max, max as u64));
    shop.succeed("a", "1");
    shop.decide(restart(&"1".repeat(max), &[]));
    assert_eq!(shop.start("?").payload.len(), max);
}
