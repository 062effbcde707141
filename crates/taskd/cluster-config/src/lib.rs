//! The cluster configuration: one text of virtual IPs, jobs, schedules, quotas and notification targets, which operators keep
//! under version control.
//!
//! ```text
//! text ──parse──► ClusterConfig { services, workload, … }   or all errors, each with its line
//!                                      │
//!                  PresentWorkload ──diff──┴──► lines         the changes of an apply, with the file's key names
//!                     └─────write──► text                   sections for manually added schedules and quotas
//! ```
//!
//! `config-store` stores the text with its revisions. `vip` parses `[service.NAME]`, and `notify` parses `[notify.NAME]`. This
//! crate parses `[job.NAME]`, `[schedule.NAME]` and `[quota.KIND]`. The keys of the last two are the flags of `taskd schedule add`
//! and `taskd quota set`.
//!
//! **Invariant:** [`write_schedule`] writes every key that [`parse`] reads, so that a schedule survives a round trip.

mod diff;
mod files;
mod job;
mod keys;
mod new_keys;
mod quota;
mod routes;
mod schedule;
mod task;
#[cfg(test)]
mod tests;
mod warnings;
mod write;

use std::collections::BTreeMap;

pub use config_store::TEXT_BYTES_MAX;
pub use diff::diff;
pub use files::{Combined, File, FileErrors};
use ordered::CollectMap as _;
use proto::config::Workload;
use proto::level::{self, Feature};
use proto::notify::Condition;
pub use schedule::REBOOT_WITH_JOB;
pub use sections::{ConfigErrors, Problem};
pub use write::{write_quota, write_schedule};

/// Parsed configuration of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Virtual IPs: the `[service.NAME]` sections.
    pub services: vip::config::Config,
    /// The `[job.NAME]`, `[schedule.NAME]` and `[quota.KIND]` sections, and the routes of the notification targets.
    pub workload: Workload,
    /// Notification targets: the `[notify.NAME]` sections.
    pub targets: BTreeMap<String, notify::config::Target>,
    /// True if a schedule has a key or a spelling that release 0.2.0 rejects.
    has_new_spellings: bool,
    /// The feature of a key in the text that earlier releases reject regardless of its value.
    feature_of_keys: Option<Feature>,
    /// A feature that the services use, unless every release can read them.
    pub service_feature: Option<Feature>,
}

impl ClusterConfig {
    /// Returns warnings about steps that are valid but probably do not work as intended, each beginning with its key.
    pub fn job_warnings(&self) -> Vec<String> {
        let warnings = self.workload.jobs.iter().flat_map(|(name, job)| {
            let after = jobs::warnings(job).into_iter().map(|(step, text)| (step, "after", text));
            let all = after.chain(jobs::repetition_warnings(job));
            all.map(move |(step, key, text)| format!("job.{name}.step.{step}.{key}: {text}"))
        });
        warnings.collect()
    }

    /// Returns the feature with the highest level among those that a node needs to read the workload's text.
    pub fn workload_feature(&self) -> Feature {
        let mut schedules = self.workload.schedules.values();
        let mut steps = self.workload.jobs.values().flat_map(|job| &job.steps);
        let tasks = schedules.clone().map(|it| &it.spec.task).chain(steps.clone().map(|step| &step.task));
        if self.workload.jobs.values().flat_map(|job| &job.params).any(|param| param.from_date) {
            Feature::DateParameters
        } else if let Some(feature) = self.feature_of_keys.filter(|feature| feature.level() > level::FOURTH) {
            feature
        } else if let Some(feature) =
            level::of_tasks(tasks).filter(|feature| feature.level() >= level::FOURTH)
        {
            feature
        } else if let Some(feature) = steps.find_map(level::of_step) {
            feature
        } else if let Some(feature) = self.workload.jobs.values().find_map(jobs::required_feature) {
            feature
        } else if self.workload.routes.values().flat_map(Condition::of).next().is_some() {
            Feature::ConditionNotifications
        } else if self.targets.values().any(notify::config::Target::lists_approvals) {
            Feature::ApprovalNotifications
        } else if self.targets.values().any(notify::config::Target::has_http_extensions) {
            Feature::HttpTargetOptions
        } else if let Some(feature) = self.feature_of_keys {
            feature
        } else if !self.workload.jobs.is_empty() {
            Feature::Jobs
        } else if !self.targets.is_empty() {
            Feature::Notifications
        } else if let Some(feature) = schedules.find_map(|it| level::of_schedule(&it.spec)) {
            feature
        } else if self.has_new_spellings {
            Feature::ScheduleKeys
        } else {
            Feature::Workload
        }
    }
}

/// Parses the text of a cluster's configuration. Cron expressions must have a tick after `now_ms`, a Unix time in milliseconds.
///
/// # Errors
/// The text is invalid. The error lists all problems in the order of the text, each with its line, its key and a hint.
pub fn parse(text: &str, now_ms: u64) -> Result<ClusterConfig, ConfigErrors> {
    sections::read(text, TEXT_BYTES_MAX, |root, problems| {
        let services = vip::config::take(root, problems);
        let mut has_new_spellings = false;
        let jobs = job::take(root, problems);
        let schedules = schedule::take(root, now_ms, &jobs, &mut has_new_spellings, problems);
        let quotas = quota::take(root, problems);
        let targets = notify::config::take(root, problems);
        routes::check_jobs(root, &jobs, problems);
        // An empty section would not raise the feature level, although earlier releases reject it.
        for field in ["job", "notify"].into_iter().filter_map(|name| root.take(name)) {
            if field.value.get_ref().as_table().is_some_and(|table| table.is_empty()) {
                field.reject(problems, format!("missing name: expected [{}.NAME]", field.key));
            }
        }
        let jobs = jobs.into_iter().filter_map(|(name, job)| Some((name, job?))).collect_map();
        let routes = targets.iter().map(|(name, target)| (name.clone(), target.route.clone())).collect_map();
        ClusterConfig {
            services,
            workload: Workload { schedules, quotas, jobs, routes },
            targets,
            has_new_spellings,
            feature_of_keys: new_keys::required_feature(root),
            service_feature: vip::config::required_feature(root),
        }
    })
}
