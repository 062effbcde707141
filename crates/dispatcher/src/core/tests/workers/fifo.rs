//! Submission order across kinds.

use std::time::Duration;

use proto::api::Submitted;
use proto::task::{Rate, TaskSpec};
use proto::{TaskId, level};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use task_engine::testing::levels;
use task_engine::testing::queue_keys::rules;
use task_engine::testing::workers::{KIND, Worker, task};

use super::fixture::Leader;

const KINDS: [&str; 6] = ["a", "b", "c", "paused", "limited", "unserved"];

fn fifo(kind: &str, queue: &str) -> TaskSpec {
    let mut spec = TaskSpec { kind: kind.to_owned(), ..task(&[]) };
    spec.labels.insert(queue.to_owned(), "1".to_owned());
    rules(&mut spec).fifo = true;
    if kind == "limited" {
        rules(&mut spec).keys.get_or_insert_default().rate = Some(Rate::new(1, Duration::from_secs(3_600)));
    }
    spec
}

fn cluster(slots: u32) -> (Leader, Worker) {
    let mut worker = Worker::new("w", slots);
    worker.request.kinds.extend(KINDS[..5].iter().map(ToString::to_string));
    worker.request.labels = ["bulk", "urgent"].map(|queue| (queue.to_owned(), "1".to_owned())).into();
    (Leader::with(|settings| settings.levels = levels(level::SIXTH)), worker)
}

/// Runs the tasks of one response, and returns them in order.
fn round(leader: &mut Leader, worker: &mut Worker) -> Vec<TaskId> {
    let starts = leader.starts(worker);
    leader.core.engine.queue().check();
    starts.iter().for_each(|attempt| worker.succeed(*attempt, "1"));
    starts.iter().map(|attempt| attempt.task).collect()
}

#[test]
fn ready_tasks_start_in_submission_order_and_blocked_kinds_hold_up_nothing() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut leader, mut worker) = cluster(rng.random_range(1..4));
        leader.core.pause_kind(leader.now(), "paused", Some(Default::default())).unwrap();
        let (mut submitted, mut started) = (Vec::new(), Vec::new());
        for turn in 0..200 {
            leader.ms += rng.random_range(0..2);
            for _ in 0..if turn < 40 { rng.random_range(0..8) } else { 0 } {
                let index = rng.random_range(0..KINDS.len());
                let id = leader.submit(fifo(KINDS[index], "bulk"));
                submitted.extend((index < 3).then_some(id));
            }
            started.extend(round(&mut leader, &mut worker));
            if turn == 30 {
                leader.fail_over();
            }
        }
        started.retain(|id| submitted.contains(id));
        assert_eq!(started, submitted, "seed {seed}");
    }
}

#[test]
fn a_backlog_takes_turns_with_other_queues_and_kinds() {
    let (mut leader, mut worker) = cluster(1);
    (0..100).for_each(|number| _ = leader.submit(fifo(KINDS[number / 50], "bulk")));
    leader.pass(1_000);
    let others = [fifo("a", "urgent"), task(&[])].map(|spec| leader.submit(spec));
    let mut started = Vec::new();
    for _ in 0..4 {
        leader.ms += 1;
        started.extend(round(&mut leader, &mut worker));
    }
    assert_eq!(started[2..], others);
}

#[test]
fn the_option_requires_its_feature_level() {
    let mut leader = Leader::with(|settings| settings.levels = levels(level::FIFTH));
    let response = leader.try_submit(fifo(KIND, "bulk"));
    assert!(!matches!(response, Submitted::Accepted { .. }));
    assert!(format!("{response:?}").contains("fifo tasks require feature level 6"), "{response:?}");
}
