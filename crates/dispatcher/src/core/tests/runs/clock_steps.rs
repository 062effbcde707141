//! Start times and sleeps follow a verified step of the wall clock. Timeouts and backoffs do not.

use clock::{Setting, WallMs};
use proto::job::JobStep;
use proto::task::TaskState::{Blocked, Queued, Retrying, Scheduled, Succeeded};
use proto::task::{AttemptEnd, Retries, TaskSpec};
use proto::{TaskId, gate};
use runs::testing::{call, step, valid_job, workload};
use task_engine::Now;
use task_engine::testing::at;
use task_store::TaskEvent;

use super::fixture::Leader;

const HOUR: u64 = 3_600_000;

fn gate_step(name: &str, signal: Option<&str>, wait_ms: u64) -> JobStep {
    let gate = gate::gate(signal.map(Into::into), Some(wait_ms));
    JobStep { task: gate::task(&gate), gate: Some(gate), ..step(name, &[]) }
}

fn submit_for(leader: &mut Leader, start_ms: u64) -> TaskId {
    let mut spec = step("later", &[]).task;
    spec.rules.get_or_insert_default().start_at_ms = Some(start_ms);
    leader.submit(spec)
}

fn tick(leader: &mut Leader, boot_ms: u64, wall_ms: u64, is_verified: bool) {
    let (engine, now) = (&mut leader.core().engine, Now { wall_ms, ..at(boot_ms) });
    if is_verified {
        engine.settings().verified_clock.set(Setting::new(now.at, WallMs(wall_ms)));
    }
    engine.set_wall(wall_ms);
    engine.tick(now);
}

#[test]
fn a_verified_step_forward_ends_delays_and_sleeps_in_their_order() {
    let sleeps = (1..=6).map(|hours| gate_step(&format!("sleep-{hours}"), None, hours * HOUR));
    let steps = sleeps.chain([gate_step("approval", Some("release"), HOUR)]).collect();
    let mut leader = Leader::at_fourth_level(workload(valid_job(steps)));
    let run = leader.submit(call());
    let gates = Vec::from_iter(leader.cluster.core.db().steps_of(leader.task(run)).map(|it| it.id()));
    let retries = Retries { max: 1, backoff_ms: HOUR, backoff_ms_max: HOUR };
    let failing = leader.submit(TaskSpec { retries, ..step("failing", &[]).task });
    leader.report(leader.running().pop_first().unwrap().1, AttemptEnd::Exited { code: 1 }, None);
    let (due, later) = (submit_for(&mut leader, 8 * HOUR), submit_for(&mut leader, 13 * HOUR));
    let states =
        |leader: &Leader| [due, later, gates[0], gates[6], failing].map(|id| leader.task(id).state());

    tick(&mut leader, 3_000, 12 * HOUR, false);
    assert_eq!(states(&leader), [Scheduled, Scheduled, Blocked, Blocked, Retrying]);
    let cursor = leader.cluster.core.runs.cursor();
    tick(&mut leader, 3_000, 12 * HOUR, true);
    assert_eq!(states(&leader), [Queued, Scheduled, Succeeded, Blocked, Retrying]);
    let finished = leader.cluster.core.db().peek_events(cursor).iter().filter_map(|event| match event {
        TaskEvent::Finished(id, _) => Some(*id),
        _ => None,
    });
    assert_eq!(Vec::from_iter(finished), gates[..6]);
    assert_eq!(leader.core().engine.waiting().delayed_until(later), Some(at(3_000 + HOUR).at));
}

#[test]
fn a_step_back_postpones_a_start_time() {
    let mut leader = Leader::with_steps(vec![step("unused", &[])]);
    let task = submit_for(&mut leader, 8 * HOUR);
    tick(&mut leader, 7 * HOUR, HOUR, true);
    tick(&mut leader, 13 * HOUR, 7 * HOUR, true);
    assert_eq!(leader.task(task).state(), Scheduled);
    tick(&mut leader, 14 * HOUR, 8 * HOUR, true);
    assert_eq!(leader.task(task).state(), Queued);
}
