//! A leader with its log and its nodes, which can lose any suffix of a turn's changes.

use std::collections::BTreeMap;

use proto::api::{ApiError, Submission, Submitted};
use proto::config::Workload;
use proto::job::{Job, JobStep, Resume, ResumePlan, RunQuery, RunView};
use proto::operate::{Annotation, OperateOrder};
use proto::runner::Outcome;
use proto::task::{AttemptEnd, TaskSpec, TaskState, TaskView};
use proto::{AttemptId, TaskId, level};
use task_engine::Now;
use task_engine::testing::{Change, Cluster, LeaderCore, capacity, outcome};
use task_store::Task;

use super::workload;

/// An engine whose controllers include [`Runs`](crate::Runs).
pub trait RunsCore: LeaderCore {
    /// Applies a configuration. Returns the changes that failed, one line each.
    fn apply(&mut self, now: Now, workload: Workload, room: &mut u64) -> Vec<String>;

    /// Retries a task.
    fn retry(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError>;

    /// See [`Runs::resume`](crate::Runs::resume).
    fn resume_run(&mut self, now: Now, prefix: &str, options: &Resume) -> Result<ResumePlan, ApiError>;

    /// See [`Runs::run_view`](crate::Runs::run_view).
    fn run_view(&self, prefix: &str, query: &RunQuery) -> Result<RunView, ApiError>;
}

/// A cluster whose tasks are addressed by the names of their steps.
#[derive(Debug)]
pub struct Leader<C> {
    /// The leader's state, its log and its nodes.
    pub cluster: Cluster<C>,
}

impl<C: RunsCore> Leader<C> {
    /// Starts a leader with three nodes. `n0` and `n1` have the label `role=db`.
    pub fn new(workload: Workload) -> Self {
        Self::with_nodes(3, workload)
    }

    /// Like [`new`](Self::new), with this number of nodes.
    pub fn with_nodes(count: usize, workload: Workload) -> Self {
        let mut cluster = Cluster::<C>::new((0..count).map(|index| {
            capacity(
                64,
                &["exec"],
                &[("node", &format!("n{index}")), ("role", if index < 2 { "db" } else { "web" })],
            )
        }));
        cluster.core.engine_mut().internals().settings.payload_inline_max = 4_096;
        cluster.set_level(level::THIRD);
        let mut leader = Self { cluster };
        leader.configure(workload);
        leader
    }

    /// Like [`new`](Self::new), at feature level 4 and with a leader that knows its nodes.
    pub fn at_fourth_level(workload: Workload) -> Self {
        let mut leader = Self::new(workload);
        leader.cluster.set_level(level::FOURTH);
        leader.pass(2_000);
        leader
    }

    /// Like [`new`](Self::new), with the job `j` that has these steps.
    pub fn with_steps(steps: Vec<JobStep>) -> Self {
        Self::new(workload(Job { steps, ..Job::default() }))
    }

    /// Applies a configuration, and lets the leader react.
    pub fn configure(&mut self, workload: Workload) {
        let problems = self.cluster.core.apply(self.cluster.now(), workload, &mut 1_000_000_000);
        assert_eq!(problems, [""; 0]);
        self.settle();
    }

    /// Returns the leader's state.
    pub fn core(&mut self) -> &mut C {
        &mut self.cluster.core
    }

    /// Submits a task without running a turn, and returns the response.
    pub fn try_submit(&mut self, spec: TaskSpec) -> Submitted {
        self.cluster.submitted += 1;
        let id = TaskId::from_u128(u128::from(self.cluster.submitted).rotate_right(8));
        let now = self.cluster.now();
        self.core().engine_mut().submit(now, vec![(Submission { id, spec }, None)], &mut 1_000_000).remove(0)
    }

    /// Submits a task that must be accepted, and lets the leader react.
    pub fn submit(&mut self, spec: TaskSpec) -> TaskId {
        let Submitted::Accepted { id } = self.try_submit(spec) else { panic!("rejected") };
        self.settle();
        id
    }

    /// Runs one turn, and returns its changes without writing them.
    pub fn decide(&mut self) -> Vec<Change> {
        self.cluster.decide()
    }

    /// Commits changes.
    pub fn write(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.cluster.log.write(changes);
    }

    /// Runs and commits turns until nothing is due.
    pub fn settle(&mut self) {
        self.cluster.settle();
    }

    /// Advances the time in steps of 500 ms.
    pub fn pass(&mut self, ms: u64) {
        (0..ms / 500).for_each(|_| self.cluster.advance(500));
    }

    /// Replaces the leader by one that has read the committed changes.
    pub fn fail_over(&mut self) {
        self.cluster.fail_over();
    }

    /// Returns a retained task.
    pub fn task(&self, id: TaskId) -> &Task {
        self.cluster.core.db().get(id).expect("retained")
    }

    /// Returns the open attempts by the names of their tasks, without the prefix `j/`.
    pub fn running(&self) -> BTreeMap<String, AttemptId> {
        let name =
            |id| self.task(id).spec.name.as_deref().unwrap_or_default().trim_start_matches("j/").to_owned();
        let attempts = self.cluster.core.engine().attempts().iter();
        attempts.map(|(attempt, _)| (name(attempt.task), attempt)).collect()
    }

    /// Returns the names of the running tasks, sorted and separated by spaces.
    pub fn names(&self) -> String {
        self.running().into_keys().collect::<Vec<_>>().join(" ")
    }

    /// Reports the outcome of an attempt. `text` is the result of a success, or the output of a failure.
    pub fn report(&mut self, attempt: AttemptId, end: AttemptEnd, text: Option<&str>) {
        let node = self.task(attempt.task).attempt(attempt.number).expect("assigned").node.clone();
        let text = text.map(Box::<str>::from);
        let (result, tail) = if end.is_success() { (text, None) } else { (None, text) };
        let ms = self.cluster.ms;
        self.core().engine_mut().internals().attempts.runs(attempt);
        self.cluster.report(
            node,
            Outcome {
                started_ms: Some(ms),
                result,
                output_line: tail.clone(),
                tail,
                ..outcome(attempt, end, ms)
            },
        );
    }

    /// Makes the running task with this name exit, and lets the leader react.
    pub fn exit(&mut self, name: &str, code: i32, text: Option<&str>) {
        let attempt =
            *self.running().get(name).unwrap_or_else(|| panic!("{name} is not among: {}", self.names()));
        self.report(attempt, AttemptEnd::Exited { code }, text);
        self.settle();
    }

    /// Retries a task, and lets the leader react.
    pub fn retry(&mut self, id: TaskId) {
        self.cluster.core.retry(self.cluster.now(), &id.to_string()).expect("retried");
        self.settle();
    }

    /// Resumes a run, and lets the leader react.
    pub fn resume(&mut self, id: TaskId, options: &Resume) {
        self.cluster.core.resume_run(self.cluster.now(), &id.to_string(), options).expect("resumed");
        self.settle();
    }

    /// Drains a node with a deadline that has already passed, or removes its drain.
    pub fn set_drained(&mut self, node: &str, is_drained: bool) {
        let node = node.parse().expect("valid");
        let order = match is_drained {
            true => OperateOrder::Drain {
                node,
                said: Annotation::default(),
                deadline_in_ms: Some(0),
                absent: false,
            },
            false => OperateOrder::Undrain { node },
        };
        let now = self.cluster.now();
        self.core().engine_mut().operate(now, order).expect("applied");
        self.settle();
    }

    /// Cancels a task, and lets the leader react.
    pub fn cancel(&mut self, id: TaskId) {
        let now = self.cluster.now();
        self.core().engine_mut().cancel_task(now, id).expect("cancelled");
        self.settle();
    }

    /// Lets the tasks with these names succeed, and checks that each is the only one that runs.
    pub fn succeed_in_turn(&mut self, names: &str) {
        for name in names.split(' ') {
            assert_eq!(self.names(), name);
            self.exit(name, 0, None);
        }
    }

    /// Returns the node of the running task with this name.
    pub fn node_of(&self, name: &str) -> String {
        self.cluster.core.engine().attempts().get(self.running()[name]).expect("open").node.to_string()
    }

    /// Returns the note of a task, or an empty string.
    pub fn note(&self, id: TaskId) -> &str {
        self.task(id).note.as_deref().unwrap_or_default()
    }

    /// Returns the state of a run, and those of its steps as text.
    pub fn states(&self, id: TaskId) -> (TaskState, String) {
        let view = self.cluster.core.run_view(&id.to_string(), &RunQuery::default()).expect("a run");
        let steps: Vec<_> = view.steps.iter().map(|step| step.state.to_string()).collect();
        (view.task.state, steps.join(" "))
    }
}
