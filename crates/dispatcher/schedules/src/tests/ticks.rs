//! Ticks after a change of time zone rules, after a long time without a leader, and of a task with a unique key.

use std::time::Duration;

use clock::Instant;
use lifecycle::Progress;
use proto::ScheduleId;
use proto::api::ApiError;
use proto::schedule::{
    Misfire, Overlap, ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView, Tick, TickEnd,
};
use proto::task::TaskSpec;
use task_engine::testing::queue_keys::unique;
use task_engine::testing::{Cluster, LeaderCore, recover, settings};
use task_engine::{Engine, Now, Settings};
use task_store::Retention;

use super::Leader;
use crate::Schedules;

impl LeaderCore for Leader {
    fn from_engine(mut engine: Engine, now: Now) -> Self {
        Self { schedules: Schedules::recover(&mut engine.control(), now, &Progress::default()), engine }
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    fn tick_controllers(&mut self, now: Now) {
        self.schedules.check_wall_clock(&self.engine, now);
        self.schedules.fire_timers(now);
    }

    fn run_due_controllers(&mut self, now: Now, room: &mut u64) {
        self.schedules.advance(&mut self.engine.control(), now, room);
    }
}

impl Leader {
    fn schedule_order(
        &mut self,
        now: Now,
        order: ScheduleOrder,
        room: &mut u64,
    ) -> Result<ScheduleDone, ApiError> {
        self.schedules.execute(&mut self.engine.control(), now, order, room)
    }

    fn schedule_view(&self, now: Now, name: &ScheduleName) -> Result<ScheduleView, ApiError> {
        self.schedules.schedule_view(&self.engine, now, name)
    }
}

fn name() -> ScheduleName {
    "nightly".parse().expect("valid")
}

fn add(spec: ScheduleSpec) -> ScheduleOrder {
    ScheduleOrder::Add { name: name(), id: ScheduleId::from_u128(7), spec: Box::new(spec), replace: false }
}

fn now(second: u64) -> Now {
    Now { at: Instant::default() + Duration::from_secs(second), wall_ms: second * 1_000 }
}

/// A leader's core without any task.
fn core() -> Leader {
    let settings = Settings {
        retention: Retention { count: 100_000, age: Duration::from_secs(1_000_000), ..Retention::default() },
        priority_ageing: Duration::ZERO,
        ..settings()
    };
    recover(settings, Default::default(), now(0), Duration::ZERO)
}

/// The previous leader had the time zone rules of 2025, in which Morocco was at UTC+1, so that 03:00 there was 02:00 UTC.
#[test]
fn a_tick_does_not_come_again_by_the_time_zones_of_another_release() {
    // 2026-12-18, 02:00 UTC.
    const TWO_S: u64 = 1_797_559_200;
    const DAY_S: u64 = 24 * 3_600;
    let mut core = core();
    let spec = ScheduleSpec::new("0 3 * * *", TaskSpec::new("noop", vec![]));
    let spec = ScheduleSpec { zone: "Africa/Casablanca".to_owned(), ..spec };
    let mut room = u64::MAX;
    core.schedule_order(now(TWO_S - DAY_S), add(spec), &mut room).expect("added");
    let key = task_store::schedule_key(&name());
    // The first release does not record its offset.
    for offset_s in [None, Some(3_600)] {
        core.engine.internals().db.change_schedule(key, |schedule| {
            let tick = Tick { at_ms: TWO_S * 1_000, end: TickEnd::Missed };
            schedule.progress.until_ms = tick.at_ms;
            schedule.progress.last = Some(tick);
            schedule.progress.offset_s = offset_s;
        });
        let later = now(TWO_S + 5 * 3_600);
        core.schedules.load_schedule(&mut core.engine.control(), later, key);
        let next_s = core.schedule_view(later, &name()).expect("there is one").next_ms[0] / 1_000;
        assert_eq!(next_s, TWO_S + DAY_S + 3_600, "{offset_s:?}");
    }
    // From the next tick on, the record contains the offset that was used.
    let tomorrow = now(TWO_S + DAY_S + 3_601);
    core.tick(tomorrow);
    core.run_due_controllers(tomorrow, &mut room);
    let progress = core.db().schedule(&name()).expect("there is one").progress;
    assert_eq!((progress.counts.tasks, progress.offset_s), (1, Some(0)));
}

/// More ticks were missed than the catch-up limit allows: the oldest are run, and the rest count as missed.
#[test]
fn however_much_was_missed_turns_are_short() {
    for (misfire, expected) in [(Misfire::All, 10_000 + 61), (Misfire::Once, 1 + 61), (Misfire::Skip, 61)] {
        let mut core = core();
        let spec = ScheduleSpec::new("* * * * * *", TaskSpec::new("noop", vec![]));
        let spec = ScheduleSpec { misfire, ..spec };
        let mut room = u64::MAX;
        core.schedule_order(now(0), add(spec), &mut room).expect("added");
        // A month without a leader.
        let later = 30 * 24 * 3_600;
        let mut turns = 0;
        core.tick(now(later));
        while core.schedules.is_due() {
            core.run_due_controllers(now(later), &mut room);
            turns += 1;
            assert!(turns < 100, "it never catches up");
        }
        assert_eq!(core.db().iter().count(), expected, "{misfire}");
        let view = core.schedule_view(now(later), &name()).expect("there is one");
        assert_eq!(view.next_ms[0], (later + 1) * 1_000);
    }
}

#[test]
fn a_schedule_skips_ticks_while_its_task_waits() {
    let mut cluster = Cluster::<Leader>::with_slots(1);
    let spec = ScheduleSpec { overlap: Overlap::Allow, ..ScheduleSpec::new("* * * * * *", unique()) };
    let (name, id) = ("reindex".parse().expect("valid"), ScheduleId::from_u128(1));
    let order = ScheduleOrder::Add { name, id, spec: Box::new(spec), replace: false };
    cluster.core.schedule_order(cluster.now(), order, &mut 1_000_000).expect("valid");
    cluster.pass(10_000);
    assert_eq!((cluster.core.engine.attempts().len(), cluster.core.engine.queue().len()), (1, 1));
}
