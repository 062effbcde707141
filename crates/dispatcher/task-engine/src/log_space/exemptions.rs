//! Finds the held tasks without which no space would be freed, so that [backpressure](super::backpressure)
//! cannot deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use placement::{Now, Waiting};
use proto::TaskId;
use proto::task::TaskState;
use proto::worker::RESULT_BYTES_MAX;
use task_store::{Account, Database, Task};

use super::{LogSpace, Space};

/// Number of tasks after which a search examines no further result of an account.
pub(super) const VISITS_MAX: u32 = 2_048;

/// Number of held tasks after which a search follows no further dependency of a consumer.
const BLOCKERS_MAX: usize = 256;

/// Pause after a search for each task that it has examined. It limits searches to a few percent of the
/// leader's time.
const PAUSE_PER_VISIT: Duration = Duration::from_micros(20);

/// Divisor of the reserve for the results that are expected from an account's exempted tasks at one time.
const EXEMPT_SHARE: u64 = 8;

/// The reasons other than space and dependencies for which a task can wait.
#[derive(Clone, Copy)]
pub(crate) struct Waits<'a> {
    pub(crate) delays: &'a Waiting,
    /// Returns the holders of the lock for which a queued task or run waits, if it waits for one.
    pub(crate) lock_holders: &'a dyn Fn(&Task) -> Option<Vec<TaskId>>,
}

/// The size of the results that one consumer needs from an account, and the held tasks that the consumer
/// waits for.
#[derive(Debug)]
struct Demand {
    bytes: u64,
    /// Each task, with the account for which it is held.
    blockers: Vec<(Account, TaskId)>,
}

impl LogSpace {
    /// Returns true if a task may start, or a run may create its first step, although the log has no space
    /// for it.
    pub fn is_exempt(&self, id: TaskId) -> bool {
        self.exempt.contains(&id)
    }

    /// Chooses the exempt tasks again, unless the last search was too recent. Returns those that were not
    /// exempt before.
    #[must_use = "exempt tasks must be queued again"]
    pub(crate) fn review_exemptions(&mut self, now: Now, db: &Database, waits: Waits<'_>) -> Vec<TaskId> {
        let Some(space) = self.space(db).filter(|_| now.at >= self.next_search) else { return Vec::new() };
        let mut demands = BTreeMap::new();
        let mut visits = 0;
        for (account, results) in db.pinned_results() {
            visits += 1;
            if self.has_excess_results(db, account) {
                demands.insert(account, self.demands(db, waits, results, &mut visits));
            }
        }
        self.next_search = now.at + PAUSE_PER_VISIT * visits;
        let before = std::mem::replace(&mut self.exempt, choose_exempt(db, &demands, space));
        self.exempt.difference(&before).copied().collect()
    }

    /// Returns the demands for the first of `results`, in their order.
    fn demands(
        &self,
        db: &Database,
        waits: Waits<'_>,
        results: impl Iterator<Item = (u32, TaskId)>,
        visits: &mut u32,
    ) -> Vec<Demand> {
        let (mut demands, mut positions, limit) = (Vec::new(), BTreeMap::new(), *visits + VISITS_MAX);
        for (bytes, id) in results {
            *visits += 1;
            if *visits > limit {
                break;
            }
            let consumer = db.get(id).and_then(|task| db.consumer_of(task));
            let position = *positions.entry(consumer).or_insert(demands.len());
            match demands.get_mut(position) {
                Some(Demand { bytes: sum, .. }) => *sum += u64::from(bytes),
                None => demands.push(Demand {
                    bytes: bytes.into(),
                    blockers: self.blockers(db, waits, consumer, visits),
                }),
            }
        }
        demands
    }

    /// Returns held tasks that a consumer waits for, through dependencies, steps and locks. The consumer can
    /// be one of them.
    fn blockers(
        &self,
        db: &Database,
        waits: Waits<'_>,
        consumer: Option<TaskId>,
        visits: &mut u32,
    ) -> Vec<(Account, TaskId)> {
        let (mut blockers, mut seen, mut stack) = (Vec::new(), BTreeSet::new(), Vec::from_iter(consumer));
        while blockers.len() < BLOCKERS_MAX
            && let Some(id) = stack.pop()
        {
            *visits += 1;
            let Some(task) = db.get(id).filter(|_| seen.insert(id)) else { continue };
            let holders = || (waits.lock_holders)(task);
            match task.state() {
                TaskState::Blocked => stack.extend(task.waits_for.iter().map(|dependency| dependency.task)),
                // Held steps of other runs may occupy the space that the first step needs.
                TaskState::Running if task.run.is_some() && db.steps_of(task).next().is_none() => {
                    blockers.push((Account::in_log(&task.spec), id))
                }
                TaskState::Running => stack.extend(db.unfinished_steps(id)),
                TaskState::Queued if task.run.is_some() => stack.extend(holders().into_iter().flatten()),
                TaskState::Queued | TaskState::Retrying if waits.delays.delayed_until(id).is_none() => {
                    match holders() {
                        Some(holders) => stack.extend(holders),
                        None => blockers.extend(self.hold_cause(db, task).map(|(_, account)| (account, id))),
                    }
                }
                _ => {}
            }
        }
        blockers
    }
}

/// Chooses blockers whose results are expected to add about [`EXEMPT_SHARE`] to each account, and at least
/// one.
fn choose_exempt(db: &Database, demands: &BTreeMap<Account, Vec<Demand>>, space: Space) -> BTreeSet<TaskId> {
    let bytes_max = space.reserve / EXEMPT_SHARE;
    // The consumers that need no exemption may be due only next week, so others wait for them only as a last
    // resort.
    let draining = if space.is_beyond(2) { draining(demands, bytes_max) } else { BTreeSet::new() };
    let stuck = demands.iter().filter(|(account, _)| !draining.contains(account));
    let blockers = stuck.flat_map(|(_, demands)| demands).flat_map(|demand| &demand.blockers);
    let (mut exempt, mut added) = (BTreeSet::new(), BTreeMap::new());
    for (account, id) in blockers.filter(|(account, _)| !draining.contains(account)) {
        let Some(task) = db.get(*id) else { continue };
        let running = || db.balance(Account::in_log(&task.spec)).expected_bytes;
        let added = added.entry(account).or_insert_with(running);
        if *added <= bytes_max && exempt.insert(*id) {
            *added += match task.run {
                Some(_) => RESULT_BYTES_MAX as u64,
                None => db.expected_result_bytes(task).map_or(0, u64::from),
            };
        }
    }
    exempt
}

/// Returns the accounts that need no exemption, because `bytes_min` or half of their examined results will be
/// consumed without one.
fn draining(demands: &BTreeMap<Account, Vec<Demand>>, bytes_min: u64) -> BTreeSet<Account> {
    let mut draining = BTreeSet::new();
    loop {
        let known = draining.len();
        for (account, demands) in demands {
            let proceeds = |it: &&Demand| it.blockers.iter().all(|(account, _)| draining.contains(account));
            let freed: u64 = demands.iter().filter(proceeds).map(|it| it.bytes).sum();
            if freed >= bytes_min.min(demands.iter().map(|it| it.bytes).sum::<u64>() / 2) {
                draining.insert(*account);
            }
        }
        if draining.len() == known {
            return draining;
        }
    }
}
