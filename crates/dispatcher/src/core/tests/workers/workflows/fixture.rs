//! A leader with one worker, whose decisions a test makes or scripts.

use std::collections::BTreeMap;

use proto::api::ApiError;
use proto::gate::{Signal, SignalReceipt, for_message, gate};
use proto::job::{Resume, ResumePlan, StepAction};
use proto::task::{TaskSpec, TaskState};
use proto::worker::{TaskError, WorkerEnd, WorkerOutcome, WorkerStart};
use proto::workflow::{Cleanup, Continuation, Decision, Message, NewStep, Replay, Successor, Work};
use proto::{AttemptId, TaskId, level};
use task_engine::Settings;
use task_engine::testing::workers::{Worker, task};
use task_engine::testing::{LeaderCore, levels, set_budget};
use task_store::Task;

use crate::core::tests::workers::fixture::Leader;

pub(super) const ORDER: &str = "shop.order";

pub(super) struct Shop {
    pub(super) leader: Leader,
    pub(super) worker: Worker,
    /// The attempts that the worker holds.
    pub(super) held: BTreeMap<AttemptId, WorkerStart>,
    pub(super) budget: Option<u64>,
}

pub(super) fn workflow() -> TaskSpec {
    let mut spec = TaskSpec { kind: ORDER.to_owned(), payload: b"[7]".to_vec(), ..task(&[]) };
    spec.rules.get_or_insert_default().workflow = true;
    spec
}

pub(super) fn new_step(name: &str, work: Work) -> NewStep {
    NewStep { name: name.to_owned(), work, digest: None }
}

pub(super) fn step(name: &str) -> NewStep {
    step_of_bytes(name, 0)
}

pub(super) fn step_of_bytes(name: &str, bytes: usize) -> NewStep {
    new_step(name, Work::Task(Box::new(TaskSpec { owner: None, payload: vec![b'1'; bytes], ..task(&[]) })))
}

pub(super) fn child(name: &str) -> NewStep {
    new_step(name, Work::Task(Box::new(workflow())))
}

pub(super) fn sleep(name: &str, ms: u64) -> NewStep {
    new_step(name, Work::Gate(gate(None, Some(ms))))
}

pub(super) fn signal(name: &str, timeout_ms: Option<u64>) -> NewStep {
    new_step(name, Work::Gate(gate(Some(name.to_owned()), timeout_ms)))
}

pub(super) fn receive(name: &str, topic: &str, timeout_ms: Option<u64>) -> NewStep {
    new_step(name, Work::Gate(for_message(topic.to_owned(), timeout_ms)))
}

/// Returns a message whose key is its value.
pub(super) fn message(topic: &str, value: &str) -> Message {
    Message { topic: topic.to_owned(), value: value.to_owned(), key: value.to_owned(), by: None }
}

pub(super) fn any(names: &[&str]) -> Continuation {
    Continuation::Any(names.iter().map(|name| (*name).to_owned()).collect())
}

pub(super) fn restart(payload: &str, read_signals: &[&str]) -> Decision {
    let read_signals = read_signals.iter().map(|name| (*name).to_owned()).collect();
    Decision { restart: Some(Successor { payload: payload.to_owned(), read_signals }), ..run(Vec::new()) }
}

/// Returns the results of the steps that have one, as `NAME=RESULT`.
pub(super) fn results(replay: &Replay) -> String {
    let steps =
        replay.steps.iter().filter_map(|step| Some(format!("{}={}", step.name, step.result.as_ref()?)));
    steps.collect::<Vec<_>>().join(" ")
}

pub(super) fn cleanup(name: &str, only_on_failure: bool) -> Cleanup {
    Cleanup { name: name.to_owned(), task: task(&[]), only_on_failure }
}

pub(super) fn decision(steps: Vec<NewStep>, then: Continuation) -> Decision {
    Decision::new(steps, then)
}

/// Returns a decision that adds steps and waits for all of them.
pub(super) fn run(steps: Vec<NewStep>) -> Decision {
    let names = steps.iter().map(|step| step.name.clone()).collect();
    decision(steps, Continuation::All(names))
}

pub(super) fn succeed(result: &str) -> Decision {
    decision(Vec::new(), Continuation::Succeed(Some(result.to_owned())))
}

pub(super) fn error(message: &str) -> TaskError {
    let mut error = TaskError::default();
    (error.type_name, error.message) = ("Oops".to_owned(), message.to_owned());
    error
}

pub(super) fn fail(step: Option<&str>) -> Decision {
    decision(Vec::new(), Continuation::Fail(error("gave up"), step.map(str::to_owned)))
}

/// Returns the steps of a replay as `NAME=STATE`, or as `NAME` if they are unfinished.
pub(super) fn outcomes(replay: &Replay) -> String {
    let steps = replay.steps.iter().map(|step| match step.state {
        Some(state) => format!("{}={state}", step.name),
        None => step.name.clone(),
    });
    steps.collect::<Vec<_>>().join(" ")
}

/// Returns the names of the steps that a retry repeats.
pub(super) fn repeated(plan: &ResumePlan) -> Vec<&str> {
    plan.steps.iter().filter(|step| step.action == StepAction::Run).map(|step| step.name.as_str()).collect()
}

pub(super) fn name_of(start: &WorkerStart) -> &str {
    start.step.as_ref().map_or("plain", |of| if of.step.is_empty() { "?" } else { &of.step })
}

impl Shop {
    pub(super) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(super) fn at_seventh_level() -> Self {
        Self::with(|settings| settings.levels = levels(level::SEVENTH))
    }

    pub(super) fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let leader = Leader::with(|settings| {
            settings.levels = levels(level::SIXTH);
            change(settings);
        });
        let mut worker = Worker::new("w", 256);
        worker.request.kinds.push(ORDER.to_owned());
        worker.request.workflows = true;
        Self { leader, worker, held: BTreeMap::new(), budget: None }
    }

    /// Handles a request of the worker in one turn. With `kept`, only that many changes survive, and the leader changes.
    pub(super) fn turn(&mut self, kept: Option<usize>) {
        let (now, leader) = (self.leader.now(), &mut self.leader);
        leader.core.engine.set_wall(now.wall_ms);
        self.budget.into_iter().for_each(|budget| set_budget(&mut leader.core, budget));
        leader.send(&mut self.worker).unwrap();
        let mut room =
            self.budget.map_or(u64::MAX, |it| it.saturating_sub(leader.core.db().required_bytes()));
        if leader.core.controllers_are_due(now) {
            leader.core.run_controllers(now, &mut room);
        }
        let response = leader.respond(&self.worker).unwrap();
        leader.commit(kept.unwrap_or(usize::MAX));
        if kept.is_some() {
            return leader.fail_over();
        }
        self.worker.request.ends.retain(|end| !response.acknowledged.contains(&end.attempt));
        self.worker.request.holding.extend(response.starts.iter().map(|start| start.attempt));
        self.held.extend(response.starts.into_iter().map(|start| (start.attempt, start)));
        for attempt in response.cancel {
            self.held.remove(&attempt);
            self.worker.end(attempt, WorkerOutcome::Cancelled);
        }
    }

    /// Runs turns until nothing is due.
    pub(super) fn settle(&mut self) {
        for _ in 0..1_000 {
            self.turn(None);
            if !self.leader.core.has_follow_ups(self.leader.now()) && self.worker.request.ends.is_empty() {
                return;
            }
        }
        panic!("the driver would spin");
    }

    /// Advances the time in steps of 500 ms.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            self.leader.ms += 500;
            self.leader.core.engine.set_wall(self.leader.ms);
            self.leader.core.tick(self.leader.now());
            self.settle();
        }
    }

    pub(super) fn fail_over(&mut self) {
        self.leader.fail_over();
        self.settle();
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) -> TaskId {
        let id = self.leader.submit(spec);
        self.settle();
        id
    }

    /// Returns the names of the running steps, with `?` for a decision.
    pub(super) fn names(&self) -> String {
        let mut names: Vec<_> = self.held.values().map(name_of).collect();
        names.sort_unstable();
        names.join(" ")
    }

    pub(super) fn start(&self, name: &str) -> &WorkerStart {
        let found = self.held.values().find(|start| name_of(start) == name);
        found.unwrap_or_else(|| panic!("{name} is not among: {}", self.names()))
    }

    pub(super) fn replay(&self) -> &Replay {
        self.start("?").workflow.as_deref().unwrap()
    }

    pub(super) fn end_attempt(&mut self, attempt: AttemptId, outcome: WorkerOutcome) -> &mut WorkerEnd {
        self.held.remove(&attempt);
        self.worker.end(attempt, outcome)
    }

    pub(super) fn end(&mut self, name: &str, outcome: WorkerOutcome) -> &mut WorkerEnd {
        self.end_attempt(self.start(name).attempt, outcome)
    }

    pub(super) fn decide(&mut self, decision: Decision) {
        self.end("?", WorkerOutcome::Succeeded).decided = Some(Box::new(Ok(decision)));
        self.settle();
    }

    pub(super) fn succeed(&mut self, name: &str, result: &str) {
        self.end(name, WorkerOutcome::Succeeded).result = Some(result.to_owned());
        self.settle();
    }

    pub(super) fn fail(&mut self, name: &str) {
        self.end(name, WorkerOutcome::Failed).error = Some(error("broken"));
        self.settle();
    }

    pub(super) fn signal(&mut self, id: TaskId, name: &str, value: &str) -> Result<SignalReceipt, ApiError> {
        let signal = Signal { name: name.to_owned(), value: value.to_owned(), ..Signal::default() };
        let receipt = self.leader.core.signal(self.leader.now(), &id.to_string(), &signal);
        self.settle();
        receipt
    }

    /// Sends a message, and returns its sequence number.
    pub(super) fn send(&mut self, id: TaskId, topic: &str, value: &str) -> Result<u64, ApiError> {
        let receipt =
            self.leader.core.send_message(self.leader.now(), &id.to_string(), message(topic, value));
        self.settle();
        receipt.map(|receipt| receipt.sequence)
    }

    pub(super) fn view(&self, id: TaskId) -> proto::workflow::WorkflowView {
        *self.leader.core.run_view(&id.to_string(), &Default::default()).unwrap().workflow.unwrap()
    }

    pub(super) fn cancel(&mut self, id: TaskId) {
        self.leader.core.engine.cancel_task(self.leader.now(), id).unwrap();
        self.settle();
    }

    pub(super) fn retry(&mut self, id: TaskId) -> Result<(), String> {
        self.leader.core.retry(self.leader.now(), &id.to_string()).map_err(|error| error.message)?;
        self.settle();
        Ok(())
    }

    /// Retries a workflow with options.
    pub(super) fn resume(&mut self, id: TaskId, options: &Resume) -> Result<ResumePlan, String> {
        let plan = self.leader.core.resume_run(self.leader.now(), &id.to_string(), options);
        self.settle();
        plan.map_err(|error| error.message)
    }

    pub(super) fn task(&self, id: TaskId) -> &Task {
        self.leader.core.db().get(id).expect("retained")
    }

    /// Returns the state and the note of a task.
    pub(super) fn outcome(&self, id: TaskId) -> (TaskState, &str) {
        (self.task(id).state(), self.task(id).note.as_deref().unwrap_or_default())
    }
}
