//! Paused kinds, rates and failure groups.

use proto::TaskId;
use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkDone, BulkOrder};
use proto::failures::GroupAction;
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::task::TaskState;
use proto::worker::{TaskError, WorkerOutcome};
use task_engine::Unmet;
use task_engine::testing::workers::{KIND, Worker, task};

use super::fixture::{Explain, Leader};
use crate::core::Bulk;

const BACKOFF_MS: u64 = 100_000;

/// The actions of an operator and of a failing worker.
trait Incidents {
    fn limit(&mut self, running: u32);

    fn pause(&mut self, is_paused: bool) -> bool;

    /// Submits a task and fails its first attempt.
    fn failing(&mut self, worker: &mut Worker, retries: u32, message: &str) -> TaskId;

    fn fail_all(&mut self, worker: &mut Worker, message: &str);

    fn groups(&self) -> Vec<String>;

    /// Applies an action to the largest group, or only counts if `counted` is `None`.
    fn act(&mut self, action: GroupAction, counted: Option<&BulkDone>) -> BulkDone;
}

impl Incidents for Leader {
    fn limit(&mut self, running: u32) {
        let quota = Quota { running: Some(running), ..Quota::default() };
        self.core.operate(self.now(), OperateOrder::SetQuota { kind: KIND.to_owned(), quota }).unwrap();
    }

    fn pause(&mut self, is_paused: bool) -> bool {
        self.core.pause_kind(self.now(), KIND, is_paused.then(Annotation::default)).unwrap().changed
    }

    fn failing(&mut self, worker: &mut Worker, retries: u32, message: &str) -> TaskId {
        let mut spec = task(&[]);
        spec.retries.max = retries;
        let id = self.submit(spec);
        self.fail_all(worker, message);
        id
    }

    fn fail_all(&mut self, worker: &mut Worker, message: &str) {
        for attempt in self.starts(worker) {
            let mut error = TaskError::default();
            error.message.push_str(message);
            let end = worker.end(attempt, WorkerOutcome::Failed);
            (end.error, end.retry_after_ms) = (Some(error), Some(BACKOFF_MS));
        }
        self.sync(worker);
        self.pass(100);
    }

    fn groups(&self) -> Vec<String> {
        let groups = self.core.db().failures(None).groups;
        groups.iter().map(|group| format!("{} {}+{}", group.error, group.retrying, group.failed)).collect()
    }

    fn act(&mut self, action: GroupAction, counted: Option<&BulkDone>) -> BulkDone {
        let id = self.core.db().failures(None).groups.remove(0).id.unwrap();
        let (mut order, scope) = action.request(id.parse().unwrap(), None);
        (order.expect, order.as_of_ms) = counted.map(|done| (done.matched, done.as_of_ms)).unzip();
        let mut bulk = Bulk::for_group(&self.core, self.now(), order, scope).unwrap();
        (0..10).find_map(|_| self.core.advance(self.now(), &mut bulk)).unwrap().unwrap()
    }
}

#[test]
fn a_pause_survives_a_failover_and_resuming_restores_the_quota() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 8));
    leader.limit(2);
    assert!(leader.pause(true) && !leader.pause(true));
    let ids = [(); 5].map(|()| leader.submit(task(&[])));
    assert_eq!(leader.starts(&mut worker), []);
    leader.fail_over();
    assert_eq!(leader.starts(&mut worker), []);
    assert!(leader.why(ids[0]).contains("was paused"), "{}", leader.why(ids[0]));
    assert!(leader.pause(false));
    assert_eq!(leader.starts(&mut worker).len(), 2);

    leader.limit(0);
    assert_eq!(leader.core.operations(leader.now()).paused_kinds.len(), 1);
    leader.limit(3);
    assert_eq!(leader.starts(&mut worker).len(), 1);
    leader.pause(true);
    let quota = Quota { queued: Some(9), ..Quota::default() };
    leader.core.operate(leader.now(), OperateOrder::SetQuota { kind: KIND.to_owned(), quota }).unwrap();
    leader.core.operate(leader.now(), OperateOrder::RemoveQuota { kind: KIND.to_owned() }).unwrap();
    assert_eq!(leader.starts(&mut worker), []);
    assert!(leader.pause(false));
    assert_eq!(leader.starts(&mut worker).len(), 2);
    assert!(leader.pause(true) && leader.pause(false));
    assert_eq!(leader.core.operations(leader.now()).quotas, []);
}

#[test]
fn rates_cover_one_minute_and_the_age_includes_retries() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 8));
    let oldest = leader.failing(&mut worker, 1, "down");
    leader.failing(&mut worker, 1, "down");
    leader.submit(task(&[]));
    let attempt = leader.starts(&mut worker)[0];
    worker.succeed(attempt, "1");
    leader.sync(&mut worker);
    leader.core.take_counted();
    let figures = |leader: &Leader| {
        let kind = leader.core.workers(leader.now(), false).kinds.remove(0);
        [kind.succeeded_per_minute, kind.failed_per_minute, kind.oldest_ms].map(Option::unwrap)
    };
    assert_eq!(figures(&leader), [1, 2, 200]);
    leader.core.engine.cancel(leader.now(), &oldest.to_string()).unwrap();
    leader.pass(60_000);
    assert_eq!(figures(&leader), [0, 0, 60_100]);
}

#[test]
fn actions_change_only_the_counted_tasks_of_their_group() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 8));
    let retrying = leader.failing(&mut worker, 5, "order 1 timed out");
    let failed = leader.failing(&mut worker, 0, "order 234 timed out");
    let other = leader.failing(&mut worker, 5, "card declined");
    leader.fail_over();
    assert_eq!(leader.groups(), ["order # timed out 1+1", "card declined 1+0"]);

    let to_cancel = leader.act(GroupAction::Cancel, None);
    let to_retry = leader.act(GroupAction::Retry, None);
    let late = leader.failing(&mut worker, 5, "order 5 timed out");
    assert_eq!(leader.act(GroupAction::Retry, Some(&to_retry)).done, 2);
    leader.fail_all(&mut worker, "order 6 timed out");
    let attempts = [retrying, failed, other, late].map(|id| leader.core.db().get(id).unwrap().attempt_count);
    assert_eq!(attempts, [2, 2, 1, 1]);
    assert_eq!(leader.act(GroupAction::Retry, Some(&to_retry)).done, 0, "a repeated request");

    assert_eq!(leader.act(GroupAction::Cancel, Some(&to_cancel)).done, 1);
    assert_eq!(leader.state(retrying), TaskState::Cancelled);
    let to_acknowledge = leader.act(GroupAction::Acknowledge, None);
    assert_eq!(leader.act(GroupAction::Acknowledge, Some(&to_acknowledge)).done, 1);
    let mut groups = leader.groups();
    groups.sort();
    assert_eq!(groups, ["card declined 1+0", "order # timed out 1+0"]);
}

#[test]
fn cancelling_a_busy_group_includes_tasks_that_failed_again_and_reports_the_rest() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 8));
    let [busy, _exhausted] = [50, 1].map(|retries| leader.failing(&mut worker, retries, "down"));
    let counted = leader.act(GroupAction::Cancel, None);
    leader.failing(&mut worker, 50, "another error");
    // The record drops the attempts that preceded the count.
    for _ in 0..10 {
        let ids: Vec<_> = leader.core.db().iter().map(task_store::Task::id).collect();
        ids.into_iter().for_each(|id| leader.core.engine.end_delay(leader.now(), id));
        leader.fail_all(&mut worker, "down");
    }
    let done = leader.act(GroupAction::Cancel, Some(&counted));
    assert_eq!(leader.state(busy), TaskState::Cancelled);
    assert_eq!((done.done, done.omitted.get("changed"), done.warnings.len()), (1, Some(&1), 1));
}

#[test]
fn a_manual_retry_resets_the_age() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 8));
    let id = leader.failing(&mut worker, 0, "down");
    let now = leader.now();
    leader.core.retry(now, &id.to_string()).unwrap();
    leader.commit(usize::MAX);
    leader.fail_over();
    assert_eq!(leader.core.db().oldest_queued_ms(KIND), Some(now.wall_ms));
}

#[test]
fn retries_find_dependents_that_precede_a_restored_task() {
    for is_bulk in [false, true] {
        let mut leader = Leader::new();
        let (now, [root, middle, last]) = (leader.now(), [1, 2, 3].map(|n| TaskId::from_u128(n << 64)));
        for (id, after) in [(last, &[middle][..]), (middle, &[root]), (root, &[])] {
            let mut task = task_store::Task::new(id, task(after), None, 1).into_retried(Vec::new(), 1);
            task.finish(TaskState::Cancelled, now.wall_ms);
            task.note = Some("a dependency failed".into());
            leader.core.engine.internals().db.insert(task);
        }
        if is_bulk {
            let (action, filter) = (BulkAction::Retry, ListFilter::default());
            let order = BulkOrder { action, filter, expect: Some(3), owner: None, as_of_ms: None };
            let mut bulk = Bulk::new(&leader.core, now, order, Unmet::Ignore).unwrap();
            (0..10).find_map(|_| leader.core.advance(now, &mut bulk)).unwrap().unwrap();
        } else {
            leader.core.requeue(now, &root.to_string(), true, Unmet::Reject, None).unwrap();
        }
        assert_eq!([middle, last].map(|id| leader.state(id)), [TaskState::Blocked; 2]);
    }
}

#[test]
fn a_retry_with_history_defers_retained_dependents_of_archived_tasks() {
    let mut leader = Leader::new();
    let (now, [archived, middle, last]) = (leader.now(), [1, 2, 3].map(|n| TaskId::from_u128(n << 64)));
    for (id, after) in [(middle, archived), (last, middle)] {
        let mut task = task_store::Task::new(id, task(&[after]), None, 1);
        task.finish(TaskState::Cancelled, now.wall_ms);
        task.note = Some("a dependency failed".into());
        leader.core.engine.internals().db.insert(task);
    }
    let filter = ListFilter { history: true, ..ListFilter::default() };
    let order = BulkOrder { action: BulkAction::Retry, filter, expect: Some(2), owner: None, as_of_ms: None };
    let mut bulk = Bulk::new(&leader.core, now, order, Unmet::Ignore).unwrap();
    let done = (0..10).find_map(|_| leader.core.advance(now, &mut bulk)).unwrap().unwrap();
    assert_eq!((done.done, done.refused.len()), (0, 2));
}
