//! Reconciles schedules, quotas, jobs and notification routes with a revision of the cluster's configuration.
//!
//! A turn adds or changes a limited number of schedules, so that the leader can serve other requests meanwhile. The revision is
//! recorded last, so a leader that finds an earlier one repeats the reconciliation. This is idempotent: an item that already
//! matches the revision is left unchanged, including its progress.
//!
//! Schedules and quotas are marked if they came from the configuration. Only marked ones are removed when it omits them.

use std::collections::BTreeMap;

use proto::api::ApiError;
use proto::config::{
    ConfigRevision, PlannedSchedule, PresentQuota, PresentSchedule, PresentWorkload, Workload,
};
use proto::level::Feature;
use proto::operate::{Quota, SETTINGS_MAX};
use proto::schedule::{SCHEDULES_MAX, ScheduleName};
use schedules::{is_same, schedule_bytes};
use task_engine::Now;

use super::{Core, unrunnable};

/// Maximum number of schedules that one turn adds or changes, and of those that it removes.
const CHANGED_MAX: usize = 200;

/// Number of errors after which a turn stops adding or changing schedules.
const PROBLEMS_MAX: usize = 100;

/// The workload of a revision of the cluster's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The revision that the workload belongs to.
    pub revision: ConfigRevision,
    /// The caller that owns the schedules' tasks, if known.
    pub owner: Option<Box<str>>,
    /// The schedules, quotas, jobs and notification routes.
    pub workload: Workload,
    /// True to reconcile even if this revision has already been applied, which reverts later manual changes.
    pub again: bool,
}

/// The state of the cluster, compared with a workload that is to be applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Examined {
    /// The current workload.
    pub present: PresentWorkload,
    /// Reasons why this leader would reject the workload, one line each.
    pub rejections: Vec<String>,
    /// Warnings about changes that are allowed but may be unintended, one line each.
    pub notes: Vec<String>,
}

/// The result of one turn of a reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Step {
    /// The changes that failed, one line each.
    pub(crate) problems: Vec<String>,
    /// True if another turn must follow.
    pub(crate) more: bool,
}

impl Core {
    /// Compares a workload with the current one. Its cron expressions have already been validated. `room` is the free space in
    /// the log, in bytes.
    ///
    /// # Errors
    /// The cluster's feature level does not allow a configuration with schedules or quotas.
    pub(crate) fn examine_workload(&self, workload: &Workload, room: u64) -> Result<Examined, ApiError> {
        if !workload.is_empty() {
            self.engine.require(Feature::Workload)?;
        }
        self.check_workload_level(workload)?;
        let (rejections, mut bytes) = runs::examine_jobs(&self.engine, &workload.jobs);
        let mut examined = Examined { rejections, ..Examined::default() };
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
                    examined.rejections.push(format!("schedule.{name}: {}", error.message));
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
        if bytes > self.engine.log_space().definition_room(self.engine.db(), room) {
            examined.rejections.push(self.engine.log_space().full_error().message);
        }
        examined.notes.extend(self.lost_pause_notes(workload));
        let notes = self.engine.start_conditions().rename_notes(self.db(), self.engine.jobs(), workload);
        examined.notes.extend(notes);
        examined.rejections.extend(self.too_many(workload));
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
        // These come last, because one absent node can cause more notes than a response holds.
        examined.notes.extend(unrunnable::warnings(self.engine.fleet(), workload));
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

    /// Warns about each paused schedule that the workload may rename to an active one.
    fn lost_pause_notes(&self, workload: &Workload) -> Vec<String> {
        let mut added = workload.schedules.iter().filter(|(name, _)| self.db().schedule(name).is_none());
        if added.all(|(_, planned)| planned.paused == Some(true)) {
            return Vec::new();
        }
        let paused = self.db().schedules_after(None).filter(|it| it.configured && it.paused);
        let removed = paused.map(|it| it.name()).filter(|name| !workload.schedules.contains_key(*name));
        let note = |name| {
            format!(
                "schedule.{name}: the schedule is paused; if this is a rename, the new schedule will run \
                 unless you set paused = true"
            )
        };
        removed.map(note).collect()
    }

    fn check_workload_level(&self, workload: &Workload) -> Result<(), ApiError> {
        let features =
            [(workload.jobs.is_empty(), Feature::Jobs), (workload.routes.is_empty(), Feature::Notifications)];
        features
            .into_iter()
            .filter(|(is_unused, _)| !is_unused)
            .try_for_each(|(_, feature)| self.engine.require(feature))
    }

    /// Describes the limits on the number of schedules and quotas that the workload would exceed, one line each.
    fn too_many(&self, workload: &Workload) -> Vec<String> {
        let mut rejections = Vec::new();
        let manual = self.db().schedules_after(None);
        let manual =
            manual.filter(|it| !it.configured && !workload.schedules.contains_key(it.name())).count();
        if manual + workload.schedules.len() > SCHEDULES_MAX {
            let (planned, max) = (workload.schedules.len(), SCHEDULES_MAX);
            rejections.push(format!(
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
            rejections.push(format!(
                "too many quotas: {planned} in the file and {manual} set manually; the limit is {max}"
            ));
        }
        rejections
    }

    /// Performs one turn of the reconciliation with a revision of the configuration. The caller retries changes that failed.
    /// `room` is the number of bytes that new records may still occupy in the log.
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
        // A configuration that has only ever had virtual IPs is not recorded in the log.
        let is_applied = before == Some(revision) && !again || before.is_none() && workload.is_empty();
        if is_applied && !self.schedules.awaits_configuration(&self.engine) {
            return Ok(Step::default());
        }
        self.engine.require(Feature::Workload)?;
        self.check_workload_level(&workload)?;
        let engine = &mut self.engine.control();
        self.schedules.plan_transition(engine, now, &workload.schedules);
        let obsolete =
            self.schedules.remove_schedules_except(engine, now, &workload.schedules, CHANGED_MAX, room);
        if obsolete > CHANGED_MAX {
            // A schedule that has yet to be removed must keep its job.
            return Ok(self.end_step(revision, Step { problems: Vec::new(), more: true }));
        }
        let mut problems = runs::configure_jobs(&mut self.engine.control(), workload.jobs, room);
        let mut changed = 0;
        let retained = self.db().schedules_len();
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
        problems.extend(self.configure_quotas(&workload.quotas));
        let adds_or_removes = obsolete > 0 || self.db().schedules_len() > retained;
        let more = changed == CHANGED_MAX || adds_or_removes && self.schedules.is_in_transition();
        if !more {
            self.schedules.end_transition(&mut self.engine.control(), now);
        }
        Ok(self.end_step(revision, Step { problems, more }))
    }

    /// Records whether the state matches `revision` after a turn of the reconciliation.
    fn end_step(&mut self, revision: ConfigRevision, step: Step) -> Step {
        if step.problems.is_empty() && !step.more {
            self.engine.set_configured(revision);
        } else if self.db().settings().configured() == Some(revision) && !self.schedules.is_in_transition() {
            // Some manual changes are not reverted yet. Without clearing the revision, the next call would find nothing to do.
            self.engine.set_configured(ConfigRevision::NONE);
        }
        step
    }

    /// Sets the quotas of the configuration, and removes those that it no longer has. Returns a message for each quota that
    /// cannot be stored.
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
            if let Err(error) = self.engine.db().check_storage_key(task_store::quota_key(kind)) {
                full.push(format!("quota {kind}: {}", error.message));
                continue;
            }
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
