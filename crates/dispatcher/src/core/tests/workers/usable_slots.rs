//! The usable slots of a kind are those that the engine fills when a worker with unlimited slots connects.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use proto::api::Submitted;
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::schedule::{Overlap, ScheduleOrder, ScheduleSpec};
use proto::task::{Limit, Rate, TaskSpec};
use proto::worker::{SLOTS_MAX, TaskError, WorkerOutcome};
use proto::{ScheduleId, TaskId, level};
use task_engine::testing::queue_keys::rules;
use task_engine::testing::workers::{Worker, retried, task};
use task_engine::testing::{LeaderCore, levels, set_budget, sized};
use task_engine::{Annotation as TaskAnnotation, Unmet};

use super::fixture::Leader;

const KINDS: [&str; 4] = ["a", "b", "capped", "workflow"];

type Slots = BTreeMap<&'static str, u64>;

fn leader() -> Leader {
    Leader::with(|settings| {
        settings.levels = levels(level::SEVENTH);
        settings.queue_tasks_max = 1_000_000;
    })
}

fn worker(name: &str, slots: u32) -> Worker {
    let mut worker = Worker::new(name, slots);
    worker.request.kinds = KINDS.map(str::to_owned).into();
    worker.request.workflows = true;
    worker
}

fn of_kind(kind: &str) -> TaskSpec {
    TaskSpec { kind: kind.to_owned(), ..retried() }
}

fn limited(mut spec: TaskSpec, key: &str, max: u32) -> TaskSpec {
    rules(&mut spec).limits.push(Limit { key: key.to_owned(), max });
    spec
}

fn rated(mut spec: TaskSpec, key: &str, count: u32) -> TaskSpec {
    let keys = rules(&mut spec).keys.get_or_insert_default();
    keys.rate = Some(Rate::new(count, Duration::from_secs(3)));
    keys.rate_key = Some(key.to_owned());
    spec
}

fn with_slots(mut spec: TaskSpec, slots: u32) -> TaskSpec {
    rules(&mut spec).placing.get_or_insert_default().slots = slots;
    spec
}

fn workflow() -> TaskSpec {
    let mut spec = TaskSpec { kind: "workflow".to_owned(), ..task(&[]) };
    rules(&mut spec).workflow = true;
    spec
}

/// Advances the time in one step. Unlike [`Leader::pass`], it lets the controllers create tasks.
fn advance(leader: &mut Leader, ms: u64) {
    leader.ms += ms;
    let now = leader.now();
    leader.core.engine.set_wall(now.wall_ms);
    leader.core.tick(now);
    for _ in 0..4 {
        leader.core.run_controllers(now, &mut 1_000_000);
        leader.core.dispatch(now);
        leader.commit(usize::MAX);
    }
}

/// Returns the usable slots of each kind, as the list of workers reports them.
fn usable(leader: &mut Leader) -> Slots {
    advance(leader, 100);
    let views = leader.core.workers(leader.now(), false).kinds;
    let slots = |kind| views.iter().find(|it| it.kind == kind).map_or(0, |it| it.usable_slots.unwrap());
    KINDS.map(|kind| (kind, slots(kind))).into()
}

/// Connects a worker with more slots than the tasks need, and returns the slots of the open attempts.
fn filled(leader: &mut Leader) -> Slots {
    let mut unlimited = worker("unlimited", SLOTS_MAX);
    while !leader.starts(&mut unlimited).is_empty() {}
    let mut slots: Slots = KINDS.map(|kind| (kind, 0)).into();
    for (attempt, open) in leader.core.engine.attempts().iter() {
        let kind = leader.core.db().get(attempt.task).unwrap().spec.kind.as_str();
        *slots.get_mut(kind).unwrap() += u64::from(open.slots);
    }
    slots
}

fn total(slots: &Slots) -> u64 {
    slots.values().sum()
}

/// Returns a task whose keys are nested or disjoint, so that the order of starts cannot change the total.
fn nested_task(shape: u8, detail: u8) -> TaskSpec {
    let base = of_kind(KINDS[usize::from(detail % 2)]);
    let key = detail / 2 % 4;
    let inner = |spec, prefix: &str, max| match key {
        0 => spec,
        _ => limited(spec, &format!("{prefix}/{key}"), max),
    };
    match shape % 7 {
        0 => with_slots(base, 1 + u32::from(key)),
        1 => with_slots(inner(limited(base, "pool", 3), "pool", 1), 2),
        2 => inner(rated(base, "api", 4), "api", 2),
        3 => rated(limited(base, "tenants", 5), &format!("tenant/{key}"), 2),
        4 => with_slots(inner(of_kind("capped"), "capped", 1), 3),
        5 => inner(workflow(), "workflow", 1),
        _ => {
            let mut spec = base;
            rules(&mut spec).keys.get_or_insert_default().unique = Some(key.to_string());
            spec
        }
    }
}

/// Returns a task with up to three keys that other tasks share in any combination.
fn overlapping_task(shape: u8, detail: u8) -> TaskSpec {
    let spec = limited(of_kind(KINDS[usize::from(detail % 2)]), &format!("row {}", shape % 3), 1);
    let spec = limited(spec, &format!("column {}", shape / 3 % 3), 2);
    if detail.is_multiple_of(3) { rated(spec, "api", 2) } else { spec }
}

/// Returns a leader after random submissions, outcomes, commands and leader changes.
fn history(steps: &[(u8, u8, u8)], new_task: fn(u8, u8) -> TaskSpec) -> Leader {
    let mut leader = leader();
    let mut small = worker("small", 5);
    let mut ids: Vec<TaskId> = Vec::new();
    for &(action, shape, detail) in steps {
        let now = leader.now();
        let earlier = ids.get(usize::from(shape) % ids.len().max(1)).copied();
        let kind = KINDS[usize::from(shape % 4)];
        let engine = &mut leader.core.engine;
        match action % 32 {
            0..=1 => _ = leader.sync(&mut small),
            2..=4 => {
                let outcome = if detail % 2 == 0 { WorkerOutcome::Succeeded } else { WorkerOutcome::Failed };
                if let Some(attempt) = small.request.holding.first().copied() {
                    small.end(attempt, outcome);
                }
                // Without slots, the worker leaves the freed keys to the queued tasks.
                small.request.slots = 0;
                leader.sync(&mut small);
                small.request.slots = 5;
            }
            5 => advance(&mut leader, u64::from(detail) * 10),
            6 => leader.fail_over(),
            7 => _ = earlier.map(|id| engine.cancel_task(now, id)),
            8 => _ = earlier.map(|id| engine.retry_task(now, id, Unmet::Reject)),
            9 => {
                let quota = Quota { running: Some(u32::from(detail % 4)), ..Quota::default() };
                engine.operate(now, OperateOrder::SetQuota { kind: "capped".to_owned(), quota }).unwrap();
            }
            10 => _ = engine.set_kind_pause(now, kind, (detail % 2 == 0).then(Annotation::default)).unwrap(),
            11 if detail % 4 == 0 => {
                engine.operate(now, OperateOrder::Pause { said: Annotation::default() }).unwrap();
            }
            11..=12 => _ = engine.operate(now, OperateOrder::Resume).unwrap(),
            submission => {
                let mut spec = new_task(shape, detail);
                match submission {
                    13..=14 => rules(&mut spec).delay_ms = Some(1 + u64::from(detail) * 10),
                    15..=16 => rules(&mut spec).after = task(earlier.as_slice()).rules().after.clone(),
                    17..=18 => spec.priority = 1,
                    _ => {}
                }
                if let Submitted::Accepted { id } = leader.try_submit(spec) {
                    ids.push(id);
                }
            }
        }
        advance(&mut leader, 0);
    }
    leader
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: sized(48, 3_000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn unlimited_workers_fill_exactly_the_usable_slots(
        steps in prop::collection::vec(any::<(u8, u8, u8)>(), 1..120)
    ) {
        let mut leader = history(&steps, nested_task);
        // Either of two kinds may get a key that they share.
        let merged = |slots: Slots| [slots["a"] + slots["b"], slots["capped"], slots["workflow"]];
        let usable = usable(&mut leader);
        prop_assert_eq!(merged(usable), merged(filled(&mut leader)));
    }

    /// A start with three keys prevents at most three others, whichever order the queue chooses.
    #[test]
    fn overlapping_keys_change_the_total_only_as_another_order_would(
        steps in prop::collection::vec(any::<(u8, u8, u8)>(), 1..60)
    ) {
        let mut leader = history(&steps, overlapping_task);
        let running = leader.core.engine.attempts().len() as u64;
        let counted = total(&usable(&mut leader)) - running;
        let started = total(&filled(&mut leader)) - running;
        prop_assert!(counted <= 3 * started && started <= 3 * counted, "{counted} instead of {started}");
    }
}

#[test]
fn an_application_without_workers_needs_one_slot_for_a_lock_and_one_for_a_decision() {
    let mut leader = leader();
    for kind in ["b", "a"] {
        for _ in 0..150 {
            leader.submit(limited(of_kind(kind), "customer", 1));
        }
        advance(&mut leader, 100);
    }
    leader.submit(workflow());
    let expected: Slots = [("a", 0), ("b", 1), ("capped", 0), ("workflow", 1)].into();
    assert_eq!(usable(&mut leader), expected);
    leader.fail_over();
    assert_eq!(usable(&mut leader), expected);
    assert_eq!(filled(&mut leader), expected);
    assert_eq!(usable(&mut leader), expected);
}

#[test]
fn the_current_overlap_policy_applies_to_the_queued_tasks_of_a_schedule() {
    for (overlap, expected) in [(Overlap::Allow, 4), (Overlap::Forbid, 1)] {
        let mut leader = leader();
        let add = |leader: &mut Leader, overlap| {
            let spec = Box::new(ScheduleSpec { overlap, ..ScheduleSpec::new("* * * * * *", of_kind("a")) });
            let id = ScheduleId::from_u128(1);
            let order = ScheduleOrder::Add { name: "report".parse().unwrap(), id, spec, replace: true };
            leader.core.schedule_order(leader.now(), order, &mut 1_000_000).unwrap();
        };
        add(&mut leader, Overlap::Allow);
        for _ in 0..4 {
            advance(&mut leader, 1_000);
        }
        add(&mut leader, overlap);
        assert_eq!(usable(&mut leader)["a"], expected, "{overlap:?}");
        assert_eq!(filled(&mut leader)["a"], expected, "{overlap:?}");
        assert_eq!(usable(&mut leader)["a"], expected, "{overlap:?}");
    }
}

/// Searching all schedules for each queued run made every leader hang after a rename of 3,000 schedules.
#[test]
fn a_query_does_not_search_for_renamed_schedules() {
    let mut leader = leader();
    let order = |leader: &mut Leader, order| {
        leader.core.schedule_order(leader.now(), order, &mut 1_000_000).unwrap();
    };
    let add = |name: &str, id| {
        let spec =
            ScheduleSpec { overlap: Overlap::Forbid, ..ScheduleSpec::new("* * * * * *", of_kind("a")) };
        let (name, id) = (name.parse().unwrap(), ScheduleId::from_u128(id));
        ScheduleOrder::Add { name, id, spec: spec.into(), replace: false }
    };
    order(&mut leader, add("old", 1));
    advance(&mut leader, 1_000);
    assert_eq!(filled(&mut leader)["a"], 1);
    order(&mut leader, ScheduleOrder::Remove("old".parse().unwrap()));
    order(&mut leader, add("new", 2));
    advance(&mut leader, 1_000);
    assert_eq!(leader.core.engine.attempts().iter().count(), 1);
    assert_eq!(usable(&mut leader)["a"], 2);
}

#[test]
fn a_queued_task_that_is_marked_as_triggered_hides_no_other() {
    let mut leader = leader();
    let spec = ScheduleSpec { overlap: Overlap::Allow, ..ScheduleSpec::new("* * * * * *", of_kind("a")) };
    let id = ScheduleId::from_u128(1);
    let order = ScheduleOrder::Add { name: "report".parse().unwrap(), id, spec: spec.into(), replace: true };
    leader.core.schedule_order(leader.now(), order, &mut 1_000_000).unwrap();
    for _ in 0..4 {
        advance(&mut leader, 1_000);
    }
    let oldest = leader.core.db().iter().min_by_key(|task| task.order()).unwrap().id();
    leader.core.engine.control().annotate(oldest, TaskAnnotation::Triggered);
    assert_eq!(usable(&mut leader)["a"], 4);
    let now = leader.now();
    leader.core.engine.cancel_task(now, oldest).unwrap();
    assert_eq!(usable(&mut leader)["a"], 3);
}

#[test]
fn an_application_keeps_a_worker_while_another_exhausts_their_shared_key() {
    let conditions: [fn(TaskSpec) -> TaskSpec; 2] = [|it| limited(it, "pool", 3), |it| rated(it, "api", 3)];
    for condition in conditions {
        let mut leader = leader();
        let worker_of = |kind: &str| {
            let mut worker = worker(kind, 10);
            worker.request.kinds = vec![kind.to_owned()];
            worker
        };
        let backlog = [(); 6].map(|()| leader.submit(condition(of_kind("a"))));
        let started = leader.starts(&mut worker_of("a"));
        assert_eq!(started.len(), 3);
        for _ in 0..5 {
            leader.submit(with_slots(condition(of_kind("b")), 2));
        }
        let expected: Slots = [("a", 3), ("b", 2), ("capped", 0), ("workflow", 0)].into();
        assert_eq!(usable(&mut leader), expected);
        assert_eq!(leader.starts(&mut worker_of("b")), []);
        assert_eq!(usable(&mut leader), expected, "the new worker is still needed");

        // Without competition, the room goes to `b` as soon as there is any.
        let now = leader.now();
        for id in backlog.into_iter().filter(|id| started.iter().all(|it| it.task != *id)) {
            leader.core.engine.cancel_task(now, id).unwrap();
        }
        assert_eq!(usable(&mut leader)["b"], 0);
    }
}

#[test]
fn an_application_keeps_a_worker_while_commands_compete_for_a_shared_key() {
    let conditions: [fn(TaskSpec) -> TaskSpec; 2] = [|it| limited(it, "pool", 1), |it| rated(it, "api", 1)];
    for condition in conditions {
        let mut leader = leader();
        let mut holder = worker("holder", 1);
        holder.request.kinds = vec!["a".to_owned()];
        leader.submit(condition(of_kind("a")));
        assert_eq!(leader.starts(&mut holder).len(), 1);
        leader.submit(condition(of_kind("b")));
        assert_eq!(usable(&mut leader)["b"], 0);

        let mut command = condition(of_kind("command"));
        rules(&mut command).worker = false;
        let command = leader.submit(command);
        assert_eq!(usable(&mut leader)["b"], 1);
        let now = leader.now();
        leader.core.engine.cancel_task(now, command).unwrap();
        assert_eq!(usable(&mut leader)["b"], 0);
    }
}

#[test]
fn tasks_that_are_larger_than_every_worker_keep_only_one_slot() {
    let mut leader = leader();
    for _ in 0..10 {
        leader.submit(with_slots(of_kind("a"), 8));
    }
    assert_eq!(usable(&mut leader)["a"], 80, "the size of the workers is unknown");
    assert_eq!(leader.starts(&mut worker("small", 4)), []);
    assert_eq!(usable(&mut leader)["a"], 1);
    leader.submit(with_slots(of_kind("a"), 3));
    assert_eq!(usable(&mut leader)["a"], 3);
    leader.starts(&mut worker("large", 8));
    assert_eq!(usable(&mut leader)["a"], 83);
}

#[test]
fn tasks_that_a_full_log_holds_need_one_slot() {
    let mut leader = leader();
    let mut failing = worker("failing", 20);
    for _ in 0..100 {
        leader.submit(of_kind("a"));
    }
    let mut error = TaskError::default();
    error.message = "m".repeat(500);
    for attempt in leader.starts(&mut failing) {
        let end = failing.end(attempt, WorkerOutcome::Failed);
        end.error = Some(error.clone());
        end.retry_after_ms = Some(60_000);
    }
    failing.request.slots = 0;
    leader.sync(&mut failing);
    assert_eq!(usable(&mut leader)["a"], 80);
    set_budget(&mut leader.core, 4_000);
    assert_eq!(usable(&mut leader)["a"], 1);
    assert!(filled(&mut leader)["a"] <= 1);
}

/// The kinds `a` and `b` divide the 4,096 groups of a query, but an exhausted limit hides no task of `b`.
#[test]
fn a_query_examines_a_bounded_number_of_groups() {
    let mut leader = leader();
    let tasks = sized(4_200, 300_000);
    for number in 0..tasks {
        let own_lock = |kind| limited(of_kind(kind), &format!("{kind} {number}"), 1);
        leader.submit(own_lock("a"));
        leader.submit(limited(own_lock("b"), "pool", 7));
        leader.submit(of_kind("capped"));
    }
    for _ in 0..3 {
        leader.submit(limited(of_kind("b"), "other pool", 9));
    }
    let kinds = leader.core.workers(leader.now(), false).kinds;
    let slots: Vec<_> = kinds.iter().map(|kind| kind.usable_slots.unwrap()).collect();
    assert_eq!(slots, [4_095 / 2, 7 + 3, tasks]);
}
