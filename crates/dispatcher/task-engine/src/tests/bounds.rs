//! Bounds on growth, exhaustion and starvation, regardless of the length of a term and the size of the queue.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::{Budget, Fence, attempt_id};
use clock::Instant;
use coord::log::Live;
use lifecycle::Progress;
use placement::MemberInfo;
use proto::api::{Submission, Submitted};
use proto::leader::OutcomeReport;
use proto::task::{AttemptEnd, Condition, Dependency, LostPolicy, Rules, TaskSpec, TaskState};
use proto::{Grant, Incarnation, NodeId, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_store::Database;

use crate::testing::{EngineOnly, INCARNATION, LeaderCore, capacity, heartbeat, outcome, settings};
use crate::{Engine, Now};

const NOW: Now = Now { at: Instant::from_nanos(1_000_000_000), wall_ms: 1_000 };

/// A leader with one runner of `slots` slots, whose heartbeat it has received.
struct Lone {
    core: EngineOnly,
    node: NodeId,
    incarnation: Incarnation,
    slots: u32,
}

impl Lone {
    fn new(slots: u32) -> Self {
        let mut lone = Self::over(Database::default(), slots);
        lone.core.engine.members(NOW, &[lone.member()], Default::default());
        let grant = lone.beat(None);
        lone.beat(Some(grant));
        lone
    }

    /// Creates a leader over `db`, without members.
    fn over(db: Database, slots: u32) -> Self {
        let (node, incarnation): (NodeId, _) = ("n1".parse().expect("valid"), INCARNATION);
        let fence = Fence::new(NOW.at, Duration::from_secs(4), Duration::from_secs(30), Duration::ZERO);
        let (rng, fresh) = (StdRng::seed_from_u64(1), Duration::from_secs(3));
        let engine = Engine::recover(settings(), db, fence, fresh, rng, NOW, &Progress::default());
        Self { core: EngineOnly { engine }, node, incarnation, slots }
    }

    fn member(&self) -> MemberInfo {
        let (address, labels) = (self.node.to_string(), BTreeMap::new());
        MemberInfo { node: self.node.clone(), address, incarnation: self.incarnation, labels }
    }

    fn beat(&mut self, grant: Option<Grant>) -> Grant {
        let beat = heartbeat(&self.node, grant, capacity(self.slots, &["noop"], &[]));
        let reply = self.core.engine.heartbeat(NOW, beat).expect("answered");
        self.core.engine.acknowledged(NOW, &self.node, self.incarnation);
        reply.grant
    }

    fn submit(&mut self, n: u64, change: impl FnOnce(&mut TaskSpec)) -> TaskId {
        let id = TaskId::from_u128(u128::from(n) << 64);
        let mut spec = TaskSpec::new("noop", vec![]);
        change(&mut spec);
        let submitted = self.core.engine.submit(NOW, vec![(Submission { id, spec }, None)], &mut 1_000_000);
        assert_eq!(submitted, [Submitted::Accepted { id }]);
        id
    }

    fn state(&self, id: TaskId) -> TaskState {
        self.core.db().get(id).expect("accepted").state()
    }
}

#[test]
fn many_heads_that_fit_nowhere_do_not_starve_what_is_behind_them() {
    let mut lone = Lone::new(1);
    for n in 0..10_000 {
        lone.submit(n + 1, |spec| {
            spec.priority = 1;
            spec.labels.insert("disk".to_owned(), n.to_string());
        });
    }
    let last = lone.submit(20_000, |_| ());
    for _ in 0..4 {
        // Something is always due in a busy cluster.
        *lone.core.engine.internals().dispatch_due = true;
        lone.core.dispatch(NOW);
    }
    assert_eq!(lone.state(last), TaskState::Running);
}

#[test]
fn attempts_that_have_ended_leave_no_timer() {
    let mut lone = Lone::new(1);
    let id = lone.submit(1, |spec| spec.run_timeout_ms = Some(24 * 3_600_000));
    lone.core.dispatch(NOW);
    assert_eq!((lone.state(id), lone.core.engine.waiting().timers()), (TaskState::Running, 1));
    let (attempt, end) = (attempt_id(id, 1), AttemptEnd::Exited { code: 0 });
    let outcome = outcome(attempt, end, NOW.wall_ms);
    let report =
        OutcomeReport { node: lone.node.clone(), incarnation: lone.incarnation, outcomes: vec![outcome] };
    assert_eq!(lone.core.engine.outcomes(NOW, report), [attempt]);
    assert_eq!((lone.state(id), lone.core.engine.waiting().timers()), (TaskState::Succeeded, 0));
}

#[test]
fn an_attempt_that_still_waits_to_be_sent_is_not_overdue() {
    let mut lone = Lone::new(1);
    let id = lone.submit(1, |spec| spec.run_timeout_ms = Some(1_000));
    lone.core.dispatch(NOW);
    lone.core.tick(Now { at: NOW.at + Duration::from_secs(20), ..NOW });
    assert!(!lone.core.engine.attempts().get(attempt_id(id, 1)).expect("open").overdue);
    assert_eq!(lone.core.engine.waiting().timers(), 1, "its time is still watched");
}

#[test]
fn nothing_is_assigned_before_the_grant_is_known_to_have_arrived() {
    let mut lone = Lone::over(Database::default(), 1);
    lone.core.engine.members(NOW, &[lone.member()], Default::default());
    let grant = lone.beat(None);
    let id = lone.submit(1, |_| ());
    lone.core.dispatch(NOW);
    assert_eq!(lone.state(id), TaskState::Queued, "the answer with the grant is on its way");
    lone.beat(Some(grant));
    lone.core.dispatch(NOW);
    assert_eq!(lone.state(id), TaskState::Running);
}

#[test]
fn heartbeats_use_up_no_grants() {
    let mut lone = Lone::new(1);
    let grant = lone.beat(None);
    for _ in 0..100 {
        assert_eq!(lone.beat(Some(grant)), grant);
    }
    assert_eq!(lone.beat(None), grant.next(), "a lapse does");
}

/// After a purge, the next leader could not deliver the task's outcome to its dependents.
#[test]
fn what_has_ended_is_not_forgotten_before_those_behind_it_were_told() {
    let mut lone = Lone::new(1);
    lone.core.engine.internals().settings.retention.count = 0;
    let first = lone.submit(1, |_| ());
    let after = Dependency { task: first, on: Condition::Success };
    let behind: Vec<_> = (2..5_000)
        .map(|n| {
            lone.submit(n, |spec| {
                spec.rules = Some(Box::new(Rules { after: vec![after], ..Rules::default() }));
            })
        })
        .collect();
    lone.core.dispatch(NOW);
    lone.core.engine.finish_attempt(
        NOW,
        attempt_id(first, 1),
        AttemptEnd::Exited { code: 0 },
        Budget::Counts,
    );
    let later = Now { wall_ms: NOW.wall_ms + 10_000, ..NOW };
    for _ in 0..2 {
        lone.core.tick(later);
        assert!(lone.core.db().get(first).is_some());
        lone.core.dispatch(NOW);
    }
    assert!(behind.iter().any(|id| lone.state(*id) == TaskState::Blocked), "a turn stays short");
    lone.core.dispatch(NOW);
    lone.core.tick(later);
    assert!(lone.core.db().get(first).is_none());
    assert!(behind.iter().all(|id| lone.state(*id) != TaskState::Blocked));
}

#[test]
fn a_start_that_comes_to_nothing_does_not_count_as_a_wait() {
    let mut lone = Lone::new(1);
    let later = |ms: u64| Now { at: NOW.at + Duration::from_millis(ms), wall_ms: NOW.wall_ms + ms };
    let first = lone.submit(1, |_| ());
    let behind = lone.submit(2, |spec| {
        let after = vec![Dependency { task: first, on: Condition::Success }];
        spec.rules = Some(Box::new(Rules { after, queue_timeout_ms: Some(60_000), ..Rules::default() }));
    });
    lone.core.dispatch(NOW);
    let hour = later(3_600_000);
    lone.core.engine.finish_attempt(
        hour,
        attempt_id(first, 1),
        AttemptEnd::Exited { code: 0 },
        Budget::Counts,
    );
    lone.core.engine.deliver_completions(hour);
    let node = lone.node.clone();
    lone.core.engine.internals().fleet.acknowledged(&node, lone.incarnation, hour.at);
    lone.core.dispatch(hour);
    assert_eq!(lone.state(behind), TaskState::Running);
    lone.core.engine.never_started(hour, attempt_id(behind, 1), "no slot was free");
    lone.core.engine.internals().fleet.revoke(&node, lone.incarnation, hour.at);
    for (ms, expected) in
        [(3_600_200, TaskState::Queued), (3_659_000, TaskState::Queued), (3_661_000, TaskState::TimedOut)]
    {
        lone.core.tick(later(ms));
        assert_eq!(lone.state(behind), expected, "{ms}");
    }
}

#[test]
fn records_leave_out_what_every_reader_fills_in() {
    let mut lone = Lone::new(1);
    let id = lone.submit(1, |_| ());
    lone.core.dispatch(NOW);
    let record =
        lone.core.engine.internals().db.take_changes().into_iter().find(|change| change.key == id.as_u128());
    let record = record.and_then(|change| change.body).expect("accepted");
    assert!(record.len() < 320, "{} bytes", record.len());
}

/// A follower refreshes the members only periodically, so a new leader must not treat a node that recently joined as gone.
#[test]
fn a_new_leader_gives_nobody_up_before_it_can_know_the_members() {
    for joined in [true, false] {
        let mut first = Lone::new(1);
        let id = first.submit(1, |spec| spec.on_lost = LostPolicy::RequeueNow);
        first.core.dispatch(NOW);
        let changes = first.core.engine.internals().db.take_changes().into_iter();
        let live = changes.filter_map(|c| Some(Live { key: c.key, revision: c.revision, body: c.body? }));
        let db = Database::replay(live).expect("readable");
        let mut next = Lone::over(db, 1);
        next.core.engine.members(NOW, &[], Default::default());
        next.core.dispatch(NOW);
        assert_eq!(next.state(id), TaskState::Running, "it has just begun to look");
        if joined {
            next.core.engine.members(NOW, &[next.member()], Default::default());
        }
        next.core.dispatch(Now { at: NOW.at + Duration::from_secs(1), ..NOW });
        assert_eq!(next.state(id), if joined { TaskState::Running } else { TaskState::Queued });
    }
}
