//! Ticks of schedules after a change of time zone rules, and after a long time without a leader.

use std::time::Duration;

use clock::Instant;
use lifecycle::Progress;
use proto::schedule::{Misfire, ScheduleSpec, Tick, TickEnd};
use proto::task::TaskSpec;
use task_engine::{Now, Settings};

use crate::core::Core;
use crate::tests::schedules::{add, name};

const FENCE: Duration = Duration::from_secs(30);

fn now(second: u64) -> Now {
    Now { at: Instant::default() + Duration::from_secs(second), wall_ms: second * 1_000 }
}

/// A leader's core without any task.
fn core() -> Core {
    let settings = Settings {
        retention: crate::Retention {
            count: 100_000,
            age: Duration::from_secs(1_000_000),
            ..crate::Retention::default()
        },
        priority_ageing: Duration::ZERO,
        ..task_engine::testing::settings()
    };
    let fence = attempts::Fence::new(Instant::default(), FENCE, FENCE, Duration::from_secs(1));
    let rng = rand::SeedableRng::seed_from_u64(1);
    Core::recover(settings, Default::default(), fence, FENCE, rng, now(0), &Progress::default())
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
    core.schedule_order(now(TWO_S - DAY_S), add(spec, false), &mut room).expect("added");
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
    core.run_schedules(tomorrow, &mut room);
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
        core.schedule_order(now(0), add(spec, false), &mut room).expect("added");
        // A month without a leader.
        let later = 30 * 24 * 3_600;
        let mut turns = 0;
        core.tick(now(later));
        while core.schedules.is_due() {
            core.run_schedules(now(later), &mut room);
            turns += 1;
            assert!(turns < 100, "it never catches up");
        }
        assert_eq!(core.db().iter().count(), expected, "{misfire}");
        let view = core.schedule_view(now(later), &name()).expect("there is one");
        assert_eq!(view.next_ms[0], (later + 1) * 1_000);
    }
}
