//! Repetitions: runs of a schedule's current definition for the time of an earlier run.
//!
//! A repetition is stored like the run of a backfill, so it follows the same rules for overlaps.

use proto::api::ApiError;
use proto::backfill::{OriginalRun, Repetition};
use proto::level::Feature;
use proto::placement::NODE_LABEL;
use proto::schedule::{Origin, Overlap, ScheduleDone, ScheduleName};
use proto::task::TaskSpec;
use task_engine::{Control, Engine, Now, invalid};
use task_store::{Schedule, Task};

use crate::Schedules;
use crate::backfills::run_spec;
use crate::commands::{check_manual_start, missing, was_created};

impl Schedules {
    /// Creates a task from the schedule's current definition, for the time of an earlier run. `room` is as for
    /// [`execute`](Self::execute).
    ///
    /// # Errors
    /// The run is not one of this schedule, another repetition has to finish first, or there is no room.
    pub fn repeat_run(
        &self,
        engine: &mut Control<'_>,
        now: Now,
        name: &ScheduleName,
        request: Repetition,
        room: &mut u64,
    ) -> Result<ScheduleDone, ApiError> {
        engine.require(Feature::RepeatedTriggers)?;
        let Repetition { run, task: id, original } = request;
        let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
        if was_created(engine, name, id)? {
            return self.done(engine, now, name, false, Some(id));
        }
        let Some(OriginalRun { origin, nominal, node }) = original.filter(|it| it.origin.schedule == *name)
        else {
            return Err(invalid(format!(
                "task {run} is not a run of schedule {name}; see taskd schedule show {name}"
            )));
        };
        check_manual_start(engine, schedule)?;
        let mut spec = run_spec(schedule, origin.tick_ms);
        spec.origin = Some(Box::new(Origin { backfill: true, repetition: true, ..origin }));
        spec.nominal = nominal;
        if !is_reboot(schedule) {
            check_no_other_repetition(engine, schedule)?;
        } else if let Some(node) = node {
            spec.labels.insert(NODE_LABEL.to_owned(), node);
            spec.rules.iter_mut().for_each(|rules| rules.fan_out = None);
        }
        engine.admit(room, &spec)?;
        engine.create(now, id, spec);
        self.done(engine, now, name, true, Some(id))
    }
}

/// Limits the repetitions of a schedule without overlaps, because a regular run would wait for all of them.
fn check_no_other_repetition(engine: &Engine, schedule: &Schedule) -> Result<(), ApiError> {
    let name = schedule.name();
    let other = engine.db().unfinished_backfills(name).next();
    let Some(other) = other.filter(|_| schedule.spec.overlap != Overlap::Allow) else { return Ok(()) };
    let message = format!(
        "run {} is already repeating a run of schedule {name}; wait for it, or use taskd schedule backfill",
        other.id()
    );
    // `job run --again` reports this conflict with the same kind.
    Err(invalid(message))
}

/// Returns true if [`Schedules::repeat_run`] is available for the schedule.
pub fn can_repeat(engine: &Engine, schedule: &Schedule) -> bool {
    engine.has_feature(Feature::RepeatedTriggers) && check_manual_start(engine, schedule).is_ok()
}

/// Returns true if the schedule would now create a different task than `run`, which it has created.
pub fn has_changed(schedule: &Schedule, run: &Task) -> bool {
    let is_reboot = is_reboot(schedule);
    definition(&schedule.spec.task, is_reboot) != definition(&run.spec, is_reboot)
}

/// Removes the fields in which the runs of one definition can differ from it, or from each other.
fn definition(spec: &TaskSpec, is_reboot: bool) -> TaskSpec {
    let mut spec = TaskSpec { name: None, owner: None, origin: None, nominal: None, ..spec.clone() };
    placement::extract_requirements(&mut spec);
    let rules = spec.rules.get_or_insert_default();
    rules.after.clear();
    rules.delay_ms = None;
    rules.jitter_ms = None;
    rules.disconnect_tolerance_ms = None;
    if is_reboot {
        rules.fan_out = None;
        spec.labels.remove(NODE_LABEL);
    }
    spec
}

fn is_reboot(schedule: &Schedule) -> bool {
    schedule.spec.cron.trim().eq_ignore_ascii_case("@reboot")
}
