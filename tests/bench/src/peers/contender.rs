//! The systems that are compared, their groups, and their scripts.

use clap::ValueEnum;
use nix::sys::signal::Signal;

/// The command line of taskd's worker, relative to the scripts.
pub(super) const WORKER: &str = "node_modules/taskd-worker/dist/cli.js";

/// A system in one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Contender {
    /// taskd's TypeScript worker, on `taskd serve --embedded`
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
    /// graphile-worker, on PostgreSQL with two standbys and a synchronous quorum
    GraphileQuorum,
    /// The same, with the concurrency of graphile-worker's own benchmark
    GraphileQuorum24,
    /// taskd's Rust worker, on `taskd serve --embedded`
    RustEmbedded,
    /// apalis, on Redis with `appendfsync always`
    ApalisRedis,
    /// apalis, on PostgreSQL
    ApalisPostgres,
    /// The Rust crate `graphile_worker`, on PostgreSQL
    GraphileRust,
    /// taskd's Rust worker, on a cluster with one ZooKeeper server
    RustZookeeper,
}

/// The language of a submitter and its worker. Contenders are compared only within one language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Language {
    Javascript,
    Rust,
}

/// Contenders that take turns. The processes of other groups do not run at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    OneNode,
    Defaults,
    Cluster,
    Ensemble,
    RustOneNode,
    RustCluster,
}

/// The server that stores a contender's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Taskd(Layout),
    Redis { is_durable: bool },
    Postgres,
    PostgresQuorum,
}

/// A deployment of taskd: a single node with default settings, or a cluster. Both have an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Embedded,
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
            Self::GraphileQuorum => "graphile-worker with two standbys",
            Self::GraphileQuorum24 => "graphile-worker with two standbys, concurrency 24",
            Self::RustEmbedded => "Rust worker on one node",
            Self::ApalisRedis => "apalis on Redis",
            Self::ApalisPostgres => "apalis on PostgreSQL",
            Self::GraphileRust => "graphile_worker (Rust)",
            Self::RustZookeeper => "Rust worker on ZooKeeper",
        }
    }

    pub(super) fn group(self) -> Group {
        match self {
            Self::WorkerEmbedded | Self::BullmqMemory | Self::BullmqFsync | Self::Graphile => Group::OneNode,
            Self::WorkerDefaults | Self::BullmqDefaults | Self::GraphileDefaults => Group::Defaults,
            Self::WorkerZookeeper | Self::WorkerKeeper | Self::Noop => Group::Cluster,
            Self::WorkerEnsemble | Self::GraphileQuorum | Self::GraphileQuorum24 => Group::Ensemble,
            Self::RustEmbedded | Self::ApalisRedis | Self::ApalisPostgres | Self::GraphileRust => {
                Group::RustOneNode
            }
            Self::RustZookeeper => Group::RustCluster,
        }
    }

    pub(super) fn language(self) -> Language {
        match self.group() {
            Group::OneNode | Group::Defaults | Group::Cluster | Group::Ensemble => Language::Javascript,
            Group::RustOneNode | Group::RustCluster => Language::Rust,
        }
    }

    pub(super) fn has_defaults(self) -> bool {
        self.group() == Group::Defaults
    }

    /// Returns whether the idle worker polls so often that it would slow down the other contenders.
    pub(super) fn is_busy_when_idle(self) -> bool {
        matches!(self, Self::ApalisRedis | Self::ApalisPostgres | Self::GraphileRust)
    }

    /// Returns the signal that ends the contender's clients. A suspended process does not handle `SIGTERM`.
    pub(super) fn stop_signal(self) -> Signal {
        if self.is_busy_when_idle() { Signal::SIGKILL } else { Signal::SIGTERM }
    }

    pub(super) fn store(self) -> Store {
        match self {
            Self::WorkerEmbedded | Self::WorkerDefaults | Self::RustEmbedded => {
                Store::Taskd(Layout::Embedded)
            }
            Self::WorkerZookeeper | Self::Noop | Self::RustZookeeper => Store::Taskd(Layout::ZooKeeper),
            Self::WorkerKeeper => Store::Taskd(Layout::Keeper),
            Self::WorkerEnsemble => Store::Taskd(Layout::Ensemble),
            Self::GraphileQuorum | Self::GraphileQuorum24 => Store::PostgresQuorum,
            Self::BullmqMemory | Self::BullmqDefaults => Store::Redis { is_durable: false },
            Self::BullmqFsync | Self::ApalisRedis => Store::Redis { is_durable: true },
            Self::Graphile | Self::GraphileDefaults | Self::ApalisPostgres | Self::GraphileRust => {
                Store::Postgres
            }
        }
    }

    /// Returns the arguments of `node` or `rust-peers` for the submitter.
    pub(super) fn submitter(self) -> &'static [&'static str] {
        match (self, self.store()) {
            (Self::RustEmbedded | Self::RustZookeeper, _) => &["taskd", "submit"],
            (Self::ApalisRedis, _) => &["apalis-redis", "submit"],
            (Self::ApalisPostgres, _) => &["apalis-postgres", "submit"],
            (Self::GraphileRust, _) => &["graphile", "submit"],
            (Self::Noop, _) => &["taskd.mjs", "noop"],
            (_, Store::Taskd(_)) => &["taskd.mjs", "worker"],
            (_, Store::Redis { .. }) => &["bullmq.mjs", "submit"],
            (_, Store::Postgres | Store::PostgresQuorum) => &["graphile.mjs", "submit"],
        }
    }

    /// Returns the arguments of `node` or `rust-peers` for the worker.
    pub(super) fn worker(self) -> Option<&'static [&'static str]> {
        match (self, self.store()) {
            (Self::RustEmbedded | Self::RustZookeeper, _) => Some(&["taskd", "worker"]),
            (Self::ApalisRedis, _) => Some(&["apalis-redis", "worker"]),
            (Self::ApalisPostgres, _) => Some(&["apalis-postgres", "worker"]),
            (Self::GraphileRust, _) => Some(&["graphile", "worker"]),
            (Self::Noop, _) => None,
            (_, Store::Taskd(_)) => Some(&[WORKER, "run", "taskd-app.mjs"]),
            (_, Store::Redis { .. }) => Some(&["bullmq.mjs", "worker"]),
            (_, Store::Postgres | Store::PostgresQuorum) => Some(&["graphile.mjs", "worker"]),
        }
    }
}

impl Group {
    pub(super) const ALL: [Self; 6] =
        [Self::OneNode, Self::Defaults, Self::Cluster, Self::Ensemble, Self::RustOneNode, Self::RustCluster];

    pub(super) fn title(self, nodes: u16) -> String {
        match self {
            Self::OneNode => "One node with default settings".to_owned(),
            Self::Defaults => "Default settings of the servers and the workers".to_owned(),
            Self::Cluster => format!("{nodes} nodes with an archive and one coordination server"),
            Self::Ensemble => format!("{nodes} nodes with an archive and three ZooKeeper servers"),
            Self::RustOneNode => "Rust, one node with default settings".to_owned(),
            Self::RustCluster => format!("Rust, {nodes} nodes with an archive and one ZooKeeper server"),
        }
    }

    /// Returns the references for throughput, which are peers from other groups.
    fn references(self) -> &'static [Contender] {
        match self {
            Self::OneNode | Self::Defaults | Self::RustOneNode => &[],
            Self::Cluster | Self::Ensemble => &[Contender::Graphile],
            Self::RustCluster => {
                &[Contender::ApalisRedis, Contender::ApalisPostgres, Contender::GraphileRust]
            }
        }
    }

    /// Returns the members and references that `only` selects, or all if it is empty.
    pub(super) fn contenders(self, only: &[Contender]) -> Vec<Contender> {
        let is_selected = |contender: &Contender| only.is_empty() || only.contains(contender);
        let members = Contender::value_variants().iter().copied().filter(|it| it.group() == self);
        let mut contenders = Vec::from_iter(members.filter(is_selected));
        if !contenders.is_empty() {
            contenders.extend(self.references().iter().copied().filter(is_selected));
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
        match self {
            Self::Taskd(Layout::Ensemble) | Self::PostgresQuorum => "fsync on 2 of 3",
            _ if self.is_durable() => "fsync",
            _ => "Periodic snapshots",
        }
    }
}

impl Layout {
    pub(super) fn is_single(self) -> bool {
        self == Self::Embedded
    }
}

#[cfg(test)]
mod tests {
    use super::Contender::{Graphile, Noop, WorkerEnsemble};
    use super::*;

    #[test]
    fn the_reference_joins_only_the_groups_that_run() {
        let select = |only: &[Contender]| Group::ALL.map(|group| group.contenders(only));
        assert_eq!(select(&[]).map(|contenders| contenders.len()), [4, 3, 4, 4, 4, 4]);
        assert_eq!(select(&[Noop]), [vec![], vec![], vec![Noop], vec![], vec![], vec![]]);
        let expected = [vec![Graphile], vec![], vec![], vec![WorkerEnsemble, Graphile], vec![], vec![]];
        assert_eq!(select(&[WorkerEnsemble, Graphile]), expected);
    }
}
