//! Properties of a task that are derived from its record.

use std::time::Duration;

use proto::job::RunSummary;
use proto::schedule::{Origin, RecentRun, Run};
use proto::task::{AttemptEnd, Rate, TaskState};

use super::EndCause;
use super::task::{ATTEMPTS_KEPT, Task};

/// Divisor of a disconnect tolerance that gives the allowance for clock drift. It covers two clocks that NTP slews in opposite
/// directions at its maximum of 500 ppm. `tasks.drift` covers only the fence.
const TOLERANCE_PER_DRIFT: u32 = 1_000;

impl Task {
    /// Returns the time for which an attempt may run beyond its fence, as measured by another machine's clock.
    pub fn tolerance(&self) -> Duration {
        let tolerance = Duration::from_millis(self.spec.rules().disconnect_tolerance_ms.unwrap_or(0));
        tolerance.saturating_add(tolerance / TOLERANCE_PER_DRIFT)
    }

    /// Returns the earliest time at which the task may start, in milliseconds since 1970. None if it may start at any time.
    pub fn start_ms(&self) -> Option<u64> {
        let rules = self.spec.rules();
        let delayed = self.delay_ms().map(|delay| self.submitted_ms.saturating_add(delay));
        rules.start_at_ms.map(|at| at.saturating_add(self.jitter_ms().unwrap_or(0))).max(delayed)
    }

    /// Returns the delay or the debounce delay with which the task was submitted, plus its jitter, in milliseconds.
    pub fn delay_ms(&self) -> Option<u64> {
        let rules = self.spec.rules();
        let delay_ms = rules.delay_ms.or_else(|| rules.keys.as_ref()?.debounce_ms);
        match self.jitter_ms().filter(|_| rules.start_at_ms.is_none()) {
            Some(jitter_ms) => Some(jitter_ms.saturating_add(delay_ms.unwrap_or(0))),
            None => delay_ms,
        }
    }

    /// Returns the task's random delay. It is derived from the ID, so every leader computes the same value. A task on all nodes
    /// passes its jitter on to the nodes instead.
    fn jitter_ms(&self) -> Option<u64> {
        let rules = self.spec.rules();
        let max = rules.jitter_ms.filter(|_| rules.fan_out.is_none())?;
        Some((self.id.as_u128() % (u128::from(max) + 1)) as u64)
    }

    /// Returns the task's rate limit with the key under which its starts are counted.
    pub fn rate(&self) -> Option<(&str, Rate)> {
        let keys = self.spec.rules().keys.as_deref()?;
        Some((keys.rate_key.as_deref().unwrap_or(&self.spec.kind), keys.rate?))
    }

    /// Returns the times at which attempts that may have started were assigned, in Unix milliseconds, each with a number of
    /// attempts. Attempts that the record has dropped are counted at the time of the next retained one.
    pub fn starts(&self) -> impl Iterator<Item = (u64, u32)> {
        // A record that is neither nearly full nor trimmed has dropped only attempts that never started.
        let is_full = self.attempts.len() + 1 >= ATTEMPTS_KEPT && self.attempt_count as usize > ATTEMPTS_KEPT;
        let ended = self.attempts.iter().filter(|it| it.end.as_ref().is_some_and(|end| !end.is_success()));
        let counted = self.failed.saturating_add(self.lost).saturating_add(self.spared.stops);
        let is_trimmed = counted as usize > ended.count();
        let gaps = self.attempts.iter().scan(0, |previous, it| {
            Some((it.assigned_ms, it.number.saturating_sub(std::mem::replace(previous, it.number) + 1)))
        });
        let count = if is_trimmed { usize::MAX } else { usize::from(is_full) };
        let dropped = gaps.take(count).filter(|(_, count)| *count > 0);
        let started = self.attempts.iter().filter(|attempt| !self.never_started(attempt.number));
        dropped.chain(started.map(|attempt| (attempt.assigned_ms, 1)))
    }

    /// Returns the number of slots that the task occupies on its node.
    pub fn slots(&self) -> u32 {
        self.spec.rules().placing.as_deref().map_or(1, |placement| placement.slots)
    }

    /// Returns the task's spread key. Tasks with the same key are placed on different nodes if possible.
    pub fn spread(&self) -> Option<&str> {
        self.spec.rules().placing.as_deref().and_then(|placement| placement.spread.as_deref())
    }

    /// Returns when the task began to wait for a slot, in milliseconds since 1970. This does not change while it waits.
    pub fn waits_since_ms(&self) -> u64 {
        self.not_before_ms.unwrap_or_else(|| self.first_due_ms())
    }

    /// Returns the task's start time, or the earlier time at which an operator has ended its delay.
    ///
    /// The queue and the ages are indexed by this time, so it must not depend on the attempts that [`trim`](Self::trim) drops.
    pub(crate) fn first_due_ms(&self) -> u64 {
        let due_ms = self.submitted_ms.max(self.start_ms().unwrap_or(0));
        let assigned_ms = self.attempts.last().map(|attempt| attempt.assigned_ms);
        assigned_ms.into_iter().chain(self.not_before_ms).fold(due_ms, u64::min)
    }

    /// Returns the time from which the task's position in the queue is calculated, in milliseconds since 1970. A worker task does
    /// not lose its position while it waits for dependencies: their results are retained until it runs, so it must not be behind
    /// a backlog that produces more of them.
    pub fn ranks_from_ms(&self) -> u64 {
        if self.is_for_worker() && !self.spec.rules().after.is_empty() && self.attempt_count == 0 {
            return self.first_due_ms();
        }
        self.waits_since_ms()
    }

    /// Returns true if the task was requeued automatically and without a backoff, because its last attempt was lost or never
    /// started. A manual retry sets `not_before_ms`.
    pub fn was_interrupted(&self) -> bool {
        let ended_ms = self.attempts.last().and_then(|attempt| attempt.ended_ms);
        self.state() == TaskState::Queued && ended_ms > self.not_before_ms
    }

    /// Returns true if the task or any of its recorded attempts has succeeded.
    pub fn has_succeeded(&self) -> bool {
        self.state() == TaskState::Succeeded
            || self.attempts.iter().any(|attempt| attempt.end.as_ref().is_some_and(AttemptEnd::is_success))
    }

    /// Returns the progress that the running attempt or the run has reported.
    pub fn progress(&self) -> Option<&proto::progress::Progress> {
        self.progress.as_deref()
    }

    /// Returns true if the task has finished without success, or without its result.
    pub fn can_be_retried(&self) -> bool {
        self.state().is_final() && (self.state() != TaskState::Succeeded || self.has_lost_result())
    }

    /// Returns true if the task may have left a final state: by a manual retry, or by a late report of its success.
    pub fn was_retried(&self) -> bool {
        let history = self.history.as_deref();
        history.is_some_and(|it| it.forgotten > 0 || it.steps.iter().any(|step| step.state.is_final()))
    }

    /// Returns true if the task was retried after a success, which is possible only if its result was lost.
    pub fn has_left_success(&self) -> bool {
        self.history.iter().flat_map(|it| &it.steps).any(|step| step.state == TaskState::Succeeded)
    }

    /// Returns true if the task was cancelled because the condition of a dependency was not met, and not by an operator.
    pub fn was_cancelled_by_dependency(&self) -> bool {
        self.state() == TaskState::Cancelled
            && self.note.is_some()
            && !self.spec.rules().after.is_empty()
            // The note of a run that has started names the cleanups that were skipped.
            && self.run.as_ref().is_none_or(|run| run.started_ms.is_none())
    }

    /// Returns true if the task finished before the conditions of its dependencies were met.
    pub fn ended_while_blocked(&self) -> bool {
        self.was_cancelled_by_dependency() || self.previous_state() == Some(TaskState::Blocked)
    }

    /// Returns the state that preceded the current one, if the history has it.
    pub fn previous_state(&self) -> Option<TaskState> {
        Some(self.history.as_deref()?.steps.last()?.state)
    }

    /// Returns true if the record shows that no runner has started the attempt with this number.
    pub fn never_started(&self, number: u32) -> bool {
        match self.attempt(number).map(|attempt| &attempt.end) {
            Some(end) => end.as_ref().and_then(EndCause::of) == Some(EndCause::NeverStarted),
            // A record that was never full drops only attempts that never started, and those whose outcomes were reported.
            None => number > self.attempt_count || self.attempt_count as usize <= ATTEMPTS_KEPT,
        }
    }

    /// Returns true if no recorded attempt of the task was ever started by a runner, or if a run has never started. A gate
    /// starts when it is created.
    pub fn has_not_run(&self) -> bool {
        self.run
            .as_ref()
            .map_or_else(|| self.runs_first(0) && self.gate().is_none(), |run| run.started_ms.is_none())
    }

    /// Returns true if no recorded attempt of the task but `number` was ever started by a runner.
    pub fn runs_first(&self, number: u32) -> bool {
        let never = |end: &AttemptEnd| EndCause::of(end) == Some(EndCause::NeverStarted);
        let mut others = self.attempts.iter().filter(|attempt| attempt.number != number);
        others.all(|attempt| attempt.end.as_ref().is_some_and(never))
    }

    /// Returns true if the task backfills a past tick of a schedule.
    pub fn is_backfill(&self) -> bool {
        self.spec.origin.as_deref().is_some_and(|origin| origin.backfill)
    }

    /// Returns true if a client has started the task to repeat a run of a schedule. Before 0.7.0, only runs
    /// of jobs were repeated, and their origin had no such flag.
    pub fn is_repetition(&self) -> bool {
        self.spec.origin.as_deref().is_some_and(|it| it.repetition || self.spec.rules().repeats.is_some())
    }

    /// Returns the task's origin, unless the task is a backfill, which does not count toward the state of its schedule.
    pub fn regular_origin(&self) -> Option<&Origin> {
        self.spec.origin.as_deref().filter(|origin| !origin.backfill)
    }

    /// Returns a summary for the history of the schedule that created the task. None if no schedule did, or if the task has not
    /// finished.
    pub fn as_run(&self) -> Option<Run> {
        let origin = self.spec.origin.as_deref()?;
        let last = self.attempts.last();
        let end = last.and_then(|attempt| attempt.end.as_ref()).map(ToString::to_string);
        Some(Run {
            task: self.id,
            tick_ms: origin.tick_ms,
            triggered: origin.triggered,
            nominal: self.spec.nominal.clone(),
            state: self.state(),
            ended_ms: self.finished_ms?,
            took_ms: self.as_recent_run()?.took_ms,
            node: last.map(|attempt| attempt.node.clone()),
            detail: self.note.as_deref().map(str::to_owned).or(end),
        })
    }

    /// Returns a summary for the lists of the job that the task runs.
    pub fn as_summary(&self) -> RunSummary {
        RunSummary {
            id: self.id,
            state: self.state(),
            owner: self.spec.owner.as_deref().map(str::to_owned),
            submitted_ms: self.submitted_ms,
            started_ms: self.started_ms(),
            finished_ms: self.finished_ms,
            backfill_ms: self.spec.origin.as_deref().filter(|it| it.backfill).map(|it| it.tick_ms),
            params: proto::job::brief_params(&self.spec),
        }
    }

    /// Returns state and duration of a finished task. None if it has not finished.
    pub fn as_recent_run(&self) -> Option<RecentRun> {
        let ended_ms = self.finished_ms?;
        let until_ms = self.attempts.last().and_then(|last| last.ended_ms).unwrap_or(ended_ms);
        let busy_ms = self.run.as_ref().and_then(|run| run.busy_ms);
        // Clients add the duration to the start to learn the finish time.
        let from_ms =
            self.started_ms().map(|ms| busy_ms.map_or(ms, |busy_ms| until_ms.saturating_sub(busy_ms)));
        Some(RecentRun {
            state: self.state(),
            at_ms: from_ms.unwrap_or(ended_ms),
            took_ms: from_ms.map(|from_ms| until_ms.saturating_sub(from_ms)),
        })
    }
}
