//! The retention limits that a peak exceeds.

use harness::cluster::NodeConfig;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) tasks: u64,
    pub(super) task_bytes: u64,
    pub(super) failures: u64,
    pub(super) keys: u64,
    pub(super) states: u64,
    pub(super) outputs: u64,
    pub(super) output_bytes: u64,
    pub(super) workspace_bytes: u64,
    pub(super) archive_bytes: u64,
    /// The number of large outputs, and of workspaces, that fill their limit.
    pub(super) pieces: u64,
}

impl Limits {
    /// The documented defaults of a single node.
    pub(super) const DEFAULT: Self = Self {
        tasks: 10_000,
        task_bytes: 64 * MIB,
        failures: 10_000,
        keys: 100_000,
        states: 500_000,
        outputs: 10_000,
        output_bytes: GIB,
        workspace_bytes: 10 * GIB,
        archive_bytes: GIB,
        pieces: 20,
    };

    /// The defaults, with 1 GiB instead of 10 GiB for workspaces and for the shared archive.
    pub(super) const CLUSTER: Self = Self { workspace_bytes: GIB, ..Self::DEFAULT };

    pub(super) const SAMPLE: Self = Self {
        tasks: 10,
        task_bytes: MIB / 4,
        failures: 20,
        keys: 40,
        states: 200,
        outputs: 8,
        output_bytes: MIB / 2,
        workspace_bytes: MIB,
        archive_bytes: MIB / 2,
        pieces: 4,
    };

    /// Sets the limits of `[tasks]` that differ from the defaults.
    pub(super) fn configure(&self, config: &mut NodeConfig) {
        for ((key, value), (_, default)) in self.settings().into_iter().zip(Self::DEFAULT.settings()) {
            if value != default {
                config.set(key, &value.to_string());
            }
        }
    }

    fn settings(&self) -> [(&'static str, u64); 8] {
        [
            ("tasks.retention_count", self.tasks),
            ("tasks.retention_bytes", self.task_bytes),
            ("tasks.failed_retention_count", self.failures),
            ("tasks.idempotency_count", self.keys),
            ("tasks.state_retention_count", self.states),
            ("tasks.output_retention_count", self.outputs),
            ("tasks.output_retention_bytes", self.output_bytes),
            ("tasks.workspace_retention_bytes", self.workspace_bytes),
        ]
    }
}
