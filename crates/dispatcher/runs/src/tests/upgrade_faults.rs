//! A rolling upgrade with rollbacks under failures, cancellations, and leaders that lose the end of their last turn. The checks use
//! only the state of the machines.

use std::collections::{BTreeMap, BTreeSet};

use proto::job::Job;
use proto::task::{AttemptEnd, TaskState};
use proto::{AttemptId, TaskId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::{Leader, at_latest_level};
use super::rollbacks::upgrade;
use crate::testing::{RunsCore, call};

const NODES: usize = 4;
const PARALLEL: u32 = 2;

/// Number of rounds with faults. The next one must succeed.
const FAULTY_ROUNDS: u32 = 4;

#[derive(Debug, Default)]
struct Machines {
    /// The setups that are in effect on each node, and `verify` once that has succeeded there.
    effects: BTreeMap<String, BTreeSet<&'static str>>,
    /// The exit code of each attempt that has started, once it has one.
    attempts: BTreeMap<AttemptId, Option<i32>>,
}

impl Machines {
    fn start(&mut self, step: &str, node: &str) {
        let effects = self.effects.entry(node.to_owned()).or_default();
        let (required, effect): (&[&str], _) = match step {
            "stop" => (&[], Some("stop")),
            "install" => (&["stop"], Some("install")),
            "migrate" => (&["stop", "install"], Some("migrate")),
            "test" | "verify" => (&["install", "migrate"], None),
            _ => (&[], None),
        };
        assert!(required.iter().all(|it| effects.contains(it)), "{step}@{node} starts with {effects:?}");
        assert!(!(step == "dump" && effects.contains("install")), "{node} is dumped after its installation");
        assert!(
            !(step == "uninstall" && effects.contains("migrate")),
            "{node} is rolled back in the wrong order"
        );
        effects.extend(effect);
    }

    fn succeed(&mut self, step: &str, node: &str) {
        let effects = self.effects.entry(node.to_owned()).or_default();
        match step {
            "start" => effects.remove("stop"),
            "uninstall" => effects.remove("install") | effects.remove("verify"),
            "restore" => effects.remove("migrate"),
            "verify" => effects.insert("verify"),
            _ => false,
        };
    }

    /// Returns the number of upgraded nodes, after checking that all others are unchanged.
    fn upgraded(&self) -> usize {
        let changed = self.effects.iter().filter(|(_, effects)| !effects.is_empty());
        let complete = BTreeSet::from(["install", "migrate", "verify"]);
        changed.inspect(|(node, effects)| assert_eq!(**effects, complete, "{node}")).count()
    }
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

/// Runs turns until the run's outcome is in the log. Cleanups never fail.
fn play(leader: &mut Leader, run: TaskId, machines: &mut Machines, rng: &mut StdRng, fault_rate: f64) {
    for _ in 0..3_000 {
        let running = leader.running();
        assert!(running.len() <= PARALLEL as usize, "{running:?}");
        for (name, attempt) in running {
            let (step, node) = name.split_once('@').unwrap();
            if !machines.attempts.contains_key(&attempt) {
                machines.start(step, node);
            }
            let exit = machines.attempts.entry(attempt).or_default();
            if rng.random_bool(0.5) {
                let fails = !leader.task(attempt.task).is_cleanup() && rng.random_bool(fault_rate);
                let code = *exit.get_or_insert(fails.into());
                if code == 0 {
                    machines.succeed(step, node);
                }
                leader.report(attempt, AttemptEnd::Exited { code }, None);
            }
        }
        if rng.random_bool(fault_rate / 10.0) {
            let now = leader.cluster.now();
            leader.core().engine.stop_run(now, run, rng.random_bool(0.5));
        }
        commit(leader, rng);
        if rng.random_bool(0.2) {
            leader.pass(500);
        }
        if leader.task(run).state().is_final() {
            return;
        }
    }
    panic!("the run does not finish: {:?}", leader.states(run));
}

fn simulate(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let max_failures = Some((seed % 3) as u32);
    let job = Job { node_by_node: true, parallel: Some(PARALLEL), max_failures, ..upgrade() };
    let (mut leader, mut machines) = (at_latest_level(NODES, job), Machines::default());
    let run = leader.submit(call());
    for round in 0.. {
        play(&mut leader, run, &mut machines, rng, if round < FAULTY_ROUNDS { 0.1 } else { 0.0 });
        let upgraded = machines.upgraded();
        if leader.task(run).state() == TaskState::Succeeded {
            return assert_eq!(upgraded, NODES);
        }
        assert!(round < FAULTY_ROUNDS, "the run has failed without a fault: {}", leader.note(run));
        while leader.task(run).can_be_retried() {
            let now = leader.cluster.now();
            leader.core().retry(now, &run.to_string()).unwrap();
            commit(&mut leader, rng);
        }
    }
}

#[test]
fn every_node_is_upgraded_or_rolled_back_whenever_the_run_finishes() {
    for seed in 0..30 {
        std::panic::catch_unwind(|| simulate(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
    }
}
