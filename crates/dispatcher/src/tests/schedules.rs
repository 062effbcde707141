//! Schedules: every tick creates one task, across leader changes and clock jumps.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;

use clock::{Clock, Instant, WallMs};
use proto::api::ApiError;
use proto::schedule::{
    Misfire, Overlap, ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView, SchedulesAhead,
    TickEnd,
};
use proto::task::Rules;
use proto::{ScheduleId, TaskId};

use super::*;

pub(super) fn name() -> ScheduleName {
    "nightly".parse().expect("valid")
}

/// Returns a schedule that ticks at every full minute.
pub(super) fn minutely(kind: &str) -> ScheduleSpec {
    ScheduleSpec::new("* * * * *", TaskSpec::new(kind, vec![]))
}

pub(super) fn add(spec: ScheduleSpec, replace: bool) -> ScheduleOrder {
    ScheduleOrder::Add { name: name(), id: ScheduleId::from_u128(7), spec: Box::new(spec), replace }
}

pub(super) async fn order(handle: &Handle, order: ScheduleOrder) -> Result<ScheduleDone, ApiError> {
    handle.schedule_order(order).await
}

pub(super) async fn added(handle: &Handle, spec: ScheduleSpec) {
    assert!(order(handle, add(spec, false)).await.expect("added").changed);
}

/// Returns the tasks of ticks by the time of their tick, in seconds.
pub(super) async fn ticks(handle: &Handle) -> BTreeMap<u64, TaskView> {
    let page = handle.list(ListFilter::default()).await.expect("listed");
    let of_ticks =
        page.tasks.into_iter().filter(|task| task.spec.origin.as_ref().is_some_and(|it| !it.triggered));
    let mut ticks = BTreeMap::new();
    for task in of_ticks {
        let tick_ms = task.spec.origin.as_ref().map_or(0, |origin| origin.tick_ms);
        assert_eq!(tick_ms % 1_000, 0);
        let twice = ticks.insert(tick_ms / 1_000, task);
        assert!(twice.is_none(), "{tick_ms} came twice: {twice:#?}");
    }
    ticks
}

async fn seconds(handle: &Handle) -> Vec<u64> {
    ticks(handle).await.into_keys().collect()
}

pub(super) async fn shown(handle: &Handle) -> ScheduleView {
    handle.schedule(name()).await.expect("there is one")
}

/// Drives the runners until the wall clock reaches `second`.
pub(super) async fn at(clock: &dyn Clock, handle: &Handle, runners: &[FakeRunner], second: u64) {
    while clock.wall().0 < second * 1_000 {
        for runner in runners.iter().filter(|runner| !runner.state().unreachable) {
            runner.beat(handle).await;
            runner.report(handle).await;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

async fn nobody_until(clock: TokioClock, second: u64) {
    let left = (second * 1_000).saturating_sub(clock.wall().0);
    tokio::time::sleep(Duration::from_millis(left)).await;
}

#[tokio::test(start_paused = true)]
async fn every_tick_is_one_task_under_every_leader() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    let spec = ScheduleSpec::new("* * * * * *", TaskSpec::new("noop", vec![1]));
    added(&term.handle, spec).await;
    let first = shown(&term.handle).await.next_ms[0] / 1_000;
    let mut term = Some(term);
    for epoch in 2..7 {
        let before = term.take().expect("one leads");
        at(&clock, &before.handle, &runners, epoch * 6).await;
        if epoch % 2 == 0 {
            // The leader's further decisions are lost with it.
            log.hold(true);
            tokio::time::sleep(Duration::from_secs(2)).await;
            log.fail();
        }
        drop(before);
        log.hold(false);
        nobody_until(clock, epoch * 6 + 4).await;
        term = Some(lead(&MemoryLog::clone(&log), clock, epoch, &runners).await);
    }
    let term = term.expect("one leads");
    at(&clock, &term.handle, &runners, 45).await;
    let ticks = ticks(&term.handle).await;
    let last = ticks.last_key_value().map_or(0, |(second, _)| *second);
    assert!(last >= 44, "{last}");
    assert!(ticks.keys().copied().eq(first..=last), "{:?}", ticks.keys());
    let view = shown(&term.handle).await;
    let decided = view.last.map_or(0, |tick| tick.at_ms / 1_000);
    assert_eq!(view.counts.tasks, decided - first + 1);
    let task = &ticks[&last];
    assert_eq!(task.spec.name.as_deref(), Some(format!("nightly@1970-01-01T00:00:{last}Z").as_str()));
    let why = term.handle.why(task.id.to_string()).await.expect("it exists").reason;
    assert!(
        why.contains(&format!("created by schedule nightly for the run due at 1970-01-01T00:00:{last}Z")),
        "{why}"
    );
}

#[tokio::test(start_paused = true)]
async fn ticks_wait_for_the_lease() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    added(&term.handle, ScheduleSpec { misfire: Misfire::Skip, ..minutely("noop") }).await;
    at(&clock, &term.handle, &runners, 55).await;
    term.lease.0.store(false, Ordering::Relaxed);
    at(&clock, &term.handle, &runners, 70).await;
    assert_eq!(seconds(&term.handle).await, [0_u64; 0], "another leader may decide it");
    term.lease.0.store(true, Ordering::Relaxed);
    at(&clock, &term.handle, &runners, 71).await;
    assert_eq!(seconds(&term.handle).await, [60], "it is late by less than the grace");
}

#[tokio::test(start_paused = true)]
async fn what_was_missed_is_skipped_made_good_once_or_all() {
    let until_720: Vec<u64> = (1..=12).map(|minute| minute * 60).collect();
    let rows = [
        (Misfire::Skip, vec![60, 720], 10),
        (Misfire::Once, vec![60, 660, 720], 9),
        (Misfire::All, until_720, 0),
    ];
    for (misfire, expected, missed) in rows {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let runners = [FakeRunner::new("n1", 8)];
        let term = lead(&log, clock, 1, &runners).await;
        added(&term.handle, ScheduleSpec { misfire, ..minutely("noop") }).await;
        at(&clock, &term.handle, &runners, 90).await;
        drop(term);
        nobody_until(clock, 750).await;
        let term = lead(&log, clock, 2, &runners).await;
        at(&clock, &term.handle, &runners, 755).await;
        assert_eq!(seconds(&term.handle).await, expected, "{misfire}");
        let view = shown(&term.handle).await;
        assert_eq!((view.counts.tasks, view.counts.missed), (expected.len() as u64, missed), "{misfire}");
        assert_eq!(view.next_ms, [780_000, 840_000, 900_000, 960_000, 1_020_000]);
    }
}

/// A clock whose wall time can be set.
#[derive(Clone, Debug)]
struct Jumping(TokioClock, Arc<AtomicI64>);

impl Clock for Jumping {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> WallMs {
        WallMs(self.0.wall().0.saturating_add_signed(self.1.load(Ordering::Relaxed)))
    }
}

#[tokio::test(start_paused = true)]
async fn the_wall_clock_jumps_and_no_tick_comes_twice() {
    let (log, clock) = (MemoryLog::new(), Jumping(TokioClock::start(), Arc::default()));
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock.clone(), 1, &runners).await;
    added(&term.handle, minutely("noop")).await;
    at(&clock, &term.handle, &runners, 130).await;
    clock.1.fetch_sub(80_000, Ordering::Relaxed);
    at(&clock, &term.handle, &runners, 170).await;
    assert_eq!(seconds(&term.handle).await, [60, 120]);
    let trouble = shown(&term.handle).await.trouble;
    assert_eq!(trouble, None, "it is not ahead by much");
    at(&clock, &term.handle, &runners, 190).await;
    assert_eq!(seconds(&term.handle).await, [60, 120, 180]);
    // A forward jump of ten minutes counts as ten missed ticks.
    clock.1.fetch_add(600_000, Ordering::Relaxed);
    at(&clock, &term.handle, &runners, 795).await;
    assert_eq!(seconds(&term.handle).await, [60, 120, 180, 720, 780]);
    // The clock is corrected. Handled ticks stay handled, and the schedule reports the problem.
    clock.1.fetch_sub(600_000, Ordering::Relaxed);
    at(&clock, &term.handle, &runners, 330).await;
    assert_eq!(seconds(&term.handle).await.len(), 5);
    let trouble = shown(&term.handle).await.trouble.expect("something is the matter");
    assert!(trouble.contains("suspended until 1970-01-01T00:13:00Z"), "{trouble}");
    let ahead = async |term: &Term| term.handle.operations().await.expect("answered").schedules_ahead;
    let expected = SchedulesAhead { first: name(), count: 1, until_ms: 780_000 };
    assert_eq!(ahead(&term).await, Some(expected));

    // Once resumed, the schedule ticks on time, even under the next leader. Ticks that ran too early do not run again.
    let resumed = order(&term.handle, ScheduleOrder::Resume(name())).await.expect("resumed");
    assert_eq!((resumed.changed, resumed.schedule.next_ms[0], ahead(&term).await), (true, 360_000, None));
    assert!(!order(&term.handle, ScheduleOrder::Resume(name())).await.expect("it goes on").changed);
    at(&clock, &term.handle, &runners, 370).await;
    assert_eq!(seconds(&term.handle).await, [60, 120, 180, 360]);
    drop(term);
    let term = lead(&log, clock.clone(), 2, &runners).await;
    at(&clock, &term.handle, &runners, 430).await;
    assert_eq!(seconds(&term.handle).await, [60, 120, 180, 360, 420]);
    at(&clock, &term.handle, &runners, 850).await;
    assert_eq!(seconds(&term.handle).await, [60, 120, 180, 360, 420, 480, 540, 600, 660, 840]);
}

/// Daylight saving time skips the hour from 03:00, so both ticks occur at 04:00. The leader that creates their tasks fails before
/// they commit.
#[tokio::test(start_paused = true)]
async fn ticks_of_one_instant_are_a_task_each_under_every_leader() {
    // 2027-03-28, in Vilnius.
    const FOUR_S: u64 = 1_806_195_600;
    let before = (FOUR_S as i64 - 5) * 1_000;
    let (log, clock) = (MemoryLog::new(), Jumping(TokioClock::start(), Arc::new(AtomicI64::new(before))));
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock.clone(), 1, &runners).await;
    let spec = ScheduleSpec::new("0,30 3 * * *", TaskSpec::new("noop", vec![]));
    added(&term.handle, ScheduleSpec { zone: "Europe/Vilnius".to_owned(), ..spec }).await;
    let both = [FOUR_S * 1_000, FOUR_S * 1_000 + 1];
    assert_eq!(shown(&term.handle).await.next_ms[..2], both);
    log.hold(true);
    at(&clock, &term.handle, &runners, FOUR_S + 1).await;
    log.fail();
    drop(term);
    log.hold(false);
    let term = lead(&log, clock.clone(), 2, &runners).await;
    at(&clock, &term.handle, &runners, FOUR_S + 10).await;
    let page = term.handle.list(ListFilter::default()).await.expect("listed");
    let mut ticks: Vec<_> =
        page.tasks.iter().flat_map(|task| &task.spec.origin).map(|it| it.tick_ms).collect();
    ticks.sort_unstable();
    assert_eq!(ticks, both);
    assert_eq!(shown(&term.handle).await.counts.tasks, 2);
}

#[tokio::test(start_paused = true)]
async fn ticks_overlap_or_are_skipped_or_take_over() {
    let good = AttemptEnd::Exited { code: 0 };
    for overlap in [Overlap::Allow, Overlap::Forbid, Overlap::Replace] {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let runners = [FakeRunner::new("n1", 8)];
        let term = lead(&log, clock, 1, &runners).await;
        let handle = &term.handle;
        added(handle, ScheduleSpec { overlap, ..minutely("wait") }).await;
        at(&clock, handle, &runners, 62).await;
        let first = ticks(handle).await[&60].id;
        assert_eq!(ticks(handle).await[&60].state, TaskState::Running);
        let state_of =
            |ticks: &BTreeMap<u64, TaskView>| ticks.values().map(|task| task.state).collect::<Vec<_>>();
        match overlap {
            Overlap::Allow => {
                at(&clock, handle, &runners, 122).await;
                assert_eq!(state_of(&ticks(handle).await), [TaskState::Running; 2]);
            }
            Overlap::Forbid => {
                at(&clock, handle, &runners, 182).await;
                assert_eq!(seconds(handle).await, [60]);
                let view = shown(handle).await;
                assert_eq!(
                    view.last.map(|tick| (tick.at_ms, tick.end)),
                    Some((180_000, TickEnd::Overlapped(first)))
                );
                assert_eq!(view.counts.overlapped, 2);
                let why = handle.why(first.to_string()).await.expect("it exists").reason;
                assert!(why.contains("the next 2 runs were skipped"), "{why}");
                let attempt = *runners[0].state().running.keys().next().expect("it runs");
                runners[0].end(attempt, good.clone());
                at(&clock, handle, &runners, 242).await;
                assert_eq!(seconds(handle).await, [60, 240]);
            }
            Overlap::Replace => {
                // The outcome of the running attempt is unknown for a while.
                at(&clock, handle, &runners, 118).await;
                runners[0].state().unreachable = true;
                at(&clock, handle, &runners, 122).await;
                assert_eq!(state_of(&ticks(handle).await), [TaskState::Cancelling, TaskState::Blocked]);
                runners[0].state().unreachable = false;
                at(&clock, handle, &runners, 130).await;
                assert_eq!(state_of(&ticks(handle).await), [TaskState::Cancelled, TaskState::Running]);
            }
        }
    }
}

/// Several ticks occur while the running task cannot be terminated, and none of them starts alongside it.
#[tokio::test(start_paused = true)]
async fn whoever_takes_over_waits_for_all_that_may_run() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8), FakeRunner::new("n2", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    let spec = ScheduleSpec::new("*/5 * * * * *", TaskSpec::new("wait", vec![]));
    added(handle, ScheduleSpec { overlap: Overlap::Replace, ..spec }).await;
    at(&clock, handle, &runners, 6).await;
    let on = usize::from(runners[1].state().running.len() == 1);
    assert_eq!(runners[on].state().running.len(), 1);
    runners[on].state().unreachable = true;
    at(&clock, handle, &runners, 21).await;
    let states: Vec<_> = ticks(handle).await.into_values().map(|task| task.state).collect();
    use TaskState::{Blocked, Cancelled, Cancelling, Running};
    assert_eq!(states, [Cancelling, Cancelled, Cancelled, Blocked]);
    assert_eq!(runners[1 - on].state().started.len(), 0);
    runners[on].state().unreachable = false;
    at(&clock, handle, &runners, 24).await;
    let states: Vec<_> = ticks(handle).await.into_values().map(|task| task.state).collect();
    assert_eq!(states, [Cancelled, Cancelled, Cancelled, Running]);
}

#[tokio::test(start_paused = true)]
async fn orders_may_be_repeated_and_pauses_are_no_misfires() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    let spec = ScheduleSpec { misfire: Misfire::All, ..minutely("noop") };
    added(&term.handle, spec.clone()).await;
    assert!(!order(&term.handle, add(spec.clone(), false)).await.expect("the same").changed);
    let other = ScheduleSpec { cron: "*/2 * * * *".to_owned(), ..spec.clone() };
    let error = order(&term.handle, add(other.clone(), false)).await.expect_err("another");
    assert_eq!(error.kind, ApiErrorKind::Conflict);
    assert!(error.message.contains("--replace"), "{error}");

    at(&clock, &term.handle, &runners, 70).await;
    assert!(order(&term.handle, ScheduleOrder::Pause(name())).await.expect("paused").changed);
    assert!(!order(&term.handle, ScheduleOrder::Pause(name())).await.expect("it is").changed);
    // A paused schedule can be triggered, once for each distinct task ID.
    let task = TaskId::from_u128(5 << 96);
    for first in [true, false] {
        let done =
            order(&term.handle, ScheduleOrder::Trigger { name: name(), task }).await.expect("triggered");
        assert_eq!((done.changed, done.task), (first, Some(task)));
    }
    let why = term.handle.why(task.to_string()).await.expect("it exists").reason;
    assert!(why.contains("schedule nightly was triggered at 1970-01-01T00:01:1"), "{why}");
    at(&clock, &term.handle, &runners, 190).await;
    drop(term);
    let term = lead(&log, clock, 2, &runners).await;
    at(&clock, &term.handle, &runners, 200).await;
    let view = shown(&term.handle).await;
    assert!(view.paused && view.next_ms.is_empty(), "{view:#?}");
    let resumed = order(&term.handle, ScheduleOrder::Resume(name())).await.expect("resumed");
    assert_eq!(resumed.schedule.next_ms[0], 240_000);
    at(&clock, &term.handle, &runners, 250).await;
    assert_eq!(seconds(&term.handle).await, [60, 240]);

    assert!(order(&term.handle, add(other, true)).await.expect("replaced").changed);
    at(&clock, &term.handle, &runners, 370).await;
    assert_eq!(seconds(&term.handle).await, [60, 240, 360]);
    // A new schedule with the same name has its own tasks, and none of its predecessor's.
    order(&term.handle, ScheduleOrder::Remove(name())).await.expect("removed");
    assert_eq!(term.handle.schedule(name()).await.map_err(|error| error.kind), Err(ApiErrorKind::NotFound));
    let again = ScheduleOrder::Add {
        name: name(),
        id: ScheduleId::from_u128(8),
        spec: Box::new(spec),
        replace: false,
    };
    assert!(order(&term.handle, again).await.expect("added").changed);
    drop(term);
    let term = lead(&log, clock, 3, &runners).await;
    at(&clock, &term.handle, &runners, 430).await;
    assert_eq!(seconds(&term.handle).await, [60, 240, 360, 420]);
    let page = term.handle.schedules(None).await.expect("listed");
    assert_eq!((page.total, page.schedules[0].id), (1, ScheduleId::from_u128(8)));
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_is_refused_and_what_has_no_room_comes_later() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    at(&clock, &term.handle, &runners, 1).await;
    let refused = |spec: ScheduleSpec| {
        let handle = term.handle.clone();
        async move { order(&handle, add(spec, false)).await.expect_err("refused").to_string() }
    };
    let with = |change: &dyn Fn(&mut ScheduleSpec)| {
        let mut spec = minutely("noop");
        change(&mut spec);
        spec
    };
    let rows: [(ScheduleSpec, &str); 5] = [
        (with(&|spec| spec.cron = "* * *".to_owned()), "invalid cron expression \"* * *\""),
        (with(&|spec| spec.zone = "Mars".to_owned()), "unknown time zone \"Mars\""),
        (
            with(&|spec| spec.task.payload = vec![0; 65]),
            "the payload is 65 bytes, but a schedule allows at most 64",
        ),
        (with(&|spec| spec.task.kind = "none".to_owned()), "no node runs tasks of kind \"none\""),
        (
            with(&|spec| {
                spec.task.rules = Some(Box::new(Rules { start_at_ms: Some(1), ..Rules::default() }))
            }),
            "each run is a separate task",
        ),
    ];
    for (spec, expected) in rows {
        let said = refused(spec).await;
        assert!(said.contains(expected), "{said}");
    }
    let mut forged = task(1, "noop");
    forged.spec.origin = Some(Box::new(proto::schedule::Origin {
        schedule: name(),
        tick_ms: 1,
        triggered: false,
        backfill: false,
        repetition: false,
    }));
    match term.handle.submit(vec![forged]).await.expect("answered").pop() {
        Some(Submitted::Refused(error)) => assert!(error.message.contains("origin"), "{error}"),
        other => panic!("{other:?}"),
    }

    log.state().room = 3_000;
    added(&term.handle, minutely("noop")).await;
    log.state().room = 0;
    at(&clock, &term.handle, &runners, 70).await;
    assert_eq!(seconds(&term.handle).await, [0_u64; 0]);
    let trouble = shown(&term.handle).await.trouble.expect("something is the matter");
    assert!(trouble.contains("cannot create the task"), "{trouble}");
    log.state().room = 1 << 20;
    at(&clock, &term.handle, &runners, 73).await;
    assert_eq!(seconds(&term.handle).await, [60]);
    assert_eq!(shown(&term.handle).await.trouble, None);
}

/// The intermediate tick was cancelled manually before it started, so the task that it waited for may still be running.
#[tokio::test(start_paused = true)]
async fn a_replacing_tick_waits_also_for_what_a_cancelled_one_waited_for() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    let every_ten = ScheduleSpec {
        overlap: Overlap::Replace,
        ..ScheduleSpec::new("*/10 * * * * *", TaskSpec::new("wait", vec![]))
    };
    let first = (clock.wall().0 / 10_000 + 1) * 10;
    added(&term.handle, every_ten).await;
    at(&clock, &term.handle, &runners, first + 8).await;
    runners[0].state().unreachable = true;
    at(&clock, &term.handle, &runners, first + 11).await;
    let made = ticks(&term.handle).await;
    assert_eq!(made[&first].state, TaskState::Cancelling, "{made:#?}");
    assert_eq!(made[&(first + 10)].state, TaskState::Blocked);
    term.handle.cancel(made[&(first + 10)].id.to_string()).await.expect("cancelled");
    at(&clock, &term.handle, &runners, first + 21).await;
    let made = ticks(&term.handle).await;
    assert_eq!(made[&first].state, TaskState::Cancelling);
    assert_eq!(made[&(first + 10)].state, TaskState::Cancelled);
    let third = &made[&(first + 20)];
    assert_eq!((third.state, third.waits_for.len()), (TaskState::Blocked, 1), "{third:#?}");
    runners[0].state().unreachable = false;
    until(&term.handle, &runners, third.id, is(TaskState::Running)).await;
    assert!(term.handle.show(made[&first].id.to_string()).await.expect("kept").state.is_final());
}

#[tokio::test(start_paused = true)]
async fn ticks_without_success_count_for_the_alert() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 8)];
    let term = lead(&log, clock, 1, &runners).await;
    let since_success = async || {
        let gauges = term.handle.gauges(Duration::from_secs(1)).await.expect("it leads");
        gauges.since_success.first().map(|(name, ticks)| (name.clone().expect("it has a name"), *ticks))
    };
    // The first task never finishes, so the following ticks are skipped.
    added(&term.handle, ScheduleSpec { overlap: Overlap::Forbid, ..minutely("wait") }).await;
    for (second, ticks) in [(70, 0), (130, 1), (190, 2)] {
        at(&clock, &term.handle, &runners, second).await;
        assert_eq!(since_success().await, Some(("nightly".to_owned(), ticks)), "after {second} s");
    }
    order(&term.handle, ScheduleOrder::Pause(name())).await.expect("paused");
    assert_eq!(since_success().await, None, "nothing is expected of a paused one");
}
