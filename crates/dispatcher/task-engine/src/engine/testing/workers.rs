//! A leader with its log, and workers that follow the protocol only as far as a test makes them.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::WorkerId;
use proto::api::{ApiError, Submission, Submitted};
use proto::task::{Condition, Dependency, Rules, TaskSpec, TaskState};
use proto::worker::{
    RESULT_BYTES_MAX, ResultAccess, Session, SyncRequest, SyncResponse, TaskResult, WorkerEnd, WorkerOutcome,
};
use proto::{AttemptId, Incarnation, TaskId, level};
use task_store::Database;

use super::{LeaderCore, Log, at, levels, settings, turn};
use crate::{LogState, Now, Settings, WorkerSync};

/// The kind of the tasks and workers.
pub const KIND: &str = "shop.charge";

/// The time after a worker's last request at which its attempts are abandoned: the lease plus the drift.
pub const FENCE_MS: u64 = 31_000;

/// The clock drift that leases allow for.
const DRIFT: Duration = Duration::from_secs(1);

/// A leader with its log and without nodes.
#[derive(Debug)]
pub struct Leader<C> {
    /// The leader.
    pub core: C,
    /// The time of both clocks, in milliseconds.
    pub ms: u64,
    /// The state of the log while requests are handled.
    pub log_state: LogState,
    log: Log,
    submitted: u128,
}

/// A worker's session.
#[derive(Clone, Debug)]
pub struct Worker {
    /// The session's identity.
    pub id: WorkerId,
    /// The next request.
    pub request: SyncRequest,
}

impl Worker {
    /// Returns a worker of the owner of [`task`].
    pub fn new(name: &str, slots: u32) -> Self {
        Self::of("token:shop", name, slots)
    }

    /// Returns a worker that has authenticated as `principal`.
    pub fn of(principal: &str, name: &str, slots: u32) -> Self {
        let session = Session { id: Incarnation::from_u128(1), principal: Some(principal.into()) };
        let kinds = vec![KIND.to_owned()];
        let request = SyncRequest { name: name.to_owned(), kinds, slots, ..SyncRequest::default() };
        Self { id: WorkerId::new(&session, name).expect("valid"), request }
    }

    /// Moves an attempt from `holding` to `ends`, and returns its outcome for further changes.
    pub fn end(&mut self, attempt: AttemptId, outcome: WorkerOutcome) -> &mut WorkerEnd {
        self.request.holding.retain(|held| *held != attempt);
        self.request.ends.push(WorkerEnd {
            attempt,
            outcome,
            result: None,
            error: None,
            permanent: false,
            retry_after_ms: None,
            snoozed: false,
            isolate: false,
            log: None,
            decision: None,
            output: None,
            decided: None,
            checkpoint: None,
            started_ms: None,
        });
        self.request.ends.last_mut().expect("pushed")
    }

    /// Adds the success of an attempt to the next request.
    pub fn succeed(&mut self, attempt: AttemptId, result: &str) {
        self.end(attempt, WorkerOutcome::Succeeded).result = Some(result.to_owned());
    }
}

/// Returns a worker task that depends on the success of `after`.
pub fn task(after: &[TaskId]) -> TaskSpec {
    let after = after.iter().map(|task| Dependency { task: *task, on: Condition::Success }).collect();
    let mut spec = TaskSpec::new(KIND, b"{}".to_vec());
    spec.rules = Some(Box::new(Rules { worker: true, after, ..Rules::default() }));
    spec.owner = Some("token:shop".into());
    spec
}

/// Returns a worker task with twenty retries.
pub fn retried() -> TaskSpec {
    let mut spec = task(&[]);
    (spec.retries.max, spec.retries.backoff_ms_max) = (20, 1_000);
    spec
}

impl<C: LeaderCore> Leader<C> {
    /// Starts a leader at feature level 3.
    #[expect(clippy::new_without_default, reason = "tests start a leader explicitly")]
    pub fn new() -> Self {
        Self::with(|_| ())
    }

    /// Like [`new`](Self::new), with changed settings.
    pub fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings { levels: levels(level::THIRD), payload_inline_max: 4_096, ..settings() };
        change(&mut settings);
        let core = turn::recover(settings, Database::default(), at(1_000), DRIFT);
        Self { core, ms: 1_000, log_state: LogState::Writable, log: Log::default(), submitted: 0 }
    }

    /// Starts a leader that stores even the largest result in the record of its task.
    pub fn with_large_results() -> Self {
        Self::with(|settings| settings.payload_inline_max = RESULT_BYTES_MAX)
    }

    /// Returns the current time.
    pub fn now(&self) -> Now {
        at(self.ms)
    }

    /// Submits a task, and returns the response.
    pub fn try_submit(&mut self, spec: TaskSpec) -> Submitted {
        self.submitted += 1;
        // Descending, so that the order of IDs differs from the order of submission.
        let id = TaskId::from_u128((1_000_000 - self.submitted) << 64);
        self.core
            .engine_mut()
            .submit(at(self.ms), vec![(Submission { id, spec }, None)], &mut 1_000_000)
            .remove(0)
    }

    /// Submits a task that must be accepted.
    pub fn submit(&mut self, spec: TaskSpec) -> TaskId {
        match self.try_submit(spec) {
            Submitted::Accepted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the worker's next request, and leaves it open.
    pub fn send(&mut self, worker: &mut Worker) -> Result<(), ApiError> {
        worker.request.seq += 1;
        let (id, request) = (worker.id.clone(), worker.request.clone());
        let sync = WorkerSync {
            id,
            principal: None,
            request,
            bodies: BTreeMap::new(),
            rejected: Default::default(),
            uploads: Default::default(),
        };
        self.core.begin_sync(self.now(), sync, self.log_state)
    }

    /// Returns the response to the worker's open request, if it is due. The worker does not see it.
    pub fn respond(&mut self, worker: &Worker) -> Option<SyncResponse> {
        self.core.dispatch(self.now());
        self.core.engine().workers().due(self.now()).get(&worker.id.name)?;
        self.core.respond(self.now(), &worker.id.name, self.log_state)
    }

    /// Performs a whole exchange, after which the worker holds the started attempts.
    pub fn sync(&mut self, worker: &mut Worker) -> SyncResponse {
        self.send(worker).expect("accepted");
        let response = self.respond(worker).expect("due");
        self.commit(usize::MAX);
        worker.request.ends.retain(|end| !response.acknowledged.contains(&end.attempt));
        worker.request.holding.extend(response.starts.iter().map(|start| start.attempt));
        response
    }

    /// Performs an exchange, and returns the attempts that it starts.
    pub fn starts(&mut self, worker: &mut Worker) -> Vec<AttemptId> {
        self.sync(worker).starts.iter().map(|start| start.attempt).collect()
    }

    /// Writes the first `count` changes to the log, and drops the rest.
    pub fn commit(&mut self, count: usize) {
        self.log.write(self.core.finish_turn().into_iter().take(count));
    }

    /// Advances the time in steps of 100 ms. The controllers get no room in the log's budget.
    pub fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.ms += 100;
            self.core.engine_mut().set_wall(self.ms);
            self.core.tick(self.now());
            self.core.engine_mut().maintain_fences(at(self.ms));
            turn::settle(&mut self.core, &mut self.log, at(self.ms), 0);
        }
    }

    /// Replaces the leader by one that has read the committed changes.
    pub fn fail_over(&mut self) {
        turn::replace(&mut self.core, self.log.replay(), at(self.ms), DRIFT);
    }

    /// Returns the state of a known task.
    pub fn state(&self, id: TaskId) -> TaskState {
        self.core.db().state_of(id).expect("known")
    }

    /// Returns a task's result or error.
    pub fn result(&self, id: TaskId) -> TaskResult {
        self.core.engine().results([id], &ResultAccess::All).response.tasks.remove(0)
    }
}
