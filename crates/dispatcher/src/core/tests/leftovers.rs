//! The record and the explanation of processes that outlived their attempt.

use attempts::attempt_id;
use proto::task::{AttemptEnd, TaskSpec};
use task_engine::testing::capacity;

use super::Cluster;

#[test]
fn killed_leftovers_are_bounded_stored_and_explained() {
    let mut cluster = Cluster::new([capacity(1, &["noop"], &[])]);
    let id = cluster.accept(TaskSpec::new("noop", vec![]));
    cluster.core.dispatch(cluster.now());
    let outcome = serde_json::json!({
        "attempt": attempt_id(id, 1), "end": AttemptEnd::Exited { code: 0 }, "ended_ms": cluster.ms, "output_bytes": 0,
        "leftovers": {"count": 2, "names": ["gzip", "x".repeat(100_000)]},
    });
    cluster.report(cluster.nodes[0].id.clone(), serde_json::from_value(outcome).expect("an outcome"));
    cluster.change_leader();
    let task = cluster.core.db().get(id).expect("retained");
    assert_eq!(
        cluster.core.why(cluster.now(), task, false).reason,
        "attempt 1 succeeded; taskd killed 2 leftover processes (gzip, xxxxxxxxxxxxxxx) after the main process exited"
    );

    /// An attempt as older releases read it.
    #[derive(serde::Deserialize)]
    struct OldAttempt {
        end: Option<AttemptEnd>,
    }
    #[derive(serde::Deserialize)]
    struct OldTask {
        attempts: Vec<OldAttempt>,
    }
    let old: OldTask =
        rmp_serde::from_slice(&rmp_serde::to_vec_named(task).expect("encodes")).expect("readable");
    assert_eq!(old.attempts[0].end, Some(AttemptEnd::Exited { code: 0 }));
}
