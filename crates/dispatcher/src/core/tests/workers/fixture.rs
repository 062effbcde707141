//! A leader with its log, and workers that follow the protocol only as far as a test makes them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use attempts::{Fence, WorkerId};
use clock::Instant;
use lifecycle::Progress;
use proto::api::{ApiError, Submission, Submitted};
use proto::level::{self, Levels};
use proto::task::{Condition, Dependency, Rules, TaskSpec, TaskState};
use proto::worker::{ResultAccess, Session, SyncRequest, SyncResponse, TaskResult, WorkerEnd, WorkerOutcome};
use proto::{AttemptId, Incarnation, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_engine::testing::settings;
use task_engine::{LogState, Now, Settings, WorkerSync};
use task_store::Database;

use crate::core::Core;
use crate::storage::{Change, Live};

pub(super) const KIND: &str = "shop.charge";

/// The time after a worker's last request at which its attempts are abandoned: the lease plus the drift.
pub(super) const FENCE_MS: u64 = 31_000;

pub(super) struct Leader {
    pub(super) core: Core,
    pub(super) ms: u64,
    pub(super) log_state: LogState,
    log: BTreeMap<u128, Live>,
    submitted: u128,
}

#[derive(Clone)]
pub(super) struct Worker {
    pub(super) id: WorkerId,
    pub(super) request: SyncRequest,
}

impl Worker {
    pub(super) fn new(name: &str, slots: u32) -> Self {
        Self::of("token:shop", name, slots)
    }

    pub(super) fn of(principal: &str, name: &str, slots: u32) -> Self {
        let session = Session { id: Incarnation::from_u128(1), principal: Some(principal.into()) };
        let kinds = vec![KIND.to_owned()];
        let request = SyncRequest { name: name.to_owned(), kinds, slots, ..SyncRequest::default() };
        Self { id: WorkerId::new(&session, name).expect("valid"), request }
    }

    /// Moves an attempt from `holding` to `ends`, and returns its outcome for further changes.
    pub(super) fn end(&mut self, attempt: AttemptId, outcome: WorkerOutcome) -> &mut WorkerEnd {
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
            decided: None,
            checkpoint: None,
            started_ms: None,
        });
        self.request.ends.last_mut().expect("pushed")
    }

    pub(super) fn succeed(&mut self, attempt: AttemptId, result: &str) {
        self.end(attempt, WorkerOutcome::Succeeded).result = Some(result.to_owned());
    }
}

/// Returns a worker task that depends on the success of `after`.
pub(super) fn task(after: &[TaskId]) -> TaskSpec {
    let after = after.iter().map(|task| Dependency { task: *task, on: Condition::Success }).collect();
    let mut spec = TaskSpec::new(KIND, b"{}".to_vec());
    spec.rules = Some(Box::new(Rules { worker: true, after, ..Rules::default() }));
    spec.owner = Some("token:shop".into());
    spec
}

impl Leader {
    pub(super) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(super) fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let levels = Arc::new(Levels { cluster: level::THIRD, members: Vec::new() });
        let levels = tokio::sync::watch::channel(levels).1;
        let mut settings = Settings { levels, payload_inline_max: 4_096, ..settings() };
        change(&mut settings);
        let core = recover(settings, Database::default(), now(1_000));
        Self { core, ms: 1_000, log_state: LogState::Writable, log: BTreeMap::new(), submitted: 0 }
    }

    pub(super) fn now(&self) -> Now {
        now(self.ms)
    }

    pub(super) fn try_submit(&mut self, spec: TaskSpec) -> Submitted {
        self.submitted += 1;
        // Descending, so that the order of IDs differs from the order of submission.
        let id = TaskId::from_u128((1_000_000 - self.submitted) << 64);
        self.core.engine.submit(self.now(), vec![(Submission { id, spec }, None)], &mut 1_000_000).remove(0)
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) -> TaskId {
        match self.try_submit(spec) {
            Submitted::Accepted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the worker's next request, and leaves it open.
    pub(super) fn send(&mut self, worker: &mut Worker) -> Result<(), ApiError> {
        worker.request.seq += 1;
        let (id, request) = (worker.id.clone(), worker.request.clone());
        let sync = WorkerSync {
            id,
            principal: None,
            request,
            bodies: BTreeMap::new(),
            rejected: Default::default(),
        };
        self.core.begin_sync(self.now(), sync, self.log_state)
    }

    /// Returns the response to the worker's open request, if it is due. The worker does not see it.
    pub(super) fn respond(&mut self, worker: &Worker) -> Option<SyncResponse> {
        self.core.dispatch(self.now());
        self.core.engine.due_syncs(self.now()).get(&worker.id.name)?;
        Some(self.core.finish_sync(self.now(), &worker.id.name, self.log_state)?.response)
    }

    /// Performs a whole exchange, after which the worker holds the started attempts.
    pub(super) fn sync(&mut self, worker: &mut Worker) -> SyncResponse {
        self.send(worker).expect("accepted");
        let response = self.respond(worker).expect("due");
        self.commit(usize::MAX);
        worker.request.ends.retain(|end| !response.acknowledged.contains(&end.attempt));
        worker.request.holding.extend(response.starts.iter().map(|start| start.attempt));
        response
    }

    /// Performs an exchange, and returns the attempts that it starts.
    pub(super) fn starts(&mut self, worker: &mut Worker) -> Vec<AttemptId> {
        self.sync(worker).starts.iter().map(|start| start.attempt).collect()
    }

    /// Writes the first `count` changes to the log, and drops the rest.
    pub(super) fn commit(&mut self, count: usize) {
        for Change { key, revision, body, .. } in self.core.take_changes().into_iter().take(count) {
            match body {
                Some(body) => drop(self.log.insert(key, Live { key, revision, body })),
                None => drop(self.log.remove(&key)),
            }
        }
        self.core.take_effects();
    }

    /// Advances the time in steps of 100 ms, and calls the core as the driver does.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.ms += 100;
            self.core.engine.set_wall(self.ms);
            self.core.tick(self.now());
            self.core.engine.maintain_fences(self.now());
            self.core.dispatch(self.now());
            self.commit(usize::MAX);
        }
    }

    /// Replaces the leader by one that has read the committed changes.
    pub(super) fn fail_over(&mut self) {
        let mut settings = self.core.engine.settings().clone();
        settings.token.epoch.0 += 1;
        self.core =
            recover(settings, Database::replay(self.log.values().cloned()).expect("readable"), self.now());
    }

    pub(super) fn state(&self, id: TaskId) -> TaskState {
        self.core.db().state_of(id).expect("known")
    }

    pub(super) fn why(&self, id: TaskId) -> String {
        self.core.why(self.now(), self.core.db().get(id).expect("retained"), false).reason
    }

    pub(super) fn result(&self, id: TaskId) -> TaskResult {
        self.core.engine.results([id], &ResultAccess::All).response.tasks.remove(0)
    }
}

fn now(ms: u64) -> Now {
    Now { at: Instant::from_nanos(ms * 1_000_000), wall_ms: ms }
}

fn recover(settings: Settings, db: Database, now: Now) -> Core {
    let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, Duration::from_secs(1));
    let (rng, fresh) = (StdRng::seed_from_u64(settings.token.epoch.0), Duration::from_secs(3));
    Core::recover(settings, db, fence, fresh, rng, now, &Progress::default())
}
