//! Random jobs with cleanups under cancellations, timeouts, resumptions, and leaders that lose the end of their last turn. The checks
//! use only the records that the commands themselves could keep.

use std::collections::{BTreeMap, BTreeSet};

use proto::job::{AllowedFailures, Job, JobStep, Resume};
use proto::notify::Event;
use proto::task::Condition::{self, Always, Failure, Success};
use proto::task::{AttemptEnd, TaskState};
use proto::{AttemptId, NodeId, TaskId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use runs::testing::{cleanup, on_all_nodes, step, workload};

use super::fixture::{Leader, begin};
use super::notices::notifying;

/// Number of times that a run is resumed with faults. It must then succeed without them.
const FAULTY_RESUMES: u32 = 4;

/// Returns a job as its author writes it.
fn random_steps(rng: &mut StdRng) -> Vec<JobStep> {
    let mut steps: Vec<JobStep> = Vec::new();
    for index in 0..6 {
        let conditions = [Success, Success, Success, Failure, Always];
        let after: Vec<(&str, Condition)> = steps
            .iter()
            .filter_map(|it| Some((&*it.name, *conditions.get(rng.random_range(0..12))?)))
            .collect();
        let mut new = step(&format!("s{index}"), &after);
        (new.task.retries.max, new.task.retries.backoff_ms) = (rng.random_range(0..2), 100);
        match rng.random_range(0..8) {
            0 => new.for_each = Some("[1,2,3]".to_owned()),
            1 => new.task.rules = on_all_nodes(rng.random_bool(0.5).then_some(1)).rules,
            2 => new.allow_failure = Some(AllowedFailures::default()),
            _ => {}
        }
        steps.push(new);
        if rng.random_bool(0.4) {
            steps.push(cleanup(&format!("c{index}"), &format!("s{index}")));
        }
    }
    steps
}

/// Returns the steps that follow `first` through dependencies with one of these conditions, and `first` itself.
fn following<'a>(steps: &'a [JobStep], first: &'a str, conditions: &[Condition]) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::from([first]);
    for step in steps {
        if step.after.iter().any(|it| found.contains(&*it.step) && conditions.contains(&it.on)) {
            found.insert(&step.name);
        }
    }
    found
}

/// One task of a setup: its step, its item, and its node.
type Effect = (String, Option<u32>, NodeId);

/// The records of the commands.
#[derive(Default)]
struct Journal {
    /// The steps that rely on each setup.
    scopes: BTreeMap<String, BTreeSet<String>>,
    /// The exit code of each attempt that has started, once it has one.
    attempts: BTreeMap<AttemptId, (String, Option<i32>)>,
    in_effect: BTreeSet<Effect>,
    /// The items of setups for which a cleanup has started, and which have not been set up again.
    undone: BTreeSet<(String, Option<u32>)>,
    /// The node of the latest task that was bound to the run's node, since the run last started over.
    node: Option<NodeId>,
}

impl Journal {
    fn new(steps: &[JobStep], job: &Job) -> Self {
        let scopes = steps.iter().filter_map(|it| Some((it, it.undoes.as_ref()?))).map(|(cleanup, setup)| {
            // A step that waits for the cleanup, also through other cleanups, does not rely on the setup.
            let mut after = BTreeSet::from([&*cleanup.name]);
            for step in job.steps.iter().cycle().take(job.steps.len().pow(2)) {
                after.extend(step.after.iter().any(|it| after.contains(&*it.step)).then_some(&*step.name));
            }
            let scope = &following(steps, setup, &[Success]) - &after;
            (setup.clone(), scope.into_iter().map(str::to_owned).collect())
        });
        Self { scopes: scopes.collect(), ..Self::default() }
    }

    /// Returns the effect that an attempt has or removes, and whether it removes it.
    fn effect(leader: &Leader, attempt: AttemptId) -> (Effect, bool) {
        let task = leader.task(attempt.task);
        let (of, node) = (task.step_of().unwrap(), task.attempt(attempt.number).unwrap().node.clone());
        // The position of a node can differ between rounds.
        let item = if task.spec.name.as_ref().unwrap().contains('@') && of.for_node.is_none() {
            node.as_str()[1..].parse().ok()
        } else {
            of.index
        };
        ((of.undoes.clone().unwrap_or(of.step.clone()), item, node), of.undoes.is_some())
    }

    fn start(&mut self, leader: &Leader, attempt: AttemptId) {
        let (effect @ (step, item, _), is_cleanup) = &Self::effect(leader, attempt);
        let task = leader.task(attempt.task);
        let is_by_node = task.step_of().unwrap().for_node.is_some();
        if !is_cleanup && (is_by_node || leader.cluster.core.start_context(task).unwrap().workspace.is_some())
        {
            let previous = self.node.replace(effect.2.clone()).filter(|node| *node != effect.2);
            let is_idle = self.in_effect.is_empty() && self.attempts.values().all(|(_, code)| code.is_some());
            assert!(
                previous.is_none_or(|node| is_by_node && is_idle && node < effect.2),
                "{step} changes the node"
            );
        }
        if *is_cleanup {
            let mut running = self.attempts.values().filter(|(_, code)| code.is_none());
            assert_eq!(
                running.find(|(name, _)| self.scopes[step].contains(name)),
                None,
                "{step} is undone too early"
            );
            self.undone.insert((step.clone(), *item));
        } else {
            let relied_on = |(setup, _): &&(String, _)| setup != step && self.scopes[setup].contains(step);
            assert_eq!(self.undone.iter().find(relied_on), None, "{step} starts after a cleanup");
            self.undone.remove(&(step.clone(), *item));
            self.in_effect.extend(self.scopes.contains_key(step).then(|| effect.clone()));
        }
        self.attempts.insert(attempt, (leader.task(attempt.task).step_of().unwrap().step.clone(), None));
    }

    /// Returns the exit code of an attempt, which is `code` unless the attempt has exited before.
    fn exit(&mut self, leader: &Leader, attempt: AttemptId, code: i32) -> i32 {
        let (effect, is_cleanup) = Self::effect(leader, attempt);
        let recorded = &mut self.attempts.get_mut(&attempt).unwrap().1;
        if recorded.is_none() && is_cleanup && code == 0 {
            self.in_effect.remove(&effect);
        }
        *recorded.get_or_insert(code)
    }
}

/// Runs turns until the run's outcome is in the log. Returns true if a cleanup has failed, or was cancelled or skipped.
fn play(leader: &mut Leader, run: TaskId, journal: &mut Journal, rng: &mut StdRng, fault_rate: f64) -> bool {
    let mut is_disturbed = false;
    for _ in 0..3_000 {
        let (running, now) = (leader.running(), leader.cluster.now());
        for attempt in running.values().filter(|it| !journal.attempts.contains_key(it)).collect::<Vec<_>>() {
            journal.start(leader, *attempt);
        }
        for (name, attempt) in running {
            if rng.random_bool(0.5) {
                let code = journal.exit(leader, attempt, rng.random_bool(fault_rate * 3.0).into());
                is_disturbed |= code != 0 && name.starts_with('c');
                leader.report(attempt, AttemptEnd::Exited { code }, None);
            } else if rng.random_bool(fault_rate / 2.0) {
                is_disturbed |= name.starts_with('c');
                _ = leader.core().engine.cancel_task(now, attempt.task);
            }
        }
        if rng.random_bool(fault_rate / 2.0) {
            _ = leader.core().engine.cancel_task(now, run);
        } else if rng.random_bool(fault_rate / 4.0) {
            leader.core().engine.stop_run(now, run, true);
        } else if rng.random_bool(fault_rate / 8.0) {
            is_disturbed = true;
            _ = leader.core().engine.cancel_without_cleanup(now, &run.to_string());
        }
        commit(leader, rng);
        if rng.random_bool(0.2) {
            leader.pass(500);
        }
        if leader.task(run).state().is_final() {
            return is_disturbed;
        }
    }
    panic!("the run does not finish: {:?}", leader.states(run));
}

fn commit(leader: &mut Leader, rng: &mut StdRng) {
    let changes = leader.decide();
    if rng.random_bool(0.15) {
        let count = rng.random_range(0..=changes.len());
        leader.write(changes.into_iter().take(count));
        leader.fail_over();
    } else {
        leader.write(changes);
    }
}

/// Returns false if the seed yields an invalid job.
fn simulate(seed: u64) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut steps = random_steps(rng);
    let (node_by_node, workspace_bytes) = (seed % 4 == 3, (seed % 4 == 2).then_some(1 << 20));
    steps.iter_mut().filter(|_| node_by_node).for_each(|step| step.task.rules = None);
    let mut job = Job { steps: steps.clone(), node_by_node, workspace_bytes, ..Job::default() };
    jobs::add_implied_dependencies(&mut job);
    if !jobs::check(&job).is_empty() {
        return false;
    }
    let (mut journal, (mut leader, run)) = (Journal::new(&steps, &job), begin(job.clone()));
    for resumes in 0.. {
        let fault_rate = if resumes > FAULTY_RESUMES { 0.0 } else { 0.05 };
        let is_disturbed = play(&mut leader, run, &mut journal, rng, fault_rate);
        let (state, note) = (leader.task(run).state(), leader.note(run).to_owned());
        // A run that is cancelled before it has resumed was reported earlier.
        if !journal.in_effect.is_empty() && !leader.task(run).has_not_run() {
            assert!(
                is_disturbed && note.contains("was not undone"),
                "{:?}: {state}, {note}",
                journal.in_effect
            );
            let is_notified =
                leader.core().notices().notices_of("ops").iter().any(|it| it.event == Event::Failed);
            let was_forced = leader.task(run).run.as_ref().unwrap().skips_cleanup;
            assert!(
                state.is_failure() && is_notified || state == TaskState::Cancelled && was_forced,
                "{state}"
            );
        }
        if state == TaskState::Succeeded {
            break;
        }
        assert!(resumes <= FAULTY_RESUMES, "the run has failed without a fault: {note}");
        // The current definition differs in the positions of its steps.
        job.steps.rotate_left(1);
        leader.configure(notifying(workload(job.clone())));
        let from = steps.iter().filter(|_| rng.random_bool(0.05)).map(|it| it.name.clone()).collect();
        let (current_definition, start_over) = (rng.random_bool(0.3), rng.random_bool(0.15));
        let options = Resume { from, current_definition, start_over, ..Resume::default() };
        journal.node.take_if(|_| start_over);
        while leader.task(run).state().is_final() {
            let now = leader.cluster.now();
            leader.core().resume_run(now, &run.to_string(), &options).unwrap();
            commit(&mut leader, rng);
            if leader.task(run).state() == TaskState::Succeeded {
                break;
            }
        }
    }
    assert_eq!(journal.in_effect, BTreeSet::new());
    true
}

fn simulate_all(seeds: std::ops::Range<u64>) {
    let valid = seeds.clone().filter(|seed| {
        std::panic::catch_unwind(|| simulate(*seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"))
    });
    assert!(valid.count() > seeds.count() / 2);
}

#[test]
fn every_started_setup_is_undone_or_reported_and_no_step_runs_after_its_cleanup() {
    simulate_all(0..60);
}

#[test]
#[ignore = "long: simulates a thousand runs"]
fn cleanups_are_safe_for_many_seeds() {
    simulate_all(60..1_000);
}
