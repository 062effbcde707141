//! Whether the data directory is fast, durable and large enough, and belongs to this node.

use std::path::Path;
use std::time::Duration;

use coord::log::LogOptions;

use crate::facts::directory::Directory;
use crate::facts::volume::{Keeps, Volume};
use crate::report::{Finding, Report};

/// The recommended free space. Each attempt may write 64 MiB of output, and several run concurrently.
const FREE_BYTES: u64 = 512 << 20;

/// The free space below which the finding is an error, because attempts will soon fail.
const FREE_BYTES_LEAST: u64 = 64 << 20;

/// The recommended number of free inodes. An attempt uses about ten.
const FREE_FILES: u64 = 10_000;

/// Median time of a small synchronous write above which a disk is too slow. Spinning disks take 10 to 30 ms, a bad network disk
/// 100 ms.
const SLOW: Duration = Duration::from_millis(150);

/// The embedded keeper of a node, and the settings of the task log that it stores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keeper {
    pub(crate) budget_bytes: u64,
    pub(crate) reserve_bytes: u64,
    /// The total size of the keeper's files.
    pub(crate) used_bytes: u64,
}

impl Keeper {
    /// Returns the disk space below which the keeper limits the task log, in bytes.
    fn needed_bytes(self) -> u64 {
        let Self { budget_bytes, reserve_bytes, .. } = self;
        let log = LogOptions { budget_bytes, reserve_bytes, ..LogOptions::default() };
        keeper_disk_bytes(log.quota_bytes_min())
    }
}

/// Returns the disk space that a keeper needs for its data: two snapshots, a margin for its log, and the space that it leaves free.
pub const fn keeper_disk_bytes(data_bytes: u64) -> u64 {
    data_bytes.saturating_mul(2).saturating_add((16 + 64) << 20)
}

/// Checks the file system of a data directory.
pub(crate) fn volume(volume: &Volume, keeper: Option<Keeper>) -> Report {
    let path = volume.path.display();
    let mut findings = Vec::new();
    let kind = volume.kind.unwrap_or("a disk");
    match volume.keeps {
        Keeps::Files => {}
        Keeps::Nothing => findings.push(Finding::warning(
            "data-in-memory",
            format!("the data directory {path} is in memory ({kind})"),
            "task output and any results not yet reported to the leader are lost on reboot",
            "set node.data_dir to a directory on a disk and restart the node",
        )),
        Keeps::Elsewhere => findings.push(Finding::warning(
            "data-on-network",
            format!("the data directory {path} is on a network file system ({kind})"),
            "the node and its tasks hang whenever the file server or the network is unavailable",
            "set node.data_dir to a directory on a local disk and restart the node",
        )),
    }
    let free = bytes(volume.free_bytes);
    let free_up =
        format!("free up disk space; to see the usage, run df -h {path}; du -xsh {path}/* | sort -h");
    let full = |severe: bool, what: String| {
        let make = if severe { Finding::error } else { Finding::warning };
        match keeper {
            Some(_) => make(
                "data-full",
                what,
                "the disk can limit the task log to less than its budget, and submissions are rejected before it is full",
                // A lower budget does not help on a disk that is already full.
                if severe { free_up.clone() } else { format!("lower tasks.log_bytes_budget, or {free_up}") },
            ),
            None => make(
                "data-full",
                what,
                "when the disk is full, the node stops accepting tasks",
                free_up.clone(),
            ),
        }
    };
    let for_keeper = keeper.map_or(0, |it| it.needed_bytes().saturating_sub(it.used_bytes));
    let recommended = FREE_BYTES.saturating_add(for_keeper);
    if volume.free_bytes < recommended {
        let share = keeper.map_or_else(String::new, |it| {
            let (share, budget) = (bytes(for_keeper), bytes(it.budget_bytes));
            format!(", including {share} for the embedded keeper with a task log budget of {budget}")
        });
        let what =
            format!("{path} has only {free} free (recommended: at least {}{share})", bytes(recommended));
        findings.push(full(volume.free_bytes < FREE_BYTES_LEAST, what));
    } else if let Some(files) = volume.free_files.filter(|files| *files < FREE_FILES) {
        findings.push(full(false, format!("{path} has only {files} free inodes (see df -i)")));
    }
    Report::of("disk", findings, format!("{path} is on {kind} with {free} free"))
}

/// Checks the median time that a small write took to become durable.
pub(crate) fn speed(directory: &Path, median: Duration) -> Report {
    let path = directory.display();
    let took = format!("{:.1} ms", median.as_secs_f64() * 1_000.0);
    let finding = (median > SLOW).then(|| {
        Finding::warning(
            "disk-slow",
            format!("syncing a small write to {path} takes {took} (recommended: at most {} ms)", SLOW.as_millis()),
            "tasks start and finish late; if ZooKeeper uses the same disk, leaders lose their leases",
            "check the disk load with iostat -x 1, or move the data directory (node.data_dir) or ZooKeeper's dataLogDir \
             to a faster disk",
        )
    });
    Report::of(
        "disk speed",
        finding.into_iter().collect(),
        format!("syncing a small write to {path} takes {took}"),
    )
}

/// Checks the owner and origin of a data directory. `user` is the ID and name of the node's user, if known.
pub(crate) fn directory(found: &Directory, user: Option<(u32, &str)>) -> Report {
    const CHECK: &str = "data directory";
    let path = found.path.display();
    let argument = text::shell_word(&path.to_string());
    let mut findings = Vec::new();
    if found.copied == Some(true) {
        findings.push(Finding::error(
            "data-copied",
            format!("the data directory {path} belongs to another machine; the disk was moved or cloned"),
            "the node cannot start, because the original node may still be running",
            node_config::adoption_hint(&found.path.join("machine-id")),
        ));
    }
    if let Some((id, name)) = user.filter(|(id, _)| *id != 0 && *id != found.owner && found.mode & 0o022 == 0)
    {
        findings.push(Finding::error(
            "data-not-writable",
            format!(
                "the data directory {path} is owned by user {}, but the node runs as {name} ({id})",
                found.owner
            ),
            "the node cannot start",
            format!("run chown -R {}: {argument}", text::shell_word(name)),
        ));
    }
    let mut report = Report::of(CHECK, findings, format!("{path} belongs to this node"));
    if found.copied.is_none() {
        report.unchecked = Report::unchecked(
            CHECK,
            format!("cannot determine which machine {path} belongs to; run taskd doctor as root"),
        )
        .unchecked;
    }
    report
}

pub(super) fn bytes(bytes: u64) -> String {
    match bytes >> 20 {
        mebibytes @ 0..10_240 => format!("{mebibytes} MiB"),
        mebibytes => format!("{} GiB", mebibytes >> 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(report: &Report) -> Vec<&str> {
        report.findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn volumes() {
        let good = Volume {
            path: "/var/lib/taskd".into(),
            keeps: Keeps::Files,
            kind: None,
            free_bytes: 5 << 30,
            free_files: Some(1 << 20),
        };
        let rows = [
            (good.clone(), vec![]),
            (Volume { free_files: None, ..good.clone() }, vec![]),
            (Volume { keeps: Keeps::Nothing, kind: Some("tmpfs"), ..good.clone() }, vec!["data-in-memory"]),
            (Volume { keeps: Keeps::Elsewhere, kind: Some("NFS"), ..good.clone() }, vec!["data-on-network"]),
            (Volume { free_bytes: 100 << 20, ..good.clone() }, vec!["data-full"]),
            (Volume { free_files: Some(99), ..good }, vec!["data-full"]),
        ];
        for (facts, expected) in rows {
            assert_eq!(ids(&volume(&facts, None)), expected, "{facts:?}");
        }
    }

    #[test]
    fn the_recommended_space_follows_the_budget_of_an_embedded_keeper() {
        let rows = [
            (256, 0, 1_600, true),
            (256, 0, 1_601, false),
            (256, 600, 1_001, false),
            (64, 0, 928, true),
            (64, 0, 929, false),
            (1_024, 0, 4_400, true),
        ];
        for (budget, used, free, is_short) in rows {
            let keeper =
                Keeper { budget_bytes: budget << 20, reserve_bytes: 32 << 20, used_bytes: used << 20 };
            let path = "/data".into();
            let facts =
                Volume { path, keeps: Keeps::Files, kind: None, free_bytes: free << 20, free_files: None };
            assert_eq!(
                ids(&volume(&facts, Some(keeper))) == ["data-full"],
                is_short,
                "{keeper:?} with {free} MiB"
            );
        }
    }

    #[test]
    fn directories() {
        let good = Directory {
            path: "/var/lib/taskd".into(),
            owner: 998,
            mode: 0o711,
            copied: Some(false),
            is_private: false,
        };
        let node = Some((998, "taskd"));
        let rows = [
            (good.clone(), node, vec![]),
            (Directory { owner: 0, ..good.clone() }, None, vec![]),
            (Directory { owner: 7, ..good.clone() }, Some((0, "root")), vec![]),
            (Directory { owner: 0, ..good.clone() }, node, vec!["data-not-writable"]),
            (Directory { copied: Some(true), ..good }, node, vec!["data-copied"]),
        ];
        for (facts, user, expected) in rows {
            assert_eq!(ids(&directory(&facts, user)), expected, "{facts:?}");
        }
    }

    #[test]
    fn the_chown_hint_is_quoted() {
        let found = Directory {
            path: "/my data".into(),
            owner: 0,
            mode: 0o711,
            copied: Some(false),
            is_private: false,
        };
        let report = directory(&found, Some((998, "task user")));
        assert_eq!(report.findings[0].remedy, "run chown -R 'task user': '/my data'");
    }

    #[test]
    fn speeds() {
        let ids = |ms| speed(Path::new("/data"), Duration::from_millis(ms)).findings.len();
        assert_eq!([2, 30, 150, 151].map(ids), [0, 0, 0, 1]);
    }
}
