//! The simulation's scenarios: random ones, and targeted ones for incarnations and fences.

use proptest::prelude::*;

use super::schedules::NAMES;
use super::*;

/// The argument of `add_schedule` for a schedule that forbids overlaps.
const FORBID: u8 = 1;

/// The argument of `submit` for a task without rules that has the same priority as the runs of schedules.
const DEFAULT_PRIORITY: u8 = 3;

proptest! {
    // Each run draws different cases; `PROPTEST_CASES` overrides their number.
    #![proptest_config(ProptestConfig { cases: sized(16, 256), failure_persistence: None, max_shrink_iters: 4_000, ..ProptestConfig::default() })]

    #[test]
    fn tasks_survive_everything(steps in prop::collection::vec(any::<(u8, u8, u8)>(), 50..400)) {
        let mut world = SimulatedCluster::new();
        for step in steps {
            world.step(step);
        }
        world.settle();
    }
}

/// A run of a schedule that forbids overlaps waits for another run's attempt, and a later task gets the free slot.
#[test]
fn a_run_that_must_not_overlap_leaves_its_slot_to_a_later_task() {
    let mut world = SimulatedCluster::new();
    world.add_schedule(FORBID);
    let failed = world.start_next_tick();
    world.machines[0].end(failed, AttemptEnd::Exited { code: 1 }, world.ms);
    world.report(0);
    world.commit_all();
    let active = world.start_next_tick();

    // The retried run is first in the queue, and the node has one free slot.
    world.core.retry(world.now(), &failed.task.to_string()).expect("it has failed");
    world.retried.insert(failed.task);
    world.submit(DEFAULT_PRIORITY);
    let later = TaskId::from_u128(world.submitted << 64);
    let place = |id| world.core.engine.place(world.core.db().get(id).expect("queued"));
    assert!(place(failed.task) < place(later));
    assert_eq!(world.running_tasks(), [active.task].into());
    world.work();
    assert_eq!(world.running_tasks(), [active.task, later].into());
    assert_eq!(world.core.db().state_of(failed.task), Some(TaskState::Queued));

    world.machines[0].end(active, AttemptEnd::Exited { code: 0 }, world.ms);
    world.report(0);
    world.work();
    assert_eq!(world.running_tasks(), [failed.task, later].into());
    world.settle();
}

impl SimulatedCluster {
    /// Advances the time to the next tick, with heartbeats only from node 0. Returns the only attempt on that node.
    fn start_next_tick(&mut self) -> AttemptId {
        for _ in 0..10 {
            self.advance(100);
            self.beat(0);
            self.work();
        }
        let attempts = Vec::from_iter(self.machines[0].processes.keys().copied());
        let [attempt] = attempts[..] else { panic!("expected one attempt: {attempts:?}") };
        attempt
    }

    /// Returns the tasks that have a process on any node.
    fn running_tasks(&self) -> BTreeSet<TaskId> {
        self.machines
            .iter()
            .flat_map(|machine| machine.processes.keys())
            .map(|attempt| attempt.task)
            .collect()
    }
}

fn random_world(seed: u64, steps: usize) -> SimulatedCluster {
    let mut world = SimulatedCluster::new();
    let mut bits = 0x9e37_79b9_7f4a_41cb + seed;
    for _ in 0..steps {
        bits ^= bits << 13;
        bits ^= bits >> 7;
        bits ^= bits << 17;
        world.step((bits as u8, (bits >> 8) as u8, (bits >> 16) as u8));
    }
    world.settle();
    world
}

/// Guards `tasks_survive_everything`, which would be vacuous in a simulation in which nothing happens.
#[test]
fn the_simulated_world_is_busy() {
    // The count of a rare event varies tenfold between seeds, so the long test sums over several.
    let (steps, seeds) = (sized(1_700, 5_000), sized(1, 3));
    let worlds: Vec<_> = (0..seeds).map(|seed| random_world(seed, steps)).collect();
    // The minimums are given for 5,000 steps.
    let exceeds = |what: &str, minimum: usize, count: fn(&SimulatedCluster) -> usize| {
        let total: usize = worlds.iter().map(count).sum();
        assert!(total > minimum * steps * worlds.len() / 5_000, "only {total} {what}");
    };
    exceeds("submissions", 300, |world| world.submitted as usize);
    exceeds("starts", 200, |world| world.starts as usize);
    exceeds("finished tasks", 30, |world| world.done.len());
    exceeds("terms", 20, |world| world.epoch as usize);
    exceeds("lost attempts", 20, |world| {
        let attempts = world.core.db().iter().flat_map(|task| &task.attempts);
        attempts.filter(|attempt| matches!(attempt.end, Some(AttemptEnd::Lost { .. }))).count()
    });
    exceeds("adoptions", 2, |world| world.adopted as usize);
    exceeds("extensions", 2, |world| world.extended as usize);
    exceeds("departures", 2, |world| world.parted.len());
    exceeds("attempts moved by a drain", 2, SimulatedCluster::moved);
    exceeds("ticks", 200, |world| world.core.db().iter().filter(|task| task.spec.origin.is_some()).count());
    assert!(worlds.iter().all(|world| world.scheduled.len() == NAMES.len()));
}

impl SimulatedCluster {
    pub(super) fn beat(&mut self, index: usize) {
        self.send_beat(index);
        self.deliver_beat(index, false);
        // Delivers the second heartbeat, which confirms a new grant.
        self.deliver_beat(index, false);
    }

    pub(super) fn commit_all(&mut self) {
        while !self.pending.is_empty() {
            self.commit();
        }
    }

    pub(super) fn work(&mut self) {
        for _ in 0..3 {
            self.turn(7);
            self.commit_all();
        }
        self.check();
    }
}

/// A node returns with an empty disk and correctly reports an attempt as unknown. Its predecessor's process is still running, so
/// only the fence may release the attempt. The same applies under a leader that has just taken over.
#[test]
fn only_the_life_that_was_meant_or_the_fence_gives_an_attempt_free() {
    for change_leader in [false, true] {
        let mut world = SimulatedCluster::new();
        world.submit(2);
        world.beat(0);
        world.core.dispatch(world.now());
        world.write(Vec::new(), None);
        world.commit_all();
        let batches = world.core.next_batches(world.now());
        assert_eq!(batches.len(), 1);
        for batch in batches {
            world.start(batch, 2); // It starts, and the answer is lost.
        }
        let answered = world.ms;
        world.crash(0);
        world.restart(0, Boot::Wiped);
        world.members();
        if change_leader {
            world.change_leader(9, 0);
        }
        let id = TaskId::from_u128(1 << 64);
        let attempts = |world: &SimulatedCluster| world.core.db().get(id).expect("accepted").attempt_count;
        loop {
            for index in 0..NODES {
                world.beat(index);
            }
            world.work();
            if attempts(&world) > 1 {
                break;
            }
            assert!(world.ms < answered + 10 * FENCE_MS, "it is never given up");
            world.advance(20);
        }
        let waited = world.ms - answered;
        assert!((FENCE_MS + DRIFT_MS..2 * FENCE_MS).contains(&waited), "{waited} ms");
    }
}

impl SimulatedCluster {
    /// Submits a task that is under a shim, and has node 0 run it.
    pub(super) fn one_runs(&mut self) -> TaskId {
        self.submit(2);
        self.beat(0);
        self.work();
        assert_eq!(self.machines[0].processes.len(), 1);
        TaskId::from_u128(self.submitted << 64)
    }

    pub(super) fn attempts_of(&self, id: TaskId) -> Vec<(u32, NodeId, Incarnation)> {
        let task = self.core.db().get(id).expect("accepted");
        task.attempts
            .iter()
            .map(|attempt| (attempt.number, attempt.node.clone(), attempt.incarnation))
            .collect()
    }

    /// Runs the cluster for `ms`, with heartbeats from all nodes except `silent`.
    pub(super) fn live(&mut self, ms: u64, silent: Option<usize>) {
        let until = self.ms + ms;
        while self.ms < until {
            for index in (0..NODES).filter(|index| Some(*index) != silent) {
                self.beat(index);
            }
            self.work();
            self.advance(20);
            self.check();
        }
    }
}

/// A daemon is killed and restarted within its right to run, twice. The new incarnation continues the same attempt, under any
/// leader.
#[test]
fn an_adopted_attempt_belongs_to_the_life_that_adopted_it() {
    for leaders in 0..4 {
        let mut world = SimulatedCluster::new();
        let id = world.one_runs();
        let node = world.machines[0].node.clone();
        for restart in 0..2 {
            world.crash(0);
            world.advance(FENCE_MS / 2);
            if leaders & 1 != 0 {
                world.change_leader(9, 0);
            }
            world.restart(0, Boot::Adopts);
            world.members();
            world.beat(0);
            if leaders & 2 != 0 {
                // The adoption is lost with its leader.
                world.change_leader(0, 0);
            }
            world.live(3 * FENCE_MS, None);
            let incarnation = world.machines[0].incarnation();
            assert_eq!(
                world.attempts_of(id),
                [(1, node.clone(), incarnation)],
                "restart {restart}, leaders {leaders}"
            );
            assert_eq!(world.core.engine.fleet().get(&node).map(|runner| runner.used), Some(1));
        }
        world.finish_one(0, 1);
        world.report(0);
        world.commit_all();
        assert_eq!(world.core.db().get(id).map(|task| task.state()), Some(TaskState::Succeeded));
    }
}

/// An adopted attempt keeps at least its previous right to run: if the new incarnation becomes silent before it receives a
/// response, the attempt is abandoned no sooner than it would have been under the old one.
#[test]
fn a_life_that_adopts_and_falls_silent_is_not_given_up_early() {
    let mut world = SimulatedCluster::new();
    // In a long term, the lower bound for incarnations without an acknowledged heartbeat has long expired.
    world.advance(10 * FENCE_MS);
    let id = world.one_runs();
    let answered = world.ms;
    world.crash(0);
    world.restart(0, Boot::Adopts);
    world.members();
    world.send_beat(0);
    let (_, beat) = world.machines[0].beat.take().expect("it beats");
    // The leader handles the heartbeat, but never sends the response.
    assert!(world.core.engine.heartbeat(world.now(), beat).is_some());
    world.crash(0);
    while world.attempts_of(id).len() == 1 {
        world.live(20, Some(0));
        assert!(world.ms < answered + 4 * FENCE_MS, "it is never given up");
    }
    let waited = world.ms - answered;
    assert!(waited >= FENCE_MS + DRIFT_MS, "{waited} ms");
}

/// The extension for a planned restart applies only to its node, survives a leader change, and expires.
#[test]
fn a_planned_restart_has_its_time_and_no_more() {
    for change_leader in [false, true] {
        let mut world = SimulatedCluster::new();
        let id = world.one_runs();
        world.machines[0].leaving = true;
        world.beat(0);
        assert_eq!(world.extended, 1);
        let granted = world.ms;
        world.crash(0);
        world.members();
        if change_leader {
            world.change_leader(0, 0);
        }
        assert!(world.core.db().meta().extended().next().is_some());
        while world.attempts_of(id).len() == 1 {
            world.live(20, Some(0));
            assert!(world.ms < granted + 4 * (FENCE_MS + LEAVE_MS), "it is never given up");
        }
        let waited = world.ms - granted;
        let least = FENCE_MS + LEAVE_MS + DRIFT_MS;
        assert!((least..least + FENCE_MS).contains(&waited), "{waited} ms, another leader: {change_leader}");
        world.live(40, None);
        assert_eq!(world.core.db().meta().extended().next(), None, "forgotten once it is over");
        assert_eq!(world.core.db().meta().usual(), Duration::from_millis(FENCE_MS));
    }
}

#[test]
fn a_busy_node_does_not_take_the_time_for_the_start_requests_of_others() {
    let mut world = SimulatedCluster::new();
    (0..NODES).for_each(|index| world.beat(index));
    let assign = |world: &mut SimulatedCluster| {
        world.core.engine.internals().settings.time_slices = lifecycle::TimeSlices::default();
        (0..NODES).for_each(|_| world.submit(2));
        world.core.dispatch(world.now());
        world.write(Vec::new(), None);
        world.commit_all();
        world.core.engine.internals().settings.time_slices = task_engine::testing::shortest_slices();
        Vec::from_iter(world.core.next_batches(world.now()).into_iter().map(|batch| batch.node))
    };
    let (first, second) = (assign(&mut world), assign(&mut world));
    assert!(first.len() == 1 && second.len() == 1 && first != second, "{first:?} {second:?}");
}
