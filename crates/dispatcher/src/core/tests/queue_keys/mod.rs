//! Rate limits, fairness, and unique and debounced tasks.

mod fairness;
mod rates;
mod unique;

use std::sync::Arc;

use attempts::Budget;
use coord::log::BodyRef;
use proto::api::{ApiErrorKind, Submission, Submitted};
use proto::level::{self, Levels};
use proto::task::{AttemptEnd, QueueKeys, Rules, TaskSpec, TaskState};
use proto::{AttemptId, TaskId};

use super::cluster::{Cluster, capacity};

/// Returns a cluster at the third level with one node that has `slots` slots.
fn cluster(slots: u32) -> Cluster {
    let mut cluster = Cluster::new([capacity(slots, &["noop", "exec"], &[])]);
    let levels = Arc::new(Levels { cluster: level::THIRD, members: Vec::new() });
    cluster.core.engine.internals().settings.levels = tokio::sync::watch::channel(levels).1;
    cluster
}

fn task(change: impl FnOnce(&mut QueueKeys)) -> TaskSpec {
    let mut spec = TaskSpec::new("noop", Vec::new());
    change(rules(&mut spec).keys.get_or_insert_default());
    spec
}

fn rules(spec: &mut TaskSpec) -> &mut Rules {
    spec.rules.get_or_insert_default()
}

impl Cluster {
    fn offer(&mut self, spec: TaskSpec, body: Option<BodyRef>, mut room: u64) -> Submitted {
        self.submitted += 1;
        // Descending, so that a new leader does not read the tasks in the order of submission.
        let id = TaskId::from_u128(u128::from(u64::MAX - self.submitted) << 64);
        self.core.engine.submit(self.now(), vec![(Submission { id, spec }, body)], &mut room).remove(0)
    }

    fn accept(&mut self, spec: TaskSpec) -> TaskId {
        match self.offer(spec, None, u64::MAX) {
            Submitted::Accepted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Dispatches, and returns the open attempts.
    fn running(&mut self) -> Vec<AttemptId> {
        while self.core.dispatch(self.now()) {}
        self.core.engine.attempts().by_incarnation().flat_map(|(_, _, attempts)| attempts.iter()).collect()
    }

    /// Dispatches, finishes every open attempt with the exit code, and returns their tasks.
    fn round(&mut self, code: i32) -> Vec<TaskId> {
        let attempts = self.running();
        for attempt in &attempts {
            self.core.engine.finish_attempt(
                self.now(),
                *attempt,
                AttemptEnd::Exited { code },
                Budget::Counts,
            );
        }
        attempts.iter().map(|attempt| attempt.task).collect()
    }

    fn state_of(&self, id: TaskId) -> TaskState {
        self.core.db().state_of(id).expect("known")
    }

    #[track_caller]
    fn assert_why(&self, id: TaskId, expected: &str) {
        let reason = self.core.why(self.now(), self.core.db().get(id).expect("retained"), false).reason;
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
        assert_eq!(refusal(&mut cluster(1), task(change)), ApiErrorKind::Invalid);
    }
}
