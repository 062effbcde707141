//! Workflows in a log that large, waiting workflows have filled beyond its budget.

use proto::TaskId;
use proto::operate::Quota;
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, NewStep, Replay, Work};
use task_engine::testing::workers::{KIND, task};

use super::fixture::{ORDER, Shop, name_of, run, signal, step, succeed, workflow};
use crate::core::tests::workers::fixture::Explain;

/// Size of the result of a large workflow, in bytes.
const LARGE_BYTES: usize = 200_000;

/// A budget of which four large workflows use more than 150%.
const BUDGET: u64 = 500_000;

/// The growth that [`BUDGET`] allows in an overfull log, in bytes per second.
const RATE: u64 = BUDGET / 8 / 3_600;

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

/// Adds a workflow for each of `owners` whose first step is queued, and then lowers the budget.
fn add_queued(shop: &mut Shop, owners: impl IntoIterator<Item = usize>, budget: u64) -> Vec<TaskId> {
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    let add = |owner| {
        let id = shop.submit(owned_by(owner));
        shop.decide(run(vec![step("0")]));
        id
    };
    let ids = owners.into_iter().map(add).collect();
    shop.budget = Some(budget);
    shop.worker.request.kinds.push(KIND.to_owned());
    ids
}

/// Finishes a workflow after its signal, or after two steps.
fn two_steps(replay: &Replay) -> Decision {
    match replay.steps.len() {
        count @ 0..2 => run(vec![step(&count.to_string())]),
        _ => succeed("1"),
    }
}

/// Advances the time by a second, and completes all attempts that can start. Returns the workflows whose step `1` has run.
fn work(shop: &mut Shop, code: fn(&Replay) -> Decision) -> Vec<TaskId> {
    shop.leader.ms += 500;
    shop.pass(500);
    let mut senders = Vec::new();
    while let Some((attempt, start)) = shop.held.pop_first() {
        senders.extend(start.step.as_ref().filter(|_| name_of(&start) == "1").map(|of| of.run));
        let end = shop.end_attempt(attempt, WorkerOutcome::Succeeded);
        match start.workflow.as_deref() {
            Some(replay) => end.decided = Some(Box::new(Ok(code(replay)))),
            None => end.result = Some("1".repeat(100)),
        }
        shop.settle();
    }
    senders
}

/// Removes the workflows that have succeeded from `open`. Call this every second, because a full log purges them early.
fn remove_succeeded(shop: &Shop, open: &mut Vec<TaskId>) {
    open.retain(|id| shop.task(*id).state() != TaskState::Succeeded);
}

fn finish_within(shop: &mut Shop, ids: &[TaskId], seconds: u64) {
    let mut open = ids.to_vec();
    for _ in 0..seconds {
        work(shop, two_steps);
        remove_succeeded(shop, &mut open);
        if open.is_empty() {
            return;
        }
    }
    panic!("{}", shop.leader.why(open[0]));
}

fn problems(shop: &Shop) -> Vec<proto::finding::Finding> {
    shop.leader.core.stalled_work(shop.leader.now()).map(|it| it.worker_problems).unwrap_or_default()
}

#[test]
fn queued_steps_continue_while_large_workflows_wait_forever_and_the_status_names_the_remedy() {
    let mut shop = Shop::new();
    let large: Vec<_> = (0..4).map(|_| add_waiting(&mut shop, 0, LARGE_BYTES)).collect();
    let mut small = add_queued(&mut shop, [0; 3], BUDGET);
    small.push(shop.submit(owned_by(0)));
    let queued = shop.leader.core.db().unfinished_steps(small[0]).next().unwrap();
    assert!(shop.leader.why(queued).contains("workflows continue slowly"), "{}", shop.leader.why(queued));
    finish_within(&mut shop, &small, 900);

    let [problem] = &problems(&shop)[..] else { panic!("one problem") };
    assert!(problem.problem.contains("kind \"shop.order\""), "{problem:?}");
    assert!(problem.remedy.as_ref().unwrap().contains("tasks.log_bytes_budget"), "{problem:?}");
    large.into_iter().for_each(|id| shop.cancel(id));
    shop.pass(1_000);
    assert_eq!(problems(&shop), []);
}

#[test]
fn large_workflows_receive_their_signals_from_held_steps_despite_leader_changes() {
    let mut shop = Shop::new();
    let large: Vec<_> = (0..4).map(|_| add_waiting(&mut shop, 0, LARGE_BYTES)).collect();
    let small = add_queued(&mut shop, [0; 4], BUDGET);
    let mut open = [&small[..], &large].concat();
    for second in 1.. {
        assert!(second < 1_500, "{}", shop.leader.why(open[0]));
        for sender in work(&mut shop, two_steps) {
            let receiver = large[small.iter().position(|id| *id == sender).unwrap()];
            shop.signal(receiver, "go", "1").unwrap();
        }
        remove_succeeded(&shop, &mut open);
        if open.is_empty() {
            break;
        }
        if second % 100 == 10 {
            shop.fail_over();
        }
    }
}

#[test]
fn a_stuck_account_delays_no_small_account_and_lets_a_large_one_reuse_its_space() {
    let mut shop = Shop::new();
    (0..4).for_each(|_| _ = add_waiting(&mut shop, 0, LARGE_BYTES));
    let released = add_waiting(&mut shop, 1, 50_000);
    add_waiting(&mut shop, 1, 20_000);
    let ids = add_queued(&mut shop, [0, 2].into_iter().chain([1; 10]), BUDGET);
    finish_within(&mut shop, &ids[1..2], 2);
    assert_eq!(shop.task(ids[2]).state(), TaskState::Running);
    shop.cancel(released);
    finish_within(&mut shop, &ids[2..], 3);
    assert_eq!(shop.task(ids[0]).state(), TaskState::Running);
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
fn many_idle_accounts_neither_delay_a_small_account_nor_prolong_the_pause_of_a_large_one() {
    const IDLE: usize = 130;
    let mut shop = Shop::new();
    (0..IDLE).for_each(|owner| _ = add_waiting(&mut shop, owner, LARGE_BYTES / 2));
    let mut ids = add_queued(&mut shop, [0, IDLE], 16 * BUDGET);
    ids.push(shop.submit(owned_by(IDLE + 1)));
    finish_within(&mut shop, &ids[1..], 3);
    assert_eq!((shop.task(ids[0]).state(), problems(&shop).len()), (TaskState::Running, 1));
    shop.fail_over();
    finish_within(&mut shop, &ids[..1], 90);
}

#[test]
fn growth_is_multiplied_neither_by_accounts_nor_by_leader_changes() {
    const SECONDS: u64 = 900;
    const LEADERS: u64 = 10;
    let mut shop = Shop::new();
    (0..5).for_each(|owner| _ = add_waiting(&mut shop, owner, LARGE_BYTES));
    let ids = add_queued(&mut shop, 0..5, BUDGET);
    let endless = |replay: &Replay| run(vec![step(&replay.steps.len().to_string())]);
    let size = |shop: &Shop| shop.leader.core.db().required_bytes();
    let before = size(&shop);
    (0..SECONDS).for_each(|_| _ = work(&mut shop, endless));
    assert!(size(&shop) <= before + RATE * SECONDS, "{before}, then {}", size(&shop));
    for id in ids {
        assert!(shop.leader.core.db().steps_of(shop.task(id)).filter(|task| !task.is_decision()).count() > 1);
    }

    let before = size(&shop);
    for _ in 0..LEADERS {
        shop.fail_over();
        work(&mut shop, endless);
    }
    assert!(size(&shop) <= before + RATE * LEADERS, "{before}, then {}", size(&shop));
}

#[test]
fn workflows_begin_and_replace_finished_ones_in_an_account_that_waiting_workflows_have_crowded() {
    let mut shop = Shop::new();
    (0..3).for_each(|_| _ = add_waiting(&mut shop, 0, LARGE_BYTES));
    shop.worker.request.kinds.clear();
    let mut ids = vec![shop.submit(owned_by(0))];
    ids.extend((0..30).map(|_| shop.leader.submit(owned_by(0))));
    shop.budget = Some(BUDGET);
    shop.worker.request.kinds = vec![ORDER.to_owned(), KIND.to_owned()];
    finish_within(&mut shop, &ids, 5);
    assert_eq!(problems(&shop), []);
}

#[test]
fn queued_steps_do_not_wait_for_the_retries_of_suspended_workflows() {
    let mut shop = Shop::new();
    (0..3).for_each(|_| _ = add_waiting(&mut shop, 0, LARGE_BYTES));
    let ids = add_queued(&mut shop, [0], u64::from(u32::MAX));
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    for _ in 0..3 {
        shop.submit(owned_by(0));
        shop.end("?", WorkerOutcome::Failed).retry_after_ms = Some(60_000);
        shop.settle();
    }
    shop.budget = Some(BUDGET);
    shop.worker.request.kinds.push(KIND.to_owned());
    finish_within(&mut shop, &ids, 2);
}

#[test]
fn queued_steps_start_one_by_one_while_running_steps_never_finish() {
    let mut shop = Shop::new();
    (0..3).for_each(|_| _ = add_waiting(&mut shop, 0, LARGE_BYTES));
    add_queued(&mut shop, [0; 5], BUDGET);
    shop.settle();
    assert_eq!(shop.names(), "0 0");
    shop.pass(16_000);
    assert_eq!(shop.names(), "0 0 0 0 0");
}

#[test]
fn a_step_that_exceeds_a_whole_quota_is_reported_until_the_quota_is_raised() {
    let set_quota = |shop: &mut Shop, bytes| {
        let quota = Quota { bytes: Some(bytes), ..Quota::default() };
        shop.leader.core.engine.change_quotas(&[KIND], |settings| settings.set_quota(KIND, Some(quota)));
    };
    let mut shop = Shop::new();
    set_quota(&mut shop, 100);
    let id = shop.submit(workflow());
    let large = TaskSpec { owner: None, payload: vec![b'1'; 101], ..task(&[]) };
    shop.decide(run(vec![NewStep { work: Work::Task(Box::new(large)), ..step("large") }]));
    assert!(shop.leader.why(id).contains("exceeds the whole quota"), "{}", shop.leader.why(id));
    let [problem] = &problems(&shop)[..] else { panic!("one problem") };
    assert!(problem.problem.starts_with(&format!("workflow {id} cannot continue")), "{problem:?}");

    set_quota(&mut shop, 101);
    shop.pass(1_000);
    assert_eq!((shop.names().as_str(), problems(&shop)), ("large", Vec::new()));
}
