//! Nodes whose heartbeats arrive, but that the leader's calls do not reach.

use failpoints::Bug;
use proto::level::{MemberLevel, THIRD};
use proto::progress::AttemptReport;

use super::*;

/// State of the link that carries the leader's calls to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inbound {
    Open,
    /// Connections are rejected.
    Rejected,
    /// Calls time out. A start may still arrive later.
    Stalled,
    /// Only starts and probes time out.
    SmallOnly,
}

const FAULTS: [Inbound; 3] = [Inbound::Rejected, Inbound::Stalled, Inbound::SmallOnly];

impl Inbound {
    pub(super) fn passes(self, ask: &Query) -> bool {
        self == Self::Open || self == Self::SmallOnly && !ask.probe
    }
}

impl Machine {
    /// Returns the reports with which a heartbeat lists finished attempts.
    pub(super) fn finished(&self) -> Vec<AttemptReport> {
        let empty =
            |&attempt| AttemptReport { attempt, progress: Default::default(), checkpoint: None, left: None };
        self.spool.keys().filter(|_| !self.old).map(empty).collect()
    }
}

impl SimulatedCluster {
    pub(super) fn publish_levels(&mut self) {
        let members = self.machines.iter().map(|machine| MemberLevel {
            node: machine.node.clone(),
            release: String::new(),
            level: if machine.old { 2 } else { THIRD },
        });
        let levels = Levels { cluster: self.setup.level, members: members.collect() };
        self.core.engine.internals().settings.levels = task_engine::Latest::constant(levels);
    }

    /// Reconnects a node, and breaks or repairs the link for the leader's calls.
    pub(super) fn break_one_way(&mut self, index: usize, choice: u8) {
        self.machines[index].cut = false;
        self.machines[index].inbound = FAULTS.get(usize::from(choice % 5)).copied().unwrap_or(Inbound::Open);
    }

    /// Checks that no attempt has run that the leader records as never started.
    pub(super) fn check_never_started(&self) {
        for attempt in self.machines.iter().flat_map(|machine| &machine.ran) {
            let end =
                self.core.db().get(attempt.task).and_then(|task| task.attempt(attempt.number)?.end.as_ref());
            let denied =
                matches!(end, Some(AttemptEnd::Lost { reason }) if reason.starts_with("never started: "));
            assert!(!denied, "{attempt} has run, and is recorded as {end:?}");
        }
    }

    /// Submits a task that must not run twice. Only node `index` can get it, and its link has `fault` from then on.
    fn start_over(&mut self, index: usize, fault: Inbound) -> TaskId {
        self.beat(index);
        self.work();
        self.machines[index].inbound = fault;
        self.submit(1);
        self.work();
        TaskId::from_u128(self.submitted << 64)
    }

    fn state_of(&self, id: TaskId) -> TaskState {
        self.core.db().get(id).expect("accepted").state()
    }

    fn runs_on(&self, id: TaskId) -> Vec<usize> {
        (0..NODES).filter(|index| self.machines[*index].processes.keys().any(|it| it.task == id)).collect()
    }

    /// Delivers the starts that were stalled on their way to a node.
    fn deliver_late(&mut self, index: usize) {
        while let Some(batch) = self.machines[index].late.pop_front() {
            let _ = self.machines[index].start(batch.grant.0 >> 32, &batch, self.ms);
        }
        self.check();
    }

    fn injecting(failpoints: Failpoints) -> Self {
        let mut world = Self::new();
        world.core.engine.internals().settings.failpoints = failpoints;
        world
    }
}

#[test]
fn an_unconfirmed_start_moves_for_free_and_never_arrives_later() {
    for (fault, change_leader) in FAULTS.into_iter().flat_map(|fault| [(fault, false), (fault, true)]) {
        let mut world = SimulatedCluster::new();
        let running = world.one_runs();
        let id = world.start_over(0, fault);
        if change_leader {
            world.change_leader(9, 0);
        }
        world.live(3_000, None);
        world.deliver_late(0);
        let task = world.core.db().get(id).expect("accepted");
        assert!(matches!(world.runs_on(id)[..], [1 | 2]), "{fault:?} {change_leader}: {task:?}");
        assert_eq!((task.failed, task.lost, world.runs_on(running)), (0, 0, vec![0]));
    }
}

#[test]
fn a_start_that_arrives_before_the_new_grant_is_not_revoked() {
    for (index, finishes) in [(0, false), (0, true), (NODES - 1, false), (NODES - 1, true)] {
        let mut world = SimulatedCluster::new();
        let id = world.start_over(index, Inbound::Stalled);
        let stale = world.machines[index].heartbeat();
        // The response with the new grant is lost, the start arrives, and so does a heartbeat from before it.
        world.send_beat(index);
        world.deliver_beat(index, true);
        world.deliver_late(index);
        assert!(world.core.engine.heartbeat(world.now(), stale).is_some());
        if finishes {
            world.finish_one(index, 1);
        }
        world.live(2_000, None);
        world.finish_one(index, 1);
        world.report(index);
        let task = world.core.db().get(id).expect("accepted");
        assert_eq!((task.state(), task.attempt_count), (TaskState::Succeeded, 1), "{index} {finishes}");
    }
}

#[test]
fn the_fence_frees_a_start_if_the_node_cannot_use_the_responses_to_its_heartbeats() {
    let mut world = SimulatedCluster::new();
    let id = world.start_over(0, Inbound::Stalled);
    for _ in 0..250 {
        world.send_beat(0);
        world.deliver_beat(0, true);
        world.live(20, Some(0));
    }
    world.deliver_late(0);
    assert_eq!((world.state_of(id), world.runs_on(id)), (TaskState::Lost, vec![]));
    world.live(100, None);
    assert!(world.core.engine.fleet().get(&world.machines[0].node).is_some_and(|runner| runner.holds_grant));
}

#[test]
fn a_start_to_an_older_runner_is_lost_for_free_because_it_may_have_run() {
    let mut world = SimulatedCluster::new();
    world.machines[NODES - 1].inbound = Inbound::Stalled;
    world.beat(NODES - 1);
    // The first may run again, the second must not.
    world.submit(2);
    world.submit(1);
    world.work();
    world.live(7_000, None);
    world.deliver_late(NODES - 1);
    let [again, once] = [1, 2].map(|number| TaskId::from_u128(number << 64));
    assert!(matches!(world.runs_on(again)[..], [0 | 1]));
    assert_eq!(world.core.db().get(again).map(|task| task.lost), Some(0));
    assert_eq!(world.state_of(once), TaskState::Lost);
}

#[test]
fn cancel_frees_an_unconfirmed_start_and_reaches_a_running_attempt() {
    let mut world = SimulatedCluster::new();
    let ids = [world.one_runs(), world.start_over(0, Inbound::Stalled)];
    for id in ids {
        world.core.engine.cancel(world.now(), &id.to_string()).expect("it is running");
    }
    world.live(100, None);
    world.report(0);
    world.deliver_late(0);
    assert_eq!(ids.map(|id| world.state_of(id)), [TaskState::Cancelled; 2]);
    assert!(world.machines[0].processes.is_empty());
}

#[test]
fn the_attempts_of_a_restarted_daemon_are_resolved_without_the_fence() {
    let mut world = SimulatedCluster::new();
    let id = world.one_runs();
    world.crash(0);
    world.restart(0, Boot::Ends);
    world.machines[0].inbound = Inbound::Rejected;
    // A planned restart would make the fence this long.
    let node = world.machines[0].node.clone();
    let now = world.now();
    assert!(world.core.engine.internals().fences.extend(now, &node, Some(90_000)).is_some());
    world.members();
    world.live(2_000, None);
    assert!(matches!(world.runs_on(id)[..], [1 | 2]));
}

#[test]
fn a_task_waits_for_its_only_node_and_starts_when_a_probe_passes() {
    for fault in FAULTS {
        let mut world = SimulatedCluster::new();
        (world.machines[1].cut, world.machines[2].cut) = (true, true);
        world.members();
        let id = world.start_over(0, fault);
        world.live(10_000, None);
        let why = world.core.why(world.now(), world.core.db().get(id).expect("accepted"), false);
        assert!(why.reason.contains("n0 is quarantined"), "{why:?}");
        assert_eq!((why.state, world.starts), (TaskState::Queued, 1), "{fault:?}");
        world.machines[0].inbound = Inbound::Open;
        world.live(4_100, None);
        assert_eq!(world.runs_on(id), [0]);
        assert!(world.core.runners(world.now()).iter().all(|runner| runner.fault.is_none()));
    }
}

#[test]
fn finds_planted_keep_unconfirmed_starts() {
    let moves = |failpoints| {
        let mut world = SimulatedCluster::injecting(failpoints);
        let id = world.start_over(0, Inbound::Stalled);
        world.live(3_000, None);
        !world.runs_on(id).is_empty()
    };
    assert!(moves(Failpoints::none()));
    assert!(!moves(Bug::KeepUnconfirmedStarts.planted()));
}

#[test]
fn finds_planted_no_quarantine() {
    let stalled_starts = |failpoints| {
        let mut world = SimulatedCluster::injecting(failpoints);
        world.start_over(0, Inbound::SmallOnly);
        world.live(3_000, None);
        world.machines[0].late.len()
    };
    assert_eq!(stalled_starts(Failpoints::none()), 1);
    assert!(stalled_starts(Bug::NoQuarantine.planted()) > 1);
}
