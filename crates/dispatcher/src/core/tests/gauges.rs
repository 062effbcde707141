//! Gauges that are more than simple counts.

use std::time::Duration;

use proto::status::LogStatus;
use proto::task::{Limit, Rules, TaskSpec, TaskState};
use task_engine::testing::capacity;

use super::Cluster;

#[test]
fn the_oldest_of_the_queue_lacks_a_slot_or_a_node_but_no_lock() {
    let mut cluster = Cluster::new([capacity(2, &["a"], &[])]);
    let locked = || {
        let limits = vec![Limit { key: "tape".to_owned(), max: 1 }];
        let rules = Some(Box::new(Rules { limits, ..Rules::default() }));
        TaskSpec { rules, ..TaskSpec::new("a", vec![]) }
    };
    let elsewhere = || {
        let labels = [("zone".to_owned(), "mars".to_owned())].into();
        TaskSpec { labels, ..TaskSpec::new("a", vec![]) }
    };
    let plain = || TaskSpec::new("a", vec![]);
    // The second waits for the lock, the third for a node that does not exist, the last for a slot.
    for spec in [locked(), locked(), elsewhere(), plain(), plain()] {
        cluster.ms += 100;
        cluster.submit(spec);
        cluster.core.dispatch(cluster.now());
    }
    cluster.ms += 500;
    let log =
        LogStatus { bytes: 0, live_bytes: 0, budget_bytes: 0, segments: 0, limit: None, key_bytes: None };
    let gauges = cluster.core.gauges(cluster.now(), log);
    assert_eq!(gauges.queue_oldest, Duration::from_millis(700));
    let count = |wanted| gauges.tasks.iter().find(|(state, _)| *state == wanted).map(|(_, count)| *count);
    assert_eq!((count(TaskState::Running), count(TaskState::Queued)), (Some(2), Some(3)));
}
