//! Repetitions of a schedule's runs, and changes of their definitions.

use proto::backfill::{BackfillRequest, NewBackfill, OriginalRun, Repetition};
use proto::config::{PlannedSchedule, Workload};
use proto::job::{Job, Resume};
use proto::notify::{Event, Route};
use proto::schedule::{Origin, Overlap, ScheduleName, ScheduleSpec};
use proto::task::{AttemptEnd, Condition, TaskSpec, TaskState};
use proto::{ScheduleId, TaskId, level};
use runs::testing::{call, command, step, workload};
use schedules::TickRange;
use serde_json::json;
use task_store::Retention;

use super::fixture::Leader;

const CRON: &str = "*/10 * * * * *";

fn name() -> ScheduleName {
    "s".parse().unwrap()
}

/// Returns the job `j`, and the schedule `s` that runs `task`.
fn config(task: TaskSpec, overlap: Overlap) -> Workload {
    let params = vec![serde_json::from_value(json!({ "name": "table", "default": "a" })).unwrap()];
    let mut config = workload(Job { steps: vec![step("a", &[])], params, ..Job::default() });
    let spec = ScheduleSpec { overlap, ..ScheduleSpec::new(CRON, task) };
    config.schedules.insert(name(), PlannedSchedule { spec, paused: None });
    let route =
        Route { events: [Event::Recovered, Event::Late].into(), late_after_ms: 3_000, ..Route::default() };
    config.routes.insert("ops".to_owned(), route);
    config
}

fn start(config: Workload) -> Leader {
    let mut leader = Leader::at_fourth_level(config);
    leader.cluster.set_level(level::SEVENTH);
    leader
}

/// Ends the only open attempt, and returns its run.
fn exit(leader: &mut Leader, code: i32) -> TaskId {
    let [attempt] = Vec::from_iter(leader.running().into_values())[..] else { panic!("{}", leader.names()) };
    leader.report(attempt, AttemptEnd::Exited { code }, None);
    leader.settle();
    leader.task(attempt.task).step_of().map_or(attempt.task, |of| of.run)
}

fn fail_next_run(leader: &mut Leader) -> TaskId {
    leader.pass(10_000);
    exit(leader, 1)
}

fn origin(leader: &Leader, run: TaskId) -> Origin {
    *leader.task(run).spec.origin.clone().unwrap()
}

fn trigger_again(leader: &mut Leader, run: TaskId, task: u128) -> Result<TaskId, String> {
    let original = Some(OriginalRun { origin: origin(leader, run), nominal: None, node: None });
    let request = Repetition { run: run.to_string(), task: TaskId::from_u128(task), original };
    let now = leader.cluster.now();
    let done = leader.core().repeat_run(now, None, &name(), request, &mut 1_000_000);
    leader.settle();
    done.map(|done| done.task.unwrap()).map_err(|error| error.message)
}

fn run_again(leader: &mut Leader, run: TaskId, table: &str) -> TaskId {
    let mut spec = TaskSpec { payload: json!({ "table": table }).to_string().into_bytes(), ..call() };
    spec.rules.get_or_insert_default().repeats = Some(run);
    spec.origin = Some(Box::new(Origin { backfill: true, repetition: true, ..origin(leader, run) }));
    leader.submit(spec)
}

fn backfill(leader: &mut Leader, run: TaskId) {
    let (now, tick) = (leader.cluster.now(), cron::rfc3339(origin(leader, run).tick_ms));
    let id = ScheduleId::from_u128(1);
    let new = NewBackfill { id, from: tick.clone(), to: tick, parallel: 1, dry_run: false };
    let range = TickRange::list(CRON.into(), "UTC".into(), &new, now.wall_ms).unwrap();
    leader.core().backfill(now, None, &name(), &BackfillRequest::Start(new), range, &mut 1_000_000).unwrap();
    leader.pass(500);
}

/// Returns whether the schedule's view and its metric report a success.
fn health(leader: &Leader) -> [bool; 2] {
    let (core, now) = (&leader.cluster.core, leader.cluster.now());
    let state = core.schedule_view(now, &name()).unwrap().runs[0].state;
    let failures =
        core.schedules.ticks_since_success(&core.engine, now, core.db().schedule(&name()).unwrap());
    [state == TaskState::Succeeded, failures == 0]
}

#[test]
fn a_successful_repetition_of_the_latest_run_with_its_parameters_is_the_result() {
    type Repeat = fn(&mut Leader, TaskId, TaskId);
    let cases: [(&str, Repeat, bool); 12] = [
        ("retry", |leader, _, latest| leader.retry(latest), true),
        ("resume", |leader, _, latest| leader.resume(latest, &Resume::default()), true),
        ("job run", |leader, _, latest| _ = run_again(leader, latest, "a"), true),
        ("trigger", |leader, _, latest| _ = trigger_again(leader, latest, 7).unwrap(), true),
        ("backfill", |leader, _, latest| backfill(leader, latest), true),
        ("other parameter", |leader, _, latest| _ = run_again(leader, latest, "b"), false),
        ("older retry", |leader, older, _| leader.retry(older), false),
        ("older resume", |leader, older, _| leader.resume(older, &Resume::default()), false),
        ("older job run", |leader, older, _| _ = run_again(leader, older, "a"), false),
        ("older trigger", |leader, older, _| _ = trigger_again(leader, older, 7).unwrap(), false),
        ("older backfill", |leader, older, _| backfill(leader, older), false),
        (
            "repetition of a run with another parameter",
            |leader, _, latest| {
                let changed = run_again(leader, latest, "b");
                exit(leader, 1);
                run_again(leader, changed, "b");
            },
            false,
        ),
    ];
    for (case, repeat, counts) in cases {
        let mut leader = start(config(call(), Overlap::Forbid));
        let [older, latest] = [(); 2].map(|()| fail_next_run(&mut leader));
        leader.pass(1_000);
        repeat(&mut leader, older, latest);
        leader.fail_over();
        leader.pass(1_000);
        let run = exit(&mut leader, 0);
        let events = Vec::from_iter(leader.core().notices().notices_of("ops").iter().map(|it| it.event));
        assert_eq!(events, Vec::from_iter(counts.then_some(Event::Recovered)), "{case}");
        assert_eq!(health(&leader), [counts; 2], "{case}");
        let view = leader.cluster.core.schedule_view(leader.cluster.now(), &name()).unwrap();
        assert!(!counts || view.runs[0].took_ms.is_some_and(|ms| ms <= 1_500), "{case}: {:?}", view.runs[0]);

        let retention = Retention { count: 0, schedule_count: 0, ..Retention::default() };
        let later_ms = leader.cluster.now().wall_ms + 60_000;
        for _ in 0..2 {
            leader.core().engine.internals().db.store_last_results(true);
            leader.core().engine.internals().db.expire(&retention, later_ms, 1_000);
            leader.settle();
        }
        leader.fail_over();
        assert!(leader.core().db().get(run).is_none(), "{case}");
        assert_eq!(health(&leader), [counts; 2], "{case}");
    }
}

#[test]
fn a_repetition_waits_for_a_run_of_a_schedule_without_overlaps() {
    for overlap in [Overlap::Forbid, Overlap::Replace] {
        let mut leader = start(config(command(&["true"]), overlap));
        let failed = fail_next_run(&mut leader);
        leader.pass(10_000);
        let repetition = trigger_again(&mut leader, failed, 7).unwrap();
        assert_eq!(leader.task(repetition).state(), TaskState::Queued);
        assert_eq!(trigger_again(&mut leader, failed, 7), Ok(repetition));
        assert!(trigger_again(&mut leader, failed, 8).unwrap_err().contains("already repeating"));
        exit(&mut leader, 1);
        assert_eq!(exit(&mut leader, 0), repetition);
        assert_eq!(health(&leader), [false; 2], "a later run has failed");
    }
}

#[test]
fn only_a_changed_definition_is_reported() {
    let mut timed = command(&["false"]);
    timed.rules.get_or_insert_default().delay_ms = Some(100);
    let mut other_job = config(call(), Overlap::Allow);
    other_job.jobs.values_mut().for_each(|job| job.steps[0].task = command(&["corrected"]));
    let mut other_time = config(timed.clone(), Overlap::Forbid);
    other_time.schedules.values_mut().for_each(|it| it.spec.cron = "@daily".to_owned());
    for (task, changed, subject) in [
        (timed.clone(), other_time, None),
        (timed, config(command(&["corrected"]), Overlap::Allow), Some("schedule s")),
        (call(), config(command(&["corrected"]), Overlap::Allow), Some("schedule s")),
        (call(), other_job, Some("job j")),
    ] {
        let mut leader = start(config(task, Overlap::Allow));
        let run = fail_next_run(&mut leader);
        let outdated = |leader: &Leader| leader.cluster.core.outdated(leader.task(run));
        assert_eq!(outdated(&leader), None);
        leader.configure(changed);
        let expected = subject.map(|subject| {
            let reason = format!("{subject} has changed, but a retry keeps the old definition");
            (reason, format!("taskd schedule trigger s --again {run}"))
        });
        assert_eq!(outdated(&leader).map(|it| (it.reason, it.remedy)), expected);
    }
}

#[test]
fn the_retry_of_an_older_run_changes_neither_the_result_nor_the_count_of_later_failures() {
    let mut leader = start(config(command(&["true"]), Overlap::Allow));
    let [first, second, _] = [(); 3].map(|()| fail_next_run(&mut leader));
    leader.retry(first);
    leader.pass(500);
    exit(&mut leader, 0);
    let (core, now) = (&leader.cluster.core, leader.cluster.now());
    assert_eq!(
        core.schedules.ticks_since_success(&core.engine, now, core.db().schedule(&name()).unwrap()),
        2
    );

    leader.pass(10_000);
    exit(&mut leader, 0);
    leader.retry(second);
    leader.pass(500);
    exit(&mut leader, 1);
    leader.fail_over();
    assert_eq!(health(&leader), [true; 2]);
}

#[test]
fn a_failed_repetition_is_not_reported_as_a_backfill() {
    let mut config = config(command(&["true"]), Overlap::Allow);
    config.routes.values_mut().for_each(|route| route.events = [Event::Failed].into());
    let mut leader = start(config);
    let run = fail_next_run(&mut leader);
    trigger_again(&mut leader, run, 7).unwrap();
    exit(&mut leader, 1);
    let subjects =
        Vec::from_iter(leader.core().notices().notices_of("ops").iter().map(|it| it.subject.clone()));
    assert_eq!(subjects, ["schedule s", "repetition of schedule s"]);
}

#[test]
fn the_duration_of_a_job_excludes_the_waits_of_its_steps() {
    let mut config = config(call(), Overlap::Forbid);
    let mut delayed = step("b", &[("a", Condition::Success)]);
    delayed.task.retries.max = 1;
    delayed.task.retries.backoff_ms = 4_000;
    config.jobs.values_mut().for_each(|job| job.steps.push(delayed.clone()));
    let mut leader = start(config);
    leader.pass(10_000);
    leader.pass(1_000);
    let run = exit(&mut leader, 0);
    exit(&mut leader, 1);
    leader.pass(6_000);
    exit(&mut leader, 0);
    leader.fail_over();
    let task = leader.task(run);
    let elapsed_ms = task.finished_ms.unwrap() - task.started_ms().unwrap();
    let step = leader.cluster.core.db().steps_of(task).last().unwrap();
    let backoff_ms = step.attempts[1].assigned_ms - step.attempts[0].ended_ms.unwrap();
    let view = leader.cluster.core.schedule_view(leader.cluster.now(), &name()).unwrap();
    let took_ms = view.runs[0].took_ms.unwrap();
    assert!(
        backoff_ms >= 1_000 && (1_000..=elapsed_ms - backoff_ms).contains(&took_ms),
        "{took_ms} of {elapsed_ms}"
    );
    assert_eq!(view.recent[0].at_ms + took_ms, view.runs[0].ended_ms);
}

#[test]
fn a_repaired_run_names_its_repetition_and_a_failed_retry_does_not_undo_the_repair() {
    let mut leader = start(config(command(&["false"]), Overlap::Allow));
    let run = fail_next_run(&mut leader);
    leader.configure(config(command(&["corrected"]), Overlap::Allow));
    let repetition = trigger_again(&mut leader, run, 7).unwrap();
    leader.pass(500);
    exit(&mut leader, 0);
    let why = leader.cluster.core.why(leader.cluster.now(), leader.task(run), false);
    assert_eq!(why.repaired_by, Some(repetition));
    let reason = why.outdated.unwrap().reason;
    assert!(
        reason.ends_with(&format!("run {repetition} has already repeated this run successfully")),
        "{reason}"
    );
    leader.retry(run);
    leader.pass(500);
    exit(&mut leader, 1);
    assert_eq!(health(&leader), [true; 2]);
}

#[test]
fn a_successful_repetition_acknowledges_the_failures_that_it_repairs() {
    type Repeat = fn(&mut Leader, TaskId);
    let cases: [(&str, Repeat, bool); 5] = [
        ("job run", |leader, run| _ = run_again(leader, run, "a"), true),
        ("trigger", |leader, run| _ = trigger_again(leader, run, 7).unwrap(), true),
        ("backfill", backfill, true),
        ("other parameter", |leader, run| _ = run_again(leader, run, "b"), false),
        (
            "second repetition",
            |leader, run| {
                trigger_again(leader, run, 7).unwrap();
                exit(leader, 1);
                trigger_again(leader, run, 8).unwrap();
            },
            true,
        ),
    ];
    for (case, repeat, repairs) in cases {
        let mut leader = start(config(call(), Overlap::Forbid));
        let [older, latest] = [(); 2].map(|()| fail_next_run(&mut leader));
        leader.fail_over();
        leader.pass(1_000);
        repeat(&mut leader, older);
        leader.pass(500);
        let repetition = exit(&mut leader, 0);
        leader.fail_over();
        let failed: u64 = leader.core().db().failures(None).groups.iter().map(|it| it.failed).sum();
        assert_eq!(failed, if repairs { 1 } else { 2 }, "{case}");
        let repaired_by = [older, latest].map(|run| leader.task(run).repaired_by());
        assert_eq!(repaired_by, [repairs.then_some(repetition), None], "{case}");
    }
}
