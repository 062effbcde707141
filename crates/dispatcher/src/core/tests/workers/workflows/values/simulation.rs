//! Interleaves uploads, submissions, outcomes, purges, inventories, sweeps, clock steps and leader changes.
//!
//! Clients and the worker also use references that have long been stale. No stored reference may ever lack
//! its value, and no value may remain once the retention has ended.

use std::collections::BTreeMap;

use failpoints::{Bug, Failpoints};
use proto::api::{ApiErrorCode, Submission, Submitted};
use proto::task::{Condition, Dependency, TaskSpec, TaskState, TaskView};
use proto::value::{Reference, StoredValue, Upload, UploadStep};
use proto::worker::{WorkerOutcome, WorkerStart};
use proto::workflow::{Cleanup, Decision, Replay, Work};
use proto::{AttemptId, TaskId};
use rand::RngExt;
use rand::seq::IndexedRandom;
use task_engine::testing::values::{MINUTE_MS, reference};
use task_engine::testing::workers::{KIND, Worker, task};
use task_engine::testing::{LeaderCore, sized};
use task_engine::{LogState, RestoreOptions, WorkerSync};
use task_store::Task;

use super::super::fixture::{ORDER, cleanup, fail, new_step, restart, run, succeed, workflow};
use super::world::{Violation, World, take_any};

/// The number of actions in one run.
const ACTIONS: usize = 600;

/// The clients and the worker.
struct Simulation {
    world: World,
    worker: Worker,
    /// The attempts that the worker has not reported, or whose ends are not acknowledged.
    starts: BTreeMap<AttemptId, WorkerStart>,
    unfinished: Vec<Upload>,
    references: Vec<Reference>,
    tasks: Vec<TaskId>,
    /// The failed tasks, as an archive would have them.
    failures: Vec<TaskView>,
}

impl Simulation {
    fn new(seed: u64, failpoints: Failpoints) -> Self {
        let mut worker = Worker::new("w", 6);
        worker.request.kinds.push(ORDER.to_owned());
        worker.request.workflows = true;
        worker.request.references = true;
        Self {
            world: World::new(seed, failpoints),
            worker,
            starts: BTreeMap::new(),
            unfinished: Vec::new(),
            references: Vec::new(),
            tasks: Vec::new(),
            failures: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), Violation> {
        for _ in 0..ACTIONS {
            self.act()?;
        }
        self.world.drain()
    }

    fn act(&mut self) -> Result<(), Violation> {
        let world = &mut self.world;
        match world.rng.random_range(0..100) {
            0..28 => self.sync()?,
            28..38 => self.submit(),
            38..41 => self.unfinished.extend(begin(world, None)),
            41..44 => self.continue_upload(),
            44..49 => self.operate(),
            49..57 => _ = world.commit(true)?,
            57..63 => world.pass(1_500),
            63..67 => {
                let minutes = world.rng.random_range(1..30);
                world.pass(minutes * MINUTE_MS);
            }
            67 => world.wall_offset_ms = (1 << 40) + world.rng.random_range(0..600) * MINUTE_MS,
            68 => world.depose()?,
            69..73 => {
                let epoch = world.any_epoch();
                world.begin_listing(epoch);
            }
            73..82 => _ = world.advance_listing()?,
            82..92 => {
                let epoch = world.any_epoch();
                world.plan_sweep(epoch, true)?;
            }
            _ => _ = world.execute_sweep(0.8)?,
        }
        Ok(())
    }

    /// Finishes or aborts an upload that has been open for some time. Its part is written in either case.
    fn continue_upload(&mut self) {
        let world = &mut self.world;
        let Some(upload) = take_any(&mut world.rng, &mut self.unfinished) else { return };
        if world.rng.random_bool(0.3) {
            _ = world.leader.upload_value(world.now(), UploadStep::Abort(upload.id), 0);
        }
        self.references.extend(finish(world, upload));
    }

    /// Returns a payload or result: a small text, a new value, or an earlier one.
    fn text(&mut self, attempt: Option<AttemptId>) -> String {
        let world = &mut self.world;
        let reference = match world.rng.random_range(0..10) {
            0..2 => None,
            2 => self.references.choose(&mut world.rng).cloned(),
            3 => self.references[self.references.len().saturating_sub(8)..].choose(&mut world.rng).cloned(),
            _ => begin(world, attempt).and_then(|upload| finish(world, upload)),
        };
        self.references.extend(reference.clone());
        reference.map_or_else(|| "1".to_owned(), |reference| reference.text())
    }

    fn spec(&mut self, is_workflow: bool, attempt: Option<AttemptId>) -> TaskSpec {
        let spec = if is_workflow { workflow() } else { task(&[]) };
        TaskSpec { payload: self.text(attempt).into_bytes(), ..spec }
    }

    fn submit(&mut self) {
        let variant = self.world.rng.random_range(0..6);
        let mut spec = self.spec(variant < 2, None);
        let (world, rules) = (&mut self.world, spec.rules.get_or_insert_default());
        if variant == 2 {
            let keys = rules.keys.get_or_insert_default();
            keys.unique = Some("report".into());
            keys.debounce_ms = Some(5 * MINUTE_MS);
        } else if variant == 3 {
            rules
                .after
                .extend(self.tasks.last().map(|task| Dependency { task: *task, on: Condition::Always }));
        } else if variant == 4 {
            rules.on_failure_kind = Some(KIND.into());
        }
        let submission = Submission { id: TaskId::from_u128(world.rng.random()), spec };
        let now = world.now();
        match world.leader.engine.submit(now, vec![(submission, None)], &mut 1_000_000).remove(0) {
            Submitted::Accepted { id } => self.tasks.push(id),
            Submitted::Existing { .. } => world.count("merges"),
            Submitted::Refused(error) if error.code == Some(ApiErrorCode::StaleValue) => {
                world.count("stale payloads")
            }
            Submitted::Refused(_) => {}
        }
    }

    /// Retries, cancels or restores a task.
    fn operate(&mut self) {
        let world = &mut self.world;
        let now = world.now();
        let recent = &self.tasks[self.tasks.len().saturating_sub(10)..];
        let Some(&id) = recent.choose(&mut world.rng) else { return };
        if world.rng.random_bool(0.2) {
            _ = world.leader.engine.cancel_task(now, id);
        } else if world.leader.retry(now, &id.to_string()).is_ok() {
            world.count("retries");
        }
        let Some(mut view) = self.failures.choose(&mut world.rng).cloned() else { return };
        if self.world.rng.random() {
            view.spec.payload = self.text(None).into_bytes();
        }
        let (task, options) = (Task::from_archive(view), RestoreOptions::default());
        if self.world.leader.engine.restore(now, task, &options, None, &mut 1_000_000).is_ok() {
            self.world.count("restores");
        }
    }

    fn decision(&mut self, attempt: AttemptId, replay: &Replay) -> Decision {
        let (attempt, count) = (Some(attempt), replay.steps.len());
        let mut decision = match self.world.rng.random_range(0..10) {
            0 => fail(None),
            1 => restart(&self.text(attempt), &[]),
            _ if count >= 2 => succeed(&self.text(attempt)),
            variant => {
                let task = self.spec(variant == 2, attempt);
                run(vec![new_step(&format!("s{count}"), Work::Task(Box::new(task)))])
            }
        };
        decision.discards_payloads = self.world.rng.random();
        if self.world.rng.random_bool(0.3) {
            let cleanup = cleanup(&format!("c{}", replay.cleanups.len()), self.world.rng.random());
            decision.registers.cleanups.push(Cleanup { task: self.spec(false, attempt), ..cleanup });
        }
        decision
    }

    /// Finishes some of the worker's attempts.
    fn work(&mut self) {
        for attempt in self.worker.request.holding.clone() {
            let replay = self.starts[&attempt].workflow.clone();
            match (self.world.rng.random_range(0..10), replay) {
                (0..3, _) => {}
                (3, None) => _ = self.worker.end(attempt, WorkerOutcome::Failed),
                (_, None) => {
                    let result = self.text(Some(attempt));
                    self.worker.succeed(attempt, &result);
                }
                (_, Some(replay)) => {
                    let decision = self.decision(attempt, &replay);
                    self.worker.end(attempt, WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)));
                }
            }
        }
    }

    /// Sends the worker's request. The ends that it then produces wait for the next one.
    fn sync(&mut self) -> Result<(), Violation> {
        let (world, worker) = (&mut self.world, &mut self.worker);
        worker.request.seq += 1;
        let sync = WorkerSync {
            id: worker.id.clone(),
            principal: None,
            request: worker.request.clone(),
            bodies: BTreeMap::new(),
            rejected: [].into(),
            uploads: [].into(),
        };
        let now = world.now();
        world.leader.begin_sync(now, sync, LogState::Writable).unwrap();
        world.decide();
        let response = world.leader.respond(now, &worker.id.name, LogState::Writable).unwrap();
        if !world.commit(true)? {
            return Ok(());
        }
        for end in std::mem::take(&mut worker.request.ends) {
            if response.upload.contains(&end.attempt) {
                world.count("stale outcomes");
                worker.request.holding.push(end.attempt);
                continue;
            }
            assert!(response.acknowledged.contains(&end.attempt));
            self.starts.remove(&end.attempt);
            let task = world.leader.db().get(end.attempt.task).filter(|task| task.step_of().is_none());
            self.failures
                .extend(task.filter(|task| task.state() == TaskState::Failed).map(|task| task.view(true)));
        }
        for start in response.starts {
            if !world.check_stored(format!("{start:?}").as_bytes())?.is_empty() {
                world.count(if start.workflow.is_some() { "decisions" } else { "tasks" });
            }
            worker.request.holding.push(start.attempt);
            self.starts.insert(start.attempt, start);
        }
        self.work();
        Ok(())
    }
}

fn begin(world: &mut World, attempt: Option<AttemptId>) -> Option<Upload> {
    let step =
        UploadStep::Begin { bytes: world.rng.random_range(1..2_000), kind: None, attempt, caller: None };
    let (now, random) = (world.now(), world.rng.random());
    world.leader.upload_value(now, step, random).inspect_err(|_| world.count("rejected uploads")).ok()
}

fn finish(world: &mut World, upload: Upload) -> Option<Reference> {
    world.storage.insert(upload.id, StoredValue { id: upload.id, bytes: upload.bytes, released_ms: None });
    let (now, reference) = (world.now(), reference(upload));
    world.leader.upload_value(now, UploadStep::Finish(reference.clone()), 0).ok().map(|_| reference)
}

fn first_violation(bug: Bug) -> Option<Violation> {
    (0..20).find_map(|seed| Simulation::new(seed, bug.planted()).run().err())
}

#[test]
fn no_reference_lacks_its_value_and_no_value_outlives_the_retention() {
    let mut counts = BTreeMap::<_, usize>::new();
    for seed in 0..sized(6, 600) {
        let mut simulation = Simulation::new(seed, Failpoints::none());
        assert_eq!(simulation.run(), Ok(()), "seed {seed}");
        simulation.world.counts.iter().for_each(|(event, count)| *counts.entry(*event).or_default() += count);
    }
    let expected = [
        "crashes",
        "decisions",
        "deletions",
        "deletions by deposed leaders",
        "merges",
        "rejected uploads",
        "restores",
        "retries",
        "stale outcomes",
        "stale payloads",
        "tasks",
    ];
    assert!(counts.keys().eq(&expected), "{counts:?}");
    println!("{counts:?}");
}

#[test]
fn finds_planted_sweep_later_epochs() {
    assert!(matches!(first_violation(Bug::SweepLaterEpochs), Some(Violation::Deleted | Violation::Dangling)));
}

#[test]
fn finds_planted_accept_released_value() {
    assert!(matches!(
        first_violation(Bug::AcceptReleasedValue),
        Some(Violation::Deleted | Violation::Dangling)
    ));
}
