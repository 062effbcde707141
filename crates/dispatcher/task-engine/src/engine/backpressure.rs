//! Delays the attempts that would make a full log grow.
//!
//! **Invariant:** a task is held only for other tasks of its own account: those that wait for a retry, and those whose results
//! are expected or still needed. A step is also held for the results of its run's account. If the consumers of these results wait
//! for held tasks themselves, a few of the held tasks are exempted at a time, so the hold cannot deadlock.
//!
//! Workflows have [rules of their own](super::workflow_space).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use placement::Now;
use proto::TaskId;
use proto::finding::{Finding, finding};
use proto::hint::Hint;
use proto::task::{Limit, TaskState};
use proto::worker::RESULT_BYTES_MAX;
use task_store::{Account, Task, TaskEvent};

use super::Engine;
use super::log_space::Space;
use crate::describe::Explanation;

/// Number of holds up to which they are checked after each write, and not only at each tick.
const EAGER_HOLDS_MAX: usize = 16;

/// Number of tasks after which a search examines no further result of an account.
const VISITS_MAX: u32 = 2_048;

/// Number of held tasks after which a search follows no further dependency of a consumer.
const BLOCKERS_MAX: usize = 256;

/// Pause after a search for each task that it has examined. It limits searches to a few percent of the leader's time.
const PAUSE_PER_VISIT: Duration = Duration::from_micros(20);

/// Divisor of the reserve for the results that are expected from an account's exempted tasks at one time.
const EXEMPT_SHARE: u64 = 8;

/// The tasks that a held task waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Retries,
    Results,
    /// The workflows that have filled the log up to its ceiling.
    Ceiling,
}

#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    /// The keys under which held tasks wait in the queue.
    holds: BTreeSet<String>,
    exempt: BTreeSet<TaskId>,
    next_search: Instant,
}

/// The size of the results that one consumer needs from an account, and the held tasks that the consumer waits for.
#[derive(Debug)]
struct Demand {
    bytes: u64,
    /// Each task, with the account for which it is held.
    blockers: Vec<(Account, TaskId)>,
}

impl Engine {
    /// Returns the reason for holding a task, and the account of the tasks that it waits for.
    fn hold_of(&self, task: &Task) -> Option<(Cause, Account)> {
        if self.is_step_held(task) {
            return Some((Cause::Ceiling, Account::in_log(&task.spec)));
        }
        self.hold_cause(task).filter(|_| !self.is_exempt(task.id()))
    }

    /// Like [`hold_of`](Self::hold_of), for the holds that an exemption lifts.
    fn hold_cause(&self, task: &Task) -> Option<(Cause, Account)> {
        // A cleanup must not wait for other work. Its run frees space once it has finished.
        let space = self.space().filter(|_| !task.is_cleanup() && !task.is_in_workflow())?;
        let own = || Account::in_log(&task.spec);
        if space.used > space.budget
            && task.attempt_count == 0
            && space.is_exceeded_by(self.db.balance(own()).retrying_bytes)
        {
            return Some((Cause::Retries, own()));
        }
        // A failure is retained for its callback, as a result is for its consumer.
        if task.spec.rules().on_failure_kind.is_none() {
            self.db.expected_result_bytes(task)?;
        }
        let mut accounts = self.account_of_needed_run(task).into_iter().chain([own()]);
        accounts.find(|account| self.has_excess_results(*account)).map(|account| (Cause::Results, account))
    }

    /// Returns true if a task may start, or a run may create its first step, although the log has no space for it.
    pub fn is_exempt(&self, id: TaskId) -> bool {
        self.backpressure.exempt.contains(&id)
    }

    fn has_excess_results(&self, id: Account) -> bool {
        let (account, expected) = (self.db.balance(id), self.db.total_balance().expected_bytes);
        self.space()
            .is_some_and(|it| it.plus(expected).is_exceeded_by(account.pinned_bytes + account.expected_bytes))
    }

    /// Returns the limit under which a queued task has to wait for space in the log, if it has to.
    pub(super) fn hold_for_space(&mut self, id: TaskId) -> Option<Limit> {
        let (cause, account) = self.hold_of(self.db.get(id)?)?;
        let key = format!("{}{cause:?} {account:?}", placement::SPACE_KEY_PREFIX);
        self.backpressure.holds.insert(key.clone());
        Some(Limit { key, max: 1 })
    }

    /// Makes the next dispatch check the held tasks again, if that is cheap.
    pub(super) fn recheck_few_holds(&mut self) {
        if self.backpressure.holds.len() <= EAGER_HOLDS_MAX {
            self.recheck_holds();
        }
    }

    fn recheck_holds(&mut self) {
        for key in std::mem::take(&mut self.backpressure.holds) {
            self.dispatch_due |= self.queue.release(&key);
        }
    }

    /// Checks the held tasks again, and exempts those without which no space would be freed.
    pub(super) fn review_holds(&mut self, now: Now) {
        self.recheck_holds();
        let Some(space) = self.space().filter(|_| now.at >= self.backpressure.next_search) else { return };
        let (mut demands, mut visits) = (BTreeMap::new(), 0);
        for (account, results) in self.db.pinned_results() {
            visits += 1;
            if self.has_excess_results(account) {
                demands.insert(account, self.demands(results, &mut visits));
            }
        }
        self.backpressure.next_search = now.at + PAUSE_PER_VISIT * visits;
        let exempt = self.choose_exempt(&demands, space);
        let before = std::mem::replace(&mut self.backpressure.exempt, exempt.clone());
        for id in exempt.difference(&before) {
            if self.db.get(*id).is_some_and(|task| task.run.is_some()) {
                self.db.publish(TaskEvent::RunReady(*id));
                continue;
            }
            // The task has to leave the lane in which it waits behind other held tasks.
            self.stop_waiting(*id);
            self.enqueue(now, *id);
        }
    }

    /// Returns the demands for the first of `results`, in their order.
    fn demands(&self, results: impl Iterator<Item = (u32, TaskId)>, visits: &mut u32) -> Vec<Demand> {
        let (mut demands, mut positions, limit) = (Vec::new(), BTreeMap::new(), *visits + VISITS_MAX);
        for (bytes, id) in results {
            *visits += 1;
            if *visits > limit {
                break;
            }
            let consumer = self.db.get(id).and_then(|task| self.db.consumer_of(task));
            let position = *positions.entry(consumer).or_insert(demands.len());
            match demands.get_mut(position) {
                Some(Demand { bytes: sum, .. }) => *sum += u64::from(bytes),
                None => {
                    demands.push(Demand { bytes: bytes.into(), blockers: self.blockers(consumer, visits) })
                }
            }
        }
        demands
    }

    /// Returns held tasks that a consumer waits for, through dependencies, steps and locks. The consumer can be one of them.
    fn blockers(&self, consumer: Option<TaskId>, visits: &mut u32) -> Vec<(Account, TaskId)> {
        let (mut blockers, mut seen, mut stack) = (Vec::new(), BTreeSet::new(), Vec::from_iter(consumer));
        while blockers.len() < BLOCKERS_MAX
            && let Some(id) = stack.pop()
        {
            *visits += 1;
            let Some(task) = self.db.get(id).filter(|_| seen.insert(id)) else { continue };
            let holders = || self.start_conditions.blocking_holders(&self.db, &self.jobs, &self.fleet, task);
            match task.state() {
                TaskState::Blocked => stack.extend(task.waits_for.iter().map(|dependency| dependency.task)),
                // Held steps of other runs may occupy the space that the first step needs.
                TaskState::Running if task.run.is_some() && self.db.steps_of(task).next().is_none() => {
                    blockers.push((Account::in_log(&task.spec), id))
                }
                TaskState::Running => stack.extend(self.db.unfinished_steps(id)),
                TaskState::Queued if task.run.is_some() => stack.extend(holders().into_iter().flatten()),
                TaskState::Queued | TaskState::Retrying if self.waiting.delayed_until(id).is_none() => {
                    match holders() {
                        Some(holders) => stack.extend(holders),
                        None => blockers.extend(self.hold_cause(task).map(|(_, account)| (account, id))),
                    }
                }
                _ => {}
            }
        }
        blockers
    }

    /// Chooses blockers whose results are expected to add about [`EXEMPT_SHARE`] to each account, and at least one.
    fn choose_exempt(&self, demands: &BTreeMap<Account, Vec<Demand>>, space: Space) -> BTreeSet<TaskId> {
        let bytes_max = space.reserve / EXEMPT_SHARE;
        // The consumers that need no exemption may be due only next week, so others wait for them only as a last resort.
        let draining = if space.is_beyond(2) { draining(demands, bytes_max) } else { BTreeSet::new() };
        let stuck = demands.iter().filter(|(account, _)| !draining.contains(account));
        let blockers = stuck.flat_map(|(_, demands)| demands).flat_map(|demand| &demand.blockers);
        let (mut exempt, mut added) = (BTreeSet::new(), BTreeMap::new());
        for (account, id) in blockers.filter(|(account, _)| !draining.contains(account)) {
            let Some(task) = self.db.get(*id) else { continue };
            let running = || self.db.balance(Account::in_log(&task.spec)).expected_bytes;
            let added = added.entry(account).or_insert_with(running);
            if *added <= bytes_max && exempt.insert(*id) {
                *added += match task.run {
                    Some(_) => RESULT_BYTES_MAX as u64,
                    None => self.db.expected_result_bytes(task).map_or(0, u64::from),
                };
            }
        }
        exempt
    }

    /// Explains that a queued task waits for space in the log. Returns `None` if it does not.
    pub(super) fn why_no_space(&self, task: &Task) -> Option<Explanation> {
        let (cause, account) = self.hold_of(task)?;
        let largest =
            self.db.pinned_results().find(|(id, _)| *id == account).and_then(|(_, mut it)| it.next());
        let consumer = largest.and_then(|(_, id)| self.db.consumer_of(self.db.get(id)?));
        let (reason, hint) = match (cause, consumer) {
            (Cause::Ceiling, _) => (
                "the task log has reached its ceiling, and has no room for the step's result",
                Hint::ClusterStatus,
            ),
            (Cause::Retries, _) => (
                "the task log is full, so the task waits until fewer similar tasks are retrying",
                Hint::ListRetrying(self.retrying_task(account).unwrap_or(task).spec.kind.clone()),
            ),
            (Cause::Results, Some(consumer)) => (
                "the task log has no room for the task's result until earlier results have been consumed",
                Hint::Explain(consumer),
            ),
            (Cause::Results, None) => (
                "the free space in the task log is reserved for the results of running tasks",
                Hint::RaiseLogBudget,
            ),
        };
        Some(Explanation::new(reason, hint))
    }

    /// Returns a retrying task of an account. The steps of one job share an account, so its tasks can have different kinds.
    fn retrying_task(&self, account: Account) -> Option<&Task> {
        let mut retrying = self.db.in_state_from(TaskState::Retrying, 0).take(VISITS_MAX as usize);
        retrying.find(|task| Account::in_log(&task.spec) == account)
    }

    /// Reports the results that were discarded despite the backpressure.
    pub fn lost_results(&self) -> Option<Finding> {
        let mut lost = self.db.lost_results();
        let first = lost.next()?;
        let (id, retried) = (first.id(), self.db.run_of(first).unwrap_or(first));
        let problem = match lost.count() {
            0 => format!("task {id} succeeded, but the task log had no room for its result"),
            more => {
                format!("task {id} and {more} more succeeded, but the task log had no room for their results")
            }
        };
        let repeat = if retried.can_be_retried() {
            format!("repeat it with taskd task retry --with-dependents {}, or ", retried.id())
        } else {
            String::new()
        };
        let hint = format!("{repeat}accept the loss with taskd task ack {id}");
        Some(finding(problem, Some(hint), None))
    }
}

/// Returns the accounts that need no exemption, because `bytes_min` or half of their examined results will be consumed without one.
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
