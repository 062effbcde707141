//! Workflows in a log that is beyond its budget, and under quotas.

use proto::TaskId;
use proto::api::{ApiErrorKind, Submission, Submitted};
use proto::operate::Quota;
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, Replay};
use task_engine::testing::workers::{KIND, task};

use super::fixture::{ORDER, Shop, cleanup, receive, run, signal, step, step_of_bytes, succeed, workflow};
use crate::core::tests::workers::fixture::Explain;

/// Size of the result of a large workflow, in bytes.
const LARGE_BYTES: usize = 200_000;

/// A budget of which four large workflows exceed the ceiling.
const BUDGET: u64 = 500_000;

fn owned_by(owner: usize) -> TaskSpec {
    TaskSpec { owner: Some(format!("token:{owner}").into()), ..workflow() }
}

/// Adds a workflow that has a result of `bytes` and waits for the signal `go`.
fn add_waiting(shop: &mut Shop, owner: usize, bytes: usize) -> TaskId {
    let id = shop.submit(owned_by(owner));
    shop.decide(run(vec![step("large")]));
    shop.succeed("large", &"1".repeat(bytes));
    shop.decide(run(vec![signal("go", None)]));
    id
}

/// Finishes a workflow after two steps.
fn two_steps(replay: &Replay) -> Decision {
    match replay.steps.len() {
        count @ 0..2 => run(vec![step(&count.to_string())]),
        _ => succeed("1"),
    }
}

/// Sends the decision or a result for each attempt that the worker holds. Returns the number of finished workflows.
fn work(shop: &mut Shop, code: fn(&Replay) -> Decision, result_bytes: usize) -> usize {
    let mut finished = 0;
    while let Some((attempt, start)) = shop.held.pop_first() {
        let end = shop.end_attempt(attempt, WorkerOutcome::Succeeded);
        match start.workflow.as_deref().map(code) {
            Some(decision) => {
                finished += usize::from(decision == succeed("1"));
                end.decided = Some(Box::new(Ok(decision)));
            }
            None => end.result = Some("1".repeat(result_bytes)),
        }
    }
    shop.settle();
    finished
}

/// Works until no attempt starts, without advancing the time. Returns the number of finished workflows and the log's largest size.
fn work_off(shop: &mut Shop, code: fn(&Replay) -> Decision, result_bytes: usize) -> (usize, u64) {
    let (mut finished, mut peak) = (0, 0);
    shop.settle();
    for round in 0.. {
        assert!(round < 5_000, "the workflows keep deciding");
        if shop.held.is_empty() {
            break;
        }
        finished += work(shop, code, result_bytes);
        peak = peak.max(shop.leader.core.db().required_bytes());
    }
    (finished, peak)
}

fn fan_out(replay: &Replay) -> Decision {
    match replay.steps.len() {
        0 => run((0..20).map(|number| step_of_bytes(&number.to_string(), 2_000)).collect()),
        _ => succeed("1"),
    }
}

fn set_quota(shop: &mut Shop, quota: Quota) {
    shop.leader.core.engine.change_quotas(&[KIND], |settings| settings.set_quota(KIND, Some(quota)));
}

/// Submits a task to a log without free budget.
fn submit_late(shop: &mut Shop, spec: TaskSpec, number: u128) -> Result<(), String> {
    let tasks = vec![(Submission { id: TaskId::from_u128(number << 100), spec }, None)];
    let mut room = if shop.budget.is_some() { 0 } else { u64::MAX };
    match shop.leader.core.engine.submit(shop.leader.now(), tasks, &mut room).remove(0) {
        Submitted::Refused(error) => Err(error.message),
        _ => Ok(()),
    }
}

fn problems(shop: &Shop) -> Vec<proto::finding::Finding> {
    shop.leader.core.stalled_work(shop.leader.now()).map(|it| it.worker_problems).unwrap_or_default()
}

#[test]
fn a_burst_whose_steps_exceed_the_budget_finishes_unaided() {
    let mut shop = Shop::new();
    (shop.budget, shop.worker.request.slots) = (Some(2 * BUDGET), 8);
    (0..80).for_each(|_| _ = shop.leader.submit(workflow()));
    let (finished, peak) = work_off(&mut shop, fan_out, 1);
    assert!(finished == 80 && peak < 3 * BUDGET, "{finished} {peak}");
}

#[test]
fn workflows_begin_and_finish_in_a_log_that_another_kind_has_filled() {
    let mut shop = Shop::new();
    (0..4).for_each(|_| _ = add_waiting(&mut shop, 1, LARGE_BYTES * 2 / 3));
    shop.budget = Some(BUDGET);
    (0..200).for_each(|_| _ = shop.leader.submit(workflow()));
    assert_eq!(work_off(&mut shop, two_steps, 1_000).0, 200);
}

#[test]
fn a_log_that_is_already_above_the_ceiling_drains() {
    let mut shop = Shop::new();
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    (0..40).for_each(|_| _ = shop.leader.submit(workflow()));
    work_off(&mut shop, fan_out, 1);
    (0..10).for_each(|_| _ = shop.submit(workflow()));
    assert!(shop.leader.core.db().required_bytes() > 6 * BUDGET);
    shop.budget = Some(BUDGET);
    shop.fail_over();
    assert_eq!(submit_late(&mut shop, TaskSpec { kind: "other.kind".to_owned(), ..task(&[]) }, 1), Ok(()));
    shop.worker.request.kinds.push(KIND.to_owned());
    assert_eq!(work_off(&mut shop, fan_out, 1).0, 50);
}

#[test]
fn at_the_ceiling_begun_workflows_wait_and_the_status_names_the_remedy() {
    let mut shop = Shop::new();
    let large: Vec<_> = (0..5).map(|_| add_waiting(&mut shop, 0, LARGE_BYTES)).collect();
    let id = shop.submit(owned_by(0));
    shop.decide(run(vec![step("0")]));
    shop.budget = Some(BUDGET);
    assert_eq!(work_off(&mut shop, two_steps, 1).0, 0);
    shop.fail_over();
    shop.pass(5_000);
    assert_eq!(shop.names(), "");
    assert!(shop.leader.why(id).contains("has reached its ceiling"), "{}", shop.leader.why(id));
    let [problem] = &problems(&shop)[..] else { panic!("one problem") };
    assert!(problem.problem.contains("kind \"shop.order\""), "{problem:?}");
    assert!(problem.remedy.as_ref().unwrap().contains("tasks.log_bytes_budget"), "{problem:?}");

    // The awaited signal, the finishing decision and the cleanup pass.
    for receiver in &large[..2] {
        shop.signal(*receiver, "go", "1").unwrap();
        let mut last = succeed("1");
        last.registers.cleanups.push(cleanup("unlock", false));
        shop.decide(last);
        shop.succeed("unlock", "null");
    }
    shop.pass(1_000);
    assert_eq!((work_off(&mut shop, two_steps, 1).0, problems(&shop)), (1, Vec::new()));
}

#[test]
fn a_full_account_begins_no_workflow_and_delays_no_small_account() {
    let mut shop = Shop::new();
    let large: Vec<_> = (0..3).map(|_| add_waiting(&mut shop, 0, LARGE_BYTES)).collect();
    shop.budget = Some(BUDGET);
    let [own, other] = [0, 1].map(|owner| shop.submit(owned_by(owner)));
    assert_eq!((work_off(&mut shop, two_steps, 1).0, shop.task(other).state()), (1, TaskState::Succeeded));
    assert!(shop.leader.why(own).contains("begins once the task log has room"), "{}", shop.leader.why(own));
    shop.cancel(large[0]);
    shop.pass(1_000);
    assert_eq!(work_off(&mut shop, two_steps, 1).0, 1);
}

#[test]
fn results_that_turn_out_to_be_large_stop_at_the_ceiling() {
    let mut shop = Shop::new();
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    (0..100).for_each(|_| _ = shop.leader.submit(workflow()));
    work_off(&mut shop, two_steps, 0);
    (shop.budget, shop.worker.request.slots) = (Some(BUDGET), 1);
    shop.worker.request.kinds.push(KIND.to_owned());
    let (_, peak) = work_off(&mut shop, two_steps, 50_000);
    assert!((BUDGET..2 * BUDGET).contains(&peak), "{peak}");
    assert_eq!(problems(&shop).len(), 1);
}

#[test]
fn unread_signals_and_messages_count_against_their_account_unless_they_are_awaited() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![signal("go", None), receive("next", "awaited", None)]));
    shop.budget = Some(BUDGET);
    let value = "1".repeat(4_000);
    let rejection = (0..200).find_map(|number| shop.signal(id, &number.to_string(), &value).err());
    assert_eq!(rejection.map(|error| error.kind), Some(ApiErrorKind::Full));
    assert!(shop.leader.core.db().required_bytes() <= BUDGET + 5_000);
    shop.budget = Some(BUDGET / 2);
    shop.settle();
    assert_eq!(shop.send(id, "other", "1").unwrap_err().kind, ApiErrorKind::Full);
    shop.send(id, "awaited", "1").unwrap();
    shop.signal(id, "go", &value).unwrap();
    assert_eq!(shop.names(), "?");
}

#[test]
fn new_submissions_do_not_overtake_a_step_that_waits_for_a_quota() {
    let mut shop = Shop::new();
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    set_quota(&mut shop, Quota { queued: Some(1), ..Quota::default() });
    let plain = shop.submit(task(&[]));
    shop.submit(workflow());
    shop.decide(run(vec![step("a")]));
    shop.cancel(plain);
    assert!(submit_late(&mut shop, task(&[]), 1).unwrap_err().contains("steps of accepted workflows"));
    shop.worker.request.kinds.push(KIND.to_owned());
    shop.pass(1_000);
    assert_eq!((shop.names().as_str(), submit_late(&mut shop, task(&[]), 1)), ("a", Ok(())));
}

#[test]
fn other_tasks_retain_their_results_while_workflows_occupy_more_than_twice_the_budget() {
    let mut shop = Shop::new();
    // More than the results that are stored at any fill level.
    let count = proto::worker::INPUTS_BYTES_MAX / LARGE_BYTES + 2;
    (0..count).for_each(|_| _ = add_waiting(&mut shop, 0, LARGE_BYTES));
    let producers = [shop.leader.submit(task(&[])), shop.leader.submit(task(&[]))];
    shop.submit(task(&producers));
    shop.budget = Some(BUDGET);
    for _ in producers {
        shop.succeed("plain", &"1".repeat(2_000));
    }
    shop.pass(3_000);
    let results = shop.start("plain").inputs.iter().map(|input| input.result.as_ref().map(String::len));
    assert_eq!(Vec::from_iter(results), [Some(2_000); 2]);
}

#[test]
fn a_step_that_exceeds_a_whole_quota_is_reported_until_the_quota_is_raised() {
    let bytes = |max| Quota { bytes: Some(max), ..Quota::default() };
    let mut shop = Shop::new();
    set_quota(&mut shop, bytes(100));
    let id = shop.submit(workflow());
    shop.decide(run(vec![step_of_bytes("large", 101)]));
    assert!(shop.leader.why(id).contains("exceeds the whole quota"), "{}", shop.leader.why(id));
    let [problem] = &problems(&shop)[..] else { panic!("one problem") };
    assert!(problem.problem.starts_with(&format!("workflow {id} cannot continue")), "{problem:?}");

    set_quota(&mut shop, bytes(101));
    shop.pass(1_000);
    assert_eq!((shop.names().as_str(), problems(&shop)), ("large", Vec::new()));
}
