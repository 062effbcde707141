//! The archive of finished tasks, their output and the audit log: its status, its trends, and the data that flows into it.

mod transfer;

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

pub use self::transfer::{Backlog, Batch, BatchId, FinishedTask, Identity, OutputBacklog, OutputPiece};
use crate::ClusterId;

/// The maximum number of series in [`Trends`].
pub const SERIES_MAX: usize = 500;
/// The maximum number of points in a [`Series`].
pub const POINTS_MAX: usize = 200;

/// The state of the archive, as the leader sees it or, without a leader, the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The location of the archive, without credentials.
    pub url: String,
    /// A random ID that is stored in the archive. Nodes that report different IDs do not share their storage. Not set until the
    /// node has read it.
    pub id: Option<String>,
    /// The current problem: an error of the storage on any member, or members that do not share the archive.
    pub error: Option<String>,
    /// The time at which the errors began, in Unix milliseconds.
    pub failing_since_ms: Option<u64>,
    /// The number of archived task records that the node has indexed.
    pub records: u64,
    /// The total size of the indexed files, in bytes.
    pub bytes: u64,
    /// The value of `archive.retention_bytes`, which limits `bytes` except for the files of predecessors that
    /// are not adopted. Not set by releases before 0.6.0.
    pub retention_bytes: Option<u64>,
    /// The disk space that the files and their directories occupy, in bytes. Not set for a bucket, until the
    /// leader has measured it, or by releases before 0.6.0.
    pub disk_bytes: Option<u64>,
    /// The disk space that the node's index occupies, in bytes. Not set until the index is open, or by
    /// releases before 0.6.0.
    pub index_bytes: Option<u64>,
    /// The time at which the oldest indexed task finished, in Unix milliseconds.
    pub oldest_ms: Option<u64>,
    /// The number of files that the node has yet to index.
    pub unindexed_files: u64,
    /// The names of up to 20 files that are skipped because they are corrupt.
    pub corrupt_files: Vec<String>,
    /// The number of finished tasks that have yet to be archived. Only the leader reports it.
    pub backlog_tasks: u64,
    /// The size of these tasks in the task log, in bytes.
    pub backlog_bytes: u64,
    /// The size of the backlog beyond which tasks are purged without being archived, in bytes.
    pub backlog_bytes_max: u64,
    /// The number of attempts on the node whose output has yet to be archived completely.
    pub backlog_outputs: u64,
    /// The 20 most recent gaps, oldest first.
    pub gaps: Vec<Gap>,
    /// The clusters from which this one was restored. Their history is readable.
    pub predecessors: Vec<Predecessor>,
    /// The space that large values occupy. Set only by a leader that can store them.
    pub values: Option<crate::value::ValuesStatus>,
    /// Whether the leader cannot read the files that the node writes or, on the leader, no other member can.
    /// Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unshared: bool,
}

/// A period in which data was deleted before it could be archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Gap {
    /// The number of missing tasks.
    pub tasks: u64,
    /// The number of attempts whose output is missing or incomplete.
    pub outputs: u64,
    /// The number of audit entries that the storage has rejected. Omitted if there are none.
    #[serde(skip_serializing_if = "is_zero")]
    pub audit_entries: u64,
    /// The time at which the first of them finished, in Unix milliseconds.
    pub from_ms: u64,
    /// The time at which the last of them finished, in Unix milliseconds.
    pub until_ms: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Creates a [`Gap`] of `tasks` and `outputs` that finished within `period_ms`.
pub const fn gap(tasks: u64, outputs: u64, period_ms: RangeInclusive<u64>) -> Gap {
    Gap { tasks, outputs, audit_entries: 0, from_ms: *period_ms.start(), until_ms: *period_ms.end() }
}

/// Returns the gap that covers `one` and `other`.
pub fn merge_gaps(one: Gap, other: Option<Gap>) -> Gap {
    other.map_or(one, |other| Gap {
        tasks: one.tasks.saturating_add(other.tasks),
        outputs: one.outputs.saturating_add(other.outputs),
        audit_entries: one.audit_entries.saturating_add(other.audit_entries),
        from_ms: one.from_ms.min(other.from_ms),
        until_ms: one.until_ms.max(other.until_ms),
    })
}

/// An earlier cluster whose history this cluster reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Predecessor {
    /// The ID of the earlier cluster.
    pub cluster: ClusterId,
    /// Whether an operator has adopted its files, so that this cluster's age and size limits apply to them.
    pub is_adopted: bool,
}

/// Creates a [`Predecessor`].
pub const fn predecessor(cluster: ClusterId, is_adopted: bool) -> Predecessor {
    Predecessor { cluster, is_adopted }
}

/// The property by which tasks are grouped in [`Trends`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Grouping {
    /// The runs of each job.
    Job,
    /// The tasks and runs that each schedule has created.
    Schedule,
    /// The tasks of each kind, including the steps of runs but not the runs themselves.
    Kind,
}

/// A request for [`Trends`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrendQuery {
    /// The grouping to return. All three are returned if it is not set.
    pub by: Option<Grouping>,
    /// The only job, schedule or kind to return. Its series includes [`Series::points`].
    pub name: Option<String>,
    /// The start of the period, in Unix milliseconds. It is rounded down to the hour, and defaults to 7 days before the end.
    pub since_ms: Option<u64>,
    /// The end of the period, in Unix milliseconds. It is rounded up to the hour, and defaults to the present.
    pub until_ms: Option<u64>,
    /// The shortest time that a point should cover, in milliseconds. With less than an hour, the period is rounded only to whole
    /// minutes. If it is set, the period defaults to 60 steps. Releases before 0.5.0 ignore it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step_ms: Option<u64>,
}

/// The success rates and durations of archived tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Trends {
    /// The start of the period, in Unix milliseconds.
    pub since_ms: u64,
    /// The end of the period, in Unix milliseconds.
    pub until_ms: u64,
    /// The time that each point covers, in milliseconds. It is a whole number of hours, unless the query has a shorter step.
    pub step_ms: u64,
    /// The earliest start of a period whose points can cover less than an hour, in Unix milliseconds. Releases before 0.5.0 omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minutes_since_ms: Option<u64>,
    /// The figures of all kinds together. Omitted if the query has a name or another grouping, and if no task has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all: Option<Box<AllKinds>>,
    /// The series, sorted by grouping and name. At most 500 are returned.
    pub series: Vec<Series>,
    /// The series of the functions within kinds, such as Django tasks. Each is named `KIND/FUNCTION`, and can be requested as a kind.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<Series>,
    /// The reasons why the figures are incomplete, if any, each as a phrase.
    pub notes: Vec<String>,
}

/// Adds a note to the response of a leader that lacks the features of release 0.5.0.
pub fn note_earlier_release(trends: &mut Trends) {
    if trends.minutes_since_ms.is_none() {
        let note =
            "queue waits, the sum of all kinds and periods below an hour require a leader with release 0.5.0";
        trends.notes.push(note.to_owned());
    }
}

/// The sum of the series of all kinds, except for workflows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AllKinds {
    /// The figures of the whole period.
    pub total: Figures,
    /// The figures of up to 200 steps, oldest first. Steps without tasks are omitted.
    pub points: Vec<Figures>,
}

/// The figures of one job, schedule or kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Series {
    /// The grouping that `name` belongs to.
    pub by: Grouping,
    /// The name of the job, schedule or kind.
    pub name: String,
    /// The figures of the whole period.
    pub total: Figures,
    /// The figures of up to 200 steps, oldest first. Steps without tasks are omitted. Empty unless the query has a name.
    #[serde(default)]
    pub points: Vec<Figures>,
}

/// The outcomes of the tasks that finished in one period. A task that was retried counts once, with its latest outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Figures {
    /// The start of the period, in Unix milliseconds.
    pub at_ms: u64,
    /// The number of successful tasks.
    pub succeeded: u64,
    /// The number of tasks that are failed, timed out, lost or dead.
    pub failed: u64,
    /// The number of cancelled tasks. They do not count toward the success rate.
    pub cancelled: u64,
    /// The median duration of the successful tasks, in milliseconds, to within 2%.
    pub p50_ms: Option<u64>,
    /// The 95th percentile of the same durations.
    pub p95_ms: Option<u64>,
    /// The mean CPU time of the commands, in milliseconds.
    pub cpu_mean_ms: Option<u64>,
    /// The highest peak memory of any command, in bytes.
    pub peak_memory_bytes: Option<u64>,
    /// The median time for which the tasks were queued before their last attempt or their queue timeout, in milliseconds, to within
    /// 2%. It excludes delays, backoffs and the wait for dependencies.
    pub wait_p50_ms: Option<u64>,
    /// The 95th percentile of the same times.
    pub wait_p95_ms: Option<u64>,
}
