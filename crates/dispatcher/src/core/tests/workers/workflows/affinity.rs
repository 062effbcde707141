//! A decision prefers the worker that made the previous one.

use proto::TaskId;
use proto::placement::Placing;
use proto::task::TaskSpec;
use proto::worker::WorkerOutcome;
use task_engine::testing::workers::Worker;

use super::fixture::{ORDER, Shop, run, step, workflow};

/// Starts a workflow whose first decision the shop's worker makes, and which waits for the step `a`.
fn waiting(spec: TaskSpec) -> (Shop, TaskId) {
    let mut shop = Shop::new();
    let id = shop.submit(spec);
    shop.decide(run(vec![step("a")]));
    (shop, id)
}

/// Connects an idle worker that has more free slots than the shop's, and leaves its request open.
fn connect_rival(shop: &mut Shop) -> Worker {
    let mut rival = Worker::new("rival", 1_000);
    rival.request.kinds = vec![ORDER.to_owned()];
    rival.request.labels.insert("zone".to_owned(), "a".to_owned());
    rival.request.workflows = true;
    rival.request.wait_ms = 2_000;
    shop.leader.send(&mut rival).unwrap();
    rival
}

fn starts(shop: &mut Shop, rival: &Worker) -> usize {
    shop.leader.respond(rival).map_or(0, |response| response.starts.len())
}

#[test]
fn the_previous_worker_is_preferred_also_by_a_new_leader() {
    for has_new_leader in [false, true] {
        let (mut shop, _) = waiting(workflow());
        if has_new_leader {
            shop.fail_over();
        }
        connect_rival(&mut shop);
        shop.succeed("a", "1");
        assert_eq!(shop.names(), "?");
    }
}

#[test]
fn a_decision_does_not_wait_for_the_previous_worker() {
    let (mut shop, _) = waiting(workflow());
    let rival = connect_rival(&mut shop);
    shop.worker.request.decision_slots = Some(0);
    shop.succeed("a", "1");
    assert_eq!(starts(&mut shop, &rival), 1);
}

#[test]
fn a_worker_that_declined_or_failed_the_decision_is_not_preferred() {
    for outcome in [WorkerOutcome::Declined, WorkerOutcome::Failed] {
        let (mut shop, _) = waiting(workflow());
        let rival = connect_rival(&mut shop);
        shop.succeed("a", "1");
        shop.end("?", outcome).retry_after_ms = Some(500);
        shop.pass(1_500);
        assert_eq!(starts(&mut shop, &rival), 1, "{outcome:?}");
    }
}

#[test]
fn a_preferred_label_takes_precedence_unless_both_workers_have_it() {
    for (zone, expected) in [("a", 0), ("b", 1)] {
        let mut spec = workflow();
        let placing = Placing { prefer: vec!["zone=a".parse().unwrap()], ..Placing::default() };
        spec.rules.get_or_insert_default().placing = Some(Box::new(placing));
        let (mut shop, _) = waiting(spec);
        shop.worker.request.labels.insert("zone".to_owned(), zone.to_owned());
        let rival = connect_rival(&mut shop);
        shop.succeed("a", "1");
        assert_eq!(starts(&mut shop, &rival), expected, "zone {zone}");
    }
}

#[test]
fn an_affinity_ends_with_a_cancelled_decision() {
    let (mut shop, id) = waiting(workflow());
    shop.worker.request.decision_slots = Some(0);
    shop.succeed("a", "1");
    let decision = shop.leader.core.db().unfinished_steps(id).next().unwrap();
    assert_eq!(shop.leader.core.engine.workers().affinity(decision), Some(&shop.worker.id.name));
    shop.cancel(id);
    assert_eq!(shop.leader.core.engine.workers().affinity(decision), None);
}
