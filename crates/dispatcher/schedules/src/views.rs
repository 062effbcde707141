//! Client views of schedules.

use proto::FRAME_BYTES_MAX;
use proto::api::ApiError;
use proto::schedule::{
    RECENT_MAX, RecentRun, Run, ScheduleName, SchedulePage, ScheduleSpec, ScheduleView, SchedulesAhead,
};
use proto::task::{TaskSpec, TaskState};
use task_engine::{Engine, Now};
use task_store::Schedule;

use crate::Schedules;
use crate::commands::{missing, schedule_bytes};
use crate::declarations::undeclared_message;
use crate::stalls::{RUNS_MAX, waiting_runs};
use crate::waits::wait_message;

/// Number of future ticks that are shown for one schedule.
const SHOWN: usize = 5;

/// Number of past runs that are shown for one schedule.
const RUNS_SHOWN: usize = 100;

/// The time after which a page of schedules ends, in time slices. Ordinary pages end by their size.
const PAGE_SLICES: u32 = 5;

impl Schedules {
    /// Returns a schedule with its payload, its next ticks and its past runs.
    ///
    /// # Errors
    /// There is no schedule with this name.
    pub fn schedule_view(
        &self,
        engine: &Engine,
        now: Now,
        name: &ScheduleName,
    ) -> Result<ScheduleView, ApiError> {
        let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
        let mut view = self.view_of(engine, now, schedule);
        view.spec.task.payload.clone_from(&schedule.spec.task.payload);
        view.backfill = self.backfill_view(schedule).map(Box::new);
        // A summary that an earlier release has stored has the duration only in its second part.
        let runs = engine.db().schedule_results(name).take(RUNS_SHOWN);
        view.runs = runs.map(|(run, recent)| Run { took_ms: recent.took_ms, ..run }).collect();
        if let Some(loaded) = self.loaded.get(&schedule.key()) {
            while let Some(next) = view.next_ms.last().and_then(|last| loaded.ticks.next_after(*last))
                && view.next_ms.len() < SHOWN
            {
                view.next_ms.push(next);
            }
        }
        Ok(view)
    }

    /// Returns as many schedules as fit into one response and its time limit, in the order of their names.
    /// The page starts after the name `after`, or with the first schedule.
    pub fn schedule_page(&self, engine: &Engine, now: Now, after: Option<&ScheduleName>) -> SchedulePage {
        // Names of the fields, numbers and recent runs, excluding the texts.
        const VIEW: u64 = 800 + 60 * RECENT_MAX as u64;
        const BACKFILL: u64 = 1_000;
        let mut left = FRAME_BYTES_MAX as u64 / 2;
        let mut slice = engine.settings().time_slices.times(PAGE_SLICES).start(usize::MAX);
        let mut schedules = Vec::new();
        for schedule in engine.db().schedules_after(after) {
            let view = self.view_of(engine, now, schedule);
            let sentences = view.trouble.iter().chain(&view.waiting).chain(&view.undeclared);
            let problem = sentences.map(String::len).sum::<usize>() as u64;
            let backfill = if view.backfill.is_some() { BACKFILL } else { 0 };
            let bytes = VIEW + problem + backfill + schedule_bytes(&schedule.spec)
                - schedule.spec.task.payload.len() as u64;
            let Some(rest) = left.checked_sub(bytes) else { break };
            left = rest;
            schedules.push(view);
            slice.spend(1);
            if slice.is_over() {
                break;
            }
        }
        SchedulePage { schedules, total: engine.db().schedules_len() as u64 }
    }

    /// Returns the view of a schedule without its payload and past runs, and with only the next tick.
    fn view_of(&self, engine: &Engine, now: Now, schedule: &Schedule) -> ScheduleView {
        let key = schedule.key();
        let Schedule { id, spec, created_ms, paused, progress, configured, .. } = schedule;
        let name = schedule.name();
        let loaded = self.loaded.get(&key);
        let ahead = self.is_ahead(now, schedule).then(|| {
            format!(
                "suspended until {}: a former leader's clock was ahead, so runs up to that time were \
                 already processed. To resume now, run `taskd schedule resume {name}`; runs that started \
                 early are not repeated",
                cron::rfc3339(progress.until_ms)
            )
        });
        ScheduleView {
            name: name.clone(),
            id: *id,
            revision: schedule.revision(),
            spec: without_payload(spec),
            paused: *paused,
            configured: *configured,
            created_ms: *created_ms,
            last: progress.last,
            last_state: engine.db().last_tick_state(name),
            next_ms: loaded.and_then(|loaded| loaded.next_ms).into_iter().collect(),
            counts: progress.counts,
            trouble: self
                .stall_message(engine, now, schedule)
                .or_else(|| self.errors.get(&key).map(ToString::to_string))
                .or(ahead),
            waiting: wait_message(engine, now, name),
            undeclared: undeclared_message(engine, now, schedule),
            zone_data: Some(cron::zone_data().to_owned()),
            runs: Vec::new(),
            recent: recent_runs(engine, name),
            backfill: self.backfill_view(schedule).filter(|it| it.finished_ms.is_none()).map(Box::new),
        }
    }

    /// Returns a summary of the schedules that create no tasks for now, because the clock of an earlier leader was fast. None if
    /// there are no such schedules.
    pub fn schedules_ahead(&self, engine: &Engine, now: Now) -> Option<SchedulesAhead> {
        let all = engine.db().schedules_after(None);
        let mut ahead = all.filter(|schedule| !schedule.paused && self.is_ahead(now, schedule));
        let first = ahead.next()?;
        let (count, until_ms) = ahead.fold((1, first.progress.until_ms), |(count, until_ms), schedule| {
            (count + 1, until_ms.max(schedule.progress.until_ms))
        });
        Some(SchedulesAhead { first: first.name().clone(), count, until_ms })
    }

    /// Returns how many ticks of the schedule have failed or were skipped since the last success. Waiting runs count only while
    /// the schedule is stalled, because a short queue is normal.
    pub fn ticks_since_success(&self, engine: &Engine, now: Now, schedule: &Schedule) -> u64 {
        let progress = &schedule.progress;
        let failed = failures_since_success(engine, schedule.name());
        // These ticks were skipped for a task that is still running. Once it has finished, its outcome counts instead.
        let skipped = self.ticks_skipped(engine, schedule);
        let stalled = self.reported_stall(engine, now, schedule);
        let waiting = stalled.map_or(0, |_| waiting_runs(engine, schedule.name()).count() as u64);
        let missed = progress.last.is_some_and(|tick| tick.end == proto::schedule::TickEnd::Missed);
        failed + skipped + waiting + u64::from(missed)
    }
}

/// Counts the unsuccessful runs since the latest success. A retry of an earlier run can finish among them.
fn failures_since_success(engine: &Engine, name: &ScheduleName) -> u64 {
    let mut runs = engine.db().schedule_results(name).take(RUNS_MAX).map(|(run, _)| run).peekable();
    if runs.peek().is_none_or(|result| result.state == TaskState::Succeeded) {
        return 0;
    }
    let (successes, failures): (Vec<_>, Vec<_>) = runs.partition(|run| run.state == TaskState::Succeeded);
    let success_ms = successes.iter().map(|run| run.tick_ms).max();
    failures.iter().filter(|run| Some(run.tick_ms) > success_ms).count().max(1) as u64
}

fn recent_runs(engine: &Engine, name: &ScheduleName) -> Vec<RecentRun> {
    let mut recent: Vec<_> =
        engine.db().schedule_results(name).take(RECENT_MAX).map(|(_, run)| run).collect();
    recent.reverse();
    recent
}

fn without_payload(spec: &ScheduleSpec) -> ScheduleSpec {
    let task = &spec.task;
    ScheduleSpec {
        cron: spec.cron.clone(),
        zone: spec.zone.clone(),
        task: TaskSpec {
            payload: Vec::new(),
            kind: task.kind.clone(),
            name: task.name.clone(),
            labels: task.labels.clone(),
            idempotency_key: None,
            rules: task.rules.clone(),
            origin: None,
            nominal: None,
            owner: task.owner.clone(),
            ..*task
        },
        ..*spec
    }
}
