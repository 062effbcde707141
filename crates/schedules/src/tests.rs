//! The controller against the engine alone.

use lifecycle::Progress;
use proto::ScheduleId;
use proto::schedule::{Overlap, ScheduleOrder, ScheduleSpec};
use proto::task::{TaskSpec, TaskState};
use task_engine::Engine;
use task_engine::testing::{Log, at};
use task_store::{EventCursor, TaskEvent};

use crate::Schedules;

struct Leader {
    engine: Engine,
    schedules: Schedules,
}

impl Leader {
    fn elect(log: &mut Log) -> Self {
        let mut engine = log.elect(at(1_000));
        Self { schedules: Schedules::recover(&mut engine.control(), at(1_000), &Progress::default()), engine }
    }

    /// Commits a schedule that ticks every ten seconds.
    fn with_schedule(log: &mut Log, overlap: Overlap) -> Self {
        let mut leader = Self::elect(log);
        let spec = Box::new(ScheduleSpec {
            overlap,
            ..ScheduleSpec::new("*/10 * * * * *", TaskSpec::new("noop", vec![]))
        });
        let add = ScheduleOrder::Add {
            name: "s".parse().unwrap(),
            id: ScheduleId::from_u128(1),
            spec,
            replace: false,
        };
        leader.schedules.execute(&mut leader.engine.control(), at(1_000), add, &mut 100_000).unwrap();
        log.commit(&mut leader.engine);
        leader
    }

    /// Runs a turn, and returns the states of all tasks in the order of their creation.
    fn turn(&mut self, ms: u64, mut room: u64) -> Vec<TaskState> {
        self.schedules.fire_timers(at(ms));
        self.schedules.advance(&mut self.engine.control(), at(ms), &mut room);
        self.engine.dispatch(at(ms));
        let mut tasks: Vec<_> = self.engine.db().iter().collect();
        tasks.sort_by_key(|task| task.order());
        tasks.iter().map(|task| task.state()).collect()
    }

    fn missed(&self) -> u64 {
        let events = self.engine.db().peek_events(EventCursor::default()).iter();
        events.map(|event| if let TaskEvent::TicksMissed(ticks) = event { ticks.count } else { 0 }).sum()
    }
}

#[test]
fn the_overlap_policy_decides_the_second_tick() {
    use TaskState::{Cancelled, Queued};
    for (overlap, states, missed) in [
        (Overlap::Allow, &[Queued, Queued][..], 0),
        (Overlap::Forbid, &[Queued], 1),
        (Overlap::Replace, &[Cancelled, Queued], 1),
    ] {
        let mut leader = Leader::with_schedule(&mut Log::default(), overlap);
        assert_eq!(leader.turn(9_999, u64::MAX), []);
        assert_eq!(leader.turn(10_000, u64::MAX), [Queued]);
        assert_eq!(leader.turn(20_000, u64::MAX), states);
        assert_eq!(leader.missed(), missed);
    }
}

#[test]
fn a_tick_is_one_task_whichever_prefix_of_its_changes_survives() {
    for count in 0..=2 {
        let mut log = Log::default();
        let mut leader = Leader::with_schedule(&mut log, Overlap::Allow);
        leader.turn(10_000, u64::MAX);
        log.commit_prefix(&mut leader.engine, count);
        let mut leader = Leader::elect(&mut log);
        assert_eq!(leader.schedules.has_pending_ticks(&leader.engine), count == 1);
        assert_eq!(leader.turn(11_000, u64::MAX), [TaskState::Queued]);
    }
}

#[test]
fn a_tick_without_space_is_reported_once_and_retried() {
    let mut leader = Leader::with_schedule(&mut Log::default(), Overlap::Allow);
    assert_eq!(leader.turn(10_000, 0), []);
    assert_eq!(leader.turn(11_000, 0), []);
    assert_eq!(leader.turn(12_000, u64::MAX), [TaskState::Queued]);
    assert_eq!(leader.missed(), 1);
}
