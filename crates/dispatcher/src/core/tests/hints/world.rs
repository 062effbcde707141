//! A cluster with the work that has the problem, and with other tasks and settings that no hint may affect.

use std::collections::BTreeSet;

use placement::MemberInfo;
use proto::api::{Submission, Submitted};
use proto::hint::Hint;
use proto::job::RunQuery;
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::task::{Condition, Dependency, Rules, TaskSpec, TaskState};
use proto::{NodeId, TaskId, level};
use runs::testing::{RunsCore as _, call, command, valid_job, workload};
use task_engine::testing::set_budget;
use task_store::Task;

use super::application::{
    Application, OTHER_KIND, PARENT_KIND, SUBJECT, SUBJECT_KIND, WORKFLOW_KIND, name_of, worker_task,
    workflow,
};
use super::commands::{commands_in, execute};
use super::executors::{Node, WorkerProcess};
use crate::core::tests::Cluster;

/// The time between two heartbeats, and between two requests of a worker, in milliseconds.
const ROUND_MS: u64 = 500;

/// The time within which a condition has to be met, in milliseconds.
const TIMEOUT_MS: u64 = 100_000;

/// A duration that does not pass during a row, in milliseconds.
pub(super) const LONG_MS: u64 = 900_000;

/// The number of hints that an operator follows from one task to the next.
const HOPS_MAX: usize = 6;

/// The name of a task that occupies something that the subject needs.
pub(super) const BLOCKER: &str = "blocker";

const BYSTANDER: &str = "bystander";
const PAUSED_KIND: &str = "shop.paused";
const DRAINED_NODE: &str = "spare";

/// The work that contains the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Alone,
    Chain,
    Job,
    Workflow,
    /// A workflow that is a step of another one.
    Child,
}

/// The type of process that runs the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Executor {
    Node,
    Worker,
}

pub(super) struct World {
    pub(super) setting: Setting,
    pub(super) executor: Executor,
    pub(super) cluster: Cluster,
    pub(super) application: Application,
    /// The kind of the subject.
    pub(super) kind: String,
    /// The size of the log's budget, if it has one.
    pub(super) budget_bytes: Option<u64>,
    /// The quota that the subject's kind must have at the end.
    pub(super) expected_quota: Quota,
    /// The names of the steps that must have succeeded at the end, once for each success.
    pub(super) expected_effects: Vec<&'static str>,
    nodes: Vec<Node>,
    /// The worker of the other steps, followed by those of the subject.
    workers: Vec<WorkerProcess>,
    members: Vec<MemberInfo>,
    /// The task that the user waits for: the subject, the end of the chain, the run, or the outermost workflow.
    root: Option<TaskId>,
    /// Unrelated tasks, each with the state and the number of attempts that it must keep.
    bystanders: Vec<(TaskId, TaskState, u32)>,
    /// The variants of the hints that were printed as expected.
    followed: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(setting: Setting, executor: Executor) -> Self {
        let subject = match executor {
            Executor::Node => command(&["true"]),
            Executor::Worker => worker_task(SUBJECT_KIND),
        };
        let mut cluster = Cluster::new(Vec::new());
        cluster.set_level(level::FIFTH);
        cluster.core.engine.internals().settings.payload_inline_max = 4_096;
        let mut world = Self {
            setting,
            executor,
            cluster,
            kind: subject.kind.clone(),
            application: Application::new(subject),
            budget_bytes: None,
            expected_quota: Quota { queued: Some(1_000), ..Quota::default() },
            expected_effects: match setting {
                Setting::Alone => vec![SUBJECT],
                _ => vec!["first", SUBJECT, "last"],
            },
            nodes: vec![Node::new("n0")],
            workers: vec![
                WorkerProcess::new("other", &[OTHER_KIND, WORKFLOW_KIND, PARENT_KIND]),
                WorkerProcess::new("w0", &[SUBJECT_KIND]),
            ],
            members: Vec::new(),
            root: None,
            bystanders: Vec::new(),
            followed: BTreeSet::new(),
        };
        world.pass(3_000);
        world.add_bystanders();
        world
    }

    fn add_bystanders(&mut self) {
        self.set_quota(self.expected_quota);
        self.drain(DRAINED_NODE, None);
        self.pause_kind(PAUSED_KIND);
        self.application.held.insert(BYSTANDER);
        let running = self.submit(BYSTANDER, worker_task(OTHER_KIND));
        let mut delayed = self.subject_spec().clone();
        delayed.rules.get_or_insert_default().delay_ms = Some(LONG_MS);
        let delayed = self.submit(BYSTANDER, delayed);
        self.bystanders = vec![(running, TaskState::Running, 1), (delayed, TaskState::Scheduled, 0)];
        self.pass(1_000);
    }

    /// Returns the definition of the subject. Changes apply to the next submission.
    pub(super) fn subject_spec(&mut self) -> &mut TaskSpec {
        &mut self.application.steps[1].task
    }

    pub(super) fn subject_rules(&mut self) -> &mut Rules {
        self.subject_spec().rules.get_or_insert_default()
    }

    /// Returns the node that the cluster has from the start.
    pub(super) fn node(&mut self) -> &mut Node {
        &mut self.nodes[0]
    }

    /// Returns the worker of the subject that the cluster has from the start.
    pub(super) fn worker(&mut self) -> &mut WorkerProcess {
        &mut self.workers[1]
    }

    /// Starts the node `n1`.
    pub(super) fn add_node(&mut self) -> &mut Node {
        self.nodes.push(Node::new("n1"));
        &mut self.nodes[1]
    }

    /// Starts a second worker for the subject.
    pub(super) fn add_worker(&mut self) -> &mut WorkerProcess {
        self.workers.push(WorkerProcess::new("w1", &[SUBJECT_KIND]));
        &mut self.workers[2]
    }

    /// Replaces the leader.
    pub(super) fn change_leader(&mut self) {
        self.cluster.change_leader();
        self.members.clear();
    }

    pub(super) fn operate(&mut self, order: OperateOrder) {
        self.cluster.core.operate(self.cluster.now(), order).unwrap();
    }

    /// Changes the limits of the subject's kind that `quota` sets.
    pub(super) fn set_quota(&mut self, quota: Quota) {
        self.operate(OperateOrder::SetQuota { kind: self.kind.clone(), quota });
    }

    pub(super) fn drain(&mut self, node: &str, deadline_in_ms: Option<u64>) -> NodeId {
        let node: NodeId = node.parse().unwrap();
        let said = Annotation::default();
        self.operate(OperateOrder::Drain { node: node.clone(), deadline_in_ms, absent: true, said });
        node
    }

    pub(super) fn pause_kind(&mut self, kind: &str) {
        self.cluster.core.pause_kind(self.cluster.now(), kind, Some(Annotation::default())).unwrap();
    }

    /// Submits a task without letting the leader react.
    pub(super) fn submit(&mut self, name: &str, spec: TaskSpec) -> TaskId {
        self.cluster.submitted += 1;
        let id = TaskId::from_u128(u128::from(self.cluster.submitted) << 64);
        let submission = Submission { id, spec: TaskSpec { name: Some(name.to_owned()), ..spec } };
        let now = self.cluster.now();
        let response = self.cluster.core.engine.submit(now, vec![(submission, None)], &mut 1_000_000);
        assert!(matches!(response[..], [Submitted::Accepted { .. }]), "{response:?}");
        id
    }

    /// Starts a task with the subject's current definition, which keeps running.
    pub(super) fn start_blocker(&mut self) -> TaskId {
        self.application.held.insert(BLOCKER);
        let spec = self.subject_spec().clone();
        let id = self.submit(BLOCKER, spec);
        self.until("the blocker runs", |world| world.task(id).state() == TaskState::Running);
        id
    }

    /// Applies the job's current definition.
    pub(super) fn configure(&mut self) {
        let steps = self.application.steps.iter().chain(&self.application.rollback).cloned().collect();
        let now = self.cluster.now();
        assert_eq!(self.cluster.core.apply(now, workload(valid_job(steps)), &mut 1_000_000), [""; 0]);
    }

    /// Submits the work, and returns its root.
    pub(super) fn start(&mut self) -> TaskId {
        self.start_with(|_| ())
    }

    /// Like [`start`](Self::start), with changed options for the root.
    pub(super) fn start_with(&mut self, change: impl FnOnce(&mut Rules)) -> TaskId {
        let [first, subject, last] = self.application.steps.clone().map(|step| step.task);
        let (name, mut spec) = match self.setting {
            Setting::Alone => (SUBJECT, subject),
            Setting::Chain => {
                let first = self.submit("first", first);
                let subject = self.submit(SUBJECT, after(first, Condition::Success, subject));
                ("last", after(subject, Condition::Success, last))
            }
            Setting::Job => {
                self.configure();
                ("run", call())
            }
            Setting::Workflow => ("order", workflow(WORKFLOW_KIND)),
            Setting::Child => ("batch", workflow(PARENT_KIND)),
        };
        change(spec.rules.get_or_insert_default());
        let root = self.submit(name, spec);
        self.root = Some(root);
        root
    }

    /// Submits the work, and returns the subject once its attempt is running. The attempt continues until it is released.
    pub(super) fn start_and_hold(&mut self) -> TaskId {
        self.application.held.insert(SUBJECT);
        self.start();
        let subject = self.subject_in(TaskState::Running);
        self.pass(1_000);
        subject
    }

    /// Lets the attempts of the tasks with this name finish.
    pub(super) fn release(&mut self, name: &str) {
        self.application.held.remove(name);
    }

    pub(super) fn root(&self) -> TaskId {
        self.root.expect("the work has started")
    }

    pub(super) fn task(&self, id: TaskId) -> &Task {
        self.cluster.core.db().get(id).expect("retained")
    }

    /// Waits until a task meets a condition, and returns it.
    pub(super) fn find(&mut self, what: &str, condition: impl Fn(&Task) -> bool) -> TaskId {
        let search = |world: &Self| world.cluster.core.db().iter().find(|task| condition(task)).map(Task::id);
        self.until(what, |world| search(world).is_some());
        search(self).unwrap()
    }

    /// Waits until a task of the subject has this state, and returns it.
    pub(super) fn subject_in(&mut self, state: TaskState) -> TaskId {
        self.find(&format!("the subject is {state}"), |task| {
            name_of(task) == SUBJECT && task.state() == state
        })
    }

    /// Lets the nodes, the workers and the leader work for some time.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / ROUND_MS {
            let members: Vec<_> = self.nodes.iter().filter_map(Node::member).collect();
            if members != self.members {
                let now = self.cluster.now();
                let absent = std::sync::Arc::clone(&self.cluster.core.engine.settings().absent);
                self.cluster.core.engine.members(now, &members, absent);
                self.members = members;
            }
            if let Some(bytes) = self.budget_bytes {
                set_budget(&mut self.cluster.core, bytes);
            }
            self.nodes.iter_mut().for_each(|node| node.work(&mut self.cluster, &mut self.application));
            self.workers.iter_mut().for_each(|worker| worker.work(&mut self.cluster, &mut self.application));
            self.cluster.advance(ROUND_MS);
        }
    }

    pub(super) fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline_ms = self.cluster.ms + TIMEOUT_MS;
        while !condition(self) {
            assert!(self.cluster.ms < deadline_ms, "timed out waiting until {what}\n{}", self.describe());
            self.pass(ROUND_MS);
        }
    }

    /// Returns the hint that `taskd task why` prints.
    pub(super) fn hint(&self, id: TaskId) -> Option<String> {
        self.cluster.core.why(self.cluster.now(), self.task(id), false).remedy
    }

    /// Returns the hints that an operator reads who starts at the root, and follows each hint that points to another task.
    fn trail(&self) -> Vec<String> {
        let core = &self.cluster.core;
        let next = |hint: &String| match hint.split(' ').collect::<Vec<_>>()[..] {
            ["taskd", "task", "why", id] => self.hint(core.db().find(id).unwrap().id()),
            ["taskd", "job", "status", id] => {
                let steps = core.run_view(id, &RunQuery::default()).unwrap().steps;
                let mut tasks = steps.into_iter().flat_map(|step| step.tasks);
                self.hint(tasks.find(|task| !task.state.is_final())?.id)
            }
            _ => None,
        };
        std::iter::successors(self.hint(self.root()), next).take(HOPS_MAX).collect()
    }

    /// Waits until the hints lead from the root to this one, checks that the problem persists, and returns the printed text.
    pub(super) fn expect(&mut self, hint: Hint) -> String {
        let text = hint.to_string();
        self.until(&format!("a hint is: {text}"), |world| world.trail().contains(&text));
        self.pass(2_000);
        assert!(self.trail().contains(&text), "the hint has disappeared: {text}\n{}", self.describe());
        self.followed.insert(hint.into());
        text
    }

    /// Runs the commands in a hint, which must succeed, and returns their output.
    pub(super) fn run(&mut self, hint: &str) -> String {
        let commands = commands_in(hint);
        assert!(!commands.is_empty(), "the hint has no command: {hint}");
        let now = self.cluster.now();
        let outputs = commands.into_iter().map(|command| {
            execute(&mut self.cluster.core, now, command)
                .unwrap_or_else(|error| panic!("taskd {command}: {error}"))
        });
        outputs.collect()
    }

    /// Waits for a hint, and runs its commands.
    pub(super) fn follow(&mut self, hint: Hint) -> String {
        let text = self.expect(hint);
        self.run(&text)
    }

    /// Waits for a hint, and checks that its commands show `detail`.
    pub(super) fn read(&mut self, hint: Hint, detail: &str) {
        let output = self.follow(hint);
        assert!(output.contains(detail), "{detail} is not in {output}");
    }

    /// Checks that the work succeeds, and that nothing else has changed. Returns the variants of the hints that the row expected.
    pub(super) fn finish(mut self) -> BTreeSet<&'static str> {
        self.until("the work succeeds", |world| world.task(world.root()).state() == TaskState::Succeeded);
        self.pass(3_000);
        self.application.effects.sort_unstable();
        self.expected_effects.sort_unstable();
        assert_eq!(self.application.effects, self.expected_effects);
        let db = self.cluster.core.db();
        for task in db.iter().filter(|task| self.application.has_step(name_of(task))) {
            assert_eq!(self.hint(task.id()), None, "a hint remains for {}", name_of(task));
        }
        for &(id, state, attempts) in &self.bystanders {
            assert_eq!(
                (self.task(id).state(), self.task(id).attempt_count),
                (state, attempts),
                "a bystander"
            );
        }
        let settings = db.settings();
        let drained: Vec<_> = settings.drains().map(|(node, _)| node.as_str()).collect();
        assert_eq!(drained, [DRAINED_NODE]);
        assert!(settings.paused().is_none() && settings.kind_pause(PAUSED_KIND).is_some());
        assert_eq!(settings.quota(&self.kind), Some(self.expected_quota));
        self.followed
    }

    /// Explains all tasks, for the message of a failure.
    fn describe(&self) -> String {
        let core = &self.cluster.core;
        let lines = core.db().iter().filter(|task| name_of(task) != BYSTANDER).map(|task| {
            let why = core.why(self.cluster.now(), task, false);
            format!("  {} {}: {}: {}; hint: {:?}", why.id, name_of(task), why.state, why.reason, why.remedy)
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Adds a dependency to a task.
pub(super) fn after(task: TaskId, on: Condition, mut spec: TaskSpec) -> TaskSpec {
    spec.rules.get_or_insert_default().after.push(Dependency { task, on });
    spec
}
