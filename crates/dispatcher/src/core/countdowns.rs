//! The time until the attempts of a silent node or worker are abandoned, for `task why` and the cluster status.

use std::collections::BTreeMap;

use attempts::{Open, Sent, attempt_id};
use clock::Instant;
use promises::Blocked;
use proto::AttemptId;
use proto::hint::Hint;
use proto::status::FenceStatus;
use proto::task::{LostPolicy, TaskState};
use task_engine::{Explanation, Now, may_overlap, span};
use task_store::{Task, unique_key};

use super::Core;

/// Upper bound on the entries for one incarnation in the status. Further attempts are counted in the last entry.
const ENTRIES_MAX: usize = 4;

/// The last condition that has to be met before an attempt is abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Fence,
    Tolerance,
    /// A promise that this node has made to the holder.
    Promise,
    /// The promises that this node must assume to exist, for example after a crash.
    UnknownPromises,
    /// Abandonment waits until the local node is admitted to the roster. This wait has no deadline.
    Admission,
}

impl Core {
    /// Returns the earliest time at which an attempt can be abandoned without its node's confirmation, and the cause of the wait.
    fn countdown(&self, now: Now, attempt: AttemptId, open: &Open) -> (Instant, Awaited) {
        let promised = self.engine.fences().promised_until(now, &open.node);
        let is_member =
            self.engine.fleet().get(&open.node).is_some_and(|it| it.member == Some(open.incarnation));
        if let Some(until) = promised
            && self.db().get(attempt.task).is_some_and(may_overlap)
            && !is_member
            && !self.engine.fences().may_return(now, &open.node, self.engine.fleet())
        {
            return (until, Awaited::Promise);
        }
        let until = self.engine.fences().tolerated_until(open);
        match self.engine.fences().may_abandon(now, &open.node, open.incarnation) {
            Err(Blocked::Unadmitted) => (until.max(promised.unwrap_or_default()), Awaited::Admission),
            Err(Blocked::Promised(end)) if end > until && promised.is_some() => (end, Awaited::Promise),
            Err(Blocked::Promised(end)) if end > until => (end, Awaited::UnknownPromises),
            _ if open.tolerance.is_zero() => (until, Awaited::Fence),
            _ => (until, Awaited::Tolerance),
        }
    }

    /// Returns the attempts on silent nodes that may still run, grouped by the time at which they are abandoned.
    pub(crate) fn fences(&self, now: Now) -> Vec<FenceStatus> {
        let mut fences = Vec::new();
        for (node, incarnation, attempts) in self.engine.attempts().by_incarnation() {
            let current_runner =
                self.engine.fleet().get(node).filter(|runner| runner.incarnation == Some(incarnation));
            // At the start of a term no heartbeat has arrived yet, which does not mean that the node is silent.
            let silent = match current_runner.and_then(|runner| runner.acknowledged) {
                Some(at) => now.at.since(at) > self.engine.fleet().fresh,
                None => self.engine.fleet().knows_members(now.at),
            };
            if !silent || self.engine.attempts().are_on_worker(attempts) {
                continue;
            }
            // For each remaining time in milliseconds, the number of attempts and how many of them will run again.
            let mut groups: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            for attempt in attempts.iter() {
                let Some(open) = self.engine.attempts().get(attempt).filter(|open| open.sent != Sent::Unsent)
                else {
                    continue;
                };
                let runs_again = self.db().get(attempt.task).is_some_and(|task| {
                    task.state() == TaskState::Running && task.spec.on_lost != LostPolicy::Fail
                });
                let left = self.countdown(now, attempt, open).0.since(now.at);
                let group = groups.entry(u64::try_from(left.as_millis()).unwrap_or(u64::MAX)).or_default();
                *group = (group.0 + 1, group.1 + u64::from(runs_again));
            }
            for (index, (over_in_ms, (attempts, run_again))) in groups.into_iter().enumerate() {
                let mut entry = FenceStatus { node: node.clone(), attempts, run_again, over_in_ms };
                if let Some(last) = fences.pop_if(|_| index >= ENTRIES_MAX) {
                    let FenceStatus { attempts, run_again, .. } = last;
                    entry.attempts += attempts;
                    entry.run_again += run_again;
                }
                fences.push(entry);
            }
        }
        fences
    }

    /// Explains that the node or worker of a task's attempt is silent.
    pub(super) fn why_lost(&self, now: Now, task: &Task, open: &Open) -> Explanation {
        let (node, number) = (&open.node, task.attempt_count);
        let (holder, right) = if open.is_on_worker { ("worker", "lease") } else { ("node", "fence") };
        let (until, awaited) = self.countdown(now, attempt_id(task.id(), number), open);
        let left = span(until.since(now.at));
        let then = match (task.state(), task.spec.on_lost) {
            (TaskState::Cancelling, _) => "marked cancelled",
            (_, LostPolicy::Fail) => "marked lost",
            _ => "rescheduled",
        };
        let when = match awaited {
            Awaited::Fence => format!("when the {holder}'s {right} expires in {left}"),
            Awaited::Tolerance => format!("when its disconnect tolerance expires in {left}"),
            Awaited::Promise => format!(
                "when the leader's failsafe promise to the {holder} expires in {left}, unless the promise is renewed"
            ),
            Awaited::UnknownPromises => {
                format!("in {left}, when any failsafe promises that the leader has no record of have expired")
            }
            Awaited::Admission => {
                let rest =
                    if until > now.at { format!(" and at least {left} have passed") } else { String::new() };
                format!("once the leader is admitted to the failsafe roster{rest}")
            }
        };
        if self.engine.fences().is_stranded(now, open, self.engine.fleet()) {
            return Explanation::new(
                format!(
                    "node {node} no longer has a record of attempt {number}; the task will be {then} {when}"
                ),
                Hint::ReleaseNode(node.clone()),
            );
        }
        let reason = format!(
            "{holder} {node}, which was running attempt {number}, is not responding; the task will be {then} {when}"
        );
        if open.is_on_worker {
            return Explanation::new(reason, Hint::ReleaseWorker(node.clone()));
        }
        let has_locks = !task.spec.rules().limits.is_empty() || unique_key(&task.spec).is_some();
        let locks = if has_locks { "; the task holds its locks until then" } else { "" };
        Explanation::new(
            format!("{reason}, or earlier if the node confirms that the attempt has terminated{locks}"),
            Hint::RestoreNode(node.clone()),
        )
    }
}
