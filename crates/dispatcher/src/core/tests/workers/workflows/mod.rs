//! Workflows: decisions, steps, signals and suspension.

mod affinity;
mod cache;
mod children;
mod deadlines;
mod decision_slots;
mod endings;
mod fixture;
mod levels;
mod load;
mod messages;
mod on_call;
mod repairs;
mod restarts;
mod rewinds;
mod send_or_start;
mod space;
mod storage;
mod streams;
mod trees;
mod values;
mod versions;

use proto::api::{ApiErrorKind, Submitted};
use proto::config::{ConfigRevision, Workload};
use proto::job::RunQuery;
use proto::notify::{Event, Route};
use proto::operate::Annotation;
use proto::task::{Limit, LostPolicy, TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use proto::workflow::{Decision, NewStep, Work};
use task_engine::testing::workers::{FENCE_MS, Worker, task};

use self::fixture::{
    ORDER, Shop, any, cleanup, decision, error, outcomes, run, signal, sleep, step, succeed, workflow,
};
use super::fixture::{Explain, Leader};
use crate::core::Configuration;

fn step_with(name: &str, change: impl FnOnce(&mut TaskSpec)) -> NewStep {
    let mut spec = task(&[]);
    change(&mut spec);
    NewStep { name: name.to_owned(), work: Work::Task(Box::new(spec)), digest: None }
}

#[test]
fn each_decision_and_each_step_starts_in_the_turn_of_its_cause() {
    let mut shop = Shop::new();
    let input = shop.submit(task(&[]));
    shop.succeed("plain", "5");
    let id = shop.leader.submit(workflow());
    for name in ["a", "b", "c"] {
        shop.turn(None);
        assert_eq!((shop.start("?").payload.as_str(), shop.replay().run), ("[7]", id));
        let mut decision = run(vec![step(name)]);
        decision.registers.version = Some(name.as_bytes()[0].into());
        shop.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)));
        shop.turn(None);
        assert_eq!(shop.task(shop.start(name).attempt.task).spec.owner, workflow().owner);
        shop.end(name, WorkerOutcome::Succeeded).result = Some(format!("{name:?}"));
    }
    shop.turn(None);
    assert_eq!(outcomes(shop.replay()), "a=succeeded b=succeeded c=succeeded");
    assert_eq!((shop.replay().version, shop.replay().steps[1].result.as_deref()), (Some(97), Some("\"b\"")));
    shop.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(succeed("42"))));
    shop.turn(None);
    assert_eq!(shop.leader.result(id).result.as_deref(), Some("42"));
    assert_eq!(shop.leader.core.db().steps_of(shop.task(id)).filter(|task| task.is_decision()).count(), 1);
    assert_eq!(shop.leader.core.engine.take_tally().0.ended[ORDER][&TaskState::Succeeded], 1);

    let mut dependent = workflow();
    dependent.rules.get_or_insert_default().after = task(&[input, id]).rules().after.clone();
    shop.submit(dependent);
    let inputs = shop.start("?").inputs.iter().map(|input| input.result.as_deref().unwrap());
    assert_eq!(inputs.collect::<Vec<_>>(), ["5", "42"]);
}

#[test]
fn outcomes_keep_their_order_and_none_that_arrives_during_a_decision_is_missed() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(decision(vec![step("a"), step("b"), step("c")], any(&["a", "b", "c"])));
    shop.succeed("c", "3");
    assert_eq!(outcomes(shop.replay()), "c=succeeded a b");
    shop.fail_over();
    shop.fail("b");
    shop.decide(decision(Vec::new(), any(&["a", "b"])));
    assert_eq!(outcomes(shop.replay()), "c=succeeded b=failed a");
    assert_eq!(shop.replay().steps[1].error, Some(error("broken")));
    shop.decide(run(vec![step("d")]));

    let view = shop.leader.core.run_view(&id.to_string(), &RunQuery::default()).unwrap();
    let rows = view.steps.iter().map(|it| {
        let after: Vec<_> = it.step.after.iter().map(|it| it.step.as_str()).collect();
        format!("{} {} {} [{}]", it.step.name, it.state, it.failure_allowed, after.join(" "))
    });
    assert_eq!(
        rows.collect::<Vec<_>>(),
        ["a running false []", "b failed true []", "c succeeded false []", "d running false [c b]"]
    );
    assert!(shop.leader.why(id).starts_with("2 steps finished; step d: "), "{}", shop.leader.why(id));
}

#[test]
fn a_late_success_changes_no_replay_until_the_workflow_is_retried() {
    let (mut shop, mut slow) = (Shop::new(), Worker::new("slow", 1));
    let id = shop.submit(workflow());
    shop.worker.request.kinds = vec![ORDER.to_owned()];
    shop.decide(run(vec![step_with("a", |spec| spec.on_lost = LostPolicy::Fail)]));
    let attempt = shop.leader.starts(&mut slow)[0];
    shop.leader.sync(&mut slow);
    shop.pass(FENCE_MS + 1_000);
    let before = shop.replay().clone();
    assert_eq!(outcomes(&before), "a=lost");
    slow.succeed(attempt, "1");
    shop.leader.sync(&mut slow);
    shop.end("?", WorkerOutcome::Released);
    shop.fail_over();
    assert_eq!((shop.leader.state(attempt.task), shop.replay()), (TaskState::Succeeded, &before));
    shop.decide(fixture::fail(Some("a")));
    shop.retry(id).unwrap();
    assert_eq!((outcomes(shop.replay()).as_str(), shop.replay().steps[0].id), ("a=succeeded", attempt.task));
}

#[test]
fn a_workflow_that_waits_for_a_signal_lists_the_others_that_it_has_received() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![signal("delivered", None)]));
    assert!(shop.leader.why(id).ends_with("waiting for signal delivered"), "{}", shop.leader.why(id));
    shop.signal(id, "delivred", "1").unwrap();
    assert!(shop.leader.why(id).ends_with("; received, but not awaited: delivred"));
    for name in ["s1", "s2", "s3", "s4", "s5", "s6"] {
        shop.signal(id, name, "1").unwrap();
    }
    assert!(shop.leader.why(id).ends_with("delivred, s1, s2, s3, s4 and 2 more"), "{}", shop.leader.why(id));
}

#[test]
fn signals_are_stored_once_whenever_they_arrive_and_gates_outlast_leaders_and_retention() {
    let mut shop = Shop::with(|settings| settings.retention.count = 10);
    let mut delayed = workflow();
    delayed.rules.get_or_insert_default().delay_ms = Some(1_000);
    let id = shop.submit(delayed);
    let receipt = shop.signal(id, "early", "1").unwrap();
    shop.fail_over();
    shop.pass(1_000);
    assert_eq!(shop.signal(id, "early", "2").unwrap_err().kind, ApiErrorKind::Conflict);
    shop.decide(run(vec![signal("early", None), step("a")]));
    shop.succeed("a", &format!("\"{}\"", "x".repeat(9_000)));
    shop.decide(run(vec![signal("late", None), signal("never", Some(60_000)), sleep("nap", 50_000)]));
    assert_eq!(
        shop.task(id).progress().unwrap().message.as_deref(),
        Some("2 of 5 steps; waiting for signal late")
    );
    for _ in 0..30 {
        shop.submit(task(&[]));
        shop.succeed("plain", "0");
    }
    shop.fail_over();
    shop.pass(55_000);
    shop.signal(id, "late", "3").unwrap();
    assert_eq!(shop.names(), "");
    shop.pass(5_000);
    assert_eq!(
        outcomes(shop.replay()),
        "early=succeeded a=succeeded nap=succeeded late=succeeded never=timed_out"
    );
    let lengths = shop.replay().steps.iter().map(|step| step.result.as_ref().map_or(0, String::len));
    assert_eq!(lengths.collect::<Vec<_>>(), [1, 9_002, 0, 1, 0]);
    assert!(shop.signal(id, "never", "1").unwrap_err().message.contains("no longer waits"));
    shop.decide(succeed("0"));
    assert_eq!(shop.signal(id, "early", " 1"), Ok(receipt));
    assert_eq!(shop.signal(id, "other", "1").unwrap_err().kind, ApiErrorKind::Conflict);
}

#[test]
fn an_invalid_decision_fails_its_attempt_and_creates_nothing() {
    let lock = || vec![Limit { key: "own".to_owned(), max: 1 }];
    let with = |change: &dyn Fn(&mut Decision)| {
        let mut decision = run(vec![step("b")]);
        change(&mut decision);
        Some(Ok(decision))
    };
    let with_step = |change: &dyn Fn(&mut TaskSpec)| Some(Ok(run(vec![step_with("b", change)])));
    let cases = [
        (None, "returned no decision"),
        (Some(Err("permission denied".to_owned())), "permission denied"),
        (with(&|it| it.steps.push(sleep("b", 1))), "used twice"),
        (with(&|it| it.steps.push(sleep("", 1))), "invalid name"),
        (with(&|it| it.steps.push(sleep("c", u64::MAX))), "out of range"),
        (with(&|it| it.steps.clear()), "not a step"),
        (with(&|it| it.registers.cleanups.push(cleanup("a", false))), "name of an earlier step"),
        (with(&|it| _ = it.registers.values.insert("v".to_owned(), "1".repeat(5_000))), "too large"),
        (Some(Ok(run(vec![step("a")]))), "would not advance"),
        (with_step(&|it| it.payload = vec![b'1'; 300_000]), "too large"),
        (with_step(&|it| it.idempotency_key = Some("k".to_owned())), "idempotency key"),
        (with_step(&|it| it.rules = None), "worker task"),
        (with_step(&|it| it.kind = "exec".to_owned()), "do not run commands"),
        (with_step(&|it| it.rules.get_or_insert_default().job = "a".parse().ok()), "cannot use job"),
        (with_step(&|it| it.rules.get_or_insert_default().limits = lock()), "wait forever"),
    ];
    let (mut shop, mut spec) = (Shop::new(), workflow());
    spec.rules.get_or_insert_default().limits = lock();
    let id = shop.submit(spec);
    shop.decide(run(vec![step("a")]));
    shop.succeed("a", "1");
    for (decided, expected) in cases {
        shop.end("?", WorkerOutcome::Succeeded).decided = decided.map(Box::new);
        shop.settle();
        let why = shop.leader.why(id);
        assert!(why.starts_with("the workflow is suspended") && why.contains(expected), "{expected}: {why}");
        shop.pass(60_000);
        assert_eq!((shop.names(), outcomes(shop.replay())), ("?".to_owned(), "a=succeeded".to_owned()));
    }
}

#[test]
fn a_decision_from_another_task_has_no_effect_and_old_clusters_reject_workflows() {
    let mut shop = Shop::new();
    let id = shop.submit(workflow());
    shop.decide(run(vec![step("a"), step("b")]));
    shop.submit(task(&[]));
    for name in ["a", "plain"] {
        assert_eq!(shop.start(name).workflow, None);
        shop.end(name, WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(run(vec![step("forged")]))));
    }
    shop.settle();
    assert_eq!((shop.names().as_str(), shop.leader.state(id)), ("b", TaskState::Running));
    assert!(matches!(Leader::new().try_submit(workflow()), Submitted::Refused(_)));
}

#[test]
fn a_bug_that_suspends_many_workflows_is_reported_once_and_a_fix_continues_them() {
    let mut shop = Shop::new();
    let route = Route { events: [Event::Failed, Event::Recovered].into(), ..Route::default() };
    let workload = Workload { routes: [("ops".to_owned(), route)].into(), ..Workload::default() };
    let revision = ConfigRevision { number: 1, applied_ms: 1 };
    let configuration = Configuration { revision, owner: None, workload, again: false };
    shop.leader.core.configure(shop.leader.now(), configuration, &mut 1_000_000).unwrap();
    let ids: Vec<_> = (0..100).map(|_| shop.submit(workflow())).collect();
    let mut bug = error("name 'x' is not defined");
    bug.traceback = Some("t".repeat(4_000));
    for second in 0..100 {
        for attempt in Vec::from_iter(shop.held.keys().copied()) {
            shop.end_attempt(attempt, WorkerOutcome::Failed).error = Some(bug.clone());
        }
        shop.pass(1_000);
        if second == 50 {
            shop.fail_over();
        }
    }
    let core = &shop.leader.core;
    let [notice] = &core.notices().notices_of("ops")[..] else { panic!("one notice") };
    assert!(notice.count == 1 && notice.reason.starts_with("100 workflows are suspended"), "{notice:?}");
    assert_eq!(core.db().failures(None).total, 1);
    let problems = core.stalled_work(shop.leader.now()).unwrap().worker_problems;
    assert!(
        problems[0].problem.starts_with("100 workflows of kind \"shop.order\" are suspended"),
        "{problems:?}"
    );
    assert!(shop.leader.why(ids[99]).contains("name 'x' is not defined"), "{}", shop.leader.why(ids[99]));
    assert_eq!(shop.task(ids[0]).progress().unwrap().message.as_deref(), Some("0 of 0 steps; suspended"));
    let detailed =
        core.db().iter().filter(|task| task.view(true).error.is_some_and(|it| it.traceback.is_some()));
    assert_eq!(detailed.count(), 64);

    shop.pass(60_000);
    ids.iter().for_each(|_| shop.decide(succeed("1")));
    shop.pass(62_000);
    assert_eq!(shop.leader.core.notices().notices_of("ops").last().unwrap().event, Event::Recovered);
    assert_eq!(shop.leader.core.stalled_work(shop.leader.now()), None);
}

#[test]
fn a_workflow_is_suspended_while_its_workers_have_older_code_or_an_older_sdk() {
    for supports_workflows in [true, false] {
        let mut shop = Shop::new();
        let route = Route { events: [Event::Failed].into(), ..Route::default() };
        let workload = Workload { routes: [("ops".to_owned(), route)].into(), ..Workload::default() };
        let revision = ConfigRevision { number: 1, applied_ms: 1 };
        let configuration = Configuration { revision, owner: None, workload, again: false };
        shop.leader.core.configure(shop.leader.now(), configuration, &mut 1_000_000).unwrap();
        shop.worker.request.workflows = supports_workflows;
        let id = shop.submit(workflow());
        for second in 0..90 {
            assert!(supports_workflows || shop.held.is_empty());
            for attempt in Vec::from_iter(shop.held.keys().copied()) {
                shop.end_attempt(attempt, WorkerOutcome::Declined).retry_after_ms = Some(2_000);
            }
            shop.pass(1_000);
            // A rolling deployment causes no alert.
            assert!(second > 30 || shop.leader.core.db().suspended_workflows().count() == 0);
        }
        let core = &shop.leader.core;
        let [notice] = &core.notices().notices_of("ops")[..] else { panic!("one notice") };
        assert!(notice.reason.starts_with("1 workflow is suspended"), "{notice:?}");
        let problems = core.stalled_work(shop.leader.now()).unwrap().worker_problems;
        assert!(problems[0].problem.ends_with("its workers decline the next decision"), "{problems:?}");
        let cause = if supports_workflows { "declined" } else { "SDK does not support workflows" };
        assert!(shop.leader.why(id).contains(cause), "{}", shop.leader.why(id));
        assert_eq!(shop.task(id).progress().unwrap().message.as_deref(), Some("0 of 0 steps; suspended"));

        shop.worker.request.workflows = true;
        shop.pass(10_000);
        shop.decide(succeed("1"));
        assert_eq!(shop.task(id).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_workflow_starts_only_while_its_kind_its_lock_and_its_unique_key_are_free() {
    let changes: [fn(&mut TaskSpec); 2] = [
        |spec| spec.rules.get_or_insert_default().limits = vec![Limit { key: "k".to_owned(), max: 1 }],
        |spec| spec.rules.get_or_insert_default().keys.get_or_insert_default().unique = Some("k".to_owned()),
    ];
    for change in changes {
        let (mut shop, mut spec) = (Shop::new(), workflow());
        change(&mut spec);
        shop.leader
            .core
            .engine
            .set_kind_pause(shop.leader.now(), ORDER, Some(Annotation::default()))
            .unwrap();
        let first = shop.submit(spec.clone());
        assert!(shop.leader.why(first).contains("paused") && shop.leader.state(first) == TaskState::Queued);
        shop.leader.core.engine.set_kind_pause(shop.leader.now(), ORDER, None).unwrap();
        shop.settle();
        shop.decide(run(vec![sleep("nap", 1_000)]));
        let second = shop.submit(spec);
        shop.fail_over();
        assert!(shop.leader.why(second).contains(&first.to_string()), "{}", shop.leader.why(second));
        shop.pass(1_000);
        assert_eq!((shop.names().as_str(), shop.replay().run), ("?", first));
        shop.decide(succeed("1"));
        assert_eq!(shop.replay().run, second);
    }
}

#[test]
fn a_retried_workflow_does_not_absorb_a_submission_with_its_unique_key() {
    let (mut shop, mut spec) = (Shop::new(), workflow());
    spec.rules.get_or_insert_default().keys.get_or_insert_default().unique = Some("k".to_owned());
    let first = shop.submit(spec.clone());
    shop.decide(fixture::fail(None));
    shop.submit(spec.clone());
    assert!(shop.start("?").locked);
    shop.retry(first).unwrap();
    assert!(matches!(shop.leader.try_submit(spec), Submitted::Accepted { .. }));
}
