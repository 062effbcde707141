//! Problems of the archive: failing storage, members that do not share it, and missing history.
//!
//! Tasks run without the archive, so a brief failure is only a note. So is missing output, which any submitter can cause by
//! writing more than a node can keep until it is uploaded. The intermediate states of a rolling restart that adds the archive are
//! notes too, because the operator waits for a healthy cluster after each node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::NodeId;
use proto::archive::{ArchiveStatus, Gap};
use proto::level::{FIRST, Feature, names};
use text::counted;

use crate::finding::Finding;
use crate::input::StatusInput;
use crate::phrases::span;
use crate::suggestion::Suggestion;
use crate::values;

/// The duration from which a failure degrades the cluster. It is longer than a restart of a storage server.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// Like [`FAILING_MAX`], for a failure on the leader while unfinished tasks need large values.
const STALLING_MAX: Duration = Duration::from_secs(5);

/// The age up to which a gap degrades the cluster. Nothing can repair a gap, so the finding has to expire.
const GAP_FINDING_AGE: Duration = Duration::from_hours(1);

/// The age up to which a gap is noted.
const GAP_NOTE_AGE: Duration = Duration::from_hours(7 * 24);

/// The maximum number of corrupt files that the status names.
const CORRUPT_FILES_MAX: usize = 20;

const SHARE: &str =
    "set archive.url on every node to the same S3 bucket or shared directory, and restart taskd";

const REMOUNT: &str = "mount the shared volume or correct archive.url, and merge any new files of large \
                       values from the stray copy into the archive";

/// Returns the archive's state for the cluster status: the leader's figures, and the problems of all members that have responded.
pub(crate) fn summary(input: &StatusInput) -> Option<ArchiveStatus> {
    let mut summary = reported(input).or_else(|| Some(configured(input).next()?.1))?.clone();
    summary.corrupt_files = corrupt_files(input).into_iter().take(CORRUPT_FILES_MAX).cloned().collect();
    if reported(input).is_some_and(|archive| archive.error.is_some()) {
        return Some(summary);
    }
    let is_enabled = Feature::Archive.is_available_at(input.level);
    let different = difference(input).filter(|_| is_enabled).map(|(_, finding)| finding);
    if let Some(Finding { message, hint }) = different.or_else(|| unshared(input)) {
        let hint = hint.map(|hint| format!("; {}", hint.message)).unwrap_or_default();
        (summary.error, summary.failing_since_ms) = (Some(message + &hint), None);
    } else if let Some((_, first)) = first_failing(input) {
        summary.error = first.error.as_ref().map(|error| format!("on {}: {error}", failing_names(input)));
        summary.failing_since_ms = first.failing_since_ms;
    }
    Some(summary)
}

/// Returns the status of the leader's archive, or that of this node's archive if no leader has responded.
fn reported(input: &StatusInput) -> Option<&ArchiveStatus> {
    let of_leader = input.serving.as_ref().and_then(|(leader, _)| input.archives.get(leader));
    of_leader.or_else(|| input.archives.get(&input.node))?.as_ref()
}

/// Returns the problems that degrade the cluster.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    examine(input).into_iter().filter_map(|(is_problem, finding)| is_problem.then_some(finding)).collect()
}

/// Returns the facts that do not degrade the cluster.
pub(crate) fn notes(input: &StatusInput) -> Vec<Finding> {
    examine(input).into_iter().filter_map(|(is_problem, finding)| (!is_problem).then_some(finding)).collect()
}

/// Returns all observations, each with whether it degrades the cluster.
fn examine(input: &StatusInput) -> Vec<(bool, Finding)> {
    if input.serving_leader().is_none() || configured(input).next().is_none() {
        return Vec::new();
    }
    if !Feature::Archive.is_available_at(input.level) {
        return vec![(false, awaits_upgrade(input))];
    }
    let mut found: Vec<_> = failure(input).into_iter().collect();
    found.extend(difference(input));
    found.extend(unshared(input).map(|finding| (true, finding)));
    found.extend(corruption(input).map(|finding| (true, finding)));
    if let Some(archive) = reported(input) {
        found.extend(gap(input, archive));
        found.extend(slowness(archive).into_iter().chain(predecessor(archive)).map(|note| (false, note)));
        found.extend(archive.values.iter().flat_map(values::findings).map(|finding| (true, finding)));
        found.extend(archive.values.iter().flat_map(values::notes).map(|note| (false, note)));
    }
    found
}

fn configured(input: &StatusInput) -> impl Iterator<Item = (&NodeId, &ArchiveStatus)> {
    input.archives.iter().filter_map(|(node, archive)| Some((node, archive.as_ref()?)))
}

/// Returns the members whose storage fails. An error without a time is the [`summary`] of another finding.
fn failing(input: &StatusInput) -> impl Iterator<Item = (&NodeId, &ArchiveStatus)> {
    configured(input).filter(|(_, archive)| archive.error.is_some() && archive.failing_since_ms.is_some())
}

fn failing_names(input: &StatusInput) -> String {
    names(failing(input).map(|(node, _)| node))
}

/// Returns the member whose archive has been failing for the longest time.
fn first_failing(input: &StatusInput) -> Option<(&NodeId, &ArchiveStatus)> {
    failing(input).min_by_key(|(_, archive)| archive.failing_since_ms.unwrap_or(input.wall_ms))
}

fn corrupt_files(input: &StatusInput) -> BTreeSet<&String> {
    configured(input).flat_map(|(_, archive)| &archive.corrupt_files).collect()
}

/// Reports that archiving starts only after the upgrade is finished.
fn awaits_upgrade(input: &StatusInput) -> Finding {
    let can_finish =
        input.members.iter().all(|member| Feature::Archive.is_available_at(member.level.unwrap_or(FIRST)));
    let hint = if can_finish {
        Suggestion::typed("taskd cluster finish-upgrade", |finish| format!("run {finish}"))
    } else {
        "upgrade all nodes, then run taskd cluster finish-upgrade".into()
    };
    Finding::new("finished tasks are not archived until the upgrade is finished", hint)
}

fn failure(input: &StatusInput) -> Option<(bool, Finding)> {
    let (node, first) = first_failing(input)?;
    let duration = age(input, first.failing_since_ms.unwrap_or(input.wall_ms));
    let mut message = format!(
        "the archive has been failing on {} for {}: {}",
        failing_names(input),
        span(duration),
        first.error.as_deref().unwrap_or_default()
    );
    let backlog = reported(input).filter(|archive| archive.error.is_some() && archive.backlog_tasks > 0);
    message.extend(backlog.map(|archive| format!("; {}", describe_backlog(archive))));
    let is_stalling = reported(input).is_some_and(|archive| {
        archive.failing_since_ms.is_some() && archive.values.as_ref().is_some_and(|values| values.is_in_use)
    });
    if is_stalling {
        message.push_str("; tasks with large values wait for the storage");
    }
    let hint = format!(
        "check the storage at {} and the [archive] settings on {node}; archiving resumes automatically",
        first.url
    );
    // The other members cannot open a new archive until a leader has created it.
    let is_lasting =
        duration >= if is_stalling { STALLING_MAX } else { FAILING_MAX } && reported(input).is_some();
    Some((is_lasting || backlog.is_some_and(is_half_full), Finding::new(message, hint)))
}

fn slowness(archive: &ArchiveStatus) -> Option<Finding> {
    (archive.error.is_none() && is_half_full(archive)).then(|| {
        Finding::new(
            format!("the archive is falling behind: {}", describe_backlog(archive)),
            "use faster storage, or raise archive.backlog_bytes",
        )
    })
}

const fn is_half_full(archive: &ArchiveStatus) -> bool {
    archive.backlog_bytes > archive.backlog_bytes_max / 2
}

fn describe_backlog(archive: &ArchiveStatus) -> String {
    let percent = archive.backlog_bytes.saturating_mul(100) / archive.backlog_bytes_max.max(1);
    format!(
        "the backlog of {} is at {percent}% of its limit, beyond which tasks are purged without being archived",
        counted(archive.backlog_tasks, "task")
    )
}

/// Reports members that have no archive, or that use different storage.
fn difference(input: &StatusInput) -> Option<(bool, Finding)> {
    let without: Vec<_> =
        input.archives.iter().filter(|(_, it)| it.is_none()).map(|(node, _)| node).collect();
    if !without.is_empty() {
        let with = names(configured(input).map(|(node, _)| node));
        let message = format!("an archive is configured on {with}, but not on {}", names(without));
        return Some((false, Finding::new(message, SHARE)));
    }
    let mut groups: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for (node, archive) in configured(input) {
        if let Some(id) = &archive.id {
            groups.entry(id).or_default().push(node);
        }
    }
    let groups: Vec<_> = groups.into_values().map(names).collect();
    (groups.len() > 1).then(|| {
        let message = format!("the nodes do not share one archive: {}", groups.join(" versus "));
        (true, Finding::new(message, SHARE))
    })
}

/// Reports members whose storage has the archive's ID, but is not the leader's.
fn unshared(input: &StatusInput) -> Option<Finding> {
    let (leader, _) =
        input.serving.as_ref().filter(|_| difference(input).is_none_or(|(is_problem, _)| !is_problem))?;
    let (isolated, followers): (Vec<_>, Vec<_>) = configured(input)
        .filter_map(|(node, archive)| archive.is_unshared.then_some(node))
        .partition(|node| *node == leader);
    let message = if !isolated.is_empty() {
        format!(
            "no other node shares the archive's storage of the leader {leader}, so large values are rejected"
        )
    } else if !followers.is_empty() {
        format!("the archive's storage on {} is not that of the leader {leader}", names(followers))
    } else {
        return None;
    };
    Some(Finding::new(message, REMOUNT))
}

fn corruption(input: &StatusInput) -> Option<Finding> {
    let files = corrupt_files(input);
    let first = files.first()?;
    let message = match files.len() {
        1 => format!("the archive file {first} is corrupt and is skipped"),
        _ => format!("several archive files are corrupt and are skipped, including {first}"),
    };
    let hint = Suggestion::typed("taskd archive status", |status| {
        format!(
            "restore the corrupt files from a backup and restart the nodes, or move the files out \
             of the archive; {status} lists them"
        )
    });
    Some(Finding::new(message, hint))
}

fn gap(input: &StatusInput, archive: &ArchiveStatus) -> Option<(bool, Finding)> {
    let recent = || archive.gaps.iter().filter(|gap| age(input, gap.until_ms) <= GAP_NOTE_AGE);
    let Gap { tasks, outputs, audit_entries, until_ms, .. } =
        recent().fold(None, |all, gap| Some(proto::archive::merge_gaps(*gap, all)))?;
    let missing = [
        (tasks > 0).then(|| counted(tasks, "task")),
        (outputs > 0).then(|| format!("output of {}", counted(outputs, "attempt"))),
        (audit_entries > 0).then(|| counted(audit_entries, "audit record")),
    ];
    let missing = text::and(&Vec::from_iter(missing.into_iter().flatten()));
    let advice = match (tasks, outputs) {
        (0, 0) => "find out why the storage rejects some uploads",
        (0, _) => "keep the storage available or raise tasks.output_retention_bytes",
        _ => "keep the storage available or raise archive.backlog_bytes",
    };
    let message =
        format!("the archive is missing {missing}, most recently from {} ago", span(age(input, until_ms)));
    let hint = Suggestion::typed("taskd archive status", |status| {
        format!("{status} lists the gaps; to prevent more, {advice}")
    });
    let is_problem = recent().any(|gap| gap.tasks > 0 && age(input, gap.until_ms) <= GAP_FINDING_AGE);
    Some((is_problem, Finding::new(message, hint)))
}

fn predecessor(archive: &ArchiveStatus) -> Option<Finding> {
    let cluster = archive.predecessors.iter().find(|predecessor| !predecessor.is_adopted)?.cluster;
    Some(Finding::new(
        format!("the archived history of the earlier cluster {cluster} is readable, but is never deleted"),
        format!("if that cluster is no longer in use, run taskd archive adopt {cluster}"),
    ))
}

fn age(input: &StatusInput, at_ms: u64) -> Duration {
    Duration::from_millis(input.wall_ms.saturating_sub(at_ms))
}
