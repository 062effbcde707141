//! Identifies the task that crashes a single-process worker, which cannot report the crash itself.
//!
//! The tasks that are lost with such a worker become *suspects*. A worker runs one suspect at a time, next to
//! any other tasks. Each suspect waits only for a limited time, its *separation*, because a power loss looks
//! like a crash, and because one suspect may be waiting for the result of another. The separations end one
//! after another, so the suspect that started last before the next crash is its likely cause: the *prime
//! suspect*. That task is the first to start again. ADR 32 has the rationale.
//!
//! **Invariant:** a loss uses up a retry only if the attempt was alone, if its task is the prime suspect for
//! the second time in a row, or after [`FREE_LOSSES_MAX`] losses for which no task was charged in that way.
//!
//! **Invariant:** a suspect's separation does not let another task take its lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{Attempts, Budget, Sent};
use placement::Now;
use proto::task::{Limit, LostPolicy, TaskState};
use proto::{AttemptId, NodeId, TaskId};
use task_store::{Database, Suspicion, Task};

/// The number of consecutive losses without a culprit that need not use up a retry.
const FREE_LOSSES_MAX: u8 = 4;

/// The longest separation after a task's first, its second and each later loss.
const SEPARATIONS: [Duration; 3] =
    [Duration::from_secs(5 * 60), Duration::from_secs(20 * 60), Duration::from_secs(80 * 60)];

/// The attempts that a worker had when it stopped responding.
#[derive(Clone, Copy, Debug, Default)]
struct Group {
    attempts: u32,
    /// The number of verdicts so far.
    judged: u32,
    /// The suspect that started after all other suspects, if there is one.
    prime: Option<TaskId>,
    /// True if that task already was the prime suspect.
    has_culprit: bool,
}

impl Group {
    fn of(worker: &NodeId, db: &Database, attempts: &Attempts) -> Self {
        let sent = || {
            let all = attempts.on_node(worker).filter_map(|id| Some((id, attempts.get(id)?)));
            all.filter(|(_, open)| open.sent != Sent::Unsent)
        };
        let suspects = sent().filter(|(_, open)| open.is_suspect).filter_map(|(id, _)| {
            let task = db.get(id.task)?;
            Some((task.attempt(id.number)?.assigned_ms, task))
        });
        let mut suspects: Vec<_> = suspects.collect();
        let latest_ms = suspects.iter().map(|(assigned_ms, _)| *assigned_ms).max();
        suspects.retain(|(assigned_ms, _)| Some(*assigned_ms) == latest_ms);
        let prime = if let [(_, task)] = suspects[..] { Some(task) } else { None };
        Self {
            attempts: u32::try_from(sent().count()).unwrap_or(u32::MAX),
            judged: 0,
            prime: prime.map(Task::id),
            has_culprit: prime.is_some_and(is_prime),
        }
    }

    fn verdict(&mut self, task: &Task, now_ms: u64) -> Verdict {
        self.judged += 1;
        let losses = task.suspicion.as_ref().map_or(0, |it| it.losses);
        let is_prime = self.prime == Some(task.id());
        let counts =
            self.attempts == 1 || if self.has_culprit { is_prime } else { losses >= FREE_LOSSES_MAX };
        let longest = SEPARATIONS[usize::from(losses).min(SEPARATIONS.len() - 1)];
        let separation = longest * self.judged / self.attempts.max(self.judged);
        Verdict {
            budget: if counts { Budget::Counts } else { Budget::Bystander },
            suspicion: Suspicion {
                losses: losses.saturating_add(u8::from(!self.has_culprit)),
                is_prime,
                separate_until_ms: Some(now_ms.saturating_add(proto::millis(separation))),
            },
        }
    }
}

/// The effect of a loss on its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) budget: Budget,
    pub(crate) suspicion: Suspicion,
}

/// The lost workers and the waiting suspects of one term. The tasks' records have everything that the next
/// leader needs.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// The workers that have lost only some of their attempts so far. `requeue-now` tasks are abandoned
    /// before the others, and those with a disconnect tolerance after them.
    groups: BTreeMap<NodeId, Group>,
    /// The suspects that have been queued, by the end of their separation in Unix milliseconds.
    separated: BTreeSet<(u64, TaskId)>,
    /// The locks that are reserved for those suspects. An entry can outlast the wait by one tick.
    locks: BTreeMap<String, TaskId>,
}

impl Suspects {
    /// Judges an open attempt that is being abandoned. Returns `None` if the usual rules apply.
    pub(crate) fn judge(
        &mut self,
        now: Now,
        attempt: AttemptId,
        db: &Database,
        attempts: &Attempts,
    ) -> Option<Verdict> {
        let open = attempts.get(attempt)?;
        let task = db.get(attempt.task).filter(|task| task.shares_process)?;
        let group =
            self.groups.entry(open.node.clone()).or_insert_with(|| Group::of(&open.node, db, attempts));
        (task.spec.on_lost != LostPolicy::Fail).then(|| group.verdict(task, now.wall_ms))
    }

    /// Records that a worker has sent a request, so that its attempts are no longer those of its last loss.
    pub(crate) fn responded(&mut self, worker: &NodeId) {
        self.groups.remove(worker);
    }

    /// Records that a task has entered the queue.
    pub(crate) fn queued(&mut self, task: &Task) {
        let Some(until_ms) = separate_until_ms(task) else { return };
        self.separated.insert((until_ms, task.id()));
        let locks = task.spec.rules().limits.iter().filter(|limit| limit.max == 1);
        self.locks.extend(locks.map(|lock| (lock.key.clone(), task.id())));
    }

    /// Returns a lock of the task that is reserved for a suspect, and that suspect.
    pub(crate) fn reserved_lock<'a>(&self, task: &'a Task) -> Option<(&'a Limit, TaskId)> {
        // Suspects are exempt, so that they cannot wait for each other.
        let mut limits = task.spec.rules().limits.iter().filter(|_| task.suspicion.is_none());
        limits.find_map(|limit| Some((limit, *self.locks.get(&limit.key)?)))
    }

    /// Removes and returns the locks whose suspects no longer wait for a worker of their own.
    pub(crate) fn free_locks(&mut self, db: &Database) -> Vec<String> {
        let freed = self.locks.extract_if(.., |_, id| !db.get(*id).is_some_and(waits_apart));
        freed.map(|(key, _)| key).collect()
    }

    /// Returns the suspects whose separation has ended, and removes the workers without attempts.
    pub(crate) fn expire(&mut self, now: Now, db: &Database, attempts: &Attempts) -> Vec<TaskId> {
        self.groups.retain(|worker, _| attempts.on_node(worker).next().is_some());
        let mut expired = Vec::new();
        while let Some(&(until_ms, id)) = self.separated.first().filter(|(ms, _)| *ms <= now.wall_ms) {
            self.separated.pop_first();
            if db.get(id).is_some_and(|it| !it.state().is_final() && separate_until_ms(it) == Some(until_ms))
            {
                expired.push(id);
            }
        }
        expired
    }
}

/// Returns the time until which a task must not run next to another suspect, in Unix milliseconds.
pub(crate) fn separate_until_ms(task: &Task) -> Option<u64> {
    task.suspicion.as_ref()?.separate_until_ms
}

/// Returns true if the task is the likely cause of the latest crash of its worker.
pub(crate) fn is_prime(task: &Task) -> bool {
    task.suspicion.as_ref().is_some_and(|it| it.is_prime)
}

fn waits_apart(task: &Task) -> bool {
    task.state() == TaskState::Queued && separate_until_ms(task).is_some()
}
