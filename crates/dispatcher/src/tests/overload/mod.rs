//! A seeded simulation of an application that fills the task log and then fails, with the real log's accounting and compaction.

mod application;
mod cluster;
mod release_3;

use std::time::Duration;

use clock::TokioClock;
use coord::log::testing::Service;
use proto::TaskId;
use proto::api::{ApiErrorKind, ListFilter, Submission, Submitted};
use proto::config::ConfigRevision;
use proto::task::{TaskSpec, TaskState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::application::{
    CONSUMER, FAILING, LIGHT, LIGHT_STEP, PRODUCER, SCHEDULED, Worker, run_of, task, workload,
};
use self::cluster::{ARCHIVE_BACKLOG, BUDGET, RESERVE, SpaceRules, take_over};
use super::{Term, sized};
use crate::Configuration;

const OUTAGE_SECONDS: usize = 40;

/// The documented bound: the archive's backlog, an eighth for other finished tasks and notices, and a quarter of outdated records.
const STORED_BYTES_MAX: u64 = (BUDGET + RESERVE + ARCHIVE_BACKLOG + BUDGET / 8) / 4 * 5;

struct World {
    service: Service,
    rules: SpaceRules,
    clock: TokioClock,
    epoch: u64,
    term: Term,
    worker: Worker,
    rng: StdRng,
    /// The accepted tasks that the worker has to finish.
    accepted: Vec<TaskId>,
    heavy_runs: usize,
    consumers: usize,
    rejected: usize,
}

impl World {
    async fn new(seed: u64, rules: SpaceRules) -> Self {
        let (service, clock) = (Service::default(), TokioClock::start());
        let term = take_over(&service, rules, clock, 1).await;
        let revision = ConfigRevision { number: 1, applied_ms: 1 };
        let configuration = Configuration { revision, owner: None, workload: workload(), again: false };
        assert_eq!(term.handle.configure(configuration).await, Ok(Vec::new()));
        let (mut worker, rng) = (Worker::new(StdRng::seed_from_u64(!seed)), StdRng::seed_from_u64(seed));
        worker.has_short_errors = rules == SpaceRules::Release3;
        Self {
            service,
            rules,
            clock,
            epoch: 1,
            term,
            worker,
            rng,
            accepted: Vec::new(),
            heavy_runs: 0,
            consumers: 0,
            rejected: 0,
        }
    }

    async fn submit(&mut self, spec: TaskSpec) -> Option<TaskId> {
        let (id, is_for_worker) = (TaskId::from_u128(self.rng.random()), spec.rules().worker);
        match promptly(self.term.handle.submit(vec![Submission { id, spec }]))
            .await
            .map(|mut all| all.remove(0))
        {
            Ok(Submitted::Refused(error)) | Err(error) => {
                assert_eq!(error.kind, ApiErrorKind::Full, "{error}");
                self.rejected += 1;
                None
            }
            Ok(response) => {
                assert_eq!(response, Submitted::Accepted { id });
                self.accepted.extend(is_for_worker.then_some(id));
                Some(id)
            }
        }
    }

    /// Submits groups, runs and plain tasks. The first members of all groups precede the second ones.
    async fn load(&mut self, groups: usize, runs: usize, plain: usize) {
        let mut members = vec![Vec::new(); groups];
        for group in (0..groups).chain(0..groups) {
            members[group].extend(self.submit(task(PRODUCER, 10, &[])).await);
        }
        for members in members {
            self.consumers += usize::from(self.submit(task(CONSUMER, 10, &members)).await.is_some());
        }
        for _ in 0..runs {
            self.heavy_runs += usize::from(self.submit(run_of("heavy")).await.is_some());
        }
        for _ in 0..plain {
            let bytes = [10, 1_000, 1_000, 3_000][self.rng.random_range(0..4)];
            self.submit(task(FAILING, bytes, &[])).await;
        }
    }

    /// Works for a second, and returns the number of unfinished tasks.
    async fn second(&mut self) -> u64 {
        for _ in 0..10 {
            if self.rng.random_ratio(1, 150) {
                self.epoch += 1;
                let delay = self.rng.random_range(0..6);
                let next = async {
                    for _ in 0..delay {
                        tokio::task::yield_now().await;
                    }
                    take_over(&self.service, self.rules, self.clock, self.epoch).await
                };
                self.term = tokio::join!(self.worker.sync(&self.term.handle), next).1;
            }
            self.worker.sync(&self.term.handle).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(self.service.bytes() <= STORED_BYTES_MAX, "{:?}", self.term.handle.stats().await);
        }
        promptly(self.term.handle.list(ListFilter::default())).await.unwrap();
        let (_, counts) = self.term.handle.stats().await.unwrap();
        counts.into_iter().filter(|(state, _)| !state.is_final()).map(|(_, count)| count).sum()
    }
}

async fn promptly<T>(request: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(1), request).await.expect("the leader does not respond")
}

async fn simulate(seed: u64, rules: SpaceRules) {
    println!("seed {seed}");
    let mut world = World::new(seed, rules).await;
    // Depending on the seed, the log is filled by plain tasks, by results, by runs, or only by retries.
    let (groups, runs, plain) =
        [(20, 20, 800), (300, 10, 100), (10, 400, 100), (10, 10, 450)][seed as usize % 4];
    world.load(groups, runs, plain).await;
    let mut light_rejected = 0;
    for _ in 0..OUTAGE_SECONDS {
        world.load(1, 1, 10).await;
        for spec in [task(LIGHT, 10, &[]), run_of("light")] {
            light_rejected += usize::from(world.submit(spec).await.is_none());
        }
        world.second().await;
    }
    let (ticks, light_runs) = (world.worker.count(SCHEDULED), world.worker.count(LIGHT_STEP));
    assert!(world.rejected > 0, "the log was never full");
    assert!(world.term.handle.pending_notices().await.unwrap()["ops"] > 0);
    assert_eq!(light_rejected, 0, "another kind was rejected");
    assert!(
        ticks >= OUTAGE_SECONDS / 2 - 1 && light_runs >= OUTAGE_SECONDS - 2,
        "{ticks} ticks, {light_runs} runs"
    );
    let unwanted = world.submit(task("unwanted", 2_100, &[])).await.expect("a large payload fits too");
    assert_eq!(world.term.handle.cancel(unwanted.to_string()).await.unwrap().state, TaskState::Cancelled);
    world.accepted.pop();

    world.worker.is_outage = false;
    let mut seconds = 0;
    while world.second().await > 0 {
        seconds += 1;
        assert!(seconds < 300, "unfinished: {:?}", world.term.handle.stats().await);
    }
    assert!(world.accepted.iter().all(|id| world.worker.finished.contains_key(id)));
    let notices = world.term.handle.notices("ops".to_owned()).await.unwrap();
    assert_eq!(notices.iter().find(|notice| notice.subject.contains("heavy")), None, "a run has failed");
    assert_eq!(world.worker.count(CONSUMER), world.consumers + world.heavy_runs);
    println!(
        "{} tasks, {} rejected, {} leaders, drained in {seconds} s",
        world.worker.finished.len(),
        world.rejected,
        world.epoch
    );
}

#[tokio::test(start_paused = true)]
async fn every_accepted_task_finishes_once_the_failures_stop() {
    for seed in 0..sized(2, 40) {
        Box::pin(simulate(seed, SpaceRules::Current)).await;
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "the leader does not respond")]
async fn the_rules_of_release_3_freeze_the_leader() {
    // With this seed, only the retries fill the log.
    Box::pin(simulate(3, SpaceRules::Release3)).await;
}
