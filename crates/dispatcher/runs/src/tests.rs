//! Tests of the controller with only the engine.

mod branches;
mod cleanups;
mod fixture;
mod node_by_node;
mod nodes;
mod resume;
mod rollbacks;
mod rolling;
mod setups;
mod steps;
mod upgrade_faults;
mod workspaces;

use lifecycle::Progress;
use proto::TaskId;
use proto::job::{Job, JobStep, StepDependency};
use proto::task::TaskState::{self, Cancelled, Failed, Queued, Running, Succeeded};
use proto::task::{Condition, TaskSpec};
use task_engine::testing::{Log, at};
use task_engine::{Engine, Now, Unmet};

use crate::Runs;

const NOW: Now = at(1_000);
const RUN: TaskId = TaskId::from_u128(1 << 100);

struct Leader {
    log: Log,
    engine: Engine,
    runs: Runs,
}

impl Leader {
    /// Starts `RUN` of a job in which step `b` follows step `a`, and which allows one run at a time.
    fn new() -> Self {
        let step = |name: &str, after| JobStep { after, ..JobStep::new(name, TaskSpec::new("noop", vec![])) };
        let after = vec![StepDependency { step: "a".to_owned(), on: Condition::Success, or_skipped: false }];
        let job =
            Job { steps: vec![step("a", vec![]), step("b", after)], concurrency: Some(1), ..Job::default() };
        let mut leader = Self::elect(Log::default());
        leader.engine.control().set_job("j".parse().unwrap(), Some(job));
        leader.submit(RUN);
        leader
    }

    fn elect(mut log: Log) -> Self {
        let mut engine = log.elect(NOW);
        Self { runs: Runs::recover(&mut engine.control(), NOW, &Progress::default()), engine, log }
    }

    fn submit(&mut self, id: TaskId) {
        let mut spec = TaskSpec::new("job", vec![]);
        spec.rules.get_or_insert_default().job = Some("j".parse().unwrap());
        self.engine.control().create(NOW, id, spec);
        self.run_turns();
    }

    fn advance(&mut self) {
        self.engine.dispatch(NOW);
        self.runs.advance(&mut self.engine.control(), NOW, &mut 1_000_000);
    }

    fn run_turns(&mut self) {
        for _ in 0..5 {
            self.advance();
            self.log.commit(&mut self.engine);
        }
    }

    fn finish_step(&mut self, state: TaskState) {
        let id = self.engine.db().unfinished_steps(RUN).next().unwrap();
        self.engine.control().abort(NOW, id, state, "test");
    }

    /// Returns the state of a run, and then those of its tasks.
    fn states(&self, id: TaskId) -> Vec<TaskState> {
        let run = self.engine.task(id).unwrap();
        [run].into_iter().chain(self.engine.db().steps_of(run)).map(|task| task.state()).collect()
    }
}

#[test]
fn a_step_is_created_only_after_its_cause_was_written() {
    let mut leader = Leader::new();
    leader.finish_step(Succeeded);
    leader.advance();
    assert_eq!(leader.states(RUN), [Running, Succeeded]);
    leader.run_turns();
    assert_eq!(leader.states(RUN), [Running, Succeeded, Queued]);
}

#[test]
fn a_retry_repeats_only_the_failed_step_under_any_leader() {
    let mut leader = Leader::new();
    for state in [Succeeded, Failed] {
        leader.finish_step(state);
        leader.run_turns();
    }
    assert_eq!(leader.states(RUN), [Failed, Succeeded, Failed]);
    leader.engine.retry_task(NOW, RUN, Unmet::Reject).unwrap();
    leader.runs.observe(&mut leader.engine.control());
    leader.log.commit(&mut leader.engine);
    let mut leader = Leader::elect(leader.log);
    leader.run_turns();
    assert_eq!(leader.states(RUN), [Running, Succeeded, Failed, Queued]);
}

#[test]
fn a_new_leader_completes_a_cancellation_and_starts_the_waiting_run() {
    let (mut leader, second) = (Leader::new(), TaskId::from_u128(2 << 100));
    leader.submit(second);
    assert_eq!(leader.states(second), [Queued]);
    leader.engine.cancel_task(NOW, RUN).unwrap();
    leader.log.commit_prefix(&mut leader.engine, 1);
    let mut leader = Leader::elect(leader.log);
    leader.run_turns();
    assert_eq!(leader.states(RUN), [Cancelled, Cancelled]);
    assert_eq!(leader.states(second), [Running, Queued]);
}
