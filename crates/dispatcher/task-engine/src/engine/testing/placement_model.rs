//! A stateless model of placement, which examines every task and node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use placement::Runner;
use proto::runner::Capacity;
use proto::schedule::Overlap;
use proto::task::{TaskSpec, TaskState};
use proto::{AttemptId, NodeId, TaskId};
use task_store::Task;

use crate::dependencies::is_released_by_old_result;
use crate::{Engine, Now};

type Places = BTreeMap<TaskId, NodeId>;

/// Returns the assignments that the next pass must make.
fn expected(engine: &Engine) -> Places {
    let mut given = Places::new();
    if engine.db().settings().paused().is_some() {
        return given;
    }
    let waits = |task: &&Task| {
        matches!(task.state(), TaskState::Queued | TaskState::Retrying)
            && engine.waiting().delayed_until(task.id()).is_none()
            && !is_released_by_old_result(&engine.db, task)
    };
    let mut waiting: Vec<&Task> = engine.db().iter().filter(waits).collect();
    waiting.sort_by_key(|task| engine.place(task));
    let mut running: Vec<(&Task, &NodeId)> = engine
        .attempts()
        .iter()
        .filter_map(|(id, open)| Some((engine.db().get(id.task)?, &open.node)))
        .collect();
    let mut room: BTreeMap<&NodeId, u32> =
        engine.fleet().iter().map(|(node, it)| (node, it.room())).collect();
    let mut reserved = BTreeSet::new();
    let mut nowhere: Vec<&TaskSpec> = Vec::new();
    for task in waiting {
        let (spec, rules) = (&task.spec, task.spec.rules());
        let count = |is: &dyn Fn(&Task, &NodeId) -> bool| {
            running.iter().filter(|(task, node)| is(task, node)).count() as u32
        };
        let holds =
            |key: &str| count(&|other, _| other.spec.rules().limits.iter().any(|limit| limit.key == key));
        let quota = engine.db().settings().quota(&spec.kind).unwrap_or_default();
        let of_kind = count(&|other, _| other.spec.kind == spec.kind);
        let overlaps = spec.origin.as_deref().is_some_and(|origin| {
            let schedule = engine.db().schedule(&origin.schedule);
            let forced = origin.triggered && task.attempt_count == 0 && !task.was_retried();
            schedule.is_some_and(|it| it.spec.overlap == Overlap::Forbid)
                && !forced
                && count(&|other, _| {
                    other.spec.origin.as_ref().is_some_and(|it| it.schedule == origin.schedule)
                }) > 0
        });
        if nowhere.iter().any(|other| asks_the_same(other, spec))
            || overlaps
            || rules.limits.iter().any(|limit| holds(&limit.key) >= limit.max)
            || quota.running.is_some_and(|max| of_kind >= max)
        {
            continue;
        }
        let suiting = engine
            .fleet()
            .iter()
            .filter(|(node, runner)| room[node] > 0 && !reserved.contains(*node) && could_run(runner, spec));
        let suiting: Vec<(&NodeId, &Runner)> = suiting.collect();
        let fitting = suiting.iter().filter(|(node, _)| {
            let there = count(&|other, on| other.spec.kind == spec.kind && on == *node);
            room[node] >= task.slots() && quota.per_node.is_none_or(|max| there < max)
        });
        let best = fitting.min_by_key(|(node, runner)| {
            let beside =
                count(&|other, on| task.spread().is_some() && other.spread() == task.spread() && on == *node);
            let prefer = rules.placing.iter().flat_map(|placement| &placement.prefer);
            let met = prefer.filter(|term| term.is_met_by(&runner.capacity.labels)).count();
            (beside, Reverse(met), Reverse(room[node]), *node)
        });
        if let Some((node, _)) = best {
            *room.get_mut(node).expect("known") -= task.slots();
            running.push((task, node));
            given.insert(task.id(), (*node).clone());
            continue;
        }
        nowhere.push(spec);
        if task.slots() > 1 {
            let nearest = suiting.iter().min_by_key(|(node, _)| (Reverse(room[node]), *node));
            reserved.extend(nearest.map(|(node, _)| *node));
        }
    }
    given
}

fn could_run(runner: &Runner, spec: &TaskSpec) -> bool {
    let Capacity { slots, labels, kinds, .. } = &runner.capacity;
    let placement = spec.rules().placing.as_deref();
    kinds.contains(&spec.kind)
        && spec.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
        && placement
            .is_none_or(|it| it.slots <= *slots && it.require.iter().all(|term| term.is_met_by(labels)))
}

fn asks_the_same(one: &TaskSpec, other: &TaskSpec) -> bool {
    let placement = |spec: &TaskSpec| {
        let placement = spec.rules().placing.as_deref().cloned().unwrap_or_default();
        (placement.require, placement.slots)
    };
    one.kind == other.kind && one.labels == other.labels && placement(one) == placement(other)
}

/// Dispatches, and checks that the assignments are exactly those of the model. Returns their number.
///
/// The model orders by rank alone. If overtaking is bounded, the check is that no startable task remains.
pub fn dispatch(engine: &mut Engine, now: Now) -> usize {
    engine.catch_up(now);
    let by_rank = (engine.settings.priority_overtakes_max == 0).then(|| expected(engine));
    let before: BTreeSet<AttemptId> = engine.attempts().iter().map(|(id, _)| id).collect();
    assert!(!engine.assign_waiting(now), "the pass comes to its end");
    let new = engine.attempts().iter().filter(|(id, _)| !before.contains(id));
    let assigned: Places = new.map(|(id, open)| (id.task, open.node.clone())).collect();
    match by_rank {
        Some(expected) => assert_eq!(assigned, expected),
        None if engine.fleet().is_gathering() => {}
        None => assert_eq!(expected(engine), Places::new()),
    }
    engine.queue().check();
    assigned.len()
}
