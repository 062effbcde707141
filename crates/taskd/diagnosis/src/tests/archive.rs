//! The findings and notes about the archive.

use proto::ClusterId;
use proto::archive::ArchiveStatus;
use proto::status::Health::{self, Degraded, Healthy};

use super::{healthy, node};
use crate::archive::summary;
use crate::input::StatusInput;
use crate::summary::diagnose;

/// Returns a healthy cluster whose members share an archive.
fn archiving() -> StatusInput {
    let mut input = StatusInput { level: 3, ..healthy() };
    let mut status = ArchiveStatus::default();
    status.url = "s3://history".to_owned();
    status.id = Some("a".to_owned());
    status.backlog_bytes_max = 100;
    for member in &mut input.members {
        member.level = Some(3);
        input.archives.insert(member.node.clone(), Some(status.clone()));
    }
    input
}

/// Changes the archive of one member. `change` also receives the current time.
fn with(member: &str, change: impl FnOnce(&mut ArchiveStatus, u64)) -> StatusInput {
    let mut input = archiving();
    change(input.archives.get_mut(&node(member)).unwrap().as_mut().unwrap(), input.wall_ms);
    input
}

fn failing(member: &str, seconds: u64, backlog_bytes: u64) -> StatusInput {
    with(member, |archive, now_ms| {
        (archive.error, archive.failing_since_ms) =
            (Some("refused".to_owned()), Some(now_ms - seconds * 1_000));
        (archive.backlog_tasks, archive.backlog_bytes) = (backlog_bytes, backlog_bytes);
    })
}

fn gap(tasks: u64, outputs: u64, minutes: u64) -> StatusInput {
    with("n1", |archive, now_ms| {
        archive.gaps = vec![proto::archive::gap(tasks, outputs, 0..=now_ms - minutes * 60_000)]
    })
}

/// Removes the archive of one member.
fn without(member: &str, mut input: StatusInput) -> StatusInput {
    input.archives.insert(node(member), None);
    input
}

#[test]
fn problems_degrade_the_cluster_and_other_facts_are_notes() {
    let mut mixed = StatusInput { level: 2, ..archiving() };
    mixed.members[2].level = Some(2);
    let restored = |is_adopted| {
        let predecessor = proto::archive::predecessor(ClusterId::from_u128(7), is_adopted);
        with("n1", |archive, _| archive.predecessors = vec![predecessor])
    };
    let rows: Vec<(StatusInput, Health, &str)> = vec![
        (archiving(), Healthy, ""),
        (
            failing("n1", 5, 50),
            Healthy,
            "failing on n1 for 5.0 s: refused; the backlog of 50 tasks is at 50%",
        ),
        (failing("n1", 5, 51), Degraded, "check the storage at s3://history"),
        (failing("n3", 60, 0), Degraded, "failing on n3"),
        (with("n1", |archive, _| archive.backlog_bytes = 90), Healthy, "falling behind"),
        (without("n3", archiving()), Healthy, "configured on n1 and n2, but not on n3"),
        (without("n1", failing("n3", 600, 0)), Healthy, "failing on n3"),
        (with("n3", |archive, _| archive.id = Some("b".to_owned())), Degraded, "n1 and n2 versus n3"),
        (with("n3", |archive, _| archive.id = None), Healthy, ""),
        (
            with("n2", |archive, _| archive.corrupt_files = vec!["x.gz".to_owned()]),
            Degraded,
            "file x.gz is corrupt",
        ),
        (gap(1, 0, 10), Degraded, "missing 1 task, most recently from 10 min ago"),
        (gap(2, 1, 61), Healthy, "missing 2 tasks and output of 1 attempt"),
        (gap(0, 3, 10), Healthy, "missing output of 3 attempts"),
        (gap(1, 0, 8 * 24 * 60), Healthy, ""),
        (StatusInput { level: 2, ..archiving() }, Healthy, "not archived until the upgrade is finished"),
        (mixed, Healthy, "upgrade all nodes"),
        (restored(false), Healthy, "run taskd archive adopt 0"),
        (restored(true), Healthy, ""),
    ];
    for (input, health, expected) in rows {
        let diagnosis = diagnose(&input);
        let text = format!("{diagnosis:?}");
        assert_eq!(diagnosis.health, health, "{text}");
        assert!(
            text.contains(expected) && text.contains("archive") != expected.is_empty(),
            "{expected}: {text}"
        );
    }
}

#[test]
fn large_values_degrade_the_cluster_if_they_are_missing_rejected_or_unshared() {
    let values = |needed_bytes, rejected_uploads, missing| {
        let mut values = proto::value::ValuesStatus::default();
        values.bytes_max = 100;
        values.bytes = 100;
        values.needed_bytes = needed_bytes;
        values.rejected_uploads = rejected_uploads;
        values.missing = missing;
        with("n1", |archive, _| archive.values = Some(values))
    };
    let change = |mut input: StatusInput, change: fn(&mut proto::value::ValuesStatus)| {
        let archive = input.archives.get_mut(&node("n1")).unwrap().as_mut().unwrap();
        change(archive.values.get_or_insert_default());
        input
    };
    let in_grace = change(values(0, 1, 0), |values| {
        values.is_full = true;
        values.recent_bytes = 70;
        values.freed_in_ms = Some(240_000);
    });
    let on_full_disk = change(values(10, 1, 0), |values| values.disk_bytes_max = Some(10));
    let summarized = with("n1", |archive, _| archive.error = Some("the nodes differ".to_owned()));
    let rows = [
        (values(64, 0, 0), Healthy, ""),
        (values(65, 0, 0), Healthy, "tasks need 65% of the space for large values"),
        (values(10, 2, 0), Healthy, "has rejected 2 uploads of large values"),
        (values(75, 1, 0), Degraded, "large values, and the leader has rejected 1 upload"),
        (in_grace, Degraded, "occupy 70% of the space for large values (space begins to return in 4 min)"),
        (on_full_disk, Degraded, "free space on that disk"),
        (values(0, 0, 3), Healthy, "lacks 3 large values of finished tasks"),
        (change(values(0, 0, 3), |it| it.missing_needed = 2), Degraded, "lacks 2 large values that"),
        (change(failing("n1", 5, 0), |it| it.is_in_use = true), Degraded, "tasks with large values wait"),
        (change(failing("n1", 5, 0), |it| it.is_in_use = false), Healthy, "failing on n1"),
        (change(failing("n3", 5, 0), |it| it.is_in_use = true), Healthy, "failing on n3"),
        (summarized, Healthy, ""),
        (with("n2", |archive, _| archive.is_unshared = true), Degraded, "from the stray copy"),
        (with("n1", |archive, _| archive.is_unshared = true), Degraded, "so large values are rejected"),
        (with("n3", |archive, _| archive.is_unshared = true), Degraded, "on n3 is not that of the leader n1"),
    ];
    for (input, health, expected) in rows {
        let diagnosis = diagnose(&input);
        let text = format!("{diagnosis:?}");
        assert_eq!(diagnosis.health, health, "{text}");
        assert!(text.contains(expected) && text.contains("archive") != expected.is_empty(), "{text}");
    }
}

#[test]
fn the_status_includes_the_problems_of_all_members() {
    let rows = [
        (archiving(), None),
        (failing("n1", 5, 0), Some("refused")),
        (failing("n3", 5, 0), Some("on n3: refused")),
        (without("n1", failing("n2", 5, 0)), Some("an archive is configured on n2 and n3, but not on n1")),
        (
            with("n3", |archive, _| archive.id = Some("b".to_owned())),
            Some("the nodes do not share one archive: n1 and n2 versus n3"),
        ),
    ];
    for (input, expected) in rows {
        let error = summary(&input).unwrap().error;
        assert_eq!(error.as_deref().and_then(|error| error.split(';').next()), expected);
    }
    let corrupt = with("n3", |archive, _| archive.corrupt_files = vec!["x.gz".to_owned()]);
    assert_eq!(summary(&corrupt).unwrap().corrupt_files, ["x.gz"]);
    assert_eq!(summary(&without("n1", healthy())), None);
}

#[test]
fn the_status_shows_the_archive_of_the_leader_if_there_is_one() {
    let mut input = with("n1", |archive, _| archive.records = 9);
    assert_eq!(summary(&input).map(|archive| archive.records), Some(9));
    input.serving = None;
    assert_eq!(summary(&input).map(|archive| archive.records), Some(0));
}
