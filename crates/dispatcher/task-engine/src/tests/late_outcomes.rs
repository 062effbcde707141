//! The recorded finish time of an attempt whose outcome arrives late.

use attempts::attempt_id;
use proto::TaskId;
use proto::task::TaskSpec;

use super::Cluster;
use crate::testing::{LeaderCore, capacity};

#[test]
fn a_late_outcome_keeps_the_duration_of_the_attempt_and_the_finish_time_of_the_task() {
    // The attempt is assigned at 1.1 s and reported at 56 s.
    let rows = [
        // Columns: the start and finish times by the runner's clock, and the recorded finish time.
        (Some(1_200), 16_200, 16_200),
        (Some(100), 15_100, 16_100),
        (Some(900_000), 915_000, 56_000),
        (Some(1_200), 55_000, 56_000),
        (Some(1_200), 1_100, 1_200),
        (None, 16_200, 56_000),
    ];
    for (started_ms, ended_ms, expected) in rows {
        let mut cluster = Cluster::new([capacity(1, &["noop"], &[])]);
        cluster.submit(TaskSpec::new("noop", Vec::new()));
        cluster.pass(100);
        cluster.ms = 56_000;
        let id = TaskId::from_u128(1 << 64);
        cluster.end_at(attempt_id(id, 1), started_ms, ended_ms);
        let task = cluster.core.db().get(id).expect("retained");
        let times = (task.attempts[0].ended_ms, task.finished_ms);
        assert_eq!(times, (Some(expected), Some(56_000)), "{started_ms:?} to {ended_ms}");
    }
}
