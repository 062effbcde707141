//! Large values in workflows, fan-ins, jobs and schedules.

mod diagnostics;
mod simulation;
mod world;

use proto::AttemptId;
use proto::api::ApiErrorKind;
use proto::job::{JobStep, RunQuery};
use proto::schedule::ScheduleSpec;
use proto::task::{Condition, Dependency, TaskSpec, TaskState};
use proto::value::{MARKER, Reference, UploadStep};
use proto::worker::{INPUTS_BYTES_MAX, WorkerOutcome};
use proto::workflow::{Cleanup, Decision, NewStep, Work};
use runs::testing::{self, RunsCore};
use task_engine::testing::values::{begin, enable, task_with};
use task_engine::testing::workers::task;

use super::fixture::{
    Shop, any, child, cleanup, decision, fail, message, new_step, restart, run, step, succeed, workflow,
};
use crate::core::tests::workers::fixture::Explain;

/// The size of a result of which ten fit into a history or into the inputs of a task.
const TENTH: usize = 200_000;

fn shop() -> Shop {
    let mut shop = Shop::with(|settings| enable(settings, 1 << 30));
    shop.worker.request.references = true;
    shop
}

fn step_with(name: &str, reference: &Reference) -> NewStep {
    new_step(name, Work::Task(Box::new(task_with(reference))))
}

fn workflow_with(reference: &Reference) -> TaskSpec {
    TaskSpec { payload: reference.text().into_bytes(), ..workflow() }
}

fn is_named(shop: &Shop, reference: &Reference) -> bool {
    shop.leader.core.db().named_value(reference.id).is_some()
}

/// Sends the worker's ends in one request, and returns those that the leader wants uploaded. The worker holds
/// these attempts again.
fn report(shop: &mut Shop) -> Vec<AttemptId> {
    let response = shop.leader.sync(&mut shop.worker);
    shop.held.extend(response.starts.into_iter().map(|start| (start.attempt, start)));
    let rejected = Vec::from_iter(shop.worker.request.ends.drain(..).map(|end| end.attempt));
    assert_eq!(rejected, response.upload);
    shop.worker.request.holding.extend(&rejected);
    rejected
}

/// Reports results of [`TENTH`] bytes for all held attempts in requests of `batch` ends, and uploads those
/// that the leader does not accept. Returns the number of uploads.
fn return_large_results(shop: &mut Shop, batch: usize) -> usize {
    let (starts, mut uploads) = (Vec::from_iter(std::mem::take(&mut shop.held).into_values()), 0);
    let end = |shop: &mut Shop, attempt: AttemptId, text: String| {
        let is_decision = shop.task(attempt.task).is_decision();
        let end = shop.worker.end(attempt, WorkerOutcome::Succeeded);
        end.decided = is_decision.then(|| Box::new(Ok(succeed(&text))));
        end.result = Some(text);
    };
    for starts in starts.chunks(batch) {
        starts.iter().for_each(|start| end(shop, start.attempt, "1".repeat(TENTH)));
        for attempt in report(shop) {
            let text = shop.leader.upload(TENTH as u64).text();
            end(shop, attempt, text);
            uploads += 1;
        }
        assert_eq!(report(shop), []);
    }
    shop.settle();
    uploads
}

#[test]
fn every_position_of_a_decision_is_checked_and_retained() {
    let positions: [fn(&Reference) -> Decision; 4] = [
        |reference| run(vec![step_with("a", reference)]),
        |reference| succeed(&reference.text()),
        |reference| restart(&reference.text(), &[]),
        |reference| {
            let mut decision = restart("[]", &[]);
            decision.registers.cleanups.push(Cleanup { task: task_with(reference), ..cleanup("undo", true) });
            decision
        },
    ];
    for decide in positions {
        let mut shop = shop();
        shop.submit(workflow());
        assert!(shop.replay().has_storage);
        let stale = shop.leader.upload(9);
        shop.fail_over();
        shop.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decide(&stale))));
        let attempt = report(&mut shop)[0];
        let reference = shop.leader.upload(9);
        shop.end_attempt(attempt, WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decide(&reference))));
        shop.settle();
        assert!(is_named(&shop, &reference));
        shop.fail_over();
        assert!(is_named(&shop, &reference));
    }
}

#[test]
fn results_are_uploaded_exactly_when_the_history_is_full() {
    for (batch, is_child) in [(1, false), (40, false), (1, true), (40, true)] {
        let mut shop = shop();
        let id = shop.submit(workflow());
        let names = (0..16).map(|number| format!("s{number}"));
        shop.decide(run(names.map(|name| if is_child { child(&name) } else { step(&name) }).collect()));
        assert_eq!(return_large_results(&mut shop, batch), 6, "{batch} {is_child}");
        assert_eq!(shop.replay().steps.iter().filter(|step| step.result.is_some()).count(), 16);

        let mut decision = run(vec![step("last")]);
        let task = TaskSpec { payload: vec![b'1'; TENTH], ..task(&[]) };
        decision.registers.cleanups.push(Cleanup { task, ..cleanup("undo", true) });
        shop.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)));
        assert_eq!(report(&mut shop).len(), 1);
        let view = shop.leader.core.run_view(&id.to_string(), &RunQuery::default()).unwrap();
        assert!(!format!("{view:?}").contains(MARKER));
    }
}

#[test]
fn results_are_uploaded_exactly_when_the_inputs_of_a_dependent_are_full() {
    for batch in [1, 40] {
        let mut shop = Shop::with(|settings| {
            enable(settings, 1 << 30);
            settings.payload_inline_max = TENTH;
        });
        shop.worker.request.references = true;
        let inputs = [(); 16].map(|()| shop.leader.submit(task(&[])));
        let consumer = shop.submit(task(&inputs));
        let attempt = *shop.held.keys().next().unwrap();
        shop.end_attempt(attempt, WorkerOutcome::Succeeded).result = Some("1".repeat(TENTH));
        shop.settle();
        shop.fail_over();
        assert_eq!(return_large_results(&mut shop, batch), 6);
        let start = shop.start("plain");
        let bytes: usize = start.inputs.iter().map(|input| input.result.as_ref().unwrap().len()).sum();
        assert!(start.attempt.task == consumer && bytes < INPUTS_BYTES_MAX);
    }
}

#[test]
fn an_older_worker_is_never_asked_to_upload_and_each_response_fits_into_a_frame() {
    let mut shop = Shop::with(|settings| {
        enable(settings, 1 << 30);
        settings.payload_inline_max = TENTH;
    });
    let inputs = [(); 15].map(|()| shop.leader.submit(task(&[])));
    shop.settle();
    assert_eq!(return_large_results(&mut shop, 15), 0);
    let mut spec = workflow();
    spec.rules.get_or_insert_default().after =
        inputs.map(|task| Dependency { task, on: Condition::Success }).into();
    shop.submit(spec);
    shop.decide(run((0..15).map(|number| step(&format!("s{number}"))).collect()));
    shop.worker.request.slots = 0;
    shop.leader.submit(TaskSpec { priority: 100, ..task(&inputs[..10]) });
    assert_eq!(return_large_results(&mut shop, 15), 0);

    shop.worker.request.slots = 9;
    let responses = [(); 2].map(|()| shop.leader.sync(&mut shop.worker));
    assert_eq!(responses.each_ref().map(|response| response.starts.len()), [1, 1]);
    assert!(responses.iter().all(|it| rmp_serde::to_vec_named(it).unwrap().len() < proto::FRAME_BYTES_MAX));
}

#[test]
fn an_older_worker_gets_no_decision_whose_history_has_a_reference() {
    let mut shop = shop();
    let id = shop.submit(workflow());
    shop.decide(decision(vec![step("a"), step("b")], any(&["a", "b"])));
    shop.worker.request.slots = 0;
    shop.succeed("a", "1");
    // The decision is already queued.
    let text = shop.leader.upload(9).text();
    shop.succeed("b", &text);
    shop.worker.request.slots = 9;
    shop.worker.request.references = false;
    shop.pass(3_000);
    assert_eq!(shop.names(), "");
    assert!(shop.leader.why(id).contains("SDK of release 0.7"), "{}", shop.leader.why(id));
    shop.worker.request.references = true;
    shop.settle();
    assert_eq!(shop.start("?").attempt.number, 2);
}

#[test]
fn a_reference_states_the_version_of_its_workflow() {
    let mut shop = shop();
    shop.worker.request.versions.insert(workflow().kind, 2);
    let upload = shop.leader.upload_step(begin(9)).unwrap();
    let reference = Reference::new(upload.id, 9, [0; 32], br#"{"version":3,"args":["#);
    shop.leader.upload_step(UploadStep::Finish(reference.clone())).unwrap();
    let id = shop.submit(workflow_with(&reference));
    assert!(shop.names().is_empty() && shop.leader.why(id).contains("version 3"));
}

#[test]
fn a_successful_step_discards_its_large_argument() {
    let mut shop = shop();
    shop.submit(workflow());
    let references = [(); 2].map(|()| shop.leader.upload(20 << 20));
    let steps = vec![step_with("a", &references[0]), step_with("b", &references[1])];
    shop.decide(Decision { discards_payloads: true, ..run(steps) });
    shop.succeed("a", "1");
    shop.fail("b");
    shop.decide(fail(Some("b")));
    shop.pass(1_000);
    assert_eq!(references.each_ref().map(|reference| is_named(&shop, reference)), [false, true]);
}

#[test]
fn pressure_purges_a_finished_workflow_with_its_steps() {
    let mut shop = Shop::with(|settings| enable(settings, 160));
    shop.worker.request.references = true;
    let id = shop.submit(workflow());
    let reference = shop.leader.upload(100);
    shop.decide(run(vec![step_with("a", &reference)]));
    shop.succeed("a", "1");
    shop.pass(5_000);
    assert!(is_named(&shop, &reference));
    shop.decide(succeed("1"));
    shop.pass(5_000);
    assert!(!is_named(&shop, &reference) && shop.leader.core.db().get(id).is_none());
    assert_eq!(shop.leader.state(id), TaskState::Succeeded);
}

#[test]
fn schedules_jobs_and_messages_reject_references() {
    let mut shop = shop();
    let reference = shop.leader.upload(9);
    let mut started = workflow_with(&reference);
    started.rules.get_or_insert_default().keys.get_or_insert_default().unique = Some("ada".into());
    let (now, core) = (shop.leader.now(), &mut shop.leader.core);
    let errors = [
        core.send_or_start(now, &started, message("items", "1"), &mut 1_000_000).unwrap_err(),
        schedules::check_schedule_task(&core.engine, &ScheduleSpec::new("@daily", task_with(&reference)))
            .unwrap_err(),
        core.engine.check_step(&task_with(&reference)).unwrap_err(),
    ];
    for error in errors {
        assert!(error.kind == ApiErrorKind::Invalid && error.message.contains("cannot be a large value"));
    }
}

#[test]
fn a_job_fails_if_a_step_would_consume_a_large_value() {
    let mut shop = shop();
    let on_worker = |step: JobStep| JobStep { task: TaskSpec { owner: None, ..task(&[]) }, ..step };
    let steps = [testing::step("a", &[]), testing::step("b", &[("a", Condition::Success)])];
    let workload = testing::workload(testing::valid_job(steps.map(on_worker).into()));
    assert!(shop.leader.core.apply(shop.leader.now(), workload, &mut 1_000_000).is_empty());
    let id = shop.submit(testing::call());
    let text = shop.leader.upload(300_000).text();
    shop.succeed("a", &text);
    let (state, note) = shop.outcome(id);
    assert!(state == TaskState::Failed && note.contains("it is a large value (300000 bytes)"), "{note}");
    let view = shop.leader.core.run_view(&id.to_string(), &RunQuery::default()).unwrap();
    assert!(!format!("{view:?}").contains(MARKER));
}
