//! Rows for work that has failed.

use proto::TaskId;
use proto::hint::Hint;
use proto::message::ResumeAdvice;
use proto::task::{AttemptEnd, Condition, LostPolicy, TaskState};
use runs::testing::{cleanup, command};
use task_store::Task;

use super::application::{Code, OTHER_KIND, SUBJECT, name_of, worker_task};
use super::outages::abandon_attempt;
use super::world::{Setting, World, after};

/// Starts the work, and returns the subject once it has failed. Its later attempts succeed.
fn fail(world: &mut World, end: AttemptEnd) -> TaskId {
    world.application.failure = Some(end);
    world.start();
    let subject = world.subject_in(TaskState::Failed);
    world.application.failure = None;
    subject
}

/// Checks that the root and the subject both have this hint, and runs it.
fn follow_from_both(world: &mut World, subject: TaskId, hint: Hint) -> String {
    let text = world.expect(hint);
    assert_eq!(world.hint(subject).as_ref(), Some(&text));
    world.run(&text)
}

pub(super) fn failure(world: &mut World) {
    world.application.rollback = None;
    let subject = fail(world, AttemptEnd::Exited { code: 1 });
    let hint = match world.setting {
        Setting::Chain => Hint::RetryWithDependents(subject),
        _ => Hint::Retry(world.root()),
    };
    follow_from_both(world, subject, hint);
}

/// A run cannot be retried while its rollback runs. The retry repeats the step that was rolled back.
pub(super) fn failure_with_rollback(world: &mut World) {
    world.application.held.insert("undo");
    let subject = fail(world, AttemptEnd::Exited { code: 1 });
    world.pass(2_000);
    let run = world.root();
    assert_eq!(world.hint(subject), Some(Hint::Explain(run).to_string()));
    world.release("undo");
    follow_from_both(world, subject, Hint::Retry(run));
    world.expected_effects.extend(["undo", "first"]);
}

/// The first step may have saved what the rollback of the subject restores.
pub(super) fn kept_step_before_rollback(world: &mut World) {
    world.application.rollback.as_mut().unwrap().undoes = Some(SUBJECT.to_owned());
    let subject = fail(world, AttemptEnd::Exited { code: 1 });
    let hint = Hint::RetryFrom { run: world.root(), steps: vec!["first".to_owned()], may_be_done: false };
    follow_from_both(world, subject, hint);
    world.expected_effects.extend(["undo", "first"]);
}

/// The hint only previews the retry, which the operator has to request separately.
pub(super) fn failure_with_compensation(world: &mut World) {
    let subject = fail(world, AttemptEnd::Exited { code: 1 });
    let hint = Hint::PreviewForcedRetry(world.root());
    let preview = follow_from_both(world, subject, hint.clone());
    assert!(preview.contains("its cleanups have run"), "{preview}");
    let text = world.expect(hint);
    assert_eq!(world.application.effects, ["first", "undo"]);
    world.run(&text.replace(" --dry-run", ""));
    world.expected_effects.push("undo");
}

pub(super) fn lost_attempt(world: &mut World) {
    world.application.rollback = None;
    world.subject_spec().on_lost = LostPolicy::Fail;
    let subject = abandon_attempt(world);
    let with_dependents = world.setting == Setting::Chain;
    let task = if with_dependents { subject } else { world.root() };
    follow_from_both(world, subject, Hint::RetryIfRepeatable { task, with_dependents });
}

/// The subject was retried without its dependent. The hint must not disturb its running attempt.
pub(super) fn forgotten_dependents(world: &mut World) {
    let subject = fail(world, AttemptEnd::Exited { code: 1 });
    world.expect(Hint::RetryWithDependents(subject));
    world.application.held.insert(SUBJECT);
    world.run(&Hint::Retry(subject).to_string());
    world.subject_in(TaskState::Running);
    let text = world.hint(subject).expect("a hint");
    assert_eq!(text, Hint::RetryWithDependents(subject).to_string());
    world.run(&text);
    world.pass(2_000);
    assert_eq!(world.task(subject).attempt_count, 2);
    world.release(SUBJECT);
}

/// A handler of failures is cancelled after a success, and so is its dependent. Any retry of them would be rejected.
pub(super) fn cause_that_cannot_be_retried(world: &mut World) {
    let root = world.start();
    let handler = world.submit("handler", after(root, Condition::Failure, worker_task(OTHER_KIND)));
    let report = world.submit("report", after(handler, Condition::Success, worker_task(OTHER_KIND)));
    world.until("the report is cancelled", |world| world.task(report).state() == TaskState::Cancelled);
    assert_eq!([handler, report].map(|id| world.hint(id)), [None, None]);
}

/// Lets the subject fail as a runner does that advises to resume the run with an option. Returns the subject and the hint.
fn fail_with_advice(world: &mut World, advice: ResumeAdvice) -> (TaskId, Hint) {
    world.application.rollback = None;
    let subject = fail(world, AttemptEnd::Refused { message: format!("the workspace is unusable{advice}") });
    (subject, Hint::ResumeRun(world.root(), advice))
}

pub(super) fn lost_workspace(world: &mut World) {
    let (subject, hint) = fail_with_advice(world, ResumeAdvice::StartOver);
    follow_from_both(world, subject, hint);
    world.expected_effects.push("first");
}

pub(super) fn full_workspace(world: &mut World) {
    let (subject, hint) = fail_with_advice(world, ResumeAdvice::CurrentDefinition);
    *world.subject_spec() = command(&["corrected"]);
    world.configure();
    follow_from_both(world, subject, hint);
    world.find("the subject has its new definition", |task| {
        name_of(task) == SUBJECT && String::from_utf8_lossy(&task.spec.payload).contains("corrected")
    });
}

pub(super) fn cleanup_on_removed_node(world: &mut World) {
    world.application.steps[0].task = command(&["true"]);
    world.application.rollback = Some(cleanup("undo", "first"));
    world.start_and_hold();
    world.node().power_off();
    world.pass(20_000);
    world.release(SUBJECT);
    world.follow(Hint::ResumeRun(world.root(), ResumeAdvice::SkipCleanup));
}

/// Starts a workflow with this code, and returns the decision that suspends it.
fn suspend(world: &mut World, code: Code) -> TaskId {
    world.application.code = code;
    world.start();
    world.find("the workflow is suspended", Task::suspends_workflow)
}

pub(super) fn bug_in_workflow(world: &mut World) {
    let decision = suspend(world, Code::Buggy);
    world.read(Hint::FixWorkflow(decision), "the carrier is down");
    world.application.code = Code::Correct;
}

pub(super) fn outdated_workers(world: &mut World) {
    let decision = suspend(world, Code::Outdated);
    world.read(Hint::UpgradeWorkers(decision), "declined");
    world.application.code = Code::Correct;
}
