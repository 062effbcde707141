//! Rate limits, fairness, and unique and debounced tasks.

mod fairness;
mod rates;
mod unique;

use proto::TaskId;
use proto::api::{ApiErrorKind, Submitted};
use proto::task::QueueKeys;

use super::Cluster;
use crate::testing::capacity;
use crate::testing::queue_keys::task;

impl Cluster {
    #[track_caller]
    fn assert_why(&self, id: TaskId, expected: &str) {
        let reason = self.core.why_queued(self.now(), id);
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn the_leader_checks_the_keys_and_the_feature_level() {
    let refusal = |cluster: &mut Cluster, spec| match cluster.offer(spec, None, u64::MAX) {
        Submitted::Refused(error) => error.kind,
        other => panic!("{other:?}"),
    };
    let mut old = Cluster::new([capacity(1, &["noop"], &[])]);
    assert_eq!(refusal(&mut old, task(|keys| keys.fair = Some("a".into()))), ApiErrorKind::Conflict);
    let invalid: [fn(&mut QueueKeys); 5] = [
        |keys| keys.fair = Some(String::new()),
        |keys| keys.unique = Some("k".repeat(257)),
        |keys| keys.rate = Some(proto::task::Rate::new(0, std::time::Duration::from_secs(1))),
        |keys| keys.rate_key = Some("k".into()),
        |keys| keys.debounce_ms = Some(1),
    ];
    for change in invalid {
        assert_eq!(refusal(&mut Cluster::with_slots(1), task(change)), ApiErrorKind::Invalid);
    }
}
