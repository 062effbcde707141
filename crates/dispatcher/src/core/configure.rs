//! The cluster's configuration: brings schedules, quotas, jobs and notification routes in line with one of its revisions.
//!
//! A turn adds or changes a limited number of schedules, so that the leader serves others meanwhile. A record of the revision is
//! written after everything else, so that a leader that finds an earlier one repeats the whole. Repeating changes nothing: what is
//! as the revision says stays as it is, with its progress.
//!
//! Records of schedules and quotas have a mark if they came with the configuration. Only these are removed once it lacks them.

use std::collections::BTreeMap;

use proto::api::ApiError;
use proto::config::{
    ConfigRevision, PlannedSchedule, PresentQuota, PresentSchedule, PresentWorkload, Workload,
};
use proto::level;
use proto::operate::{Quota, SETTINGS_MAX};
use proto::schedule::{SCHEDULES_MAX, ScheduleName};
use schedules::{is_same, schedule_bytes};
use task_engine::Now;

use super::Core;

/// Number of schedules that one turn adds or changes.
const CHANGED_MAX: usize = 200;

/// Number of schedules that could not be added or changed after which a turn stops.
const PROBLEMS_MAX: usize = 100;

/// The workload of a revision of the cluster's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The revision that they belong to.
    pub revision: ConfigRevision,
    /// The caller to whom the schedules' tasks belong; none if unknown.
    pub owner: Option<Box<str>>,
    /// The schedules, quotas, jobs and notification routes.
    pub workload: Workload,
    /// True if everything is compared again although it was already in line with this revision once. This reverts what was changed
    /// manually since.
    pub again: bool,
}

/// The state of the cluster, compared with a workload that is to be applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Examined {
    /// What exists now.
    pub present: PresentWorkload,
    /// Reasons why this leader would reject the workload, one line each.
    pub refusals: Vec<String>,
    /// What is allowed and perhaps not intended, one line each.
    pub notes: Vec<String>,
}

/// What one turn has achieved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Step {
    /// What could not be done, one line each.
    pub(crate) problems: Vec<String>,
    /// True if this turn has changed as much as one may, so that another has to follow.
    pub(crate) more: bool,
}

impl Core {
    /// Compares a workload with what exists. Its cron expressions are valid already.
    /// `room` is the number of bytes that the log can still take.
    ///
    /// # Errors
    /// The cluster's feature level does not allow a configuration with schedules or quotas.
    pub(crate) fn examine_workload(&self, workload: &Workload, room: u64) -> Result<Examined, ApiError> {
        if !workload.is_empty() {
            self.engine.require(level::WORKLOAD, level::WORKLOAD_ARE)?;
        }
        self.check_workload_level(workload)?;
        let (refusals, mut bytes) = runs::examine_jobs(&self.engine, &workload.jobs);
        let mut examined = Examined { refusals, ..Examined::default() };
        for schedule in self
            .db()
            .schedules_after(None)
            .filter(|it| !it.configured && !workload.schedules.contains_key(it.name()))
        {
            if let Some(job) =
                schedule.spec.task.rules().job.as_ref().filter(|job| !workload.jobs.contains_key(*job))
            {
                let name = schedule.name();
                examined.notes.push(format!("schedule {name} was added manually and runs job {job}, which is not in the file; its runs will fail"));
            }
        }
        for (name, PlannedSchedule { spec, paused }) in &workload.schedules {
            let before = self.db().schedule(name);
            if before.is_none_or(|before| !is_same(&before.spec, spec)) {
                bytes = bytes.saturating_add(schedule_bytes(spec));
                if let Err(error) = schedules::check_schedule_task(&self.engine, spec) {
                    examined.refusals.push(format!("schedule.{name}: {}", error.message));
                }
            }
            if before.is_some_and(|before| before.paused && paused.is_none()) {
                let note = format!(
                    "schedule.{name}: the schedule remains paused; to resume it, run taskd schedule \
                     resume {name}"
                );
                examined.notes.push(note);
            }
        }
        if bytes > self.engine.definition_room(room) {
            examined.refusals.push(self.engine.log_is_full().message);
        }
        examined.notes.extend(self.engine.rename_notes(workload));
        examined.refusals.extend(self.too_many(workload));
        for kind in workload.quotas.keys() {
            if let Some(kinds) = self.engine.fleet().kinds_without(kind) {
                let kinds = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
                examined.notes.push(format!(
                    "quota.{kind}: no node runs tasks of this kind (available kinds: {kinds})"
                ));
            }
        }
        let manual = self.db().schedules_after(None).filter(|it| !it.configured).map(|it| it.name());
        let names = manual.chain(workload.schedules.keys()).map(|name| name.as_str()).collect();
        let jobs = workload.jobs.keys().map(|name| name.as_str()).collect();
        examined.notes.extend(notices::unmatched(&workload.routes, names, jobs));
        let wanted = |name: &ScheduleName| workload.schedules.contains_key(name);
        let schedules = self.db().schedules_after(None);
        let schedules = schedules.filter(|schedule| schedule.configured || wanted(schedule.name()));
        let schedules = schedules.map(|schedule| {
            let (spec, paused, configured) = (schedule.spec.clone(), schedule.paused, schedule.configured);
            (schedule.name().clone(), PresentSchedule { spec, paused, configured })
        });
        let settings = self.db().settings();
        let quotas = settings.quotas().filter_map(|(kind, _)| {
            let quota = settings.unpaused_quota(kind)?;
            Some((kind.to_owned(), PresentQuota { quota, configured: settings.is_configured(kind) }))
        });
        examined.present = PresentWorkload {
            schedules: schedules.collect(),
            quotas: quotas.collect(),
            jobs: runs::current_jobs(&self.engine),
            routes: self.notices.current_routes(),
        };
        Ok(examined)
    }

    fn check_workload_level(&self, workload: &Workload) -> Result<(), ApiError> {
        let features = [
            (workload.jobs.is_empty(), level::JOBS_ARE),
            (workload.routes.is_empty(), level::NOTIFICATIONS_ARE),
        ];
        features
            .into_iter()
            .filter(|(is_unused, _)| !is_unused)
            .try_for_each(|(_, what)| self.engine.require(level::THIRD, what))
    }

    /// Returns which limits on the number of schedules and quotas would be exceeded, one line each.
    fn too_many(&self, workload: &Workload) -> Vec<String> {
        let mut refusals = Vec::new();
        let manual = self.db().schedules_after(None);
        let manual =
            manual.filter(|it| !it.configured && !workload.schedules.contains_key(it.name())).count();
        if manual + workload.schedules.len() > SCHEDULES_MAX {
            let (planned, max) = (workload.schedules.len(), SCHEDULES_MAX);
            refusals.push(format!(
                "too many schedules: {planned} in the file and {manual} added manually; the limit is \
                 {max}"
            ));
        }
        let settings = self.db().settings();
        let manual = settings.quotas();
        let manual = manual
            .filter(|(kind, _)| !settings.is_configured(kind) && !workload.quotas.contains_key(*kind))
            .count();
        if manual + workload.quotas.len() > SETTINGS_MAX {
            let (planned, max) = (workload.quotas.len(), SETTINGS_MAX);
            refusals.push(format!(
                "too many quotas: {planned} in the file and {manual} set manually; the limit is {max}"
            ));
        }
        refusals
    }

    /// Brings the workload in line with a revision of the configuration, or comes closer to it. What could not be done is
    /// to be tried again. `room` is the number of bytes that new records may still occupy in the log.
    ///
    /// # Errors
    /// The cluster's feature level does not allow a configuration with schedules or quotas.
    pub(crate) fn configure(
        &mut self,
        now: Now,
        order: Configuration,
        room: &mut u64,
    ) -> Result<Step, ApiError> {
        let Configuration { revision, owner, workload, again } = order;
        let before = self.db().settings().configured();
        // As long as the configuration has only virtual IPs, the log has nothing of it.
        if before == Some(revision) && !again || before.is_none() && workload.is_empty() {
            return Ok(Step::default());
        }
        self.engine.require(level::WORKLOAD, level::WORKLOAD_ARE)?;
        self.check_workload_level(&workload)?;
        self.schedules.remove_schedules_except(&mut self.engine.control(), &workload.schedules);
        let (mut problems, mut changed) =
            (runs::configure_jobs(&mut self.engine.control(), workload.jobs, room), 0);
        self.notices.configure_routes(&mut self.engine.control(), workload.routes);
        for (name, planned) in workload.schedules {
            if changed == CHANGED_MAX || problems.len() >= PROBLEMS_MAX {
                break;
            }
            match self.schedules.reconcile_schedule(
                &mut self.engine.control(),
                now,
                &name,
                planned,
                owner.as_deref(),
                room,
            ) {
                Ok(true) => changed += 1,
                Ok(false) => {}
                Err(error) => problems.push(format!("schedule {name}: {}", error.message)),
            }
        }
        let more = changed == CHANGED_MAX;
        problems.extend(self.configure_quotas(&workload.quotas));
        if problems.is_empty() && !more {
            self.engine.set_configured(revision);
        } else if before == Some(revision) {
            // It was in line once, and manual changes are not all reverted. Otherwise the next attempt would find nothing to do.
            self.engine.set_configured(ConfigRevision::NONE);
        }
        Ok(Step { problems, more })
    }

    /// Sets the quotas of the configuration, and removes those that it does not have any more. Returns those for which there is no
    /// room, one line each.
    fn configure_quotas(&mut self, planned: &BTreeMap<String, Quota>) -> Vec<String> {
        let settings = self.db().settings();
        let has =
            |kind: &str, quota| settings.unpaused_quota(kind) == Some(quota) && settings.is_configured(kind);
        let kinds = settings.quotas().map(|(kind, _)| kind.to_owned());
        let gone: Vec<_> =
            kinds.filter(|kind| settings.is_configured(kind) && !planned.contains_key(kind)).collect();
        let mut room = SETTINGS_MAX.saturating_sub(settings.quotas().len() - gone.len());
        let (mut changed, mut full) = (Vec::new(), Vec::new());
        for (kind, quota) in planned.iter().filter(|(kind, quota)| !has(kind, **quota)) {
            if settings.quota(kind).is_none() {
                if room == 0 {
                    full.push(format!("quota {kind}: the limit of {SETTINGS_MAX} quotas has been reached"));
                    continue;
                }
                room -= 1;
            }
            changed.push((kind, *quota));
        }
        let kinds: Vec<&str> =
            gone.iter().chain(changed.iter().map(|(kind, _)| *kind)).map(|kind| &**kind).collect();
        if !kinds.is_empty() {
            self.engine.change_quotas(&kinds, |settings| {
                gone.iter().for_each(|kind| settings.set_quota(kind, None));
                changed.iter().for_each(|(kind, quota)| settings.configure_quota(kind, *quota));
            });
        }
        full
    }
}
