//! Tests of the controllers with only the engine.

mod callbacks;
mod fixture;
mod hook_slots;
mod hooks;

use lifecycle::Progress;
use proto::TaskId;
use proto::notify::{Event, Route};
use proto::schedule::Origin;
use proto::task::{TaskSpec, TaskState};
use task_engine::testing::{Log, at, shortest_slices};
use task_engine::{Engine, Now};
use task_store::{Tally, TaskEvent};

use crate::conditions::TRACKED_MAX;
use crate::{Hooks, Notices};

const NOW: Now = at(60_000);

fn leader(log: &mut Log) -> (Engine, Notices) {
    let mut engine = log.elect(NOW);
    let mut notices = Notices::recover(&mut engine.control());
    let route = Route {
        events: [Event::Failed, Event::Recovered, Event::Late].into(),
        late_after_ms: 1_000,
        ..Route::default()
    };
    notices.configure_routes(&mut engine.control(), [("ops".to_owned(), route)].into());
    log.commit(&mut engine);
    (engine, notices)
}

/// Creates a schedule's task that has a hook.
fn create(engine: &mut Engine, tick_ms: u64) -> TaskId {
    let mut spec = TaskSpec::new("noop", vec![]);
    spec.origin = Some(Box::new(Origin {
        schedule: "s".parse().unwrap(),
        tick_ms,
        triggered: false,
        backfill: false,
        repetition: false,
    }));
    spec.rules.get_or_insert_default().on_failure = Some("page".to_owned());
    let id = TaskId::from_u128(engine.control().random_id());
    engine.control().create(NOW, id, spec);
    id
}

fn finish(engine: &mut Engine, tick_ms: u64, state: TaskState) {
    let id = create(engine, tick_ms);
    engine.control().abort(NOW, id, state, "test");
}

fn report(engine: &mut Engine, notices: &mut Notices) -> Vec<Event> {
    notices.report_outcomes(&mut engine.control());
    notices.notices_of("ops").iter().map(|notice| notice.event).collect()
}

#[test]
fn a_notice_is_written_before_its_failure() {
    let mut log = Log::default();
    let (mut engine, mut notices) = leader(&mut log);
    finish(&mut engine, NOW.wall_ms, TaskState::Failed);
    report(&mut engine, &mut notices);
    log.commit_prefix(&mut engine, 1);
    let (mut engine, mut notices) = leader(&mut log);
    assert_eq!(engine.db().iter().count(), 0);
    assert_eq!(report(&mut engine, &mut notices), [Event::Failed]);
}

#[test]
fn a_success_is_a_recovery_unless_the_schedule_was_removed_after_the_failure() {
    for (is_removed, events) in [(false, &[Event::Failed, Event::Recovered][..]), (true, &[Event::Failed])] {
        let (mut engine, mut notices) = leader(&mut Log::default());
        finish(&mut engine, NOW.wall_ms, TaskState::Failed);
        report(&mut engine, &mut notices);
        if is_removed {
            engine.control().publish(TaskEvent::ScheduleRemoved("s".parse().unwrap()));
        }
        finish(&mut engine, NOW.wall_ms, TaskState::Succeeded);
        assert_eq!(report(&mut engine, &mut notices), events);
    }
}

#[test]
fn a_late_task_is_reported_even_if_it_is_replaced_in_the_same_turn() {
    let (mut engine, mut notices) = leader(&mut Log::default());
    finish(&mut engine, 1_000, TaskState::Cancelled);
    assert_eq!(report(&mut engine, &mut notices), [Event::Late]);
}

#[test]
fn a_new_leader_reports_late_tasks_in_slices() {
    let (mut engine, _) = leader(&mut Log::default());
    (1..=3).for_each(|tick| _ = create(&mut engine, tick * 1_000));
    engine.internals().settings.time_slices = shortest_slices();
    // The next leader has not seen the events of these tasks.
    let mut cursor = task_store::EventCursor::default();
    _ = engine.db().read_events(&mut cursor);
    let mut notices = Notices { cursor, ..Notices::recover(&mut engine.control()) };
    for count in [1, 2, 3, 3] {
        assert_eq!(notices.notices_of("ops").len(), count);
        notices.report_deadlines(&mut engine.control(), NOW);
    }
}

#[test]
fn a_failure_has_one_hook_whichever_prefix_of_its_changes_survives() {
    for count in 0..=2 {
        let mut log = Log::default();
        let (mut engine, mut hooks) = (log.elect(NOW), Hooks::default());
        finish(&mut engine, NOW.wall_ms, TaskState::Failed);
        log.commit(&mut engine);
        assert!(hooks.is_due(&engine), "an unread failure must prevent purging");
        hooks.observe(&engine);
        hooks.advance(&mut engine.control(), NOW, &mut 100_000);
        log.commit_prefix(&mut engine, count);
        let mut engine = log.elect(NOW);
        let mut hooks = Hooks::recover(&engine, &Progress::default());
        assert_eq!(hooks.is_due(&engine), count < 2);
        hooks.advance(&mut engine.control(), NOW, &mut 100_000);
        assert_eq!(engine.db().iter().filter_map(task_store::hook_of).count(), 1);
    }
}

#[test]
fn a_merged_notice_follows_the_notices_before_its_latest_event() {
    let (mut engine, mut notices) = leader(&mut Log::default());
    for state in [TaskState::Failed, TaskState::Succeeded].into_iter().cycle().take(257) {
        finish(&mut engine, NOW.wall_ms, state);
        notices.report_outcomes(&mut engine.control());
    }
    let latest = notices.notices_of("ops").into_iter().max_by_key(|notice| notice.order()).unwrap();
    assert_eq!((latest.event, latest.count), (Event::Failed, 2));
}

#[test]
fn the_next_leader_has_all_events_that_were_merged_in_one_turn() {
    let mut log = Log::default();
    let (mut engine, mut notices) = leader(&mut log);
    (0..300).for_each(|_| finish(&mut engine, NOW.wall_ms, TaskState::Failed));
    report(&mut engine, &mut notices);
    log.commit(&mut engine);
    let recovered = leader(&mut log).1.notices_of("ops");
    assert_eq!((recovered.len(), recovered.iter().map(|notice| notice.count).sum::<u64>()), (256, 300));
}

#[test]
fn a_kind_beyond_the_limit_is_named_until_idle_kinds_have_made_room() {
    let (mut engine, mut notices) = leader(&mut Log::default());
    let route = Route { failing_after_ms: Some(2_000), ..Route::default() };
    notices.configure_routes(&mut engine.control(), [("ops".to_owned(), route)].into());
    let failed_attempts = (0..TRACKED_MAX).map(|index| (format!("idle{index}"), 1)).collect();
    notices.count_attempts(&Tally { failed_attempts, ..Tally::default() });
    for second in 60..=66 {
        notices
            .count_attempts(&Tally { failed_attempts: [("mail".to_owned(), 9)].into(), ..Tally::default() });
        notices.check_kinds(&mut engine.control(), at(second * 1_000));
    }
    assert!(notices.route_problems(&engine).concat().contains("such as \"mail\""));
    assert_eq!(Vec::from_iter(notices.notices_of("ops").into_iter().map(|it| it.subject)), ["kind mail"]);
    notices.check_kinds(&mut engine.control(), at(3_700_000));
    assert!(notices.route_problems(&engine).is_empty());
}
