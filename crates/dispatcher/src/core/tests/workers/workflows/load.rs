//! Many concurrent workflows: under leaders that lose the end of their last turn, in a full log or queue, and while idle.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::operate::Quota;
use proto::task::TaskState;
use proto::worker::WorkerOutcome;
use proto::workflow::{Continuation, Decision, Replay};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use task_engine::testing::sized;
use task_engine::testing::workers::KIND;
use task_store::Database;

use super::fixture::{
    ORDER, Shop, cleanup, decision, fail, name_of, outcomes, run, signal, sleep, step, succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

/// Replays a workflow that runs `a`, races `b` with `c`, and waits for a signal and `d`. It fails with `a` or `d`.
fn replay(replay: &Replay) -> Decision {
    let state = |name: &str| replay.steps.iter().find(|step| step.name == name).and_then(|step| step.state);
    let has_failed = |name: &&str| state(name).is_some_and(|state| state != TaskState::Succeeded);
    let winner = replay.steps.iter().find(|step| step.state.is_some() && ["b", "c"].contains(&&*step.name));
    let mut decision = match winner {
        _ if let Some(name) = ["a", "d"].into_iter().find(has_failed) => fail(Some(name)),
        _ if state("a").is_none() => run(vec![step("a")]),
        None => decision(vec![step("b"), step("c")], Continuation::Any(vec!["b".to_owned(), "c".to_owned()])),
        Some(_) if state("go").is_none() || state("d").is_none() => run(vec![signal("go", None), step("d")]),
        Some(winner) => succeed(&winner.name),
    };
    decision.registers.version = Some(1);
    decision.registers.cleanups = vec![cleanup("unlock", false), cleanup("refund", true)];
    decision.registers.values.extend(winner.map(|winner| ("winner".to_owned(), winner.name.clone())));
    decision
}

/// Finishes an attempt as the worker's code would.
fn execute(shop: &mut Shop, attempt: proto::AttemptId, outcome: WorkerOutcome, result_bytes: usize) {
    match shop.held[&attempt].workflow.as_deref().map(replay) {
        Some(decision) => {
            shop.end_attempt(attempt, WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)))
        }
        None => shop.end_attempt(attempt, outcome).result = Some("1".repeat(result_bytes)),
    }
}

#[test]
fn every_log_prefix_leads_to_one_task_per_step_and_to_replays_that_only_grow() {
    for seed in 0..sized(50, 300) {
        let mut rng = StdRng::seed_from_u64(seed);
        // Small records move decisions and results into entries of their own.
        let mut shop = Shop::with(|it| it.payload_inline_max = if seed % 2 == 0 { 4_096 } else { 8 });
        let mut ids = vec![shop.submit(workflow()), shop.leader.submit(workflow())];
        let (mut started, mut seen) = (BTreeMap::new(), BTreeMap::new());
        for turn in 0.. {
            assert!(
                turn < 1_000,
                "seed {seed}: {:?}",
                Vec::from_iter(ids.iter().map(|id| shop.leader.why(*id)))
            );
            for (attempt, start) in shop.held.clone() {
                let (run, name) = (start.step.as_ref().unwrap().run, name_of(&start).to_owned());
                if let Some(replay) = &start.workflow {
                    let finished =
                        outcomes(replay).split(' ').filter(|it| it.contains('=')).collect::<String>();
                    let earlier: String = seen.insert(run, finished.clone()).unwrap_or_default();
                    assert!(finished.starts_with(&earlier), "seed {seed}: {earlier}, then {finished}");
                } else {
                    let is_cleanup = start.step.as_ref().unwrap().undoes.is_some();
                    assert!(
                        !is_cleanup || shop.leader.core.db().unfinished_steps(run).count() == 1,
                        "seed {seed}"
                    );
                    assert_eq!(
                        *started.entry((run, name)).or_insert(attempt.task),
                        attempt.task,
                        "seed {seed}"
                    );
                }
                if rng.random_bool(0.6) {
                    let has_failed = start.step.as_ref().unwrap().undoes.is_none() && rng.random_bool(0.1);
                    let outcome = if has_failed { WorkerOutcome::Failed } else { WorkerOutcome::Succeeded };
                    execute(&mut shop, attempt, outcome, 20);
                }
            }
            let (now, id) = (shop.leader.now(), ids[rng.random_range(0..ids.len())]);
            let go =
                proto::gate::Signal { name: "go".to_owned(), value: "1".to_owned(), ..Default::default() };
            match rng.random_range(0..60) {
                0 => _ = shop.leader.core.engine.cancel_task(now, id),
                1..10 => _ = shop.leader.core.signal(now, &id.to_string(), &go),
                _ => {}
            }
            shop.turn(rng.random_bool(0.3).then(|| rng.random_range(0..10)));
            // The second submission may have been lost, but then none of its tasks exists.
            ids.retain(|id| shop.leader.core.db().get(*id).is_some());
            let db = shop.leader.core.db();
            assert!(db.iter().all(|task| task.run.is_some() || db.run_of(task).is_some()), "seed {seed}");
            if ids.iter().all(|id| shop.task(*id).state().is_final()) {
                break;
            }
        }
        for id in ids {
            let (run, db) = (shop.task(id), shop.leader.core.db());
            assert_eq!(db.unfinished_steps(id).count(), 0, "seed {seed}");
            let mut names: Vec<_> = db.steps_of(run).map(|task| &*task.step_of().unwrap().step).collect();
            names.retain(|name| !name.is_empty());
            assert_eq!(names.len(), std::collections::BTreeSet::from_iter(&names).len(), "seed {seed}");
            let cleanups =
                if run.state() == TaskState::Succeeded { &["unlock"][..] } else { &["refund", "unlock"] };
            assert!(names.is_empty() || names.ends_with(cleanups), "seed {seed}: {names:?}");
            assert!(run.state() != TaskState::Succeeded || names.len() == 6, "seed {seed}: {names:?}");
        }
    }
}

/// Submits workflows until one is rejected.
fn fill(shop: &mut Shop) -> Vec<TaskId> {
    let mut room = shop.budget.unwrap_or(u64::MAX);
    let submit = |id: &TaskId| {
        let tasks = vec![(Submission { id: *id, spec: workflow() }, None)];
        matches!(
            shop.leader.core.engine.submit(shop.leader.now(), tasks, &mut room)[0],
            Submitted::Accepted { .. }
        )
    };
    (1..5_000).map(|n| TaskId::from_u128(n << 64)).take_while(submit).collect()
}

/// Runs the workflows until all `count` have succeeded, and calls `check` in each round. The signals arrive only once no workflow
/// can continue without them.
fn finish_with_late_signals(shop: &mut Shop, count: usize, result_bytes: usize, check: impl Fn(&Database)) {
    for round in 0.. {
        let db = shop.leader.core.db();
        let why = || db.iter().find(|it| !it.state().is_final()).map(|it| shop.leader.why(it.id()));
        assert!(round < 20_000, "{:?}", why());
        check(db);
        if db.open_len() == 0 {
            break;
        }
        if shop.held.is_empty() {
            shop.pass(1_000);
        }
        if shop.held.is_empty() {
            let gates = shop.leader.core.db().in_state_from(TaskState::Blocked, 0).map(|gate| gate.id());
            for gate in gates.collect::<Vec<_>>() {
                shop.signal(gate, "go", "1").unwrap();
            }
        }
        for attempt in Vec::from_iter(shop.held.keys().copied()) {
            execute(shop, attempt, WorkerOutcome::Succeeded, result_bytes);
        }
        shop.settle();
    }
    let ended = shop.leader.core.engine.take_tally().0.ended;
    assert_eq!(ended[ORDER], [(TaskState::Succeeded, count as u64)].into());
}

#[test]
fn all_admitted_workflows_finish_in_a_full_log_or_queue_and_within_a_quota() {
    for (budget, queue, quota) in [(Some(1_000_000), 100_000, None), (None, 300, None), (None, 300, Some(20))]
    {
        let mut shop = Shop::with(|settings| settings.queue_tasks_max = queue);
        shop.budget = budget;
        let limits = Quota { queued: quota, ..Quota::default() };
        shop.leader.core.engine.change_quotas(&[KIND], |settings| settings.set_quota(KIND, Some(limits)));
        let count = fill(&mut shop).len();
        assert!((200..4_999).contains(&count), "{count}");
        finish_with_late_signals(&mut shop, count, 200, |db| {
            assert!(budget.is_none_or(|budget| db.required_bytes() < budget * 2), "{}", db.required_bytes());
            assert!(quota.is_none_or(|max| db.used(KIND).queued <= max + 64));
        });
    }
}

#[test]
fn workflows_whose_results_do_not_fit_together_finish_within_the_ceiling_and_the_reserve() {
    const BUDGET: u64 = 4_000_000;
    let mut shop = Shop::new();
    (shop.budget, shop.worker.request.slots) = (Some(BUDGET), 32);
    (0..600).for_each(|_| _ = shop.leader.submit(workflow()));
    shop.settle();
    finish_with_late_signals(&mut shop, 600, 4_000, |db| {
        assert!(db.required_bytes() < BUDGET * 3 / 2 + BUDGET / 8, "{}", db.required_bytes());
    });
}

#[test]
fn waiting_workflows_cause_no_work() {
    let mut shop = Shop::new();
    for _ in 0..50 {
        shop.submit(workflow());
        shop.decide(run(vec![sleep("nap", 86_400_000), signal("go", None)]));
    }
    shop.fail_over();
    shop.pass(2_000);
    let core = &mut shop.leader.core;
    assert_eq!((core.db().backlog().count(), core.db().iter().count()), (0, 200));
    let annotated = Vec::from_iter(core.db().iter().filter(|task| task.run.is_some()).map(|task| task.id()));
    // Advancing a workflow would restore its progress.
    for id in &annotated {
        core.engine.control().annotate(*id, task_engine::Annotation::Progress(Default::default()));
    }
    shop.pass(60_000);
    assert!(annotated.iter().all(|id| shop.task(*id).progress().is_none()));
}
