//! The history of a task: the state changes that cannot be derived from the rest of its record.

use proto::history::Step;
use proto::task::{Leftovers, TaskState, Usage};

use super::Task;

/// Number of steps from the beginning of a task's history that are never dropped, because they show how the task started.
const FIRST: usize = 4;

/// Upper bound on the number of steps in a task's history.
const KEPT: usize = 16;

impl Task {
    /// Adds the first step to a new task's history, if the task has to wait for its start time or for other tasks.
    pub(crate) fn begin_steps(&mut self) {
        if self.history.is_none() && matches!(self.state(), TaskState::Scheduled | TaskState::Blocked) {
            self.push_step(Step { at_ms: self.submitted_ms, state: self.state(), until_ms: self.until() });
        }
    }

    /// Adds a state change to the task's history. `from` is the previous state, and `finished_ms` the previous finish time, if
    /// any. Steps that can be derived from the task's attempts or from its final state are omitted.
    pub(crate) fn step(&mut self, from: TaskState, finished_ms: Option<u64>, at_ms: u64) {
        if let (true, Some(at_ms)) = (from.is_final(), finished_ms) {
            self.push_step(Step { at_ms, state: from, until_ms: None });
        }
        if !self.state().is_final() && self.state() != TaskState::Running {
            self.push_step(Step { at_ms, state: self.state(), until_ms: self.until() });
        }
        // A run has no attempts, and a retry resets its start time.
        if let Some(at_ms) = self.run.as_ref().and_then(|run| run.started_ms)
            && self.state() == TaskState::Running
        {
            self.push_step(Step { at_ms, state: TaskState::Running, until_ms: None });
        }
    }

    /// Returns the state that an unfinished task had at an earlier time, as far as its retained history shows.
    pub fn state_at(&self, at_ms: u64) -> TaskState {
        let steps = self.history.iter().flat_map(|it| &it.steps).map(|step| (step.at_ms, step.state));
        let open = self.attempts.iter().filter(|it| it.ended_ms.is_none_or(|ms| ms > at_ms));
        let starts = open.map(|it| it.assigned_ms).chain(self.run.as_ref().and_then(|run| run.started_ms));
        let changes = steps.chain(starts.map(|ms| (ms, TaskState::Running)));
        if changes.clone().all(|(ms, _)| ms <= at_ms) {
            return self.state();
        }
        let latest = changes.filter(|(ms, _)| *ms <= at_ms).max_by_key(|(ms, _)| *ms);
        latest.map_or(TaskState::Queued, |(_, state)| state)
    }

    /// Stores the start time of an attempt's process, which the runner reports only with the attempt's outcome.
    pub(crate) fn note_start(&mut self, number: u32, started_ms: u64) {
        let attempt = self.attempts.iter_mut().find(|attempt| attempt.number == number);
        if let Some(attempt) = attempt {
            attempt.started_ms.get_or_insert(started_ms);
        }
    }

    /// Stores the leftover processes of an attempt. Applies their limits again, so that a runner cannot make a record too large.
    pub(crate) fn note_leftovers(&mut self, number: u32, leftovers: &Leftovers) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.number == number) {
            attempt.leftovers =
                Some(Box::new(proto::task::leftovers(leftovers.count, leftovers.names.iter().cloned())));
        }
    }

    /// Stores the resources that an attempt has used.
    pub(crate) fn note_usage(&mut self, number: u32, usage: Usage) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.number == number) {
            attempt.usage = Some(Box::new(usage));
        }
    }

    fn until(&self) -> Option<u64> {
        self.not_before_ms.filter(|_| matches!(self.state(), TaskState::Scheduled | TaskState::Retrying))
    }

    fn push_step(&mut self, step: Step) {
        // The time is unknown, so the step is omitted rather than recorded incorrectly.
        if step.at_ms == 0 {
            return;
        }
        let history = self.history.get_or_insert_default();
        if history.steps.len() >= KEPT {
            let decisive = decisive_steps(&history.steps);
            history
                .steps
                .remove((FIRST..KEPT).find(|index| !decisive.contains(&Some(*index))).unwrap_or(FIRST));
            history.forgotten = history.forgotten.saturating_add(1);
        }
        history.steps.push(step);
    }
}

/// Returns the positions of the steps that are never dropped, because runs and dependent tasks act on them: the first final state and
/// the first success.
pub(super) fn decisive_steps(steps: &[Step]) -> [Option<usize>; 2] {
    let states = || steps.iter().map(|step| step.state);
    [states().position(TaskState::is_final), states().position(|state| state == TaskState::Succeeded)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, decode, encode};

    fn task() -> Task {
        crate::database::tests::task(7, TaskState::Queued, None)
    }

    #[test]
    fn what_nothing_else_tells_is_kept() {
        let mut task =
            Task { state: TaskState::Scheduled, submitted_ms: 5, not_before_ms: Some(50), ..task() };
        task.begin_steps();
        let mut at = 10;
        let mut turn = |task: &mut Task, state: TaskState, until: Option<u64>| {
            let (from, ended) = (task.state, task.finished_ms);
            (task.state, task.not_before_ms) = (state, until);
            task.finished_ms = state.is_final().then_some(at);
            task.step(from, ended, at);
            at += 10;
        };
        use TaskState::{Cancelled, Cancelling, Failed, Queued, Retrying, Running, Scheduled};
        for (state, until) in [
            (Queued, None),
            (Running, None),
            (Retrying, Some(99)),
            (Queued, Some(99)),
            (Running, None),
            (Failed, None),
            (Queued, None),
            (Running, None),
            (Cancelling, None),
            (Cancelled, None),
        ] {
            turn(&mut task, state, until);
        }
        let steps = &task.history.as_ref().expect("kept").steps;
        let told: Vec<_> = steps.iter().map(|step| (step.at_ms, step.state, step.until_ms)).collect();
        assert_eq!(
            told,
            [
                (5, Scheduled, Some(50)),
                (10, Queued, None),
                (30, Retrying, Some(99)),
                (40, Queued, None),
                (60, Failed, None),
                (70, Queued, None),
                (90, Cancelling, None),
            ]
        );
        match decode(task.id.as_u128(), &encode(&task)).expect("readable") {
            Record::Task(read) => assert_eq!(*read, task),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_first_outcome_and_a_success_outlast_many_retries_and_trimming() {
        use TaskState::{Failed, Queued, Retrying, Succeeded};
        let mut task = task();
        let retries = [Retrying, Queued].repeat(KEPT);
        for state in [&retries[..], &[Failed, Queued, Succeeded, Queued], &retries[..]].concat() {
            task.push_step(Step { at_ms: 1, state, until_ms: None });
        }
        assert_eq!((task.first_outcome(), task.has_left_success()), (Failed, true));
        task.trim();
        let states: Vec<_> = task.history.unwrap().steps.iter().map(|step| step.state).collect();
        assert_eq!(states, [Failed, Succeeded, Queued]);
    }

    #[test]
    fn it_is_bounded_and_says_so() {
        let mut task = Task { state: TaskState::Blocked, submitted_ms: 1, ..task() };
        task.begin_steps();
        for n in 0..1_000 {
            let from = std::mem::replace(&mut task.state, TaskState::Queued);
            task.step(from, None, n + 2);
        }
        let history = task.history.as_deref().expect("kept");
        assert_eq!((history.steps.len(), history.forgotten), (KEPT, 1_001 - KEPT as u32));
        assert_eq!(history.steps[0].state, TaskState::Blocked, "how it began");
        assert_eq!((history.steps[FIRST - 1].at_ms, history.steps[KEPT - 1].at_ms), (4, 1_001));
        assert!(encode(&task).len() < 700, "{}", encode(&task).len());
        let mut untold = Task { state: TaskState::Queued, ..self::task() };
        untold.step(TaskState::Running, None, 0);
        assert_eq!(untold.history, None, "an unknown time is not kept");
    }
}
