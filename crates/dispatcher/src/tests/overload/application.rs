//! The tasks of the simulated application, and the worker that runs them.

use std::collections::BTreeMap;

use proto::config::{PlannedSchedule, Workload};
use proto::job::{Job, JobStep, StepDependency};
use proto::notify::{Event, Route};
use proto::schedule::ScheduleSpec;
use proto::task::{Condition, Dependency, Retries, Rules, TaskSpec};
use proto::worker::{Session, SyncRequest, TaskError, WorkerEnd, WorkerOutcome, WorkerStart};
use proto::{Incarnation, TaskId};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::Handle;

/// Fails during the outage.
pub(super) const FAILING: &str = "failing";
/// Returns a large result, and never fails.
pub(super) const PRODUCER: &str = "producer";
/// Needs the results of producers, and fails during the outage.
pub(super) const CONSUMER: &str = "consumer";
pub(super) const LIGHT: &str = "light";
pub(super) const SCHEDULED: &str = "scheduled";
pub(super) const LIGHT_STEP: &str = "light-step";

pub(super) fn task(kind: &str, payload_bytes: usize, after: &[TaskId]) -> TaskSpec {
    let after = after.iter().map(|task| Dependency { task: *task, on: Condition::Success }).collect();
    let mut spec = TaskSpec::new(kind, format!("{:?}", "x".repeat(payload_bytes)).into_bytes());
    spec.rules = Some(Box::new(Rules { worker: true, after, ..Rules::default() }));
    spec.retries = Retries { max: 100, backoff_ms: 2_000, backoff_ms_max: 8_000 };
    spec
}

pub(super) fn run_of(job: &str) -> TaskSpec {
    let mut spec = TaskSpec::new("job", Vec::new());
    spec.rules.get_or_insert_default().job = Some(job.parse().unwrap());
    spec
}

/// Returns a schedule, the jobs `heavy` and `light`, and a notification target that never receives its notices.
pub(super) fn workload() -> Workload {
    let job = |first, second| {
        let step = |name: &str, kind, after| JobStep { after, ..JobStep::new(name, task(kind, 10, &[])) };
        let after =
            vec![StepDependency { step: "first".to_owned(), on: Condition::Success, or_skipped: false }];
        Job { steps: vec![step("first", first, Vec::new()), step("second", second, after)], ..Job::default() }
    };
    let jobs = [("heavy", job(PRODUCER, CONSUMER)), ("light", job(LIGHT, LIGHT_STEP))];
    let schedule =
        PlannedSchedule { spec: ScheduleSpec::new("@every 2s", task(SCHEDULED, 10, &[])), paused: None };
    let route = Route { kinds: vec!["*".to_owned()], events: [Event::Failed].into(), ..Route::default() };
    Workload {
        jobs: jobs.map(|(name, job)| (name.parse().unwrap(), job)).into(),
        schedules: [("tick".parse().unwrap(), schedule)].into(),
        routes: [("ops".to_owned(), route)].into(),
        ..Workload::default()
    }
}

pub(super) struct Worker {
    request: SyncRequest,
    rng: StdRng,
    pub(super) is_outage: bool,
    /// Whether errors are as short as release 0.3.0 made them in a nearly full log.
    pub(super) has_short_errors: bool,
    /// The kind of each task whose handler has succeeded or failed permanently.
    pub(super) finished: BTreeMap<TaskId, String>,
}

impl Worker {
    pub(super) fn new(rng: StdRng) -> Self {
        let kinds = [FAILING, PRODUCER, CONSUMER, LIGHT, SCHEDULED, LIGHT_STEP].map(str::to_owned).to_vec();
        let request = SyncRequest { name: "w".to_owned(), kinds, slots: 16, ..SyncRequest::default() };
        Self { request, rng, is_outage: true, has_short_errors: false, finished: BTreeMap::new() }
    }

    pub(super) fn count(&self, kind: &str) -> usize {
        self.finished.values().filter(|it| *it == kind).count()
    }

    /// Reports the outcomes of earlier attempts, and runs the new ones.
    pub(super) async fn sync(&mut self, handle: &Handle) {
        self.request.seq += 1;
        let session = Session { id: Incarnation::from_u128(1), principal: None };
        let Ok(response) = handle.worker_sync(session, self.request.clone()).await else { return };
        self.request.ends.retain(|end| !response.acknowledged.contains(&end.attempt));
        for start in response.starts {
            let end = self.run(start);
            self.request.ends.push(end);
        }
    }

    fn run(&mut self, start: WorkerStart) -> WorkerEnd {
        assert!(!self.finished.contains_key(&start.attempt.task), "{} ran again", start.attempt);
        assert!(start.inputs.iter().all(|it| it.result.is_some()), "{} has lost an input", start.attempt);
        let fails = self.is_outage && [FAILING, CONSUMER].contains(&start.kind.as_str());
        let outcome = match self.rng.random_range(0..20) {
            _ if !fails => WorkerOutcome::Succeeded,
            0 => WorkerOutcome::Lost,
            1 => WorkerOutcome::Released,
            _ => WorkerOutcome::Failed,
        };
        let permanent =
            outcome == WorkerOutcome::Failed && start.kind == FAILING && self.rng.random_ratio(1, 40);
        let mut error = TaskError::default();
        (error.message, error.traceback) = ("connection refused ".repeat(10), Some("t".repeat(1_500)));
        if self.has_short_errors {
            error.message.truncate(64);
            error.traceback = None;
        }
        let result_bytes = if start.kind == PRODUCER { self.rng.random_range(1_000..6_000) } else { 100 };
        if !fails || permanent {
            self.finished.insert(start.attempt.task, start.kind);
        }
        WorkerEnd {
            attempt: start.attempt,
            outcome,
            result: (!fails).then(|| format!("{:?}", "r".repeat(result_bytes))),
            error: fails.then_some(error),
            permanent,
            retry_after_ms: None,
            snoozed: false,
            isolate: false,
            log: None,
            decision: None,
            output: None,
            decided: None,
            checkpoint: self.rng.random_ratio(1, 4).then(|| "c".repeat(self.rng.random_range(1..1_500))),
            started_ms: None,
        }
    }
}
