//! The systems that are compared, their groups, and their scripts.

use clap::ValueEnum;

/// The command line of taskd's worker, relative to the scripts.
pub(super) const WORKER: &str = "node_modules/taskd-worker/dist/cli.js";

/// A system in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Contender {
    /// taskd's TypeScript worker, on one node with an embedded keeper and no archive
    WorkerEmbedded,
    /// BullMQ, on Redis without an append-only file
    BullmqMemory,
    /// BullMQ, on Redis with `appendfsync always`
    BullmqFsync,
    /// graphile-worker, on PostgreSQL
    Graphile,
    /// taskd's TypeScript worker and `taskd serve --embedded`, with their default settings
    WorkerDefaults,
    /// BullMQ and Redis, with their default settings
    BullmqDefaults,
    /// graphile-worker and PostgreSQL, with their default settings
    GraphileDefaults,
    /// taskd's TypeScript worker, on a cluster with one ZooKeeper server
    WorkerZookeeper,
    /// taskd's TypeScript worker, on a cluster with a keeper
    WorkerKeeper,
    /// taskd's built-in `noop`, which needs no worker, on a cluster with one ZooKeeper server
    Noop,
    /// taskd's TypeScript worker, on a cluster with three ZooKeeper servers
    WorkerEnsemble,
}

/// Contenders that take turns. The processes of other groups do not run at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    OneNode,
    Defaults,
    Cluster,
    Ensemble,
}

/// The server that stores a contender's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Taskd(Layout),
    Redis { is_durable: bool },
    Postgres,
}

/// A deployment of taskd: a single node, or a cluster with an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Embedded,
    Defaults,
    ZooKeeper,
    Keeper,
    Ensemble,
}

impl Contender {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::WorkerEmbedded => "TypeScript worker on one node",
            Self::BullmqMemory => "BullMQ in memory",
            Self::BullmqFsync => "BullMQ with fsync",
            Self::Graphile => "graphile-worker",
            Self::WorkerDefaults => "TypeScript worker with defaults",
            Self::BullmqDefaults => "BullMQ with defaults",
            Self::GraphileDefaults => "graphile-worker with defaults",
            Self::WorkerZookeeper => "TypeScript worker on ZooKeeper",
            Self::WorkerKeeper => "TypeScript worker on a keeper",
            Self::Noop => "In-daemon `noop` on ZooKeeper (no worker)",
            Self::WorkerEnsemble => "TypeScript worker on an ensemble",
        }
    }

    pub(super) fn group(self) -> Group {
        match self {
            Self::WorkerEmbedded | Self::BullmqMemory | Self::BullmqFsync | Self::Graphile => Group::OneNode,
            Self::WorkerDefaults | Self::BullmqDefaults | Self::GraphileDefaults => Group::Defaults,
            Self::WorkerZookeeper | Self::WorkerKeeper | Self::Noop => Group::Cluster,
            Self::WorkerEnsemble => Group::Ensemble,
        }
    }

    pub(super) fn has_defaults(self) -> bool {
        self.group() == Group::Defaults
    }

    pub(super) fn store(self) -> Store {
        match self {
            Self::WorkerEmbedded => Store::Taskd(Layout::Embedded),
            Self::WorkerDefaults => Store::Taskd(Layout::Defaults),
            Self::WorkerZookeeper | Self::Noop => Store::Taskd(Layout::ZooKeeper),
            Self::WorkerKeeper => Store::Taskd(Layout::Keeper),
            Self::WorkerEnsemble => Store::Taskd(Layout::Ensemble),
            Self::BullmqMemory | Self::BullmqDefaults => Store::Redis { is_durable: false },
            Self::BullmqFsync => Store::Redis { is_durable: true },
            Self::Graphile | Self::GraphileDefaults => Store::Postgres,
        }
    }

    /// Returns the arguments of `node` for the submitter.
    pub(super) fn submitter(self) -> &'static [&'static str] {
        match self.store() {
            _ if self == Self::Noop => &["taskd.mjs", "noop"],
            Store::Taskd(_) => &["taskd.mjs", "worker"],
            Store::Redis { .. } => &["bullmq.mjs", "submit"],
            Store::Postgres => &["graphile.mjs", "submit"],
        }
    }

    /// Returns the arguments of `node` for the worker.
    pub(super) fn worker(self) -> Option<&'static [&'static str]> {
        match self.store() {
            _ if self == Self::Noop => None,
            Store::Taskd(_) => Some(&[WORKER, "run", "taskd-app.mjs"]),
            Store::Redis { .. } => Some(&["bullmq.mjs", "worker"]),
            Store::Postgres => Some(&["graphile.mjs", "worker"]),
        }
    }
}

impl Group {
    pub(super) const ALL: [Self; 4] = [Self::OneNode, Self::Defaults, Self::Cluster, Self::Ensemble];

    pub(super) fn title(self, nodes: u16) -> String {
        match self {
            Self::OneNode => "One node with an embedded keeper and no archive".to_owned(),
            Self::Defaults => "Default settings".to_owned(),
            Self::Cluster => format!("{nodes} nodes with an archive and one coordination server"),
            Self::Ensemble => format!("{nodes} nodes with an archive and three ZooKeeper servers"),
        }
    }

    /// Returns the contenders that `only` selects, or all if it is empty. A group without a peer of its own also has
    /// graphile-worker, as the reference for throughput.
    pub(super) fn contenders(self, only: &[Contender]) -> Vec<Contender> {
        let is_selected = |contender: &Contender| only.is_empty() || only.contains(contender);
        let members = Contender::value_variants().iter().copied().filter(|it| it.group() == self);
        let mut contenders = Vec::from_iter(members.filter(is_selected));
        if matches!(self, Self::Cluster | Self::Ensemble) && !contenders.is_empty() {
            contenders.extend(Some(Contender::Graphile).filter(is_selected));
        }
        contenders
    }
}

impl Store {
    /// Returns whether a task is synced to the disk before it is acknowledged.
    pub(super) fn is_durable(self) -> bool {
        self != Self::Redis { is_durable: false }
    }

    pub(super) fn durability(self) -> &'static str {
        if self.is_durable() { "fsync" } else { "Periodic snapshots" }
    }
}

impl Layout {
    pub(super) fn is_single(self) -> bool {
        matches!(self, Self::Embedded | Self::Defaults)
    }
}

#[cfg(test)]
mod tests {
    use super::Contender::{Graphile, Noop, WorkerEnsemble};
    use super::*;

    #[test]
    fn the_reference_joins_only_the_groups_that_run() {
        let select = |only: &[Contender]| Group::ALL.map(|group| group.contenders(only));
        assert_eq!(select(&[]).map(|contenders| contenders.len()), [4, 3, 4, 2]);
        assert_eq!(select(&[Noop]), [vec![], vec![], vec![Noop], vec![]]);
        let expected = [vec![Graphile], vec![], vec![], vec![WorkerEnsemble, Graphile]];
        assert_eq!(select(&[WorkerEnsemble, Graphile]), expected);
    }
}
