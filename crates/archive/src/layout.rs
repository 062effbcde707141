//! The names of an archive's files: `CLUSTER/STREAM/YYYY-MM-DD/MILLISECONDS-WRITER[.bulk].jsonl.gz`.

mod values;

use std::fmt;

use proto::{ClusterId, Epoch, NodeId};

pub(crate) use self::values::{Role, Shard, ValueFile, values_directory};

pub(crate) const DAY_MS: u64 = 86_400_000;
/// The time by which the clocks of two nodes may differ, and thus by which a file's name may precede its records, in milliseconds.
pub(crate) const CLOCK_SKEW_MS: u64 = 300_000;
/// The latest time that a name can contain. Times have 13 digits, so that names sort by time.
const AT_MS_MAX: u64 = 9_999_999_999_999;

/// The amount that each part of a leader's file adds to the epoch in its name. Epochs are 32-bit versions of a znode.
const PART_EPOCHS: u64 = 10_000_000_000;

/// A kind of record. Each has its own directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Stream {
    Tasks,
    Output,
    Audit,
    Gaps,
}

impl Stream {
    pub(crate) const ALL: [Self; 4] = [Self::Tasks, Self::Output, Self::Audit, Self::Gaps];

    /// Returns the stream whose directory is `name`.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stream| stream.as_str() == name)
    }

    /// Returns the name of the stream's directory.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Tasks => "tasks",
            Self::Output => "output",
            Self::Audit => "audit",
            Self::Gaps => "gaps",
        }
    }
}

/// The author of a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Writer {
    /// The leader that formed a batch. It is written as `epoch_N`, which is not a valid node name.
    Leader(Epoch),
    Node(NodeId),
}

/// The name of a data file. It is displayed as the path relative to the archive's URL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FileName {
    pub(crate) cluster: ClusterId,
    pub(crate) stream: Stream,
    /// The time at which the records were collected, in Unix milliseconds. The file can appear much later.
    pub(crate) at_ms: u64,
    pub(crate) writer: Writer,
    /// Whether the size limit deletes the file before others.
    pub(crate) is_bulk: bool,
}

impl FileName {
    /// Returns the name of a part of a leader's rejected file, counted from 1. Release 0.3 reads such names too.
    pub(crate) fn part(&self, number: u64) -> Self {
        let mut name = self.clone();
        if let Writer::Leader(epoch) = &mut name.writer {
            epoch.0 = epoch.0.saturating_add(number.saturating_mul(PART_EPOCHS));
        }
        name
    }

    /// Parses a path relative to the archive's URL. Returns `None` unless taskd would write exactly this name.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let mut parts = path.split('/');
        let (cluster, stream, _day, file) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let stem = file.strip_suffix(".jsonl.gz")?;
        let (stem, is_bulk) = stem.strip_suffix(".bulk").map_or((stem, false), |stem| (stem, true));
        let (at_ms, writer) = stem.split_once('-')?;
        let name = Self {
            cluster: cluster.parse().ok()?,
            stream: Stream::parse(stream)?,
            at_ms: at_ms.parse().ok()?,
            writer: match writer.strip_prefix("epoch_") {
                Some(epoch) => Writer::Leader(Epoch(epoch.parse().ok()?)),
                None => Writer::Node(writer.parse().ok()?),
            },
            is_bulk,
        };
        let is_written = matches!(
            (name.stream, &name.writer, is_bulk),
            (Stream::Tasks, Writer::Leader(_), _)
                | (Stream::Output | Stream::Audit, Writer::Node(_), _)
                | (Stream::Gaps, _, false)
        );
        (is_written && name.to_string() == path).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&position(self.cluster, self.stream, self.at_ms))?;
        match &self.writer {
            Writer::Leader(epoch) => write!(f, "-epoch_{epoch}")?,
            Writer::Node(node) => write!(f, "-{node}")?,
        }
        f.write_str(if self.is_bulk { ".bulk.jsonl.gz" } else { ".jsonl.gz" })
    }
}

/// Returns a path that sorts after the stream's files from before `at_ms`, and before all others.
pub(crate) fn position(cluster: ClusterId, stream: Stream, at_ms: u64) -> String {
    let at_ms = at_ms.min(AT_MS_MAX);
    format!("{}/{}/{at_ms:013}", directory(cluster, stream), day(at_ms))
}

/// Returns the path of the stream's directory.
pub(crate) fn directory(cluster: ClusterId, stream: Stream) -> String {
    format!("{cluster}/{}", stream.as_str())
}

/// Returns the path of the cluster's only mutable file.
pub(crate) fn manifest(cluster: ClusterId) -> String {
    format!("{cluster}/cluster.json")
}

/// Returns the UTC date of `at_ms` as `YYYY-MM-DD`.
pub(crate) fn day(at_ms: u64) -> String {
    text::date_in_seconds(at_ms.min(AT_MS_MAX))[..10].to_owned()
}

/// Returns the start of the day whose directory is `name`, in Unix milliseconds.
pub(crate) fn parse_day(name: &str) -> Option<u64> {
    let start = humantime::parse_rfc3339(&format!("{name}T00:00:00Z")).ok()?;
    Some(proto::millis(start.duration_since(std::time::UNIX_EPOCH).ok()?)).filter(|at_ms| day(*at_ms) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_follow_the_calendar() {
        let rows = [
            (0, "1970-01-01"),
            (951_782_400_000, "2000-02-29"),
            (1_704_067_199_999, "2023-12-31"),
            (1_704_067_200_000, "2024-01-01"),
            (4_107_542_400_000, "2100-03-01"),
            (u64::MAX, "2286-11-20"),
        ];
        for (at_ms, expected) in rows {
            assert_eq!(day(at_ms), expected);
            assert_eq!(parse_day(expected), Some(at_ms.min(AT_MS_MAX) / DAY_MS * DAY_MS));
        }
        for name in ["2023-02-29", "1969-12-31", "0000-00-00", "2024-01-01.old", "notes"] {
            assert_eq!(parse_day(name), None, "{name}");
        }
    }

    #[test]
    fn only_names_that_taskd_writes_are_parsed() {
        let rows = [
            ("tasks/2024-01-01/1704067200000-epoch_7.jsonl.gz", true),
            ("tasks/2024-01-01/1704067200000-epoch_7.bulk.jsonl.gz", true),
            ("output/2024-01-01/1704067200000-web-1.bulk.jsonl.gz", true),
            ("gaps/1970-01-01/0000000000005-n1.jsonl.gz", true),
            ("tasks/2024-01-02/1704067200000-epoch_7.jsonl.gz", false),
            ("tasks/2024-01-01/1704067200000-epoch_07.jsonl.gz", false),
            ("tasks/2024-01-01/1704067200000-copy.jsonl.gz", false),
            ("tasks/2024-01-01/1704067200000-epoch_7.jsonl.gz#1", false),
            ("tasks/2024-01-01/1704067200000-epoch_7.jsonl.gz/inner", false),
            ("audit/2024-01-01/1704067200000-n1.bulk.jsonl.gz", true),
            ("gaps/2024-01-01/1704067200000-n1.bulk.jsonl.gz", false),
            ("gaps/1970-01-01/5-n1.jsonl.gz", false),
            ("notes/2024-01-01/1704067200000-n1.jsonl.gz", false),
            ("cluster.json", false),
        ];
        for (rest, is_ours) in rows {
            let path = format!("{}/{rest}", ClusterId::from_u128(0xab));
            assert_eq!(FileName::parse(&path).is_some(), is_ours, "{rest}");
        }
    }
}
