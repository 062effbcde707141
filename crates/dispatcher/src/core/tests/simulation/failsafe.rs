//! The leader's promises in failsafe mode, and nodes that reach the leader but not ZooKeeper.

use promises::{SharedLedger, Standing};
use task_engine::testing::ledger::{ledger, promise};

use super::*;

/// The choice for [`SimulatedCluster::submit`] that gives a task the policy `requeue-now`.
const REQUEUE_NOW: u8 = 0;

impl SimulatedCluster {
    /// Returns a world whose leader has a ledger, and in which node 0 runs one task and has lost its session.
    fn disconnected(roster: &[&str], choice: u8) -> (Self, SharedLedger, TaskId) {
        let (mut world, ledger) = (Self::with(3, FENCE_MS), ledger(roster, FENCE_MS));
        world.core.engine.internals().reconfigure(|settings| settings.ledger = Some(ledger.clone()));
        world.beat(0);
        let id = world.submit_and_work(choice);
        assert_eq!(world.machines[0].processes.len(), 1);
        world.expire_session();
        (world, ledger, id)
    }

    fn expire_session(&mut self) {
        let members: Vec<_> = self.machines[1..].iter().map(Machine::member).collect();
        self.core.engine.members(self.now(), &members, Default::default());
    }

    /// Lets node 0 continue its attempts under a new promise. Returns false if the promise is denied.
    fn renew(&mut self, ledger: &SharedLedger) -> bool {
        let machine = &mut self.machines[0];
        let Some(ms) = promise(ledger, &machine.node, at(self.ms)) else { return false };
        machine.processes.values_mut().for_each(|process| process.promised_until = self.ms + ms);
        true
    }
}

#[test]
fn attempts_are_abandoned_only_after_the_last_promise() {
    for choice in [2, REQUEUE_NOW] {
        let (mut world, ledger, id) = SimulatedCluster::disconnected(&["n1", "n0"], choice);
        for _ in 0..10 {
            assert!(world.renew(&ledger));
            world.live(200, Some(0));
        }
        assert_eq!(world.countdowns(), [FENCE_MS + DRIFT_MS - 200]);
        let why = world.explanation(id);
        assert!(why.contains("failsafe promise to the node expires in 0.3 s"), "{why}");
        let waited = world.until_rerun(id, 1_000);
        assert!((300..400).contains(&waited), "{waited} ms");
        assert!(!world.renew(&ledger), "the attempt was abandoned after its fence");
        world.beat(0);
        assert!(world.renew(&ledger), "the node was told which attempts to stop");
    }
}

#[test]
fn a_tolerant_attempt_can_get_promises_until_it_is_abandoned() {
    let (mut world, ledger) = (SimulatedCluster::with(3, FENCE_MS), ledger(&["n1", "n0"], FENCE_MS));
    world.core.engine.internals().reconfigure(|settings| settings.ledger = Some(ledger.clone()));
    world.setup.tolerance_ms = Some(FENCE_MS);
    let id = world.one_runs();
    world.live(2 * FENCE_MS - 20, Some(0));
    assert!(world.renew(&ledger));
    let waited = world.until_rerun(id, 1_000);
    assert!((FENCE_MS..FENCE_MS + 100).contains(&waited), "{waited} ms");
}

#[test]
fn a_leader_that_may_not_know_all_promises_waits_except_for_requeue_now() {
    for (is_admitted, choice) in [(false, 2), (true, 2), (false, REQUEUE_NOW), (true, REQUEUE_NOW)] {
        let (mut world, ledger, id) = SimulatedCluster::disconnected(&["n1", "n0"], choice);
        ledger.lock().assume_promises(Duration::from_millis(4 * FENCE_MS), at(world.ms));
        ledger.lock().set_standing(if is_admitted { Standing::Admitted } else { Standing::Pending });
        if choice == REQUEUE_NOW {
            assert!(world.until_rerun(id, 1_000) < FENCE_MS);
            continue;
        }
        world.live(2 * FENCE_MS, Some(0));
        let why = world.explanation(id);
        assert!(why.ends_with("run taskd node release n0"), "{why}");
        if is_admitted {
            assert!(why.contains("in 1.0 s, when any failsafe promises"), "{why}");
            assert!(world.until_rerun(id, 2_000) >= 2 * FENCE_MS);
        } else {
            assert!(why.contains("once the leader is admitted to the failsafe roster, or"), "{why}");
            world.live(4 * FENCE_MS, Some(0));
            let node = world.machines[0].node.clone();
            assert_eq!(world.core.engine.release_node(world.now(), &node).expect("absent").attempts, 1);
        }
    }
}

#[test]
fn a_node_that_is_alone_abandons_none_of_its_own_attempts() {
    for choice in [2, REQUEUE_NOW] {
        let (mut world, ledger, id) = SimulatedCluster::disconnected(&["n0"], choice);
        world.live(3 * FENCE_MS, Some(0));
        assert_eq!(world.attempts_of(id).len(), 1);
        ledger.lock().set_roster(None);
        assert!(world.until_rerun(id, 1_000) <= FENCE_MS + 40);
    }
}

#[test]
fn a_node_without_a_session_finishes_its_attempts_and_gets_no_new_ones() {
    for (choice, is_cancelled) in [(2, false), (2, true), (REQUEUE_NOW, false)] {
        let (mut world, _, id) = SimulatedCluster::disconnected(&["n1", "n0"], choice);
        for _ in 0..=2 * SLOTS {
            world.submit(2);
        }
        world.live(3 * FENCE_MS, None);
        assert_eq!((world.attempts_of(id).len(), world.machines[0].ran.len()), (1, 1));
        if is_cancelled {
            world.core.engine.cancel_task(world.now(), id).expect("running");
        } else {
            world.finish_one(0, 1);
        }
        world.live(40, None);
        world.report(0);
        let expected = if is_cancelled { TaskState::Cancelled } else { TaskState::Succeeded };
        assert_eq!(world.core.db().state_of(id), Some(expected));
    }
}
