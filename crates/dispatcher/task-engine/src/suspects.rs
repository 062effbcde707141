//! Identifies the task that crashes a single-process worker, which cannot report the crash itself.
//!
//! The tasks that are lost with such a worker become *suspects*. A worker runs one suspect at a time, next to
//! any other tasks, so the next crash singles one out: the *prime suspect*. ADR 32 has the rationale.
//!
//! **Invariant:** a loss uses up a retry only if the attempt was alone, if its task is a prime suspect, or
//! after [`FREE_LOSSES_MAX`] losses in a row.
//!
//! **Invariant:** suspects wait for each other only for a limited time, because a power loss looks like a
//! crash, and because one suspect may be waiting for the result of another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use attempts::{Attempts, Budget, Sent};
use placement::Now;
use proto::task::LostPolicy;
use proto::{AttemptId, NodeId, TaskId};
use task_store::{Database, Suspicion, Task};

/// The number of consecutive losses that need not use up a retry.
const FREE_LOSSES_MAX: u8 = 4;

/// The time for which a suspect avoids other suspects after its first, its second and each later loss.
const SEPARATIONS: [Duration; 3] =
    [Duration::from_secs(5 * 60), Duration::from_secs(20 * 60), Duration::from_secs(80 * 60)];

/// The attempts that a worker had when it stopped responding.
#[derive(Clone, Copy, Debug, Default)]
struct Group {
    attempts: usize,
    suspects: usize,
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
        let group = *self.groups.entry(open.node.clone()).or_insert_with(|| {
            let all = attempts.on_node(&open.node).filter_map(|attempt| attempts.get(attempt));
            all.filter(|open| open.sent != Sent::Unsent).fold(Group::default(), |group, open| Group {
                attempts: group.attempts + 1,
                suspects: group.suspects + usize::from(open.is_suspect),
            })
        });
        (task.spec.on_lost != LostPolicy::Fail)
            .then(|| verdict(task.suspicion.as_deref(), group, now.wall_ms))
    }

    /// Records that a worker has sent a request, so that its attempts are no longer those of its last loss.
    pub(crate) fn responded(&mut self, worker: &NodeId) {
        self.groups.remove(worker);
    }

    /// Records that a task has entered the queue.
    pub(crate) fn queued(&mut self, task: &Task) {
        self.separated.extend(separate_until_ms(task).map(|until_ms| (until_ms, task.id())));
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

fn verdict(before: Option<&Suspicion>, group: Group, now_ms: u64) -> Verdict {
    let Suspicion { losses, is_prime, .. } = before.copied().unwrap_or_default();
    let counts = group.attempts == 1 || is_prime || losses >= FREE_LOSSES_MAX;
    let separation = SEPARATIONS[usize::from(losses).min(SEPARATIONS.len() - 1)];
    Verdict {
        budget: if counts { Budget::Counts } else { Budget::Bystander },
        suspicion: Suspicion {
            losses: losses.saturating_add(1),
            is_prime: before.is_some() && group.suspects == 1,
            separate_until_ms: Some(now_ms.saturating_add(proto::millis(separation))),
        },
    }
}
