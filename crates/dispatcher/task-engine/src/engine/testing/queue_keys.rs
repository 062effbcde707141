//! Tasks with queue keys, and a cluster that runs them in rounds.

use attempts::Budget;
use coord::log::BodyRef;
use proto::api::{Submission, Submitted};
use proto::task::{AttemptEnd, QueueKeys, Rules, TaskSpec, TaskState};
use proto::{AttemptId, TaskId, level};

use super::{Cluster, LeaderCore, at, capacity};

/// Returns a task with the queue keys that `change` sets.
pub fn task(change: impl FnOnce(&mut QueueKeys)) -> TaskSpec {
    let mut spec = TaskSpec::new("noop", Vec::new());
    change(rules(&mut spec).keys.get_or_insert_default());
    spec
}

/// Returns the rules of a task, and adds them if it has none.
pub fn rules(spec: &mut TaskSpec) -> &mut Rules {
    spec.rules.get_or_insert_default()
}

/// Returns a task with this fairness key.
pub fn of(tenant: &str) -> TaskSpec {
    task(|keys| keys.fair = Some(tenant.to_owned()))
}

/// Returns a task with a unique key, which is the same for each call.
pub fn unique() -> TaskSpec {
    task(|keys| keys.unique = Some("item-7".to_owned()))
}

/// Returns a unique task that is debounced for 10 s, up to a total of 25 s.
pub fn debounced(payload: &str) -> TaskSpec {
    let mut spec = TaskSpec { payload: payload.into(), ..unique() };
    let keys = rules(&mut spec).keys.get_or_insert_default();
    (keys.debounce_ms, keys.debounce_max_ms) = (Some(10_000), Some(25_000));
    spec
}

/// Submits a task, and returns the existing task into which it must be merged.
#[track_caller]
pub fn merged<C: LeaderCore>(cluster: &mut Cluster<C>, spec: TaskSpec) -> TaskId {
    match cluster.offer(spec, None, u64::MAX) {
        Submitted::Existing { id, .. } => id,
        other => panic!("{other:?}"),
    }
}

/// Runs a round, and checks that it includes the task.
#[track_caller]
pub fn assert_in_next_round<C: LeaderCore>(cluster: &mut Cluster<C>, id: TaskId) {
    let round = cluster.round(0);
    assert!(round.contains(&id), "{id} is not in {round:?}");
}

impl<C: LeaderCore> Cluster<C> {
    /// Returns a cluster that supports queue keys, with one node that has `slots` slots.
    pub fn with_slots(slots: u32) -> Self {
        let mut cluster = Self::new([capacity(slots, &["noop", "exec"], &[])]);
        cluster.set_level(level::THIRD);
        cluster
    }

    /// Submits a task while the log has `room` bytes left, and returns the response.
    pub fn offer(&mut self, spec: TaskSpec, body: Option<BodyRef>, mut room: u64) -> Submitted {
        self.submitted += 1;
        // Descending, so that a new leader does not read the tasks in the order of submission.
        let id = TaskId::from_u128(u128::from(u64::MAX - self.submitted) << 64);
        self.core.engine_mut().submit(at(self.ms), vec![(Submission { id, spec }, body)], &mut room).remove(0)
    }

    /// Submits a task that must be accepted.
    pub fn accept(&mut self, spec: TaskSpec) -> TaskId {
        match self.offer(spec, None, u64::MAX) {
            Submitted::Accepted { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Dispatches, and returns the open attempts.
    pub fn running(&mut self) -> Vec<AttemptId> {
        while self.core.dispatch(at(self.ms)) {}
        self.core.engine().attempts.by_incarnation().flat_map(|(_, _, attempts)| attempts.iter()).collect()
    }

    /// Dispatches, finishes every open attempt with the exit code, and returns their tasks.
    pub fn round(&mut self, code: i32) -> Vec<TaskId> {
        let attempts = self.running();
        for attempt in &attempts {
            let end = AttemptEnd::Exited { code };
            self.core.engine_mut().finish_attempt(at(self.ms), *attempt, end, Budget::Counts);
        }
        attempts.iter().map(|attempt| attempt.task).collect()
    }

    /// Returns the state of a known task.
    pub fn state_of(&self, id: TaskId) -> TaskState {
        self.core.db().state_of(id).expect("known")
    }
}
