//! Workers that have separate slots for decisions.

use proto::operate::Quota;
use proto::placement::Placing;
use proto::worker::{WorkerOutcome, WorkerState, WorkerView};
use task_engine::testing::workers::{Worker, task};

use super::fixture::{ORDER, Shop, run, signal, workflow};
use crate::core::tests::workers::fixture::Explain;

fn shop(slots: u32, decision_slots: u32) -> Shop {
    let mut shop = Shop::new();
    shop.worker.request.slots = slots;
    shop.worker.request.decision_slots = Some(decision_slots);
    shop
}

fn submit(shop: &mut Shop, tasks: usize, workflows: usize) {
    for spec in std::iter::repeat_n(workflow(), workflows).chain(std::iter::repeat_n(task(&[]), tasks)) {
        shop.submit(spec);
    }
}

/// Ends one running decision with a wait that needs no slot.
fn decide(shop: &mut Shop) {
    shop.decide(run(vec![signal("go", None)]));
}

fn view(shop: &Shop) -> WorkerView {
    shop.leader.core.workers(shop.leader.now(), true).workers.remove(0)
}

#[test]
fn a_busy_worker_receives_decisions_and_a_burst_of_them_takes_no_regular_slot() {
    let mut shop = shop(2, 1);
    submit(&mut shop, 3, 0);
    submit(&mut shop, 0, 5);
    assert_eq!(shop.names(), "? plain plain");
    let worker = view(&shop);
    assert_eq!((worker.used, worker.slots), (2, 2));
    assert_eq!((worker.decision_slots_used, worker.decision_slots), (Some(1), Some(1)));
    decide(&mut shop);
    assert_eq!(shop.names(), "? plain plain");
    for expected in ["? plain plain", "? plain", "?"] {
        shop.succeed("plain", "1");
        assert_eq!(shop.names(), expected);
    }
}

#[test]
fn a_new_leader_counts_adopted_attempts_by_their_type() {
    let mut shop = shop(2, 2);
    submit(&mut shop, 1, 1);
    shop.fail_over();
    submit(&mut shop, 3, 3);
    assert_eq!(shop.names(), "? ? plain plain");
    for _ in 0..4 {
        decide(&mut shop);
    }
    assert_eq!((shop.names().as_str(), view(&shop).decision_slots_used), ("plain plain", Some(0)));
}

#[test]
fn the_latest_request_determines_which_slots_decisions_occupy() {
    let mut shop = shop(2, 1);
    submit(&mut shop, 3, 3);
    shop.worker.request.decision_slots = None;
    shop.settle();
    assert_eq!((view(&shop).used, view(&shop).decision_slots), (2, None));
    shop.succeed("plain", "1");
    assert_eq!(shop.names(), "? plain");
    shop.worker.request.decision_slots = Some(2);
    shop.settle();
    assert_eq!(shop.names(), "? ? plain plain");
}

#[test]
fn a_waiting_decision_takes_a_regular_slot_once_the_field_is_absent() {
    let mut shop = shop(1, 0);
    submit(&mut shop, 0, 1);
    // The second request replaces an open one, so the number of available slots does not change.
    shop.leader.send(&mut shop.worker).unwrap();
    shop.leader.core.dispatch(shop.leader.now());
    assert_eq!(shop.names(), "");
    shop.worker.request.decision_slots = None;
    shop.turn(None);
    assert_eq!(shop.names(), "?");
}

#[test]
fn a_reservation_for_a_multi_slot_task_does_not_block_decisions() {
    let mut shop = shop(2, 1);
    let mut large = task(&[]);
    large.rules.get_or_insert_default().placing = Some(Box::new(Placing { slots: 2, ..Placing::default() }));
    submit(&mut shop, 1, 0);
    shop.submit(large);
    submit(&mut shop, 1, 2);
    assert_eq!(shop.names(), "? plain");
    decide(&mut shop);
    assert_eq!(shop.names(), "? plain");
}

#[test]
fn decisions_spread_over_busy_workers() {
    let mut shop = Shop::new();
    shop.worker.request.slots = 0;
    let mut workers = ["a", "b", "c"].map(|name| Worker::new(name, 0));
    for worker in &mut workers {
        worker.request.kinds = vec![ORDER.to_owned()];
        worker.request.workflows = true;
        worker.request.decision_slots = Some(8);
        shop.leader.send(worker).unwrap();
    }
    submit(&mut shop, 0, 6);
    assert_eq!(workers.map(|worker| shop.leader.respond(&worker).unwrap().starts.len()), [2, 2, 2]);
}

#[test]
fn quotas_drains_and_shutdowns_apply_to_decision_slots() {
    let mut shop = shop(0, 4);
    let set_quota = |shop: &mut Shop, per_node| {
        let quota = Quota { per_node: Some(per_node), ..Quota::default() };
        shop.leader.core.engine.change_quotas(&[ORDER], |settings| settings.set_quota(ORDER, Some(quota)));
        shop.settle();
    };
    set_quota(&mut shop, 1);
    submit(&mut shop, 0, 4);
    assert_eq!((shop.names().as_str(), view(&shop).state), ("?", WorkerState::Ready));
    set_quota(&mut shop, 2);
    assert_eq!(shop.names(), "? ?");

    let now = shop.leader.now().at;
    shop.leader.core.engine.internals().fleet.set_drained(&shop.worker.id.name, true, now);
    decide(&mut shop);
    assert_eq!(shop.names(), "?");
    shop.leader.core.engine.internals().fleet.set_drained(&shop.worker.id.name, false, now);
    shop.worker.request.leaving = true;
    shop.settle();
    assert_eq!((shop.names().as_str(), view(&shop).state), ("?", WorkerState::Draining));
    shop.end("?", WorkerOutcome::Released);
    shop.settle();
    assert_eq!((shop.names().as_str(), shop.leader.core.workers(shop.leader.now(), true).total), ("", 0));
}

#[test]
fn an_explanation_names_the_slots_that_are_busy() {
    let mut shop = shop(2, 3);
    submit(&mut shop, 0, 3);
    let id = shop.submit(workflow());
    assert!(shop.leader.why(id).contains("all 3 decision slots of the workers"), "{}", shop.leader.why(id));
    submit(&mut shop, 2, 0);
    let id = shop.submit(task(&[]));
    assert!(shop.leader.why(id).contains("all 2 slots of the workers"), "{}", shop.leader.why(id));
}
