//! Changes to the cluster configuration, and the workload that it defines in addition to virtual IPs.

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
    /// Whether to apply the configuration even if it leaves a held virtual IP service without an eligible node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The owner of the tasks that the schedules create, as named in access rules, such as `user:ada`. The receiving node
    /// overwrites this field with the caller's identity, or clears it if the caller cannot be identified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Box<str>>,
    /// The node that received the request. That node overwrites this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
}

/// The schedules, quotas, jobs and notification routes that the cluster configuration defines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// The schedules by name.
    pub schedules: BTreeMap<ScheduleName, PlannedSchedule>,
    /// The quotas by task kind. A limit that is not set removes any previous value.
    pub quotas: BTreeMap<String, Quota>,
    /// The jobs by name.
    #[serde(default)]
    pub jobs: BTreeMap<JobName, Job>,
    /// The events that each notification target receives, by the name of the target.
    #[serde(default)]
    pub routes: BTreeMap<String, Route>,
}

impl Workload {
    /// Returns true if the configuration defines no schedules, quotas, jobs or routes.
    pub fn is_empty(&self) -> bool {
        self.schedules.is_empty() && self.quotas.is_empty() && self.jobs.is_empty() && self.routes.is_empty()
    }
}

/// A schedule of a [`Workload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedSchedule {
    /// The schedule's specification.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused. If not set, `taskd schedule pause` and `resume` control this.
    #[serde(default)]
    pub paused: Option<bool>,
}

/// The cluster's current schedules, quotas, jobs and routes, for comparison with a [`Workload`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentWorkload {
    /// The schedules that were defined by the configuration, and any others whose names appear in the workload.
    pub schedules: BTreeMap<ScheduleName, PresentSchedule>,
    /// All quotas, by task kind.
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
    /// The schedule's specification.
    pub spec: ScheduleSpec,
    /// True if the schedule is paused.
    pub paused: bool,
    /// True if the schedule was defined by the configuration; false if it was added manually.
    pub configured: bool,
}

/// A quota that exists in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentQuota {
    /// The limits.
    pub quota: Quota,
    /// True if the quota was defined by the configuration; false if it was set manually.
    pub configured: bool,
}

impl From<&Workload> for PresentWorkload {
    /// Returns the state that matches the configuration exactly.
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

/// The identity of a configuration revision. It distinguishes revisions that reuse a number, for example after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigRevision {
    /// The revision number, starting at 1, or 0 if no configuration has been applied.
    pub number: u64,
    /// The time at which the revision was applied, in Unix milliseconds.
    pub applied_ms: u64,
}

impl ConfigRevision {
    /// The value before any configuration has been applied.
    pub const NONE: Self = Self { number: 0, applied_ms: 0 };
}
