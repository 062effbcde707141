//! Changes of the cluster's whole configuration, and the schedules and quotas that it describes beside the virtual IPs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::job::{Job, JobName};
use crate::notify::Route;
use crate::operate::Quota;
use crate::schedule::{ScheduleName, ScheduleSpec};

/// A request to replace the cluster configuration, or to preview the resulting changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The new configuration, as TOML.
    pub text: String,
    /// The expected current revision. If not set, any revision is replaced.
    #[serde(default)]
    pub expected: Option<u64>,
    /// Whether to report the changes without applying them.
    #[serde(default)]
    pub dry_run: bool,
    /// The owner of the tasks that the schedules create, as named in access rules, such as `user:ada`. The receiving node
    /// overwrites this field with the caller's identity, or clears it if the caller cannot be identified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Box<str>>,
    /// The node that received the request. That node overwrites this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
}

/// Schedules, quotas, jobs and notification routes that the cluster's configuration describes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// The schedules by name.
    pub schedules: BTreeMap<ScheduleName, PlannedSchedule>,
    /// The quotas by kind of task. A limit that is none does not exist, whatever it was before.
    pub quotas: BTreeMap<String, Quota>,
    /// The jobs by name.
    #[serde(default)]
    pub jobs: BTreeMap<JobName, Job>,
    /// The events that each notification target receives, by the name of the target.
    #[serde(default)]
    pub routes: BTreeMap<String, Route>,
}

impl Workload {
    /// Returns true if the configuration describes none of these.
    pub fn is_empty(&self) -> bool {
        self.schedules.is_empty() && self.quotas.is_empty() && self.jobs.is_empty() && self.routes.is_empty()
    }
}

/// A schedule of a [`Workload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedSchedule {
    /// Description of the schedule.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused; none leaves that to `taskd schedule pause` and `resume`.
    #[serde(default)]
    pub paused: Option<bool>,
}

/// Schedules and quotas that exist in the cluster, as far as a [`Workload`] is about them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentWorkload {
    /// Schedules that came with the configuration, and those whose names the workload has, too.
    pub schedules: BTreeMap<ScheduleName, PresentSchedule>,
    /// All quotas, by kind of task.
    pub quotas: BTreeMap<String, PresentQuota>,
    /// The jobs by name.
    #[serde(default)]
    pub jobs: BTreeMap<JobName, Job>,
    /// The events that each notification target receives, by the name of the target.
    #[serde(default)]
    pub routes: BTreeMap<String, Route>,
}

/// A schedule that exists in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentSchedule {
    /// Description of the schedule.
    pub spec: ScheduleSpec,
    /// True if the schedule is paused.
    pub paused: bool,
    /// True if the schedule came with the configuration; false if somebody has added it by hand.
    pub configured: bool,
}

/// A quota that exists in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentQuota {
    /// The limits.
    pub quota: Quota,
    /// True if the quota came with the configuration; false if somebody has set it by hand.
    pub configured: bool,
}

impl From<&Workload> for PresentWorkload {
    /// Returns the state in which everything is as the configuration says.
    fn from(workload: &Workload) -> Self {
        let schedules = workload.schedules.iter().map(|(name, PlannedSchedule { spec, paused })| {
            let paused = paused.unwrap_or_default();
            (name.clone(), PresentSchedule { spec: spec.clone(), paused, configured: true })
        });
        let quotas = workload.quotas.iter();
        let quotas =
            quotas.map(|(kind, quota)| (kind.clone(), PresentQuota { quota: *quota, configured: true }));
        Self {
            schedules: schedules.collect(),
            quotas: quotas.collect(),
            jobs: workload.jobs.clone(),
            routes: workload.routes.clone(),
        }
    }
}

/// A revision of the cluster's configuration, told from others that have had the same number, for example before a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigRevision {
    /// Number of the revision, from 1; 0 = no configuration was ever applied.
    pub number: u64,
    /// Time at which the revision was applied: Unix time in milliseconds.
    pub applied_ms: u64,
}

impl ConfigRevision {
    /// No revision, as before the first one.
    pub const NONE: Self = Self { number: 0, applied_ms: 0 };
}
