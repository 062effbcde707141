//! The largest records and responses fit into a log segment and an RPC frame.

use std::collections::BTreeMap;

use proto::api::ListFilter;
use proto::progress::{CHECKPOINT_BYTES_MAX, Checkpoint};
use proto::task::{
    Attempt, AttemptEnd, Condition, Dependency, Limit, QueueKeys, Rate, Rules, TaskSpec, TaskState,
};
use proto::{ClusterId, Epoch, FRAME_BYTES_MAX, FencingToken, Grant, Incarnation, TaskId};

use super::sized;
use crate::database::Database;
use crate::record::{self, Returned, Spared, Task};

/// Returns a task whose fields have their maximum sizes.
fn stuffed(n: u64) -> Task {
    let mut spec = TaskSpec::new("k".repeat(64), vec![0; 4_096]);
    spec.name = Some("n".repeat(256));
    spec.idempotency_key = Some(format!("{n:0256}"));
    let id = TaskId::from_u128(u128::MAX);
    let (mut keys, key) = (Box::<QueueKeys>::default(), Some("k".repeat(256)));
    (keys.rate_key, keys.fair, keys.unique) = (key.clone(), key.clone(), key);
    (keys.debounce_ms, keys.debounce_max_ms) = (Some(u64::MAX), Some(u64::MAX));
    keys.rate = Some(Rate::new(u32::MAX, std::time::Duration::MAX));
    spec.rules = Some(Box::new(Rules {
        keys: Some(keys),
        start_at_ms: Some(u64::MAX),
        delay_ms: Some(u64::MAX),
        queue_timeout_ms: Some(u64::MAX),
        after: vec![Dependency { task: id, on: Condition::Success }; Rules::AFTER_MAX],
        limits: vec![Limit { key: "k".repeat(128), max: u32::MAX }; Rules::LIMITS_MAX],
        permanent_exit_codes: vec![i32::MIN; Rules::CODES_MAX],
        on_failure: Some("c".repeat(Rules::ON_FAILURE_BYTES_MAX)),
        ..Rules::default()
    }));
    spec.labels = (0..32).map(|n| (format!("{n:064}"), "v".repeat(256))).collect();
    let mut task = Task {
        isolated: true,
        shares_process: true,
        suspicion: Some(Box::new(record::Suspicion {
            trial_ms: u64::MAX,
            is_prime: true,
            is_accused: true,
            reserved_until_ms: Some(u64::MAX),
        })),
        id: TaskId::from_u128(u128::from(n) << 64),
        revision: u64::MAX / 2,
        order: 0,
        body: None,
        entry_payload_bytes: 0,
        deleted_body_crc: None,
        state: TaskState::Running,
        submitted_ms: u64::MAX,
        finished_ms: None,
        not_before_ms: Some(u64::MAX),
        attempt_count: 0,
        failed: 0,
        lost: 0,
        spared: Spared { faults: u32::MAX, stops: u32::MAX },
        polling: Some(Box::new(crate::Polling { since_ms: u64::MAX, exit_code: 255 })),
        attempts: vec![],
        waits_for: spec.rules().after.clone(),
        note: Some("n".repeat(512).into()),
        output_line: None,
        checkpoint: Checkpoint::new(vec![7; CHECKPOINT_BYTES_MAX]).ok().map(Box::new),
        returned: Some(Box::new(Returned::Result("r".repeat(5_000).into()))),
        left: None,
        run: None,
        reopened: true,
        retried_ms: u64::MAX,
        acknowledged: None,
        archive: u64::MAX,
        outcome_order: u64::MAX / 2,
        purged_stream: u64::MAX / 2,
        hook_due: true,
        progress: None,
        charge: Default::default(),
        held_until_ms: 0,
        history: Some(Box::new(proto::history::Steps {
            steps: vec![
                proto::history::Step {
                    at_ms: u64::MAX,
                    state: TaskState::Cancelling,
                    until_ms: Some(u64::MAX)
                };
                16
            ],
            forgotten: u32::MAX,
        })),
        spec,
    };
    for number in 1..=1_001 {
        task.push_attempt(Attempt {
            number,
            node: "n".repeat(63).parse().expect("valid"),
            incarnation: Incarnation::from_u128(u128::MAX),
            token: FencingToken { cluster: ClusterId::from_u128(u128::MAX), epoch: Epoch(u64::MAX) },
            grant: Grant(u64::MAX),
            assigned_ms: u64::MAX,
            started_ms: Some(u64::MAX),
            ended_ms: None,
            end: None,
            usage: Some(Box::default()),
            output: proto::output::sizes(u64::MAX, u64::MAX).map(Box::new),
            leftovers: Some(Box::new(proto::task::leftovers(
                u32::MAX,
                (0..9).map(|n| n.to_string().repeat(99)),
            ))),
        });
        task.end_attempt(number, AttemptEnd::Failed { message: "m".repeat(2_000) }, u64::MAX);
    }
    task.left = Some("l".repeat(500).into());
    task.set_output_line(task.attempt_count, Some(&"o".repeat(2_000)));
    task
}

fn encoded(of: &impl serde::Serialize) -> usize {
    rmp_serde::to_vec_named(of).expect("encodes").len()
}

#[test]
fn the_fullest_record_fits_into_a_segment_and_lists_of_them_into_a_frame() {
    let record = record::encode(&stuffed(1)).len();
    // One append takes 48 KiB.
    assert!(record < 46 * 1024, "{record} bytes");
    for n in [400_u64, sized(600, 2_000)] {
        let mut db = Database::default();
        let mut task = stuffed(1);
        if n > 400 {
            task.spec.labels.clear();
        }
        for n in 1..=n {
            db.insert(Task { id: TaskId::from_u128(u128::from(n) << 64), ..task.clone() });
        }
        let page = db.list(&ListFilter::default()).expect("listed");
        assert!(encoded(&page) < FRAME_BYTES_MAX, "{} bytes", encoded(&page));
        assert!(page.total == Some(n) && page.tasks.len() > 100, "{}", page.tasks.len());

        // A client that watches all tasks and repeats its request eventually receives each of them.
        let mut known: BTreeMap<TaskId, u64> = db.iter().map(|task| (task.id, 0)).collect();
        for _ in 0..sized(6, 20) {
            let tasks: Vec<_> = known.iter().map(|(id, revision)| (*id, *revision)).collect();
            let views = db.views(&tasks);
            assert!(encoded(&views) < FRAME_BYTES_MAX, "{} bytes", encoded(&views));
            known.extend(views.into_iter().map(|view| (view.id, view.revision)));
        }
        assert!(known.values().all(|revision| *revision > 0));
    }
}

#[test]
fn a_record_is_read_as_it_was_written() {
    let plain = Task { spec: TaskSpec::new("noop", vec![]), attempts: vec![], ..stuffed(1) };
    // Without leftovers and usage, attempts are stored as lists, which are longer if they have sizes.
    let mut listed = stuffed(1);
    for (attempt, index) in listed.attempts.iter_mut().zip(0..) {
        attempt.leftovers = None;
        attempt.usage = None;
        attempt.output = proto::output::sizes(index, 2 * index).map(Box::new);
    }
    for task in [stuffed(1), plain, listed] {
        let record = record::encode(&task);
        match record::decode(1, &record).expect("readable") {
            record::Record::Task(read) => assert_eq!(*read, task),
            other => panic!("{other:?}"),
        }
    }
}
