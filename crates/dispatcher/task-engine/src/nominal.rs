//! The nominal time of a run: the local date and time that it is for.
//!
//! **Invariant:** a run of a schedule or of a job receives its nominal time when it is created, and keeps it.
//! A leader before 0.7.0 neither stores nor preserves the field, so a missing one is derived again.

use cron::Ticks;
use proto::schedule::{NominalTime, Origin};
use task_store::{Database, Task};

/// The zone of a run if no schedule determines one.
const UTC: &str = "UTC";

/// Returns the nominal time of a task, or of the closest run above it that has one.
pub fn nominal_time(db: &Database, task: &Task) -> Option<NominalTime> {
    std::iter::successors(Some(task), |task| db.run_of(task)).find_map(|task| own_time(db, task))
}

/// Returns the nominal time that a task stores, or has to store. Steps store none.
pub(crate) fn own_time(db: &Database, task: &Task) -> Option<NominalTime> {
    if let Some(stored) = &task.spec.nominal {
        return Some(NominalTime::clone(stored));
    }
    if let Some(origin) = &task.spec.origin {
        return of_origin(db, origin);
    }
    let rules = task.spec.rules();
    // A manual run has the date that a scheduled run of its job would have at that time.
    let zone = db.zone_of_job(rules.job.as_ref()?).unwrap_or(UTC);
    let repeated = rules.repeats.and_then(|run| db.get(run));
    at_instant(repeated.unwrap_or(task).submitted_ms, zone)
}

/// Derives the nominal time of a schedule's run from the schedule's current definition.
fn of_origin(db: &Database, origin: &Origin) -> Option<NominalTime> {
    let Some(schedule) = db.schedule(&origin.schedule) else { return at_instant(origin.tick_ms, UTC) };
    let zone = &schedule.spec.zone;
    let ticks = (!origin.triggered).then(|| Ticks::parse(&schedule.spec.cron, zone, origin.tick_ms).ok());
    match ticks.flatten().and_then(|ticks| ticks.nominal_time(origin.tick_ms)) {
        Some(local_time) => Some(NominalTime::new(local_time, zone)),
        None => at_instant(origin.tick_ms, zone),
    }
}

/// Returns the time that clocks in `zone` show at an instant, or that in UTC if the zone is unknown.
fn at_instant(ms: u64, zone: &str) -> Option<NominalTime> {
    [zone, UTC].into_iter().find_map(|zone| Some(NominalTime::new(cron::local_date_time(ms, zone)?, zone)))
}
