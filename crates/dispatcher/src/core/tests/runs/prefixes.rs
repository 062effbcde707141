//! Random jobs under leaders that lose the end of their last turn.

use std::collections::{BTreeMap, BTreeSet};

use proto::job::{Job, JobStep, RunQuery, StepState};
use proto::notify::Event;
use proto::task::{AttemptEnd, Condition, TaskState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use runs::testing::{call, step, workload};

use super::fixture::Leader;
use super::notices::notifying;

fn random_job(rng: &mut StdRng) -> Job {
    let conditions = [Condition::Success, Condition::Success, Condition::Failure, Condition::Always];
    let names = ["s0", "s1", "s2", "s3", "s4", "s5"];
    let steps = names.iter().enumerate().map(|(index, name)| {
        let after: Vec<_> = names[..index]
            .iter()
            .filter_map(|it| Some((*it, *conditions.get(rng.random_range(0..10))?)))
            .collect();
        JobStep { for_each: rng.random_bool(0.3).then(|| "[1,2,3]".to_owned()), ..step(name, &after) }
    });
    Job { steps: steps.collect(), ..Job::default() }
}

#[test]
fn no_step_runs_twice_or_against_its_condition_and_every_failure_is_reported() {
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let job = random_job(&mut rng);
        let mut leader = Leader::new(notifying(workload(job.clone())));
        let run = leader.submit(call());
        // The tasks whose assignment was written, and so may have run. A report that is lost is repeated with another outcome, as if
        // the next leader had fenced the node.
        let mut started = BTreeMap::new();
        for turn in 0.. {
            assert!(turn < 1_000, "seed {seed}: the run does not finish");
            let running: Vec<_> = leader.running().into_iter().collect();
            for (name, attempt) in running {
                assert_eq!(*started.entry(name).or_insert(attempt.task), attempt.task, "seed {seed}");
                if rng.random_bool(0.5) {
                    leader.report(attempt, AttemptEnd::Exited { code: rng.random_bool(0.2).into() }, None);
                }
            }
            let changes = leader.decide();
            if rng.random_bool(0.3) {
                let count = rng.random_range(0..=changes.len());
                leader.write(changes.into_iter().take(count));
                leader.fail_over();
            } else {
                leader.write(changes);
            }
            if leader.task(run).state().is_final() {
                break;
            }
        }

        // The expected steps follow from the recorded outcomes alone.
        let tasks: BTreeMap<_, _> =
            leader.cluster.core.db().steps_of(leader.task(run)).map(|it| (it.id(), it)).collect();
        let view = leader.cluster.core.run_view(&run.to_string(), &RunQuery::default()).unwrap();
        let (mut succeeded, mut failed, mut any_failed) = (BTreeSet::new(), BTreeSet::new(), false);
        for (step, view) in job.steps.iter().zip(view.steps) {
            let own: Vec<_> =
                tasks.values().filter(|task| task.step_of().unwrap().step == step.name).collect();
            let is_met = |it: &proto::job::StepDependency| match it.on {
                Condition::Success => succeeded.contains(&it.step),
                Condition::Failure => failed.contains(&it.step),
                Condition::Always => true,
            };
            let count = if !step.after.iter().all(is_met) {
                0
            } else if step.for_each.is_some() {
                3
            } else {
                1
            };
            assert_eq!(
                (own.len(), view.state == StepState::Skipped),
                (count, count == 0),
                "seed {seed}: {}",
                step.name
            );
            let has_failed = own.iter().any(|task| task.state() != TaskState::Succeeded);
            any_failed |= has_failed;
            if has_failed
                || step.after.iter().any(|it| it.on == Condition::Success && failed.contains(&it.step))
            {
                failed.insert(step.name.clone());
            } else if count > 0 {
                succeeded.insert(step.name.clone());
            }
        }
        assert_eq!(leader.task(run).state() == TaskState::Failed, any_failed, "seed {seed}");
        assert_eq!(
            leader.core().notices().notices_of("ops").iter().any(|it| it.event == Event::Failed),
            any_failed,
            "seed {seed}"
        );
    }
}
