//! Reconciles schedules with the cluster configuration.

use std::collections::BTreeMap;

use cron::Ticks;
use proto::ScheduleId;
use proto::api::ApiError;
use proto::config::PlannedSchedule;
use proto::schedule::{ScheduleName, ScheduleOrder, ScheduleSpec};
use proto::task::ExecPayload;
use task_engine::{Control, Engine, Now, invalid};
use task_store::{Schedule, schedule_key};

use crate::Schedules;
use crate::commands::check_schedule_level;

impl Schedules {
    /// Returns true if an interrupted reconciliation has left schedules that wait for its completion.
    pub fn awaits_configuration(&self, engine: &Engine) -> bool {
        self.is_in_transition() || self.loaded.keys().any(|key| awaits_job(engine, *key))
    }

    /// Removes up to `max` schedules that were created from the configuration and are no longer in it.
    /// Returns the number of such schedules, including those that are left.
    pub fn remove_schedules_except(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        planned: &BTreeMap<ScheduleName, PlannedSchedule>,
        max: usize,
        room: &mut u64,
    ) -> usize {
        let all = engine.db().schedules_after(None);
        let gone = all.filter(|schedule| schedule.configured && !planned.contains_key(schedule.name()));
        let keys: Vec<_> = gone.map(Schedule::key).collect();
        for key in keys.iter().take(max) {
            self.flush_last_ticks(engine, now, *key, room);
            self.remove_schedule(engine, *key);
        }
        keys.len()
    }

    /// Adds or updates a schedule of the configuration. A schedule that already matches is left unchanged, including its owner.
    /// Returns true if anything has changed.
    pub fn reconcile_schedule(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        name: &ScheduleName,
        planned: PlannedSchedule,
        owner: Option<&str>,
        room: &mut u64,
    ) -> Result<bool, ApiError> {
        let PlannedSchedule { mut spec, paused } = planned;
        let key = schedule_key(name);
        let mut changed = false;
        if engine.db().schedule_at(key).is_none_or(|before| !is_same(&before.spec, &spec)) {
            // The kind was checked against the nodes before the revision was committed. Its node may be absent now.
            spec.check().map_err(invalid)?;
            check_schedule_level(engine, &spec)?;
            let ticks = Ticks::parse(&spec.cron, &spec.zone, now.wall_ms).map_err(invalid)?;
            spec.task.owner = owner.map(Into::into);
            let id = ScheduleId::from_u128(engine.random_id());
            let mut schedule = Schedule::new(name.clone(), id, spec, now.wall_ms);
            // Pausing the schedule below would run its earlier ticks.
            if let Some(start_ms) = self.transition.start_ms(name).filter(|_| paused != Some(true)) {
                schedule.progress.until_ms = start_ms;
            }
            self.put_schedule(engine, now, schedule, &ticks, room)?;
            changed = true;
        }
        if engine.db().schedule_at(key).is_some_and(|schedule| !schedule.configured) {
            // The configuration takes the place of an application's declaration.
            self.end_automatic_pause(engine, now, key);
            engine.change_schedule(key, |schedule| {
                schedule.configured = true;
                schedule.declaration = None;
            });
            changed = true;
        }
        let is_paused = engine.db().schedule_at(key).is_some_and(|schedule| schedule.paused);
        let command = match paused.filter(|paused| *paused != is_paused) {
            Some(true) => ScheduleOrder::Pause(name.clone()),
            Some(false) => ScheduleOrder::Resume(name.clone()),
            None => return Ok(changed),
        };
        self.execute(engine, now, command, room).map(|_| true)
    }
}

/// Returns true if a configured schedule names a job that does not exist. This happens only while a revision
/// is being applied, for example one that renames the job. The ticks wait, because their runs would fail.
pub(crate) fn awaits_job(engine: &Engine, key: u128) -> bool {
    let schedule = engine.db().schedule_at(key).filter(|it| it.configured);
    schedule.and_then(|it| it.spec.task.rules().job.as_ref()).is_some_and(|job| !engine.jobs().contains(job))
}

/// Returns true if two schedule specs are equivalent. Owners are ignored, as is the JSON formatting of a command's payload, which
/// differs between clients.
pub fn is_same(one: &ScheduleSpec, other: &ScheduleSpec) -> bool {
    let plain = |spec: &ScheduleSpec| {
        let mut spec = spec.clone();
        spec.task.owner = None;
        let payload = std::mem::take(&mut spec.task.payload);
        let rules = spec.task.rules().clone();
        spec.task.rules = None;
        let command =
            serde_json::from_slice::<ExecPayload>(&payload).ok().filter(|_| spec.task.kind == "exec");
        (spec, rules, command.ok_or(payload))
    };
    plain(one) == plain(other)
}
