//! Tests of the controller with only the engine.

mod ticks;

use proto::ScheduleId;
use proto::backfill::{Backfill, BackfillRequest, NewBackfill};
use proto::schedule::{Overlap, ScheduleOrder, ScheduleSpec};
use proto::task::{TaskSpec, TaskState};
use task_engine::Engine;
use task_engine::testing::{LeaderCore, Log, at};
use task_store::{EventCursor, TaskEvent};

use crate::{Schedules, TickRange};

struct Leader {
    engine: Engine,
    schedules: Schedules,
}

impl Leader {
    fn elect(log: &mut Log) -> Self {
        Self::from_engine(log.elect(at(1_000)), at(1_000))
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
fn a_nominal_time_that_an_older_leader_has_dropped_is_derived_again() {
    let mut leader = Leader::with_schedule(&mut Log::default(), Overlap::Allow);
    leader.turn(15_000, u64::MAX);
    let mut task = leader.engine.db().iter().next().unwrap().clone();
    let stored = task.spec.nominal.take().unwrap();
    assert_eq!(stored.to_string(), "1970-01-01 00:00:10 UTC");
    assert_eq!(task_engine::nominal_time(leader.engine.db(), &task), Some(*stored));
}

#[test]
fn a_tick_without_space_is_reported_once_and_retried() {
    let mut leader = Leader::with_schedule(&mut Log::default(), Overlap::Allow);
    assert_eq!(leader.turn(10_000, 0), []);
    assert_eq!(leader.turn(11_000, 0), []);
    assert_eq!(leader.turn(12_000, u64::MAX), [TaskState::Queued]);
    assert_eq!(leader.missed(), 1);
}

/// The time of the backfill tests. Their schedule is paused unless a test resumes it.
const LATER: u64 = 100_000;

impl Leader {
    fn with_paused_schedule(log: &mut Log, overlap: Overlap) -> Self {
        let mut leader = Self::with_schedule(log, overlap);
        leader.order(1_000, ScheduleOrder::Pause("s".parse().unwrap()));
        log.commit(&mut leader.engine);
        leader
    }

    fn order(&mut self, ms: u64, order: ScheduleOrder) {
        self.schedules.execute(&mut self.engine.control(), at(ms), order, &mut 100_000).unwrap();
    }

    fn request(&mut self, request: &BackfillRequest) -> Result<bool, String> {
        let (engine, name) = (&mut self.engine.control(), "s".parse().unwrap());
        let range = match request {
            BackfillRequest::Start(new) => {
                TickRange::list("*/10 * * * * *".into(), "UTC".into(), new, LATER).unwrap()
            }
            BackfillRequest::Cancel => TickRange::default(),
        };
        let plan = self.schedules.backfill(engine, at(LATER), &name, request, range, &mut 100_000);
        plan.map(|plan| plan.changed).map_err(|error| error.message)
    }

    fn view(&self) -> proto::schedule::ScheduleView {
        self.schedules.schedule_view(&self.engine, at(LATER), &"s".parse().unwrap()).unwrap()
    }

    fn backfill(&self) -> Backfill {
        *self.view().backfill.unwrap()
    }

    /// Returns the unfinished tasks in the order of their creation, each with its tick in seconds.
    fn unfinished(&self) -> Vec<(u64, proto::TaskId)> {
        let mut tasks: Vec<_> = self.engine.db().iter().filter(|task| !task.state().is_final()).collect();
        tasks.sort_by_key(|task| task.order());
        tasks.iter().map(|task| (task.spec.origin.as_ref().unwrap().tick_ms / 1_000, task.id())).collect()
    }

    fn fail(&mut self, id: proto::TaskId) {
        self.engine.control().abort(at(LATER), id, TaskState::Failed, "failed");
    }
}

/// Returns a request for the ticks from second 10 to second `last`.
fn start(id: u128, last: u32, parallel: u32) -> BackfillRequest {
    BackfillRequest::Start(NewBackfill {
        id: ScheduleId::from_u128(id),
        from: "1970-01-01 00:00:10".to_owned(),
        to: format!("1970-01-01 00:00:{last}"),
        parallel,
        dry_run: false,
    })
}

#[test]
fn a_backfill_runs_each_tick_once_whichever_prefix_of_each_turn_survives() {
    for count in 0..=4 {
        let mut log = Log::default();
        let mut leader = Leader::with_paused_schedule(&mut log, Overlap::Allow);
        assert_eq!(leader.request(&start(1, 50, 2)), Ok(true));
        assert_eq!(leader.turn(LATER, u64::MAX), [], "the backfill has not been written yet");
        log.commit(&mut leader.engine);
        for expected in [&[10, 20][..], &[20, 30], &[30, 40], &[40, 50], &[50], &[]] {
            leader.turn(LATER, u64::MAX);
            log.commit_prefix(&mut leader.engine, count);
            leader = Leader::elect(&mut log);
            assert_eq!(leader.request(&start(1, 50, 2)), Ok(false));
            leader.turn(LATER, u64::MAX);
            let unfinished = leader.unfinished();
            assert_eq!(unfinished.iter().map(|(tick, _)| *tick).collect::<Vec<_>>(), expected, "{count}");
            unfinished.first().into_iter().for_each(|(_, id)| leader.fail(*id));
            log.commit(&mut leader.engine);
        }
        let (backfill, view) = (leader.backfill(), leader.view());
        assert_eq!((backfill.failed, backfill.active, backfill.finished_ms), (5, 0, Some(LATER)));
        assert_eq!(leader.engine.db().iter().count(), 5);
        assert_eq!((view.last, view.counts.tasks, view.runs.len(), view.recent.len()), (None, 0, 0, 0));
    }
}

#[test]
fn a_backfill_neither_skips_nor_is_replaced_by_regular_ticks() {
    for overlap in [Overlap::Forbid, Overlap::Replace] {
        let mut log = Log::default();
        let mut leader = Leader::with_paused_schedule(&mut log, overlap);
        leader.order(LATER, ScheduleOrder::Resume("s".parse().unwrap()));
        assert_eq!(leader.request(&start(1, 50, 4)), Ok(true));
        log.commit(&mut leader.engine);
        assert_eq!(leader.turn(LATER, u64::MAX), [TaskState::Queued]);
        assert_eq!(leader.turn(LATER + 10_000, u64::MAX), [TaskState::Queued; 2]);
        assert_eq!((leader.missed(), leader.backfill().parallel), (0, 1));
    }
}

#[test]
fn a_backfill_waits_for_space_and_is_cancelled_as_a_whole() {
    let mut log = Log::default();
    let mut leader = Leader::with_paused_schedule(&mut log, Overlap::Allow);
    assert!(leader.request(&BackfillRequest::Cancel).unwrap_err().contains("has no backfill"));
    assert_eq!(leader.request(&start(1, 50, 2)), Ok(true));
    assert_eq!(leader.request(&start(2, 50, 2)), Ok(false));
    assert!(leader.request(&start(3, 40, 2)).unwrap_err().contains("--cancel"));
    log.commit(&mut leader.engine);
    assert_eq!(leader.turn(LATER, 0), []);
    assert!(leader.backfill().problem.unwrap().contains("task log"));
    leader.schedules.retry_backfills();
    assert_eq!(leader.turn(LATER, u64::MAX), [TaskState::Queued; 2]);

    // The next leader finds the runs, but not the record that lists them.
    log.commit_prefix(&mut leader.engine, 2);
    let mut leader = Leader::elect(&mut log);
    assert_eq!(leader.request(&BackfillRequest::Cancel), Ok(true));
    log.commit(&mut leader.engine);
    assert_eq!(leader.turn(LATER, u64::MAX), [TaskState::Cancelled; 2]);
    let backfill = leader.backfill();
    assert_eq!((backfill.cancelled, backfill.failed, backfill.finished_ms), (true, 0, Some(LATER)));
    assert_eq!(leader.request(&start(3, 40, 2)), Ok(true));
}
