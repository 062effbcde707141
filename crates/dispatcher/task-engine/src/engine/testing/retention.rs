//! A leader whose finished tasks expire, with its log and a standby.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use coord::log::{Changed, Live};
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::status::LogStatus;
use proto::task::TaskState::{self, Succeeded};
use proto::task::{Condition, Dependency, TaskSpec};
use task_store::{Database, Retention, inspect};

use super::{LeaderCore, levels, settings, turn};
use crate::{Now, Settings};

/// Returns the ID of the task with this number.
pub fn id(n: u64) -> TaskId {
    TaskId::from_u128(u128::from(n) << 64)
}

/// Returns limits that retain ten successful tasks.
pub fn ten() -> Retention {
    Retention { count: 10, ..Retention::default() }
}

/// A leader without runners, its log, and a standby that follows the log.
#[derive(Debug)]
pub struct Cluster<C> {
    /// The leader.
    pub core: C,
    /// The standby's database.
    pub standby: Database,
    /// The live records by their keys.
    pub log: BTreeMap<u128, Live>,
    /// The current time. Only the wall clock advances.
    pub now: Now,
    /// The number of the last task that [`flood`](Self::flood) has run.
    pub flooded: u64,
}

impl<C: LeaderCore> Cluster<C> {
    /// Starts a leader at this feature level.
    pub fn new(level: u32, retention: Retention) -> Self {
        let settings = Settings { retention, levels: levels(level), ..settings() };
        let now = Now { at: Instant::default(), wall_ms: 1_800_000_000_000 };
        let core = turn::recover(settings, Database::default(), now, Duration::ZERO);
        Self { core, standby: Database::default(), log: BTreeMap::new(), now, flooded: 1_000_000 }
    }

    /// Replaces the leader by the standby if `warm`, or else by a node that reads the log.
    pub fn fail_over(&mut self, warm: bool) {
        self.write();
        let replay = || Database::replay(self.log.values().cloned()).expect("readable");
        let standby = std::mem::replace(&mut self.standby, replay());
        turn::replace(&mut self.core, if warm { standby } else { replay() }, self.now, Duration::ZERO);
    }

    /// Commits all changes, and applies them to the standby.
    pub fn write(&mut self) {
        for change in self.core.finish_turn() {
            let (key, revision) = (change.key, change.revision);
            assert!(self.log.get(&key).is_none_or(|known| known.revision < revision), "{change:?}");
            let state = change.body.clone().map(|body| (revision, body));
            self.standby.apply([Changed { key, state }]).expect("readable");
            match change.body {
                Some(body) => self.log.insert(key, Live { key, revision, body }),
                None => self.log.remove(&key),
            };
        }
    }

    /// Returns the live records of one kind.
    pub fn records(&self, kind: &str) -> impl Iterator<Item = &Live> {
        self.log.values().filter(move |live| inspect(live.key, &live.body).expect("readable").kind() == kind)
    }

    /// Returns the size of the live records with their framing.
    pub fn live_bytes(&self) -> u64 {
        self.log.values().map(|live| live.body.len() as u64 + 48).sum()
    }

    /// Reports the size and the budget of the log to the leader.
    pub fn measure(&mut self, budget_bytes: u64) {
        let bytes = self.live_bytes();
        let log =
            LogStatus { bytes, live_bytes: bytes, budget_bytes, segments: 1, limit: None, key_bytes: None };
        self.core.engine_mut().measure(log, 0);
    }

    /// Lets time pass, and does the work that is due.
    pub fn pass(&mut self, span: Duration) {
        self.core.engine_mut().deliver_completions(self.now);
        self.write();
        self.core.run_due_controllers(self.now, &mut { u64::MAX });
        self.write();
        self.now.wall_ms += span.as_millis() as u64;
        self.core.engine_mut().db.set_wall(self.now.wall_ms);
        self.core.tick(self.now);
        self.write();
    }

    /// Submits task `n`, which depends on the success of `after`, with an optional idempotency key.
    pub fn submit(&mut self, n: u64, after: &[u64], key: Option<String>) -> Submitted {
        let mut spec = TaskSpec::new("noop", vec![]);
        spec.idempotency_key = key;
        for task in after {
            spec.rules
                .get_or_insert_default()
                .after
                .push(Dependency { task: id(*task), on: Condition::Success });
        }
        self.core
            .engine_mut()
            .submit(self.now, vec![(Submission { id: id(n), spec }, None)], &mut { u64::MAX })
            .remove(0)
    }

    /// Submits a task that must be accepted.
    pub fn add(&mut self, n: u64, after: &[u64]) {
        assert_eq!(self.submit(n, after, None), Submitted::Accepted { id: id(n) });
    }

    /// Finishes a waiting task without an attempt.
    pub fn finish(&mut self, task: TaskId, state: TaskState) {
        self.core.engine_mut().stop_waiting(task);
        let wall_ms = self.now.wall_ms;
        self.core.engine_mut().db.change(task, |task| task.finish(state, wall_ms));
        self.core.engine_mut().deliver_completions(self.now);
    }

    /// Submits and finishes a task.
    pub fn run(&mut self, n: u64, state: TaskState) {
        self.add(n, &[]);
        self.finish(id(n), state);
    }

    /// Runs unrelated tasks, and lets three seconds pass.
    pub fn flood(&mut self, tasks: u64) {
        self.now.wall_ms += 1;
        for _ in 0..tasks {
            self.flooded += 1;
            self.run(self.flooded, Succeeded);
        }
        self.pass(Duration::from_secs(3));
    }

    /// Returns the state of task `n`, or `None` if it is not retained.
    pub fn shown(&self, n: u64) -> Option<TaskState> {
        self.core.db().get(id(n)).map(|task| task.state())
    }
}
