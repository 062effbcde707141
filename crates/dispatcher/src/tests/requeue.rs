//! Manual retries respect the conditions of dependencies.

use proto::api::ApiErrorCode;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::task::{Condition, Rules};

use super::waiting::{after, end, with};
use super::*;

struct Scene {
    term: Term,
    runners: [FakeRunner; 1],
}

impl Scene {
    async fn new() -> Self {
        let runners = [FakeRunner::new("n1", 8)];
        Self { term: lead(&MemoryLog::new(), TokioClock::start(), 1, &runners).await, runners }
    }

    async fn submit(&self, id: u64, name: &str, rules: Rules) -> TaskId {
        let mut task = with(id, "wait", rules);
        task.spec.name = Some(name.to_owned());
        submit(&self.term.handle, task).await
    }

    async fn reaches(&self, id: TaskId, state: TaskState) {
        until(&self.term.handle, &self.runners, id, is(state)).await;
    }

    /// Waits until the task runs, and lets it exit with `code`.
    async fn exits(&self, id: TaskId, code: i32) {
        let runs = |_: &TaskView| self.runners[0].state().running.keys().any(|attempt| attempt.task == id);
        until(&self.term.handle, &self.runners, id, runs).await;
        end(&self.runners, id, &AttemptEnd::Exited { code });
        self.reaches(id, if code == 0 { TaskState::Succeeded } else { TaskState::Failed }).await;
    }

    /// Submits three steps, of which the first fails. Their IDs descend, so that only the order of submission sorts them
    /// correctly.
    async fn failed_pipeline(&self) -> [TaskId; 3] {
        let verify = self.submit(3, "verify", Rules::default()).await;
        let delete = self.submit(2, "delete", after(verify, Condition::Success)).await;
        let report = self.submit(1, "report", after(delete, Condition::Success)).await;
        self.exits(verify, 1).await;
        self.reaches(report, TaskState::Cancelled).await;
        [verify, delete, report]
    }

    async fn states<const N: usize>(&self, ids: [TaskId; N]) -> Vec<TaskState> {
        let mut states = Vec::new();
        for id in ids {
            states.push(self.term.handle.show(id.to_string()).await.expect("it exists").state);
        }
        states
    }

    async fn bulk(&self, filter: ListFilter) -> BulkDone {
        self.term.handle.bulk(retry_all(filter)).await.expect("done")
    }
}

fn retry_all(filter: ListFilter) -> BulkOrder {
    BulkOrder { action: BulkAction::Retry, filter, expect: Some(10), owner: None, as_of_ms: None }
}

fn in_state(state: TaskState) -> ListFilter {
    ListFilter { state: Some(state), ..ListFilter::default() }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_retry_is_rejected_while_a_dependency_is_failed() {
    let scene = Scene::new().await;
    let handle = &scene.term.handle;
    let [verify, delete, report] = scene.failed_pipeline().await;
    let errors = [
        handle.retry(delete.to_string()).await.expect_err("verify failed"),
        handle.retry_with_dependents(delete.to_string()).await.expect_err("verify failed"),
    ];
    for error in errors {
        assert_eq!((error.kind, error.code), (ApiErrorKind::Conflict, Some(ApiErrorCode::UnmetDependency)));
        for part in [&format!("{verify} (verify) succeeds"), "is failed", "--ignore-dependencies"] {
            assert!(error.message.contains(part), "{error}");
        }
    }
    let error = handle.retry(report.to_string()).await.expect_err("delete never ran");
    assert!(error.message.contains(&format!("--with-dependents {verify}")), "the first failure: {error}");
    let done = scene.bulk(in_state(TaskState::Cancelled)).await;
    assert_eq!((done.done, done.refused.len()), (0, 2));
    assert_eq!(scene.states([delete, report]).await, [TaskState::Cancelled; 2]);
}

#[tokio::test(start_paused = true)]
async fn ignoring_dependencies_still_waits_for_unfinished_ones() {
    for in_bulk in [false, true] {
        let scene = Scene::new().await;
        let handle = &scene.term.handle;
        let [_, delete, report] = scene.failed_pipeline().await;
        if in_bulk {
            let done = handle.bulk_ignoring_dependencies(retry_all(in_state(TaskState::Cancelled))).await;
            assert_eq!(done.map(|done| done.done), Ok(2));
        } else {
            let ids = handle.retry_ignoring_dependencies(delete.to_string(), true).await;
            assert_eq!(ids, Ok(vec![delete, report]));
        }
        scene.reaches(delete, TaskState::Running).await;
        assert_eq!(scene.states([report]).await, [TaskState::Blocked]);
        scene.exits(delete, 0).await;
        scene.exits(report, 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_bulk_retry_keeps_the_order_of_a_pipeline_that_is_listed_by_end_time() {
    let scene = Scene::new().await;
    let [verify, delete, report] = scene.failed_pipeline().await;
    let done = scene.bulk(ListFilter { ended_since_ms: Some(0), ..ListFilter::default() }).await;
    assert_eq!((done.done, done.refused, done.with_cancelled_dependents), (3, vec![], vec![]));
    scene.reaches(verify, TaskState::Running).await;
    assert_eq!(scene.states([delete, report]).await, [TaskState::Blocked; 2]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_dependents_are_pointed_out_until_they_are_restored() {
    let scene = Scene::new().await;
    let handle = &scene.term.handle;
    let [verify, delete, report] = scene.failed_pipeline().await;
    let why = async || handle.why(verify.to_string()).await.expect("it exists");
    assert_eq!(why().await.remedy, Some(format!("taskd task retry --with-dependents {verify}")));
    assert_eq!(scene.bulk(in_state(TaskState::Failed)).await.with_cancelled_dependents, [verify]);
    scene.exits(verify, 0).await;
    assert_eq!(why().await.cancelled_dependents, Some(2));
    assert_eq!(handle.retry_with_dependents(verify.to_string()).await, Ok(vec![verify, delete, report]));
    assert_eq!(why().await.cancelled_dependents, None);
}

#[tokio::test(start_paused = true)]
async fn a_step_for_failures_is_not_retried_after_a_success() {
    let scene = Scene::new().await;
    let handle = &scene.term.handle;
    let deploy = scene.submit(1, "deploy", Rules::default()).await;
    let undo = scene.submit(2, "undo", after(deploy, Condition::Failure)).await;
    scene.exits(deploy, 0).await;
    scene.reaches(undo, TaskState::Cancelled).await;
    let error = handle.retry(undo.to_string()).await.expect_err("nothing failed");
    assert!(error.message.contains("(deploy) fails, but that task's state is succeeded"), "{error}");
    assert_eq!(handle.why(deploy.to_string()).await.expect("it exists").cancelled_dependents, None);
    let remedy = handle.why(undo.to_string()).await.expect("it exists").remedy;
    assert_eq!(remedy, None);
}

#[tokio::test(start_paused = true)]
async fn a_pending_step_for_failures_follows_the_result_of_a_retry() {
    // The retry finishes before or after the step's delay.
    for (slow, code, expected) in
        [(false, 0, TaskState::Cancelled), (true, 0, TaskState::Cancelled), (true, 1, TaskState::Running)]
    {
        let scene = Scene::new().await;
        let copy = scene.submit(1, "copy", Rules::default()).await;
        let undo = scene
            .submit(2, "undo", Rules { delay_ms: Some(10_000), ..after(copy, Condition::Failure) })
            .await;
        scene.exits(copy, 1).await;
        scene.reaches(undo, TaskState::Scheduled).await;
        scene.term.handle.retry(copy.to_string()).await.expect("it has failed");
        if slow {
            scene.reaches(undo, TaskState::Blocked).await;
        }
        scene.exits(copy, code).await;
        scene.reaches(undo, expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dependent_that_has_run_before_is_restored_too() {
    let scene = Scene::new().await;
    let handle = &scene.term.handle;
    let [verify, delete, _] = scene.failed_pipeline().await;
    handle.retry_ignoring_dependencies(delete.to_string(), false).await.expect("ignored");
    scene.exits(delete, 1).await;
    for id in [verify, delete] {
        handle.retry(id.to_string()).await.expect("its dependency runs again");
    }
    scene.exits(verify, 1).await;
    scene.reaches(delete, TaskState::Cancelled).await;
    assert!(handle.retry_with_dependents(verify.to_string()).await.expect("restored").contains(&delete));
}

#[tokio::test(start_paused = true)]
async fn a_dependency_that_was_met_and_purged_does_not_prevent_a_retry() {
    let scene = Scene::new().await;
    let handle = &scene.term.handle;
    let fetch = scene.submit(1, "fetch", Rules::default()).await;
    let build = scene.submit(2, "build", after(fetch, Condition::Success)).await;
    scene.exits(fetch, 0).await;
    scene.exits(build, 1).await;
    tokio::time::sleep(Duration::from_secs(2_000)).await;
    handle.retry(build.to_string()).await.expect("fetch had succeeded");
    scene.exits(build, 0).await;
}
