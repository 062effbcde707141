//! A leader with its log and its nodes, which can lose any suffix of a turn's changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use attempts::Fence;
use lifecycle::Progress;
use proto::api::{Submission, Submitted};
use proto::config::{ConfigRevision, Workload};
use proto::job::{Job, JobStep, Resume, RunQuery, StepDependency};
use proto::leader::OutcomeReport;
use proto::level::{self, Levels};
use proto::operate::{OperateOrder, Said};
use proto::runner::Outcome;
use proto::task::{AttemptEnd, Condition, ExecPayload, TaskSpec, TaskState};
use proto::{AttemptId, Incarnation, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_store::{Database, Task};

use crate::core::tests::cluster::{Cluster, capacity};
use crate::core::{Configuration, Core};
use crate::storage::{Change, Live};

pub(super) struct Leader {
    pub(super) cluster: Cluster,
    pub(super) log: BTreeMap<u128, Live>,
    /// The room in the log that each turn offers.
    pub(super) room: u64,
    /// The number of records that were written.
    pub(super) written: usize,
}

pub(super) fn command(argv: &[&str]) -> TaskSpec {
    let argv = argv.iter().map(|it| (*it).to_owned()).collect();
    TaskSpec::new("exec", serde_json::to_vec(&ExecPayload { argv, ..ExecPayload::default() }).unwrap())
}

pub(super) fn step(name: &str, after: &[(&str, Condition)]) -> JobStep {
    let after = after
        .iter()
        .map(|(step, on)| StepDependency { step: (*step).to_owned(), on: *on, or_skipped: false })
        .collect();
    JobStep { after, ..JobStep::new(name, command(&["true"])) }
}

/// Returns a configuration with one job, named `j`.
pub(super) fn workload(job: Job) -> Workload {
    Workload { jobs: [("j".parse().unwrap(), job)].into(), ..Workload::default() }
}

pub(super) fn cleanup(name: &str, setup: &str) -> JobStep {
    JobStep { undoes: Some(setup.to_owned()), ..step(name, &[]) }
}

/// Returns a job as the configuration's parser completes it.
pub(super) fn valid_job(steps: Vec<JobStep>) -> Job {
    let mut job = Job { steps, ..Job::default() };
    jobs::add_implied_dependencies(&mut job);
    assert_eq!(jobs::check(&job), []);
    job
}

pub(super) fn call() -> TaskSpec {
    let mut spec = TaskSpec::new("job", Vec::new());
    spec.rules.get_or_insert_default().job = Some("j".parse().unwrap());
    spec
}

impl Leader {
    /// Starts a leader with three nodes. `n0` and `n1` have the label `role=db`.
    pub(super) fn new(workload: Workload) -> Self {
        Self::with_nodes(3, workload)
    }

    /// Like [`new`](Self::new), with this number of nodes.
    pub(super) fn with_nodes(count: usize, workload: Workload) -> Self {
        let mut cluster = Cluster::new((0..count).map(|index| {
            capacity(
                64,
                &["exec"],
                &[("node", &format!("n{index}")), ("role", if index < 2 { "db" } else { "web" })],
            )
        }));
        cluster.core.engine.internals().settings.payload_inline_max = 4_096;
        let mut leader = Self { cluster, log: BTreeMap::new(), room: u64::MAX, written: 0 };
        leader.set_level(level::THIRD);
        leader.configure(workload);
        leader
    }

    /// Like [`new`](Self::new), at feature level 4 and with a leader that knows its nodes.
    pub(super) fn at_fourth_level(workload: Workload) -> Self {
        let mut leader = Self::new(workload);
        leader.set_level(level::FOURTH);
        leader.pass(2_000);
        leader
    }

    pub(super) fn set_level(&mut self, cluster: u32) {
        let levels = Arc::new(Levels { cluster, members: Vec::new() });
        self.core().engine.internals().settings.levels = tokio::sync::watch::channel(levels).1;
    }

    pub(super) fn with_steps(steps: Vec<JobStep>) -> Self {
        Self::new(workload(Job { steps, ..Job::default() }))
    }

    pub(super) fn configure(&mut self, workload: Workload) {
        let revision = ConfigRevision { number: 1, applied_ms: 1 };
        let order = Configuration { revision, owner: None, workload, again: true };
        let step = self.cluster.core.configure(self.cluster.now(), order, &mut 1_000_000_000).unwrap();
        assert_eq!(step.problems, [""; 0]);
        self.settle();
    }

    pub(super) fn core(&mut self) -> &mut Core {
        &mut self.cluster.core
    }

    pub(super) fn try_submit(&mut self, spec: TaskSpec) -> Submitted {
        self.cluster.submitted += 1;
        let id = TaskId::from_u128(u128::from(self.cluster.submitted).rotate_right(8));
        self.cluster
            .core
            .engine
            .submit(self.cluster.now(), vec![(Submission { id, spec }, None)], &mut 1_000_000)
            .remove(0)
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) -> TaskId {
        let Submitted::Accepted { id } = self.try_submit(spec) else { panic!("rejected") };
        self.settle();
        id
    }

    /// Decides as one turn of the driver does, and returns the changes without writing them.
    pub(super) fn decide(&mut self) -> Vec<Change> {
        let (now, mut room, core) = (self.cluster.now(), self.room, &mut self.cluster.core);
        core.engine.set_wall(now.wall_ms);
        core.run_controllers(now, &mut room);
        core.dispatch(now);
        core.take_effects();
        core.take_feed().count();
        core.take_changes()
    }

    pub(super) fn write(&mut self, changes: impl IntoIterator<Item = Change>) {
        for Change { key, revision, body, .. } in changes {
            self.written += 1;
            match body {
                Some(body) => drop(self.log.insert(key, Live { key, revision, body })),
                None => drop(self.log.remove(&key)),
            }
        }
    }

    /// Runs turns until nothing is due.
    pub(super) fn settle(&mut self) {
        for _ in 0..1_000 {
            let changes = self.decide();
            self.write(changes);
            if !self.cluster.core.has_follow_ups(self.cluster.now()) {
                return;
            }
        }
        panic!("the driver would spin");
    }

    /// Advances the time in steps of 500 ms.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            self.cluster.ms += 500;
            self.cluster.core.engine.set_wall(self.cluster.ms);
            for node in 0..self.cluster.nodes.len() {
                if self.cluster.nodes[node].member {
                    self.cluster.beat(node);
                }
            }
            self.cluster.core.tick(self.cluster.now());
            self.settle();
        }
    }

    /// Replaces the leader by one that has read the written changes.
    pub(super) fn fail_over(&mut self) {
        let (mut settings, now) = (self.cluster.core.engine.settings().clone(), self.cluster.now());
        settings.token.epoch.0 += 1;
        let db = Database::replay(self.log.values().cloned()).unwrap();
        let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, Duration::ZERO);
        let (rng, fresh) =
            (StdRng::seed_from_u64(settings.token.epoch.0), self.cluster.core.engine.fleet().fresh);
        self.cluster.core = Core::recover(settings, db, fence, fresh, rng, now, &Progress::default());
        self.cluster.members();
        for node in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[node].member {
                self.cluster.beat(node);
            }
        }
    }

    pub(super) fn task(&self, id: TaskId) -> &Task {
        self.cluster.core.db().get(id).expect("retained")
    }

    /// Returns the open attempts by the names of their tasks, without the prefix `j/`.
    pub(super) fn running(&self) -> BTreeMap<String, AttemptId> {
        let name =
            |id| self.task(id).spec.name.as_deref().unwrap_or_default().trim_start_matches("j/").to_owned();
        self.cluster.core.engine.attempts().iter().map(|(attempt, _)| (name(attempt.task), attempt)).collect()
    }

    pub(super) fn names(&self) -> String {
        self.running().into_keys().collect::<Vec<_>>().join(" ")
    }

    /// Reports the outcome of an attempt. `text` is the result of a success, or the output of a failure.
    pub(super) fn report(&mut self, attempt: AttemptId, end: AttemptEnd, text: Option<&str>) {
        let node = self.task(attempt.task).attempt(attempt.number).unwrap().node.clone();
        let text = text.map(Into::into);
        let (result, tail) = if end.is_success() { (text, None) } else { (None, text) };
        let outcome = Outcome {
            attempt,
            end,
            started_ms: Some(self.cluster.ms),
            ended_ms: self.cluster.ms,
            output_bytes: 0,
            checkpoint: None,
            node_failed: false,
            leftovers: None,
            usage: None,
            result,
            tail,
        };
        self.cluster.core.engine.internals().attempts.runs(attempt);
        let report = OutcomeReport { node, incarnation: Incarnation::from_u128(1), outcomes: vec![outcome] };
        self.cluster.core.engine.outcomes(self.cluster.now(), report);
    }

    /// Makes the running task with this name exit, and lets the leader react.
    pub(super) fn exit(&mut self, name: &str, code: i32, text: Option<&str>) {
        let attempt =
            *self.running().get(name).unwrap_or_else(|| panic!("{name} is not among: {}", self.names()));
        self.report(attempt, AttemptEnd::Exited { code }, text);
        self.settle();
    }

    pub(super) fn retry(&mut self, id: TaskId) {
        self.cluster.core.retry(self.cluster.now(), &id.to_string()).unwrap();
        self.settle();
    }

    pub(super) fn resume(&mut self, id: TaskId, options: &Resume) {
        self.cluster.core.resume_run(self.cluster.now(), &id.to_string(), options).unwrap();
        self.settle();
    }

    /// Drains a node with a deadline that has already passed, or removes its drain.
    pub(super) fn set_drained(&mut self, node: &str, is_drained: bool) {
        let node = node.parse().unwrap();
        let order = match is_drained {
            true => {
                OperateOrder::Drain { node, said: Said::default(), deadline_in_ms: Some(0), absent: false }
            }
            false => OperateOrder::Undrain { node },
        };
        self.cluster.core.engine.operate(self.cluster.now(), order).unwrap();
        self.settle();
    }

    pub(super) fn cancel(&mut self, id: TaskId) {
        self.cluster.core.engine.cancel_task(self.cluster.now(), id).unwrap();
        self.settle();
    }

    /// Lets the tasks with these names succeed, and checks that each is the only one that runs.
    pub(super) fn succeed_in_turn(&mut self, names: &str) {
        for name in names.split(' ') {
            assert_eq!(self.names(), name);
            self.exit(name, 0, None);
        }
    }

    /// Returns the node of the running task with this name.
    pub(super) fn node_of(&self, name: &str) -> String {
        self.cluster.core.engine.attempts().get(self.running()[name]).unwrap().node.to_string()
    }

    pub(super) fn note(&self, id: TaskId) -> &str {
        self.task(id).note.as_deref().unwrap_or_default()
    }

    /// Returns the state of a run, and those of its steps as text.
    pub(super) fn states(&self, id: TaskId) -> (TaskState, String) {
        let view = self.cluster.core.run_view(&id.to_string(), &RunQuery::default()).unwrap();
        let steps: Vec<_> = view.steps.iter().map(|step| step.state.to_string()).collect();
        (view.task.state, steps.join(" "))
    }
}
