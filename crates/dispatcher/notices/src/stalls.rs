//! Runs that have started and then stall. Each step is reported once per round, also if the leader changes.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::TaskId;
use proto::notify::{Event, Notice, Route};
use proto::task::TaskState;
use task_engine::{Control, Engine, Now, span};
use task_store::{Owner, Task};

use crate::Notices;
use crate::deadlines::due_ms;
use crate::reasons::step_names;
use crate::routing::{Scope, scope_of, task_notice};

/// The name of a run's entry of type [`Reported`].
const ENTRY: &str = "stalls";

/// The longest wait that was reported for each `ROUND/STEP`, in milliseconds.
type Reported = BTreeMap<String, u64>;

/// The tasks of one step.
#[derive(Default)]
struct Step<'a> {
    waiting: Vec<&'a Task>,
    is_running: bool,
    /// The time at which a task last finished, in Unix milliseconds.
    progress_ms: u64,
}

impl Step<'_> {
    /// Returns the time since which a task has been due while none was running, in Unix milliseconds.
    fn idle_since_ms(&self) -> u64 {
        self.waiting.iter().map(|task| task.idle_since_ms()).min().unwrap_or(0).max(self.progress_ms)
    }

    fn describe(&self, engine: &Engine, now: Now, waited_ms: u64) -> String {
        let waited = span(Duration::from_millis(waited_ms));
        let Some(&task) = self.waiting.first() else {
            return format!("the run has been unable to create its next step for {waited}");
        };
        let why = engine.why_unassigned(now, &task.spec, Some(task)).reason;
        format!("the run has been stalled at {} for {waited}: {why}", step_names(&self.waiting))
    }
}

impl Notices {
    /// Reports the steps of a run that have become late, and sets the time of the next check.
    pub(crate) fn report_stalls(&mut self, engine: &mut Control<'_>, now: Now, id: TaskId) {
        let Some(run) = engine.db().get(id).filter(|run| run.state() == TaskState::Running) else { return };
        let mut open = engine.db().unfinished_steps(id).filter_map(|step| engine.db().get(step)).peekable();
        // Workflows are too numerous to report one by one. The backlogs of their kinds show the same problems.
        if open.peek().is_some() && open.all(|step| step.gate().is_some())
            || run.spec.rules().workflow && run.spec.origin.is_none()
        {
            return;
        }
        drop(open);
        let scope = scope_of(engine, run);
        let limits: Vec<_> = self.routes.values().filter_map(|route| limit_ms(route, &scope)).collect();
        let Some(mut next_ms) = limits.iter().copied().min() else { return };
        let mut reported: Reported = engine.db().entry(Owner::Task(id), ENTRY).unwrap_or_default();
        let mut notices = Vec::new();
        for (name, step) in idle_steps(engine, run) {
            let waited_ms = now.wall_ms.saturating_sub(step.idle_since_ms());
            next_ms = limits
                .iter()
                .filter(|ms| **ms > waited_ms)
                .fold(next_ms, |next, ms| next.min(ms - waited_ms));
            let key = format!("{}/{name}", run.run.as_ref().map_or(0, |run| run.round));
            let crossed = reported.get(&key).map_or(1, |ms| ms.saturating_add(1))..=waited_ms;
            if limits.iter().any(|ms| crossed.contains(ms)) {
                let reason = step.describe(engine, now, waited_ms);
                notices.push((task_notice(engine, Event::Late, run, &scope, &reason), crossed));
                reported.insert(key, waited_ms);
            }
        }
        for (notice, crossed) in &notices {
            self.raise(engine, notice, |route| {
                limit_ms(route, &scope).is_some_and(|ms| crossed.contains(&ms))
            });
        }
        if !notices.is_empty() {
            engine.put_entry(Owner::Task(id), ENTRY, &reported);
        }
        self.stalls.set(id, now.wall_ms.saturating_add(next_ms));
    }

    /// Reports the `success` of a run as a recovery to the targets that were notified of a stall.
    pub(crate) fn report_stall_recovery(
        &mut self,
        engine: &mut Control<'_>,
        id: TaskId,
        scope: &Scope,
        success: Notice,
    ) {
        let Some(reported) = engine.db().entry::<Reported>(Owner::Task(id), ENTRY) else { return };
        let longest_ms = reported.into_values().max().unwrap_or(0);
        let notice =
            Notice { event: Event::Recovered, reason: "the stalled run succeeded".to_owned(), ..success };
        self.raise(engine, &notice, |route| limit_ms(route, scope).is_some_and(|ms| ms <= longest_ms));
    }
}

fn limit_ms(route: &Route, scope: &Scope) -> Option<u64> {
    (route.events.contains(&Event::Late) && scope.is_in(route)).then_some(route.late_after_ms)
}

/// Returns the steps that have waiting tasks but no running one. A run without unfinished tasks has one such step without a name.
fn idle_steps<'a>(engine: &'a Engine, run: &Task) -> BTreeMap<&'a str, Step<'a>> {
    let mut steps = BTreeMap::<&str, Step<'_>>::new();
    // The deadline of the tick covers a scheduled run until its first step starts.
    if due_ms(run).is_some() && engine.db().steps_of(run).all(Task::has_not_run) {
        return steps;
    }
    for (of, task) in engine.db().steps_of(run).filter_map(|task| Some((task.step_of()?, task))) {
        let step = steps.entry(&of.step).or_default();
        match task.state() {
            TaskState::Running | TaskState::Cancelling => step.is_running = true,
            TaskState::Blocked if task.gate().is_some() => {}
            state if state.is_final() => {
                step.progress_ms = step.progress_ms.max(task.finished_ms.unwrap_or(0))
            }
            _ => step.waiting.push(task),
        }
    }
    if engine.db().unfinished_steps(run.id()).next().is_none() {
        let progress_ms = steps.values().map(|step| step.progress_ms).chain(run.started_ms()).max();
        return [("", Step { progress_ms: progress_ms.unwrap_or(run.submitted_ms), ..Step::default() })]
            .into();
    }
    steps.retain(|_, step| !step.is_running && !step.waiting.is_empty());
    steps
}
