//! Fences under changing leaders with different settings, and releases of nodes that are powered off.

use proptest::prelude::*;
use proto::api::ApiErrorKind;

use super::*;

/// The fence of a leader with the longer setting.
const LONG_MS: u64 = 20 * FENCE_MS;

/// The cluster's level, a leader's `fence_after`, and the disconnect tolerance of new tasks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) level: u32,
    pub(super) fence_ms: u64,
    pub(super) tolerance_ms: Option<u64>,
}

impl Default for Setup {
    fn default() -> Self {
        Self { level: 2, fence_ms: FENCE_MS, tolerance_ms: None }
    }
}

impl SimulatedCluster {
    pub(super) fn with(level: u32, fence_ms: u64) -> Self {
        let mut world = Self::new();
        world.setup.level = level;
        world.machines.iter_mut().for_each(|machine| machine.old = false);
        world.lead_with(fence_ms);
        world
    }

    /// Commits the first record of a leader that is about to grant a longer fence.
    pub(super) fn commit_longer_fence(&mut self) {
        if self.setup.fence_ms > FENCE_MS {
            let changes = lead(&self.log, self.epoch, self.now(), self.setup).take_changes();
            self.persist(changes.into_iter().filter(|change| change.key == 0).collect());
        }
    }

    /// Replaces the leader after all of its changes have committed.
    pub(super) fn lead_with(&mut self, fence_ms: u64) {
        self.commit_all();
        self.setup.fence_ms = fence_ms;
        self.change_leader(0, 0);
    }

    fn usual_ms(&self) -> u128 {
        self.core.db().meta().usual().as_millis()
    }

    /// Returns the time until the task has a second attempt, while node 0 is silent and the leader changes every `term_ms`.
    pub(super) fn until_rerun(&mut self, id: TaskId, term_ms: u64) -> u64 {
        let since = self.ms;
        loop {
            for _ in 0..term_ms / 20 {
                self.live(20, Some(0));
                if self.attempts_of(id).len() > 1 {
                    return self.ms - since;
                }
                assert!(self.ms < since + 3 * LONG_MS, "the attempt is never given up");
            }
            self.change_leader(0, 0);
        }
    }

    fn step_with_fences(&mut self, (op, a, b): (u8, u8, u8)) {
        let index = usize::from(a) % NODES;
        match op % 64 {
            0..=27 => return self.step((op % 64, a, b)),
            28..=35 => {
                self.setup.fence_ms = if b.is_multiple_of(4) { LONG_MS } else { FENCE_MS };
                self.change_leader(usize::from(b / 4) % 4, usize::from(a) % 3);
            }
            36..=43 => {
                self.submit(2);
                self.beat(index);
                self.work();
            }
            44..=55 => self.live(u64::from(b), Some(index)),
            56..=58 => self.advance(FENCE_MS - u64::from(b)),
            59 | 60 => self.restart(index, Boot::Adopts),
            61 => {
                self.crash(index);
                self.machines[index].processes.clear();
                self.machines[index].orphans.clear();
                self.members();
            }
            _ => {
                let machine = &self.machines[index];
                if !machine.alive && machine.processes.is_empty() && machine.orphans.is_empty() {
                    let _ = self.core.engine.release_node(self.now(), &machine.node.clone());
                    self.write(Vec::new(), None);
                }
            }
        }
        self.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sized(8, 256), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_rule_lets_attempts_overlap(level in 2..=3_u32, steps in prop::collection::vec(any::<(u8, u8, u8)>(), 50..200)) {
        let mut world = SimulatedCluster::with(level, FENCE_MS);
        world.machines[0].old = level < 3;
        for step in steps {
            world.setup.tolerance_ms = (level == 3 && step.1.is_multiple_of(2)).then_some(2 * FENCE_MS);
            world.step_with_fences(step);
            prop_assert!(level == 3 || world.core.db().meta().revoked().is_empty());
        }
        world.settle();
    }
}

#[test]
fn an_attempt_waits_for_the_fence_if_its_node_loses_power_after_the_farewell() {
    let mut world = SimulatedCluster::with(2, FENCE_MS);
    // Node 1 starts a task, begins to stop without killing it, announces its shutdown, loses power and restarts.
    for step in [(36, 1, 0), (27, 1, 4), (44, 2, 1), (61, 1, 0), (27, 1, 0)] {
        world.step_with_fences(step);
    }
    assert_eq!(world.core.engine.attempts().on_node(&world.machines[1].node).count(), 1);
    world.settle();
}

#[test]
fn a_fence_ends_although_leaders_crash_more_often_than_it_lasts() {
    for leaving in [false, true] {
        let mut world = SimulatedCluster::with(3, FENCE_MS);
        let id = world.one_runs();
        world.machines[0].leaving = leaving;
        world.beat(0);
        world.crash(0);
        world.members();
        let right = FENCE_MS + if leaving { LEAVE_MS } else { 0 };
        let waited = world.until_rerun(id, 300);
        assert!((right..3 * right).contains(&waited), "{waited} ms");
        world.live(40, Some(0));
        assert_eq!(world.core.db().meta().revoked(), []);
    }
}

/// The node, or its restarted daemon, returns shortly before its fence ends. The leader responds or not, and crashes.
#[test]
fn a_node_that_returns_keeps_its_attempt_and_gets_a_whole_fence() {
    for (restarts, answered) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = SimulatedCluster::with(3, FENCE_MS);
        let id = world.one_runs();
        if restarts {
            world.crash(0);
        }
        world.live(FENCE_MS - 40, Some(0));
        assert_eq!(world.core.db().meta().revoked().len(), 1);
        world.restart(0, Boot::Adopts);
        // The second heartbeat finds the withdrawal decided, but not committed.
        for lost in [true, !answered] {
            world.send_beat(0);
            world.deliver_beat(0, lost);
        }
        world.change_leader(0, 0);
        let waited = world.until_rerun(id, LONG_MS);
        assert_eq!(waited >= FENCE_MS, answered, "{waited} ms, restarts: {restarts}");
    }
}

#[test]
fn a_surrendered_grant_shortens_the_fence_immediately() {
    for level in [2, 3] {
        let mut world = SimulatedCluster::with(level, LONG_MS);
        world.live(20, None);
        world.lead_with(FENCE_MS);
        world.live(40, None);
        assert_eq!(
            world.usual_ms() == FENCE_MS.into(),
            level == 3,
            "an absent old runner may hold the grant"
        );
        let id = world.one_runs();
        world.crash(0);
        let waited = world.until_rerun(id, LONG_MS);
        assert!((FENCE_MS..2 * FENCE_MS).contains(&waited), "{waited} ms at level {level}");
    }
}

/// The attempt's shim keeps the long deadline while its node is silent, returns, and dies.
#[test]
fn an_attempt_with_a_long_deadline_is_awaited_under_leaders_with_a_short_fence() {
    let mut world = SimulatedCluster::with(3, LONG_MS);
    let id = world.one_runs();
    let granted = world.ms;
    world.lead_with(FENCE_MS);
    world.live(FENCE_MS, Some(0));
    assert_eq!(world.usual_ms(), FENCE_MS.into(), "the revocation covers the long grant");
    world.lead_with(FENCE_MS);
    world.beat(0);
    world.crash(0);
    world.members();
    world.change_leader(0, 0);
    world.until_rerun(id, 1_000);
    assert!((LONG_MS..2 * LONG_MS).contains(&(world.ms - granted)), "{} ms", world.ms - granted);
}

#[test]
fn the_grant_of_an_old_runner_expires_across_leaders() {
    let mut world = SimulatedCluster::with(2, LONG_MS);
    world.machines[0].old = true;
    world.beat(0);
    world.lead_with(FENCE_MS);
    world.live(FENCE_MS, Some(0));
    world.lead_with(FENCE_MS);
    let id = world.one_runs();
    world.crash(0);
    while world.usual_ms() > FENCE_MS.into() {
        assert!(world.ms < 3 * LONG_MS, "the recorded fence does not shrink");
        world.live(1_000, Some(0));
        world.lead_with(FENCE_MS);
    }
    assert!(world.until_rerun(id, LONG_MS) < 2 * FENCE_MS);
}

#[test]
fn a_revocation_from_a_snapshot_shortens_neither_fence_nor_tolerance() {
    for tolerance_ms in [None, Some(FENCE_MS)] {
        let mut world = SimulatedCluster::with(3, FENCE_MS);
        world.setup.tolerance_ms = tolerance_ms;
        let id = world.one_runs();
        let (node, incarnation) = (world.machines[0].node.clone(), world.machines[0].incarnation());
        let cluster = ClusterId::from_u128(2);
        let foreign = task_store::Revocation { node, incarnation, cluster, left_ms: 0, elapsed_ms: LONG_MS };
        world.core.engine.internals().db.set_fences(FENCE_MS, BTreeMap::new(), vec![foreign]);
        world.write(Vec::new(), None);
        world.lead_with(FENCE_MS);
        assert!(world.until_rerun(id, LONG_MS) >= FENCE_MS + tolerance_ms.unwrap_or(0));
    }
}

#[test]
fn a_release_is_rejected_while_the_node_may_be_alive() {
    let mut world = SimulatedCluster::with(2, LONG_MS);
    let id = world.one_runs();
    let node = world.machines[0].node.clone();
    let release = |world: &mut SimulatedCluster| {
        world
            .core
            .engine
            .release_node(world.now(), &node)
            .map(|done| done.attempts)
            .map_err(|error| error.kind)
    };
    world.live(FENCE_MS, Some(0));
    assert_eq!(release(&mut world), Err(ApiErrorKind::Conflict), "a silent member");
    world.beat(0);
    world.crash(0);
    world.members();
    assert_eq!(release(&mut world), Err(ApiErrorKind::Conflict), "a recent heartbeat");
    world.lead_with(LONG_MS);
    assert_eq!(release(&mut world), Err(ApiErrorKind::NoLeader), "a leader that cannot know yet");
    world.live(FENCE_MS, Some(0));
    world.machines[0].processes.clear();
    assert_eq!([release(&mut world), release(&mut world)], [Ok(1), Ok(0)]);
    assert!(world.until_rerun(id, LONG_MS) < FENCE_MS);
}
