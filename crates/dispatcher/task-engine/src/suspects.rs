//! Identifies the task that crashes a single-process worker, which cannot report the crash itself.
//!
//! The tasks that are lost with such a worker become *suspects*. A suspect's next attempt begins with a *trial*,
//! during which its worker starts no other suspect. Trials are short at first, because a power loss looks like a
//! crash, and they always end, because one suspect may be waiting for the result of another. They grow with each
//! loss, until a crash happens during the trial of its cause. The suspect that started last before a crash is
//! the *prime suspect*, and restarts on a worker without other suspects. ADR 32 has the rationale.
//!
//! **Invariant:** a loss uses up a retry only if no other suspect was on the worker. In addition, the task was
//! either alone and not on trial, or has been the only suspect at a loss during its trial before.
//!
//! **Invariant:** a suspect's wait for a trial does not let another task take its lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{Attempts, Budget, Sent};
use placement::{Avoids, Now, Trial};
use proto::task::{Attempt, Limit, LostPolicy, TaskState};
use proto::{AttemptId, NodeId, TaskId};
use task_store::{Database, Suspicion, Task};

/// The total length of the first trials of the tasks that are lost together, which is the delay that one power
/// loss causes.
const FIRST_TRIALS_MS: u64 = 5 * 60_000;

/// The factor by which each further loss extends a trial. Every step costs a crash.
const TRIAL_GROWTH: u64 = 4;

/// The time by which a trial may grow beyond twice the length of the lost attempt.
const TRIAL_SLACK_MS: u64 = 30_000;

/// The length of an attempt after which its loss among other suspects counts as a first one. Otherwise, the
/// outages of a year would add up to trials of days for tasks that never end.
const UNRELATED_AFTER_MS: u64 = 24 * 60 * 60_000;

/// The time for which a prime suspect waits for a worker without suspects, such as the restarted one.
const RESERVATION_MS: u64 = 5 * 60_000;

/// The attempts that a worker had when it stopped responding.
#[derive(Clone, Copy, Debug, Default)]
struct Group {
    attempts: usize,
    suspects: usize,
    /// The suspect that started after all other suspects, if there is one.
    prime: Option<TaskId>,
}

impl Group {
    fn of(worker: &NodeId, db: &Database, attempts: &Attempts) -> Self {
        let sent = || {
            let all = attempts.on_node(worker).filter_map(|id| Some((id, attempts.get(id)?)));
            all.filter(|(_, open)| open.sent != Sent::Unsent)
        };
        let suspects = sent().filter(|(_, open)| open.is_suspect);
        let starts = suspects.filter_map(|(id, _)| Some((assigned_ms(db.get(id.task)?, id)?, id.task)));
        let starts: Vec<_> = starts.collect();
        Self { attempts: sent().count(), suspects: starts.len(), prime: starts.iter().max().map(|it| it.1) }
    }

    /// Judges the loss of a task's attempt, which was assigned `ran_ms` ago.
    fn verdict(&self, task: &Task, ran_ms: u64, now_ms: u64) -> Option<Verdict> {
        let previous = task.suspicion.as_deref();
        let is_alone = self.attempts == 1;
        if is_alone && previous.is_none() {
            return None;
        }
        let is_prime = self.prime == Some(task.id());
        let is_only_suspect = is_prime && self.suspects == 1;
        let is_on_trial = is_prime && previous.is_some_and(|it| ran_ms <= it.trial_ms);
        let was_accused = previous.is_some_and(|it| it.is_accused);
        let counts = if is_on_trial { is_only_suspect && was_accused } else { is_alone };
        let trial_ms = match previous {
            Some(previous) if is_only_suspect || ran_ms < UNRELATED_AFTER_MS => {
                previous.trial_ms.max(1).saturating_mul(TRIAL_GROWTH)
            }
            _ => first_trial_ms(self.attempts),
        };
        // Tasks that crash only together take turns as the later and shorter attempt. If that shortened
        // their trials, neither could ever finish.
        let needed_ms = ran_ms.saturating_mul(2).saturating_add(TRIAL_SLACK_MS);
        let trial_max_ms = needed_ms.max(previous.map_or(0, |it| it.trial_ms));
        Some(Verdict {
            budget: if counts { Budget::Counts } else { Budget::Bystander },
            suspicion: Suspicion {
                trial_ms: trial_ms.min(trial_max_ms),
                is_prime,
                is_accused: is_on_trial && (is_only_suspect || was_accused),
                reserved_until_ms: Some(now_ms.saturating_add(RESERVATION_MS)),
            },
        })
    }
}

fn first_trial_ms(tasks: usize) -> u64 {
    FIRST_TRIALS_MS / tasks.max(1) as u64
}

fn assigned_ms(task: &Task, attempt: AttemptId) -> Option<u64> {
    Some(task.attempt(attempt.number)?.assigned_ms)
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
    /// The suspects that have been queued, by the end of their reservation in Unix milliseconds.
    reservations: BTreeSet<(u64, TaskId)>,
    /// The suspects that have been queued, by the worker with which they were last lost. An entry lasts until
    /// the tick after the last of them has left the queue.
    waiting: BTreeMap<NodeId, BTreeSet<TaskId>>,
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
        let ran_ms = now.wall_ms.saturating_sub(assigned_ms(task, attempt)?);
        group.verdict(task, ran_ms, now.wall_ms).filter(|_| task.spec.on_lost != LostPolicy::Fail)
    }

    /// Returns the waiting suspects that were lost together with an identified culprit, and their new state.
    /// Their loss is explained, so their trials become short again.
    pub(crate) fn bystanders(&mut self, culprit: TaskId, db: &Database) -> Vec<(TaskId, Suspicion)> {
        let workers = db.get(culprit).into_iter().flat_map(|task| &task.attempts);
        let ids = workers.filter_map(|attempt| self.waiting.remove(&attempt.node)).flatten();
        let tasks: Vec<_> =
            ids.filter_map(|id| db.get(id)).filter(|it| is_waiting(it) && !is_prime(it)).collect();
        let shortened = tasks.iter().filter_map(|task| {
            let suspicion = task.suspicion.as_deref()?;
            let trial_ms = suspicion.trial_ms.min(first_trial_ms(tasks.len()));
            Some((task.id(), Suspicion { trial_ms, ..*suspicion }))
        });
        shortened.collect()
    }

    /// Records that a worker has sent a request, so that its attempts are no longer those of its last loss.
    pub(crate) fn responded(&mut self, worker: &NodeId) {
        self.groups.remove(worker);
    }

    /// Records that a task has entered the queue.
    pub(crate) fn queued(&mut self, task: &Task) {
        let Some(suspicion) = &task.suspicion else { return };
        self.reservations.extend(suspicion.reserved_until_ms.map(|until_ms| (until_ms, task.id())));
        if let Some(lost) = task.attempts.last() {
            self.waiting.entry(lost.node.clone()).or_default().insert(task.id());
        }
        let locks = task.spec.rules().limits.iter().filter(|limit| limit.max == 1);
        self.locks.extend(locks.map(|lock| (lock.key.clone(), task.id())));
    }

    /// Returns a lock of the task that is reserved for a suspect, and that suspect.
    pub(crate) fn reserved_lock<'a>(&self, task: &'a Task) -> Option<(&'a Limit, TaskId)> {
        // Suspects are exempt, so that they cannot wait for each other.
        let mut limits = task.spec.rules().limits.iter().filter(|_| task.suspicion.is_none());
        limits.find_map(|limit| Some((limit, *self.locks.get(&limit.key)?)))
    }

    /// Removes and returns the locks whose suspects have started, or wait for something other than a trial.
    pub(crate) fn free_locks(&mut self, db: &Database, has_trials: bool) -> Vec<String> {
        let keeps = |task: &Task| is_waiting(task) && (has_trials || reserved_until_ms(task).is_some());
        let freed = self.locks.extract_if(.., |_, id| !db.get(*id).is_some_and(keeps));
        freed.map(|(key, _)| key).collect()
    }

    /// Returns the suspects whose reservation has ended, and removes the workers that no longer matter.
    pub(crate) fn expire(&mut self, now: Now, db: &Database, attempts: &Attempts) -> Vec<TaskId> {
        self.groups.retain(|worker, _| attempts.on_node(worker).next().is_some());
        self.waiting.retain(|worker, ids| {
            let waits =
                |task: &Task| is_waiting(task) && task.attempts.last().is_some_and(|it| it.node == *worker);
            while ids.first().is_some_and(|id| !db.get(*id).is_some_and(waits)) {
                ids.pop_first();
            }
            !ids.is_empty()
        });
        let mut expired = Vec::new();
        while let Some(&(until_ms, id)) = self.reservations.first().filter(|(ms, _)| *ms <= now.wall_ms) {
            self.reservations.pop_first();
            if db.get(id).is_some_and(|it| !it.state().is_final() && reserved_until_ms(it) == Some(until_ms))
            {
                expired.push(id);
            }
        }
        expired
    }
}

/// Returns the workers on which a task does not start.
pub(crate) fn avoids(task: &Task) -> Avoids {
    match task.suspicion.as_deref() {
        None => Avoids::Nothing,
        Some(Suspicion { is_prime: true, reserved_until_ms: Some(_), .. }) => Avoids::Suspects,
        Some(_) => Avoids::Trials,
    }
}

/// Returns the trial of an open attempt, if it is a suspect's on a single-process worker.
pub(crate) fn trial(now: Now, task: &Task, attempt: &Attempt) -> Option<Trial> {
    let suspicion = task.suspicion.as_deref().filter(|_| task.shares_process)?;
    let left_ms = suspicion.trial_ms.saturating_sub(now.wall_ms.saturating_sub(attempt.assigned_ms));
    let is_prime = avoids(task) == Avoids::Suspects;
    Some(Trial { task: task.id(), until: now.at + Duration::from_millis(left_ms), is_prime })
}

/// Returns true if the task is the likely cause of the latest crash of its worker.
pub(crate) fn is_prime(task: &Task) -> bool {
    task.suspicion.as_ref().is_some_and(|it| it.is_prime)
}

fn reserved_until_ms(task: &Task) -> Option<u64> {
    task.suspicion.as_ref()?.reserved_until_ms
}

fn is_waiting(task: &Task) -> bool {
    task.state() == TaskState::Queued && task.suspicion.is_some()
}
