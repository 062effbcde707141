//! The names of the files of large values: `CLUSTER/values/SHARD/RANDOM-EPOCH.{INDEX,released-MILLISECONDS}`.

use proto::value::ValueId;
use proto::{ClusterId, Epoch};

/// The name of a file of a large value. It has no `Display`, because its path permits reading the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueFile {
    pub(crate) id: ValueId,
    pub(crate) role: Role,
}

/// The purpose of a value's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The part with this index.
    Part(u32),
    /// An empty file that records the time at which the value was released, in Unix milliseconds. The time is
    /// in the name, so that a listing suffices to read it.
    Released(u64),
}

/// A directory of values. A cluster's values are divided among 256 of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shard {
    pub(crate) cluster: ClusterId,
    number: u8,
}

impl ValueFile {
    pub(crate) const fn part(id: ValueId, index: u32) -> Self {
        Self { id, role: Role::Part(index) }
    }

    /// Returns the path relative to the archive's URL.
    pub(crate) fn path(&self) -> String {
        let ValueId { epoch, random, .. } = self.id;
        let shard = Shard::of(self.id).path();
        match self.role {
            Role::Part(index) => format!("{shard}/{random:032x}-{epoch}.{index}"),
            Role::Released(at_ms) => format!("{shard}/{random:032x}-{epoch}.released-{at_ms}"),
        }
    }

    /// Parses a path relative to the archive's URL. Returns `None` unless taskd would write exactly this
    /// name.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let (cluster, _) = path.split_once('/')?;
        let (_, file) = path.rsplit_once('/')?;
        let (stem, extension) = file.split_once('.')?;
        let (random, epoch) = stem.split_once('-')?;
        let id = ValueId {
            cluster: cluster.parse().ok()?,
            epoch: Epoch(epoch.parse().ok()?),
            random: u128::from_str_radix(random, 16).ok()?,
        };
        let role = match extension.strip_prefix("released-") {
            Some(at_ms) => Role::Released(at_ms.parse().ok()?),
            None => Role::Part(extension.parse().ok()?),
        };
        Some(Self { id, role }).filter(|name| name.path() == path)
    }
}

impl Shard {
    pub(crate) const fn of(id: ValueId) -> Self {
        Self { cluster: id.cluster, number: id.random.to_be_bytes()[0] }
    }

    /// Returns the shard of `cluster` whose directory is `name`.
    pub(crate) fn parse(cluster: ClusterId, name: &str) -> Option<Self> {
        let number = u8::from_str_radix(name, 16).ok().filter(|number| format!("{number:02x}") == name)?;
        Some(Self { cluster, number })
    }

    /// Returns the path relative to the archive's URL.
    pub(crate) fn path(self) -> String {
        format!("{}/{:02x}", values_directory(self.cluster), self.number)
    }
}

/// Returns the path of the directory that contains a cluster's shards.
pub(crate) fn values_directory(cluster: ClusterId) -> String {
    format!("{cluster}/values")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::FileName;

    #[test]
    fn only_names_that_taskd_writes_are_parsed() {
        let rows = [
            ("values/ab/ab000000000000000000000000000001-7.0", Some(Role::Part(0))),
            ("values/ab/ab000000000000000000000000000001-7.released-5", Some(Role::Released(5))),
            ("values/ab/ab000000000000000000000000000001-7.0#1", None),
            ("values/ab/ab000000000000000000000000000001-7.00", None),
            ("values/ab/ab000000000000000000000000000001-7.0.bak", None),
            ("values/cd/ab000000000000000000000000000001-7.0", None),
            ("values/00/1-7.0", None),
            ("copies/ab/ab000000000000000000000000000001-7.0", None),
        ];
        for (rest, expected) in rows {
            let path = format!("{}/{rest}", ClusterId::from_u128(0xc1));
            assert_eq!(ValueFile::parse(&path).map(|name| name.role), expected, "{rest}");
            assert_eq!(FileName::parse(&path), None);
        }
    }
}
