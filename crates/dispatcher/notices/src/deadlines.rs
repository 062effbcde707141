//! Late and overlong runs. Their deadlines are not stored, so a new leader reports a run again if it is still late or overlong.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::TaskId;
use proto::notify::{Event, Route};
use proto::task::TaskState;
use task_engine::{Control, Definition, Engine, Now};
use task_store::Task;
use text::span;

use crate::Notices;
use crate::routing::{scope_of, task_notice};

/// Number of deadlines of each type that one tick handles.
const DUE_MAX: usize = 1_000;

/// At most one deadline for each task, in Unix milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_time: BTreeSet<(u64, TaskId)>,
    by_task: BTreeMap<TaskId, u64>,
}

impl Deadlines {
    pub(crate) fn set(&mut self, id: TaskId, at_ms: u64) {
        self.clear(id);
        self.by_time.insert((at_ms, id));
        self.by_task.insert(id, at_ms);
    }

    pub(crate) fn clear(&mut self, id: TaskId) {
        if let Some(at_ms) = self.by_task.remove(&id) {
            self.by_time.remove(&(at_ms, id));
        }
    }

    fn due(&self, now_ms: u64) -> Vec<(u64, TaskId)> {
        self.by_time.iter().take(DUE_MAX).take_while(|(at_ms, _)| *at_ms <= now_ms).copied().collect()
    }
}

impl Notices {
    /// Sets the deadlines of all unfinished tasks, after the routes have been read or changed.
    pub(crate) fn watch_unfinished(&mut self, engine: &mut Control<'_>) {
        (self.late, self.overlong, self.stalls) = Default::default();
        if self.routes.is_empty() {
            return;
        }
        let is_watched = |task: &&Task| {
            !task.state().is_final()
                && (task.spec.origin.is_some() || task.run.is_some() || warn_after_ms(engine, task).is_some())
        };
        let ids = Vec::from_iter(engine.db().iter_except_backlog().filter(is_watched).map(Task::id));
        // A task that starts before the next tick would not be reported as late.
        let mut slice = engine.settings().time_slices.start(usize::MAX);
        for id in ids {
            if slice.is_over() {
                self.late.set(id, 0);
            } else {
                self.watch_start(engine, id, 0);
                slice.spend(1);
            }
            self.watch_duration(engine, id);
        }
    }

    /// Reports a task of a schedule to the targets for which it has become late from `from_ms` on, and sets its next deadline.
    pub(crate) fn report_late(&mut self, engine: &mut Control<'_>, id: TaskId, from_ms: u64) {
        let Some((task, due_ms)) = engine.db().get(id).and_then(|task| Some((task, due_ms(task)?))) else {
            return;
        };
        let (scope, now_ms) = (scope_of(engine, task), engine.db().wall_ms());
        let deadline = |route: &Route| {
            (route.events.contains(&Event::Late) && scope.is_in(route))
                .then(|| due_ms.saturating_add(route.late_after_ms))
        };
        let is_late =
            |route: &Route| deadline(route).is_some_and(|at_ms| (from_ms..=now_ms).contains(&at_ms));
        let routes = || self.routes.values();
        let next_ms = routes().filter_map(deadline).filter(|at_ms| *at_ms > now_ms).min();
        if routes().any(is_late) {
            let delay = span(Duration::from_millis(now_ms.saturating_sub(due_ms)));
            let reason =
                format!("the run that was due at {} had not started after {delay}", cron::rfc3339(due_ms));
            let notice = task_notice(engine, Event::Late, task, &scope, &reason);
            self.raise(engine, &notice, is_late);
        }
        if let Some(at_ms) = next_ms {
            self.late.set(id, at_ms);
        }
    }

    /// Sets the time at which a running attempt or run becomes overlong, and begins to check a run for stalls.
    pub(crate) fn watch_duration(&mut self, engine: &Engine, id: TaskId) {
        let task = engine.db().get(id).filter(|task| task.state() == TaskState::Running);
        if let Some(at_ms) =
            task.and_then(|task| task.started_ms()?.checked_add(warn_after_ms(engine, task)?))
        {
            self.overlong.set(id, at_ms);
        }
        if task.is_some_and(|task| task.run.is_some()) {
            self.stalls.set(id, engine.db().wall_ms());
        }
    }

    /// Resumes the checks of a step's run for stalls, which pause while the run only waits at gates.
    pub(crate) fn watch_run_of(&mut self, engine: &Engine, step: TaskId) {
        let run = engine.db().get(step).and_then(Task::step_of).map(|of| of.run);
        if let Some(run) = run.filter(|run| !self.stalls.by_task.contains_key(run)) {
            self.stalls.set(run, engine.db().wall_ms());
        }
    }

    /// Reports the runs that have become late, stalled or overlong, and the conditions of kinds.
    pub fn report_deadlines(&mut self, engine: &mut Control<'_>, now: Now) {
        self.observe(engine);
        self.outbox.begin_batch();
        self.handle_due(engine, now, |it| &mut it.late, Self::watch_start);
        self.handle_due(
            engine,
            now,
            |it| &mut it.stalls,
            |it, engine, id, _| it.report_stalls(engine, now, id),
        );
        self.check_kinds(engine, now);
        self.handle_due(
            engine,
            now,
            |it| &mut it.overlong,
            |it, engine, id, _| it.report_overlong(engine, id),
        );
        self.outbox.end_batch(engine);
    }

    /// Clears the due deadlines of one type and passes them to `handle`, for one time slice.
    fn handle_due(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        deadlines: fn(&mut Self) -> &mut Deadlines,
        handle: impl Fn(&mut Self, &mut Control<'_>, TaskId, u64),
    ) {
        let mut slice = engine.settings().time_slices.start(usize::MAX);
        for (at_ms, id) in deadlines(self).due(now.wall_ms) {
            deadlines(self).clear(id);
            handle(self, engine, id, at_ms);
            slice.spend(1);
            if slice.is_over() {
                break;
            }
        }
    }

    fn report_overlong(&mut self, engine: &mut Control<'_>, id: TaskId) {
        let is_running = |task: &&Task| matches!(task.state(), TaskState::Running | TaskState::Cancelling);
        let Some(task) = engine.db().get(id).filter(is_running) else { return };
        let limit = span(Duration::from_millis(warn_after_ms(engine, task).unwrap_or(0)));
        let what = task.step_of().map_or_else(|| "the run".to_owned(), |of| format!("step {}", of.step));
        let scope = scope_of(engine, task);
        let reason = format!("{what} has been running for more than {limit}");
        let notice = task_notice(engine, Event::Overlong, task, &scope, &reason);
        self.raise(engine, &notice, |route| scope.is_in(route));
    }

    /// Calls [`report_late`](Self::report_late) unless the task has started or finished.
    fn watch_start(&mut self, engine: &mut Control<'_>, id: TaskId, from_ms: u64) {
        let Some(task) = engine.db().get(id).filter(|task| !task.state().is_final()) else { return };
        // A run has started only when one of its steps has.
        let is_waiting = if task.run.is_some() {
            engine.db().steps_of(task).all(Task::has_not_run)
        } else {
            task.has_not_run()
        };
        if is_waiting {
            self.report_late(engine, id, from_ms);
        }
    }
}

/// Returns the time at which a task of a schedule was due to start, including its delay and jitter, in Unix milliseconds.
pub(crate) fn due_ms(task: &Task) -> Option<u64> {
    let origin = task.regular_origin().filter(|_| !task.was_retried())?;
    Some(origin.tick_ms.saturating_add(task.delay_ms().unwrap_or(0)))
}

/// Returns the duration after which a task or a started run is overlong, in milliseconds.
fn warn_after_ms(engine: &Engine, task: &Task) -> Option<u64> {
    let of_job = || {
        task.run
            .as_ref()?
            .started_ms
            .and_then(|_| Definition::without_steps(engine.db(), task.id())?.job.warn_after_ms)
    };
    task.spec.rules().warn_after_ms.or_else(of_job)
}
