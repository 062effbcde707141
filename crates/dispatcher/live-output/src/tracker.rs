//! Derives the hub's updates from the task database.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use attempts::{Attempts, Sent, WorkerId};
use clock::Instant;
use placement::Now;
use proto::api::ApiError;
use proto::output::OutputAccess;
use proto::task::{Attempt, TaskState};
use proto::{AttemptId, TaskId};
use task_store::{Database, Task};

use crate::facts::{Admission, End, Root, Step, Timing};

/// Time for which an unfinished task is followed after a request. It covers the interval between renewals
/// and the longest poll.
const FOLLOW_UNFINISHED: Duration = Duration::from_secs(40);

/// Time for which a finished task is followed after a request. Its readers rarely wait.
const FOLLOW_FINISHED: Duration = Duration::from_secs(15);

/// Maximum number of followed tasks. Beyond it, the task that expires next is dropped, and its readers
/// request it again.
const FOLLOWED_MAX: usize = 65_536;

/// Number of steps that one call of [`Tracker::scan`] visits, so that a large run does not block the loop.
const SCAN_STEPS_MAX: usize = 1_024;

/// A change that the [`Hub`](crate::Hub) applies once the database's changes so far have committed.
#[derive(Debug)]
pub struct Update(pub(crate) Change);

#[derive(Debug)]
pub(crate) enum Change {
    /// A task is followed, or a followed one has changed.
    Root(Root),
    Step {
        root: TaskId,
        step: Step,
    },
    /// Steps of `run` with streams were purged. The last of them had this position.
    Purged {
        root: TaskId,
        run: TaskId,
        position: u64,
    },
    /// All steps of a followed run have been reported.
    Loaded(TaskId),
    Unfollowed(TaskId),
    /// An admitted attempt has ended.
    Ended(AttemptId, End),
}

/// The reason why a task is not followed.
#[derive(Clone, Debug)]
pub enum Absent {
    /// Only the task's final state is known.
    Purged(TaskState),
    /// The task does not exist, or the caller may not read its output.
    Rejected(ApiError),
}

/// The record's part of a request for an attempt's log.
#[derive(Clone, Copy, Debug)]
pub struct LogQuery {
    pub(crate) attempt: AttemptId,
    pub(crate) submitted_ms: u64,
    pub(crate) end: Option<End>,
}

impl LogQuery {
    /// Returns the attempt whose log is requested.
    pub const fn attempt(&self) -> AttemptId {
        self.attempt
    }
}

#[derive(Debug)]
struct Followed {
    submitted_ms: u64,
    is_final: bool,
    until: Instant,
    /// The runs whose steps have yet to be reported, each with the position at which the scan continues.
    unscanned: Vec<(TaskId, u64)>,
}

/// The attempts that write output and the tasks that have readers, in one term.
#[derive(Debug)]
pub struct Tracker {
    term_began: Instant,
    writing: BTreeSet<AttemptId>,
    followed: BTreeMap<TaskId, Followed>,
    followed_runs: BTreeSet<TaskId>,
    /// The steps that were last reported as unfinished, each with the followed runs that await its outcome.
    awaited_steps: BTreeMap<TaskId, BTreeSet<TaskId>>,
    expiries: BTreeSet<(Instant, TaskId)>,
    scanning: VecDeque<TaskId>,
    updates: Vec<Update>,
}

impl Tracker {
    /// Creates the tracker of a term that begins now.
    pub const fn new(now: Instant) -> Self {
        Self {
            term_began: now,
            writing: BTreeSet::new(),
            followed: BTreeMap::new(),
            followed_runs: BTreeSet::new(),
            awaited_steps: BTreeMap::new(),
            expiries: BTreeSet::new(),
            scanning: VecDeque::new(),
            updates: Vec::new(),
        }
    }

    /// Returns true if no change of the database concerns the hub.
    pub fn is_idle(&self) -> bool {
        self.writing.is_empty() && self.followed.is_empty()
    }

    /// Returns the updates since the last call, in order.
    pub fn take_updates(&mut self) -> Vec<Update> {
        std::mem::take(&mut self.updates)
    }

    /// Admits the output of an attempt, unless it is not the worker's, has never started, or was lost. The
    /// end of a running attempt is reported later.
    pub fn admit(
        &mut self,
        db: &Database,
        open: &Attempts,
        now: Now,
        worker: &WorkerId,
        id: AttemptId,
    ) -> Option<Admission> {
        let task = db.peek(id.task).filter(|task| task.runs_handler() && !task.never_started(id.number))?;
        let attempt = task.attempt(id.number)?;
        let timing = Timing::new(now, self.term_began);
        let end = End::of(attempt, timing);
        let accepts = match end {
            Some(end) => end.sizes.is_some_and(|sizes| sizes.log_bytes > 0 || sizes.stream_bytes > 0),
            // Output for a start that was not sent is that of an earlier task with this ID.
            None => open.get(id).is_none_or(|open| open.sent != Sent::Unsent),
        };
        if !accepts || attempt.node != worker.name || attempt.incarnation != worker.incarnation {
            return None;
        }
        if end.is_none() {
            self.writing.insert(id);
        }
        Some(Admission {
            attempt: id,
            worker: worker.name.clone(),
            incarnation: worker.incarnation,
            kind: task.spec.kind.as_str().into(),
            submitted_ms: task.submitted_ms,
            assigned_ms: attempt.assigned_ms,
            is_standalone: task.spec.origin.is_none() && task.step_of().is_none(),
            is_inherited: timing.precedes_term(attempt.assigned_ms),
            ancestors: db.ancestors(&task).map(Task::id).collect(),
            end,
        })
    }

    /// Prepares a request for the log of a worker's attempt.
    pub fn log_query(&self, now: Now, task: &Task, attempt: &Attempt) -> LogQuery {
        LogQuery {
            attempt: AttemptId { task: task.id(), number: attempt.number },
            submitted_ms: task.submitted_ms,
            end: End::of(attempt, Timing::new(now, self.term_began)),
        }
    }

    /// Starts to follow a task, or extends the time for which it is followed.
    ///
    /// # Errors
    /// The task is not retained, or the caller may not read its output.
    pub fn follow(
        &mut self,
        db: &Database,
        now: Now,
        id: TaskId,
        access: &OutputAccess,
    ) -> Result<(), Absent> {
        let Some(task) = db.get(id) else {
            let unknown = || Absent::Rejected(proto::message::task_not_found(id));
            return Err(db.state_of(id).map_or_else(unknown, Absent::Purged));
        };
        access.check(id, &task.spec).map_err(Absent::Rejected)?;
        let is_final = task.state().is_final();
        let until = now.at + if is_final { FOLLOW_FINISHED } else { FOLLOW_UNFINISHED };
        if let Some(followed) = self.followed.get_mut(&id).filter(|it| it.submitted_ms == task.submitted_ms) {
            self.expiries.remove(&(followed.until, id));
            self.expiries.insert((until, id));
            followed.until = until;
            return Ok(());
        }
        self.unfollow(id);
        if self.followed.len() >= FOLLOWED_MAX
            && let Some(&(_, next)) = self.expiries.first()
        {
            self.unfollow(next);
        }
        self.updates.push(Update(Change::Root(Root::of(task, Timing::new(now, self.term_began)))));
        let mut unscanned = Vec::new();
        if task.run.is_some() {
            self.followed_runs.insert(id);
            self.scanning.push_back(id);
            unscanned.push((id, 0));
        }
        self.followed.insert(id, Followed { submitted_ms: task.submitted_ms, is_final, until, unscanned });
        self.expiries.insert((until, id));
        Ok(())
    }

    fn unfollow(&mut self, id: TaskId) {
        if let Some(followed) = self.followed.remove(&id) {
            self.followed_runs.remove(&id);
            if self.followed_runs.is_empty() {
                self.awaited_steps.clear();
            }
            self.expiries.remove(&(followed.until, id));
            self.updates.push(Update(Change::Unfollowed(id)));
        }
    }

    /// Stops following the tasks that no reader has requested recently.
    pub fn expire(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.expiries.first().filter(|(until, _)| *until <= now) {
            self.unfollow(id);
        }
    }

    /// Reports some of the existing steps of newly followed runs, in turn. Returns true if work is left.
    pub fn scan(&mut self, db: &Database, now: Now) -> bool {
        let timing = Timing::new(now, self.term_began);
        let mut budget = SCAN_STEPS_MAX;
        while budget > 0
            && let Some(root) = self.scanning.pop_front()
        {
            budget -= 1;
            let Some(Followed { unscanned, .. }) = self.followed.get_mut(&root) else { continue };
            let Some((id, from)) = unscanned.pop() else { continue };
            let Some(run) = db.get(id) else {
                // The purge has marked a run that was already scanned. The readers begin a new scan.
                self.unfollow(root);
                continue;
            };
            let mut steps = db.all_steps_from(run, from).peekable();
            for task in steps.by_ref().take(budget) {
                budget -= 1;
                if task.run.is_some() {
                    unscanned.push((task.id(), 0));
                } else if task.runs_handler()
                    && let Some(step) = Some(Step::of(&task, timing)).filter(Step::is_relevant)
                {
                    if step.outcome.is_none() {
                        self.awaited_steps.entry(task.id()).or_default().insert(root);
                    }
                    self.updates.push(Update(Change::Step { root, step }));
                }
            }
            if let Some(next) = steps.peek() {
                unscanned.push((id, next.order()));
            } else if let Some(position) = run.purged_stream_position() {
                // Later purges need no report, because the hub then has the facts of the steps.
                self.updates.push(Update(Change::Purged { root, run: id, position }));
            }
            if unscanned.is_empty() {
                self.updates.push(Update(Change::Loaded(root)));
            } else {
                self.scanning.push_back(root);
            }
        }
        !self.scanning.is_empty()
    }

    /// Reports the database's unwritten changes. Call this before they are taken.
    pub fn observe(&mut self, db: &Database, now: Now) {
        let timing = Timing::new(now, self.term_began);
        for id in db.changed() {
            self.observe_attempts(db, id, timing);
            self.observe_root(db, id, timing);
            if !self.followed_runs.is_empty() {
                self.observe_step(db, id, timing);
            }
        }
    }

    fn observe_attempts(&mut self, db: &Database, task: TaskId, timing: Timing) {
        let of_task = AttemptId { task, number: 0 }..=AttemptId { task, number: u32::MAX };
        for id in Vec::from_iter(self.writing.range(of_task).copied()) {
            let attempt = db.get(task).and_then(|task| task.attempt(id.number));
            if let Some(end) = attempt.map_or(Some(End::unknown(timing)), |it| End::of(it, timing)) {
                self.writing.remove(&id);
                self.updates.push(Update(Change::Ended(id, end)));
            }
        }
    }

    fn observe_root(&mut self, db: &Database, id: TaskId, timing: Timing) {
        let Some(followed) = self.followed.get_mut(&id) else { return };
        match db.get(id) {
            Some(task) if task.submitted_ms == followed.submitted_ms => {
                followed.is_final = task.state().is_final();
                self.updates.push(Update(Change::Root(Root::of(task, timing))));
            }
            // The readers of a purged task can finish with the facts that the hub has.
            None if followed.is_final => {}
            _ => self.unfollow(id),
        }
    }

    fn observe_step(&mut self, db: &Database, id: TaskId, timing: Timing) {
        let mut unreported = self.awaited_steps.remove(&id).unwrap_or_default();
        if let Some(task) = db.get(id).filter(|task| task.runs_handler() && task.attempt_count > 0) {
            for root in db.ancestors(task).map(Task::id).filter(|run| self.followed_runs.contains(run)) {
                let step = Step::of(task, timing);
                if step.outcome.is_none() {
                    self.awaited_steps.entry(id).or_default().insert(root);
                }
                unreported.remove(&root);
                self.updates.push(Update(Change::Step { root, step }));
            }
        }
        // The step or its parent was purged in the commit of its outcome. The readers begin a new scan.
        unreported.into_iter().for_each(|root| self.unfollow(root));
    }
}
