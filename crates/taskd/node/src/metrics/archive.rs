//! The gauges of the archive.

use proto::archive::ArchiveStatus;
use proto::value::ValuesStatus;

use super::snapshot::{Gauge, number, one};

/// Returns the gauges of a node that has an archive.
pub(super) fn gauges(status: &ArchiveStatus, is_leader: bool) -> Vec<Gauge> {
    let gauge = |name, help, value| one(name, help, Some(number(value)));
    let mut gauges = vec![
        gauge("archive_failing", "1 if this node cannot use the archive", u64::from(status.error.is_some())),
        gauge(
            "archive_unshared",
            "1 if the leader or, on the leader, every other node cannot read this node's files",
            u64::from(status.is_unshared),
        ),
        gauge(
            "archive_backlog_outputs",
            "Number of attempts on this node whose output has yet to be archived",
            status.backlog_outputs,
        ),
        one(
            "archive_index_bytes",
            "Disk space that this node's index of the archive occupies",
            status.index_bytes.map(number),
        ),
    ];
    if is_leader {
        let gaps = || status.gaps.iter().filter(|gap| gap.tasks > 0);
        gauges.extend([
            gauge(
                "archive_backlog_tasks",
                "Number of finished tasks that have yet to be archived",
                status.backlog_tasks,
            ),
            gauge(
                "archive_backlog_bytes",
                "Size of the finished tasks that have yet to be archived",
                status.backlog_bytes,
            ),
            gauge(
                "archive_backlog_limit_bytes",
                "Size of the backlog beyond which tasks are purged without being archived",
                status.backlog_bytes_max,
            ),
            gauge(
                "archive_gap_tasks",
                "Number of tasks that are missing in the most recent gaps of the archive",
                gaps().fold(0, |sum: u64, gap| sum.saturating_add(gap.tasks)),
            ),
            gauge(
                "archive_gap_timestamp_seconds",
                "Finish time of the latest task that was purged without being archived",
                gaps().map(|gap| gap.until_ms / 1_000).max().unwrap_or(0),
            ),
            gauge("archive_size_bytes", "Size of the files in the archive", status.bytes),
            one(
                "archive_size_limit_bytes",
                "Size of the files beyond which the archive deletes some",
                status.retention_bytes.map(number),
            ),
            one(
                "archive_disk_bytes",
                "Disk space that the archive's files and directories occupy",
                status.disk_bytes.map(number),
            ),
            gauge(
                "archive_corrupt_files",
                "Number of corrupt files in the archive, up to 20",
                status.corrupt_files.len() as u64,
            ),
        ]);
        gauges.extend(values(status.values.as_ref()));
    }
    gauges
}

/// Returns the leader's gauges of large values, which are empty until it has their status.
fn values(status: Option<&ValuesStatus>) -> [Gauge; 7] {
    let gauge = |name, help, field: fn(&ValuesStatus) -> u64| one(name, help, status.map(field).map(number));
    [
        gauge("values_stored", "Number of stored large values", |it| it.count),
        gauge("values_size_bytes", "Size of the stored large values", |it| it.bytes),
        gauge("values_needed_bytes", "Size of the large values that tasks or uploads need", |it| {
            it.needed_bytes
        }),
        gauge("values_limit_bytes", "Limit on the size of the large values", |it| {
            it.disk_bytes_max.unwrap_or(it.bytes_max)
        }),
        gauge("values_missing", "Number of large values of retained tasks that the storage lacks", |it| {
            it.missing
        }),
        gauge("values_missing_needed", "Number of missing large values that unfinished tasks need", |it| {
            it.missing_needed
        }),
        gauge("values_rejected_uploads", "Uploads that this leader has rejected for lack of space", |it| {
            it.rejected_uploads
        }),
    ]
}
