//! Attempts with a disconnect tolerance. The world checks at every step that no attempts overlap.

use proto::ScheduleId;
use proto::schedule::{ScheduleOrder, ScheduleSpec};

use super::*;

const TOLERANCE_MS: u64 = 4 * FENCE_MS;

/// The choice for [`SimulatedCluster::submit`] that gives a task a lock.
const LOCKED: u8 = 74;

impl SimulatedCluster {
    /// Returns a world in which node 0 runs a tolerant task with a lock, and then a task without a tolerance.
    fn tolerant() -> (Self, TaskId, TaskId) {
        let mut world = Self::with(3, FENCE_MS);
        let plain = world.one_runs();
        world.setup.tolerance_ms = Some(TOLERANCE_MS);
        let tolerant = world.submit_and_work(LOCKED);
        world.setup.tolerance_ms = None;
        assert_eq!(world.machines[0].processes.len(), 2);
        (world, tolerant, plain)
    }

    pub(super) fn submit_and_work(&mut self, choice: u8) -> TaskId {
        self.submit(choice);
        self.work();
        TaskId::from_u128(self.submitted << 64)
    }

    /// Returns the reason and the hint of `task why`.
    pub(super) fn explanation(&self, id: TaskId) -> String {
        let why = self.core.why(self.now(), self.core.db().get(id).expect("accepted"), false);
        format!("{}: {}", why.reason, why.remedy.unwrap_or_default())
    }

    /// Returns the times in the status until the attempts on silent nodes are abandoned.
    pub(super) fn countdowns(&self) -> Vec<u64> {
        self.core.fences(self.now()).iter().map(|fence| fence.over_in_ms).collect()
    }
}

#[test]
fn only_the_tolerant_attempt_outlasts_the_fence_and_it_keeps_its_lock() {
    let (mut world, tolerant, plain) = SimulatedCluster::tolerant();
    let waiter = world.submit_and_work(LOCKED);
    world.crash(0);
    world.members();
    world.live(FENCE_MS - 40, Some(0));
    let left = 40 + DRIFT_MS;
    assert_eq!(world.countdowns(), [left, left + TOLERANCE_MS + TOLERANCE_MS / 1_000]);
    assert!(world.until_rerun(plain, FENCE_MS) < 100);
    world.live(TOLERANCE_MS / 2, Some(0));
    let why = world.explanation(tolerant);
    assert!(why.contains("when its disconnect tolerance expires in 1.0 s"), "{why}");
    assert_eq!(world.attempts_of(waiter), []);
    let waited = world.until_rerun(tolerant, TOLERANCE_MS);
    assert!(waited.abs_diff(TOLERANCE_MS / 2) <= 40, "{waited} ms");
}

#[test]
fn the_tolerance_continues_under_new_leaders() {
    // One change in the middle, leaders that crash all the time, and the same after a planned restart.
    for (term_ms, leave_ms, lost_ms) in
        [(1_500, 0, FENCE_MS), (300, 0, TOLERANCE_MS), (300, LEAVE_MS, TOLERANCE_MS)]
    {
        let (mut world, tolerant, _) = SimulatedCluster::tolerant();
        world.machines[0].leaving = leave_ms > 0;
        world.beat(0);
        world.crash(0);
        world.members();
        let right = FENCE_MS + leave_ms + TOLERANCE_MS;
        let waited = world.until_rerun(tolerant, term_ms);
        assert!((right..right + lost_ms).contains(&waited), "{waited} ms with terms of {term_ms} ms");
    }
}

#[test]
fn a_node_that_returns_keeps_the_attempt_and_gets_a_whole_tolerance() {
    for restarts in [false, true] {
        let (mut world, tolerant, plain) = SimulatedCluster::tolerant();
        if restarts {
            world.crash(0);
        }
        world.live(FENCE_MS + TOLERANCE_MS / 2, Some(0));
        world.lead_with(FENCE_MS);
        world.restart(0, Boot::Adopts);
        world.members();
        world.live(FENCE_MS, None);
        assert_eq!([tolerant, plain].map(|id| world.attempts_of(id).len()), [1, 2]);
        assert!(world.explanation(tolerant).starts_with("attempt 1 is running on node n0"));
        world.beat(0);
        world.crash(0);
        assert!(world.until_rerun(tolerant, 1_000) >= FENCE_MS + TOLERANCE_MS);
    }
}

#[test]
fn a_running_node_can_be_released_from_the_tolerant_attempts_that_it_has_no_record_of() {
    for (boot, released) in [(Boot::Wiped, Some(1)), (Boot::Adopts, None)] {
        let (mut world, tolerant, _) = SimulatedCluster::tolerant();
        let node = world.machines[0].node.clone();
        let release = |world: &mut SimulatedCluster| {
            world.core.engine.release_node(world.now(), &node).ok().map(|done| done.attempts)
        };
        world.crash(0);
        world.restart(0, boot);
        world.members();
        world.beat(0);
        assert_eq!(release(&mut world), None, "the earlier daemon has just sent a heartbeat");
        world.live(2 * FENCE_MS, None);
        let why = world.explanation(tolerant);
        assert_eq!(why.contains("have exited, run taskd node release n0"), released.is_some(), "{why}");
        world.machines[0].orphans.clear();
        assert_eq!([release(&mut world), release(&mut world)], [released, None]);
        world.live(100, None);
        assert_eq!(world.attempts_of(tolerant).len(), 1 + usize::from(released.is_some()));
    }
}

#[test]
fn a_cancellation_waits_for_the_node() {
    let (mut world, tolerant, _) = SimulatedCluster::tolerant();
    world.machines[0].cut = true;
    world.live(2 * FENCE_MS, Some(0));
    for _ in 0..2 {
        world.core.engine.cancel_task(world.now(), tolerant).expect("unfinished");
    }
    world.live(FENCE_MS, Some(0));
    assert_eq!(world.core.db().state_of(tolerant), Some(TaskState::Cancelling));
    world.machines[0].cut = false;
    world.beat(0);
    world.report(0);
    assert_eq!(world.core.db().state_of(tolerant), Some(TaskState::Cancelled));
}

#[test]
fn heartbeat_responses_announce_the_longest_tolerance_of_unfinished_tasks() {
    let mut world = SimulatedCluster::with(3, FENCE_MS);
    let ids = [9_000, 9_000, 5_000].map(|ms| {
        world.setup.tolerance_ms = Some(ms);
        world.submit_and_work(2)
    });
    world.lead_with(FENCE_MS);
    for (id, expected) in ids.into_iter().zip([Some(9_000), Some(5_000), None]) {
        world.core.engine.cancel_task(world.now(), id).expect("queued");
        let reply = world.core.engine.heartbeat(world.now(), world.machines[0].heartbeat());
        assert_eq!(reply.expect("accepted").tolerance_ms, expected);
    }
}

#[test]
fn the_limit_rejects_new_definitions_and_shortens_the_tasks_of_stored_ones() {
    let mut world = SimulatedCluster::with(3, FENCE_MS);
    let (now, core) = (world.now(), &mut world.core);
    let mut spec = TaskSpec::new("noop", vec![]);
    spec.rules.get_or_insert_default().disconnect_tolerance_ms = Some(3_600_000);
    let add = |name: &str| ScheduleOrder::Add {
        name: name.parse().expect("valid"),
        id: ScheduleId::from_u128(1),
        spec: Box::new(ScheduleSpec::new("0 0 * * *", spec.clone())),
        replace: false,
    };
    core.schedule_order(now, add("stored"), &mut 1_000_000).expect("at the limit");
    for (max_ms, expected) in [(3_599_999, Some(3_599_999)), (0, None)] {
        core.engine.internals().settings.disconnect_tolerance_max = Duration::from_millis(max_ms);
        let id = TaskId::from_u128(u128::from(max_ms + 1) << 64);
        let submitted =
            core.engine.submit(now, vec![(Submission { id, spec: spec.clone() }, None)], &mut 1_000_000);
        let [Submitted::Refused(error)] = &submitted[..] else { panic!("{submitted:?}") };
        assert!(error.message.contains("tasks.disconnect_tolerance_max"), "{error:?}");
        assert_eq!(core.schedule_order(now, add("new"), &mut 1_000_000).err().as_ref(), Some(error));

        let trigger = ScheduleOrder::Trigger { name: "stored".parse().expect("valid"), task: id };
        core.schedule_order(now, trigger, &mut 1_000_000).expect("stored");
        assert_eq!(core.db().get(id).expect("created").spec.rules().disconnect_tolerance_ms, expected);
        core.engine.cancel_task(now, id).expect("queued");
    }
}
