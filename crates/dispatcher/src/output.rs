//! The live output of handlers, which requests and the archive share without the dispatcher's loop.
//!
//! The loop only appends jobs to a queue, after their commits. A separate task runs them, so that the loop
//! never waits for the lock of the buffers, and wakes no reader.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clock::{Instant, SharedClock};
use live_output::{Hub, OutputUsage};
use proto::archive::{Gap, OutputBacklog, OutputPiece};
use proto::{AttemptId, TaskId};
use tokio::sync::Notify;

/// Work that changes the hub in the order of the loop's commits.
pub(crate) type Job = Box<dyn FnOnce(&mut Hub, Instant) + Send>;

#[derive(Debug, Default)]
struct State {
    hub: Hub,
    /// The clock of the latest term.
    clock: Option<SharedClock>,
    /// The number of times that a term has begun or ended.
    generation: u64,
    /// The waiting polls, by task and number.
    polls: BTreeMap<(TaskId, u64), Arc<Notify>>,
    next_poll: u64,
}

impl State {
    fn now(&self) -> Instant {
        self.clock.as_ref().map(|clock| clock.now()).unwrap_or_default()
    }

    fn end_term(&mut self) {
        self.generation += 1;
        self.hub.end_term();
        std::mem::take(&mut self.polls).values().for_each(|poll| poll.notify_one());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A node's buffers for the output of handlers. Clones share them. They outlive a term, so that the archive
/// still receives the logs after a handover.
#[derive(Clone, Debug, Default)]
pub struct LiveOutput(Arc<Mutex<State>>);

impl LiveOutput {
    /// Returns the backlog of logs that wait for the archive.
    pub fn backlog(&self) -> OutputBacklog {
        lock(&self.0).hub.backlog()
    }

    /// Returns about `bytes_max` of unarchived logs, in one piece for each attempt. They are returned again
    /// until [`confirm`](Self::confirm) is called.
    pub fn unarchived(&self, bytes_max: usize) -> Vec<OutputPiece> {
        let mut state = lock(&self.0);
        let now = state.now();
        state.hub.unarchived(now, bytes_max)
    }

    /// Confirms archived pieces, each by its attempt, its end offset and [`OutputPiece::is_last`].
    pub fn confirm(&self, pieces: &[(AttemptId, u64, bool)]) {
        let mut state = lock(&self.0);
        for &(attempt, offset, is_last) in pieces {
            state.hub.confirm(attempt, offset, is_last);
        }
    }

    /// Returns the logs that have become incomplete in the archive since the last call.
    pub fn take_gap(&self) -> Option<Gap> {
        let mut state = lock(&self.0);
        let now = state.now();
        state.hub.take_gap(now)
    }

    /// Returns the size of the buffers, and the volume that has passed through them.
    pub fn usage(&self) -> OutputUsage {
        lock(&self.0).hub.usage()
    }

    /// Begins a term, which lasts until the result is dropped.
    pub(crate) fn begin_term(&self, clock: SharedClock, archives: bool) -> Owner {
        let mut state = lock(&self.0);
        state.end_term();
        state.hub.begin_term(archives);
        state.clock = Some(clock);
        Owner(Arc::new(Term { output: self.clone(), generation: state.generation, jobs: Jobs::default() }))
    }
}

/// The jobs whose commits are done. [`Term::run_jobs`] takes all of them as soon as it is polled.
#[derive(Default)]
struct Jobs {
    queue: Mutex<Vec<Job>>,
    added: Notify,
}

/// The access to the hub during one term.
pub(crate) struct Term {
    output: LiveOutput,
    generation: u64,
    jobs: Jobs,
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Term").field("generation", &self.generation).finish_non_exhaustive()
    }
}

impl Term {
    fn state(&self) -> Option<MutexGuard<'_, State>> {
        Some(lock(&self.output.0)).filter(|state| state.generation == self.generation)
    }

    /// Runs `work` on the hub, and wakes the polls that it affects. Returns `None` after the term.
    pub(crate) fn with_hub<T>(&self, work: impl FnOnce(&mut Hub, Instant) -> T) -> Option<T> {
        let mut state = self.state()?;
        let now = state.now();
        let result = work(&mut state.hub, now);
        for id in state.hub.take_changed() {
            state.polls.range((id, 0)..=(id, u64::MAX)).for_each(|(_, poll)| poll.notify_one());
        }
        Some(result)
    }

    /// Registers a poll for changes of these tasks. Returns `None` after the term.
    pub(crate) fn subscribe(&self, tasks: Vec<TaskId>) -> Option<Subscription<'_>> {
        let mut state = self.state()?;
        state.next_poll += 1;
        let number = state.next_poll;
        let changed = Arc::new(Notify::new());
        for id in &tasks {
            state.polls.insert((*id, number), Arc::clone(&changed));
        }
        Some(Subscription { term: self, tasks, number, changed })
    }

    /// Queues a job whose commit is done.
    pub(crate) fn enqueue(&self, job: Job) {
        lock(&self.jobs.queue).push(job);
        self.jobs.added.notify_one();
    }

    /// Runs the queued jobs. Never returns.
    pub(crate) async fn run_jobs<T>(self: Arc<Self>) -> T {
        loop {
            self.jobs.added.notified().await;
            let jobs = std::mem::take(&mut *lock(&self.jobs.queue));
            // The updates of one commit must become visible together.
            self.with_hub(|hub, now| jobs.into_iter().for_each(|job| job(hub, now)));
        }
    }

    /// Ends the term. Waiting polls return, and their callers retry with the next leader.
    pub(crate) fn end(&self) {
        if let Some(mut state) = self.state() {
            state.end_term();
        }
        lock(&self.jobs.queue).clear();
    }
}

/// Ends a term when it is dropped.
#[derive(Debug)]
pub(crate) struct Owner(pub(crate) Arc<Term>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The registration of a poll, which ends when it is dropped.
pub(crate) struct Subscription<'a> {
    term: &'a Term,
    tasks: Vec<TaskId>,
    number: u64,
    changed: Arc<Notify>,
}

impl Subscription<'_> {
    /// Waits until one of the tasks has changed since the previous call, or the term has ended.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        if let Some(mut state) = self.term.state() {
            for id in &self.tasks {
                state.polls.remove(&(*id, self.number));
            }
        }
    }
}
