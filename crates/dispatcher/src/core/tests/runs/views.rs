//! Lists agree with bulk operations, and are not distorted by purges.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::config::PlannedSchedule;
use proto::job::{Job, RunSummary};
use proto::schedule::{Overlap, RecentRun, ScheduleOrder, ScheduleSpec};
use proto::task::Condition::Failure;
use proto::task::{AttemptEnd, Limit, TaskSpec, TaskState};
use proto::{TaskId, level};
use runs::testing::{call, command, step, workload};
use task_engine::Unmet;
use task_engine::testing::levels;
use task_store::Retention;

use super::fixture::Leader;
use crate::core::Bulk;

/// Returns a command of which two can run at a time, so that others are queued.
fn limited() -> TaskSpec {
    let mut spec = command(&["true"]);
    spec.rules.get_or_insert_default().limits.push(Limit { key: "db".to_owned(), max: 2 });
    spec
}

/// Starts a leader with an archive, the job `j` and its schedule `s`.
fn start() -> Leader {
    let mut steps = vec![step("migrate", &[]), step("rollback", &[("migrate", Failure)])];
    steps[0].task = limited();
    let mut config = workload(Job { steps, concurrency: Some(3), ..Job::default() });
    let spec = ScheduleSpec { overlap: Overlap::Allow, ..ScheduleSpec::new("*/5 * * * * *", call()) };
    config.schedules.insert("s".parse().unwrap(), PlannedSchedule { spec, paused: None });
    let mut leader = Leader::new(config);
    let settings = leader.core().engine.internals().settings;
    settings.levels = levels(level::FOURTH);
    settings.archive_backlog_bytes = Some(1 << 30);
    leader
}

/// Lets time pass, and then submits, triggers, retries or finishes a task.
fn act(leader: &mut Leader, choice: u8) {
    leader.pass(500);
    let (now, pick) = (leader.cluster.now(), usize::from(choice / 10));
    match choice % 10 {
        0 => _ = leader.submit(call()),
        1 | 2 => _ = leader.submit(limited()),
        3 => {
            let task = TaskId::from_u128(u128::from(now.wall_ms) << 64);
            let order = ScheduleOrder::Trigger { name: "s".parse().unwrap(), task };
            leader.core().schedule_order(now, order, &mut 1_000_000).unwrap();
        }
        4 => {
            let failed = leader.core().db().iter().find(|it| it.can_be_retried() && it.step_of().is_none());
            if let Some(id) = failed.map(|it| it.id()) {
                leader.retry(id);
            }
        }
        other => {
            let open = Vec::from_iter(leader.core().engine.attempts().iter().map(|(attempt, _)| attempt));
            if let Some(attempt) = open.get(pick % open.len().max(1)) {
                leader.report(*attempt, AttemptEnd::Exited { code: i32::from(other % 2) }, None);
            }
        }
    }
    leader.settle();
}

fn execute(leader: &mut Leader, order: BulkOrder) -> BulkDone {
    let now = leader.cluster.now();
    let mut bulk = Bulk::new(leader.core(), now, order, Unmet::Reject).unwrap();
    (0..10).find_map(|_| leader.core().advance(now, &mut bulk)).unwrap().unwrap()
}

/// Returns the listed tasks to which the action applies, each with its finish time.
fn listed(leader: &Leader, order: &BulkOrder) -> BTreeSet<(TaskId, Option<u64>)> {
    let tasks = leader.cluster.core.db().list(&order.filter).unwrap().tasks.into_iter();
    let tasks = tasks.filter(|task| match order.action {
        BulkAction::Cancel => !task.state.is_final(),
        BulkAction::Retry => task.state.is_failure() && task.spec.rules().step.is_none(),
    });
    tasks.map(|task| (task.id, task.finished_ms)).collect()
}

fn orders() -> impl Strategy<Value = BulkOrder> {
    let selections = prop::sample::select(vec![
        (BulkAction::Cancel, None),
        (BulkAction::Cancel, Some(TaskState::Queued)),
        (BulkAction::Cancel, Some(TaskState::Running)),
        (BulkAction::Retry, None),
        (BulkAction::Retry, Some(TaskState::Failed)),
    ]);
    (selections, any::<bool>(), 0..7).prop_map(|((action, state), without_steps, condition)| {
        let mut filter = ListFilter { state, without_steps, ..ListFilter::default() };
        match condition {
            0 => filter.job = "j".parse().ok(),
            1 => filter.schedule = "s".parse().ok(),
            2 => filter.node = "n0".parse().ok(),
            3 => filter.kind = Some("exec".to_owned()),
            _ => {}
        }
        BulkOrder { action, filter, expect: None, owner: None, as_of_ms: None }
    })
}

fn last_results(leader: &Leader) -> (Vec<RunSummary>, Option<TaskState>, Option<RecentRun>) {
    let core = &leader.cluster.core;
    let job = ::runs::job_list(&core.engine, None).unwrap().jobs.remove(0);
    let schedule = core.schedule_view(leader.cluster.now(), &"s".parse().unwrap()).unwrap();
    (job.recent, schedule.last_state, schedule.recent.last().copied())
}

/// Archives all finished tasks, and purges them.
fn purge(leader: &mut Leader, retention: &Retention) {
    let now = leader.cluster.now();
    while let Some(batch) = leader.core().engine.open_batch().unwrap() {
        leader.core().engine.batch_archived(now, batch.id, &[]);
    }
    purge_without_archiving(leader, retention);
}

/// Purges at a time at which no client holds any task.
fn purge_without_archiving(leader: &mut Leader, retention: &Retention) {
    let now = leader.cluster.now();
    // Only the first purge after the end of a run applies this limit.
    leader.core().engine.internals().settings.retention.schedule_count = retention.schedule_count;
    leader.core().engine.purge(now);
    leader.core().engine.internals().db.expire(retention, now.wall_ms + 60_000, 1_000);
}

/// Acts and purges in each round, and checks that the results remain. If a round has a number, the leader
/// fails after writing that many records.
fn purge_in_rounds(rounds: Vec<(Vec<u8>, Option<usize>)>, retention: &Retention) -> Leader {
    let mut leader = start();
    for (choices, written) in rounds {
        choices.into_iter().for_each(|choice| act(&mut leader, choice));
        let before = last_results(&leader);
        purge(&mut leader, retention);
        assert_eq!(last_results(&leader), before);
        let changes = leader.core().take_changes();
        leader.write(changes.into_iter().take(written.unwrap_or(usize::MAX)));
        if written.is_some() {
            leader.fail_over();
            assert_eq!(last_results(&leader), before);
        }
    }
    leader
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_bulk_operation_affects_exactly_what_its_preview_lists(
        earlier in vec(any::<u8>(), 5..30),
        meanwhile in vec(any::<u8>(), 0..5),
        order in orders(),
    ) {
        let mut leader = start();
        earlier.into_iter().for_each(|choice| act(&mut leader, choice));
        let preview = listed(&leader, &order);
        let counted = execute(&mut leader, order.clone());
        prop_assert_eq!(counted.matched, preview.len() as u64);

        meanwhile.into_iter().for_each(|choice| act(&mut leader, choice));
        let expected: BTreeSet<_> = listed(&leader, &order).intersection(&preview).map(|it| it.0).collect();
        let before: BTreeMap<_, _> = leader.core().db().iter().map(|it| (it.id(), it.state())).collect();
        let order = BulkOrder { expect: Some(counted.matched), as_of_ms: Some(counted.as_of_ms), ..order };
        prop_assert_eq!(execute(&mut leader, order).done, expected.len() as u64);
        for (id, state) in before {
            let task = leader.task(id);
            let stops_with_run = !state.is_final() && task.step_of().is_some_and(|of| expected.contains(&of.run));
            prop_assert_eq!(task.state() != state, expected.contains(&id) || stops_with_run, "{:?}", task);
        }
    }

    #[test]
    fn purging_to_the_archive_changes_no_last_result(
        rounds in vec((vec(any::<u8>(), 1..12), prop::option::of(0..12_usize)), 1..6),
        (count, failed_count, schedule_count) in (0..2_usize, 0..4_usize, 0..3_usize),
        bytes in prop::sample::select(vec![0_u64, 4_000, 1 << 20]),
    ) {
        let retention = Retention { count, failed_count, schedule_count, bytes, ..Retention::default() };
        purge_in_rounds(rounds, &retention);
    }
}

/// Runs the schedule twelve times. The first run fails and is retained, and the next ten are purged. In the
/// turn in which the last one ends, `retention` applies, and the leader fails after `written` records.
/// Returns its successor and the runs, or `None` if the turn has fewer records.
fn after_a_partial_turn(retention: &Retention, written: usize) -> Option<(Leader, [TaskId; 12])> {
    let mut leader = start();
    leader.core().engine.internals().settings.archive_backlog_bytes = None;
    let now = leader.cluster.now();
    let runs = std::array::from_fn(|n| TaskId::from_u128((u128::from(now.wall_ms) + n as u128) << 64));
    for (n, task) in runs.into_iter().enumerate() {
        let order = ScheduleOrder::Trigger { name: "s".parse().unwrap(), task };
        leader.core().schedule_order(now, order, &mut 1_000_000).unwrap();
        leader.settle();
        if n == 0 {
            leader.exit("migrate", 1, None);
            leader.exit("rollback", 0, None);
        } else if n < 11 {
            leader.exit("migrate", 0, None);
        }
    }
    purge_without_archiving(&mut leader, &Retention { count: 0, schedule_count: 0, ..Retention::default() });
    leader.settle();
    assert_eq!([runs[0], runs[10]].map(|id| leader.core().db().get(id).is_some()), [true, false]);

    leader.report(leader.running()["migrate"], AttemptEnd::Exited { code: 0 }, None);
    let has_ended = (0..10).any(|_| {
        let changes = leader.core().take_changes();
        leader.write(changes);
        leader.core().run_controllers(now, &mut 1_000_000);
        leader.core().dispatch(now);
        leader.task(runs[11]).state() == TaskState::Succeeded
    });
    assert!(has_ended && leader.core().db().is_unwritten(runs[11]));
    purge_without_archiving(&mut leader, retention);
    assert_eq!(leader.core().db().get(runs[0]).is_none(), retention.failed_count == 0);
    let changes = leader.core().take_changes();
    leader.write(changes.get(..written)?.to_vec());
    leader.fail_over();
    Some((leader, runs))
}

fn no_part_of_a_turn_shows_older_runs(retention: &Retention) {
    for (leader, runs) in (0..).map_while(|written| after_a_partial_turn(retention, written)) {
        let db = leader.cluster.core.db();
        let result = db.schedule_results(&"s".parse().unwrap()).next().map(|(run, _)| run.task);
        let has_ended = db.state_of(runs[11]).is_some_and(TaskState::is_final);
        assert_eq!(result, Some(runs[if has_ended { 11 } else { 10 }]));
        let listed = last_results(&leader).0.into_iter().rev().map(|run| run.id);
        assert_eq!(Vec::from_iter(listed), runs[2..]);
    }
}

#[test]
fn a_result_survives_the_purge_of_an_older_run_while_the_next_end_is_unwritten() {
    no_part_of_a_turn_shows_older_runs(&Retention {
        count: 0,
        failed_count: 0,
        schedule_count: 1,
        ..Retention::default()
    });
}

#[test]
fn a_result_survives_limits_that_would_purge_the_next_run_as_it_ends() {
    no_part_of_a_turn_shows_older_runs(&Retention { count: 0, schedule_count: 0, ..Retention::default() });
}

/// A tick and a trigger have the same time. The trigger succeeds, and the retry of the tick then fails.
#[test]
fn a_purged_retry_does_not_become_the_result() {
    let rounds = vec![
        (vec![4, 0, 6, 124, 74], None),
        (vec![0, 108], Some(0)),
        (vec![183, 236, 15, 5, 4, 9, 0, 95], None),
    ];
    let retention =
        Retention { count: 0, failed_count: 0, schedule_count: 0, bytes: 0, ..Retention::default() };
    let (_, tick, result) = last_results(&purge_in_rounds(rounds, &retention));
    assert_eq!((tick, result.map(|run| run.state)), (Some(TaskState::Failed), Some(TaskState::Succeeded)));
}

#[test]
fn a_purged_success_stays_between_an_older_failure_and_the_next_leaders_run() {
    let mut leader = start();
    // The first purge enables the archive.
    purge(&mut leader, &Retention::default());
    let failed = leader.submit(call());
    leader.exit("migrate", 1, None);
    leader.exit("rollback", 0, None);
    let fixed = [(); 2].map(|()| {
        let run = leader.submit(call());
        leader.exit("migrate", 0, None);
        run
    });
    purge(&mut leader, &Retention { count: 0, ..Retention::default() });
    leader.settle();
    leader.fail_over();
    assert_eq!([failed, fixed[1]].map(|id| leader.core().db().get(id).is_some()), [true, false]);
    let next = leader.submit(call());
    assert_eq!(
        Vec::from_iter(last_results(&leader).0.iter().map(|run| run.id)),
        [next, fixed[1], fixed[0], failed]
    );
}
