//! The command line of the binary.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand, ValueEnum};
use faults::vips;
use tooling::workspace::Profile;

/// Hundreds of faults in network namespaces, judged by histories; the model; planted bugs. Needs root
#[derive(Debug, Parser)]
#[command(
    bin_name = "cargo xtask faults",
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(subcommand)]
    pub(crate) benchmark: Option<Benchmark>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Benchmark {
    /// Virtual IPs beside keepalived: what a client and the network see while everything happens to the holder
    #[command(hide = true, override_usage = "cargo xtask bench vip [OPTIONS]")]
    Bench(Comparison),
}

#[derive(Args, Debug)]
pub(crate) struct Comparison {
    /// Number of times that each scenario is played on each side
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) rounds: u16,
    /// Seed of everything that is drawn
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Play only these scenarios
    #[arg(long, value_delimiter = ',', value_name = "SCENARIO,…")]
    pub(crate) only: Vec<vips::Scenario>,
    /// Build without optimisation
    #[arg(long)]
    pub(crate) dev: bool,
    /// Write the figures as JSON into this file
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Keep logs in this folder, not only after a violation
    #[arg(long, value_name = "DIR")]
    pub(crate) keep_logs: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Number of faults
    #[arg(long, default_value_t = 500)]
    pub(crate) faults: usize,
    /// Seed of everything that is drawn
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Build without optimisation, and only inject faults: the rest is among the tests
    #[arg(long)]
    pub(crate) dev: bool,
    /// Number of runs with `--parts vips,jobs,failsafe`
    #[arg(long, default_value_t = 100)]
    pub(crate) runs: usize,
    /// Number of tasks with `--parts tasks`
    #[arg(long, default_value_t = 10_000)]
    pub(crate) tasks: usize,
    /// Number of finished tasks, failed tasks and outputs that the nodes retain with `--parts tasks,jobs` [default: all]
    #[arg(long, value_name = "COUNT")]
    pub(crate) retention: Option<usize>,
    /// Switch something on with `--parts network,tasks,jobs,progress,failsafe` in every node, as in `plant:early-unlock`; the run has to fail then
    #[arg(long, value_name = "SPEC")]
    pub(crate) failpoints: Option<String>,
    /// Inject only these kinds, with `--parts vips` scenarios, with `--parts ordinary` operations, or with
    /// `--parts years` layouts; an unknown name lists them. With `--parts progress`, patterns of case names,
    /// as in `leader-*/mtu`
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    pub(crate) only: Vec<String>,
    /// Clusters at a time [default: 2; with `--parts progress` up to 32 and with `--parts failsafe` up to 16, while the CPUs have
    /// idle time]
    #[arg(long)]
    pub(crate) labs: Option<usize>,
    /// Faults on one cluster before it is taken down and a new one starts
    #[arg(long, default_value_t = 50)]
    pub(crate) batch: usize,
    /// Number of clusters with ZooKeeper's default timing, T = 4 s and tick 2 s; the others have 2 s and 500 ms
    #[arg(long, default_value_t = 1)]
    pub(crate) default_timing: usize,
    /// Keep logs and histories in this folder, not only after a violation
    #[arg(long, value_name = "DIR")]
    pub(crate) keep_logs: Option<PathBuf>,
    /// Folder of the clusters' data with `--parts network` [default: /dev/shm if it is there]
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// Run only these parts [default: all except soak; with --dev or --only: network]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART,…")]
    pub(crate) parts: Vec<Part>,
    /// Short for `--parts planted`: which test finds which planted bug, and in how many seconds
    #[arg(long, conflicts_with = "parts")]
    pub(crate) planted: bool,
    /// Test this binary instead of building one. Except for `--parts soak,ordinary,resets,years`, it must be built with `--features failpoints/enabled`
    #[arg(long, value_name = "FILE")]
    pub(crate) taskd: Option<PathBuf>,
    /// With `--parts progress,ordinary,years`: run only the sample for CI, which for `progress` has a fence of 15 s
    #[arg(long, requires = "parts")]
    pub(crate) sample: bool,
    /// With `--parts progress,failsafe`: run with each related planted bug, and fail unless each is detected
    #[arg(long, requires = "parts", conflicts_with = "failpoints")]
    pub(crate) each_bug: bool,
    /// With `--parts history`: the number of leaders to kill before the outage of the store
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) kills: u32,
    /// Duration of the outage of the store with `--parts history` [default: 120], or of ZooKeeper with `--parts outage` [default: 300]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=3600))]
    pub(crate) outage: Option<u64>,
    /// With `--parts soak`: the duration. Five minutes cover all workloads; resource usage is checked from 45 minutes
    #[arg(long, default_value_t = 45, value_parser = clap::value_parser!(u32).range(3..=600))]
    pub(crate) minutes: u32,
    /// With `--parts progress,history`: use the keeper instead of ZooKeeper
    #[arg(long, requires = "parts")]
    pub(crate) keeper: bool,
    /// With `--parts progress`: print the cases and their expected results, and run none
    #[arg(long, requires = "parts")]
    pub(crate) list: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Real processes in network namespaces
    Network,
    /// Real processes with virtual IPs, seen by an observer outside
    Vips,
    /// Clients that are blocked on connections to a virtual IP, and have to notice its takeover
    Resets,
    /// Thousands of tasks with retries, graphs, locks, schedules and cancels, while everything is done to their cluster
    Tasks,
    /// Scheduled pipelines with notifications, and maintenance jobs that are cancelled and resumed, under the same faults, drains, reboots and full slots
    Jobs,
    /// The archive in SeaweedFS, while leaders are killed, the store is unavailable and a node is destroyed
    History,
    /// Partial failures that outlast the fence, during which work has to start and the status has to be accurate
    Progress,
    /// A long outage of ZooKeeper, which neither a client of a virtual IP nor a running task may notice
    Outage,
    /// Short outages combined with partitions, kills, pauses, restarts and changes of the machines, one for each seed from `--seed` on
    Failsafe,
    /// Routine operations on a cluster with every kind of work, which may harm nothing
    Ordinary,
    /// Every state that the election can reach, within large bounds
    Model,
    /// Planted bugs, each of which has to be found
    Planted,
    /// Three simulated years of a single node and a TLS cluster, which exceed every retention limit twice
    Years,
    /// An upgrade from the previous release, then all workloads together under random faults, while
    /// resource usage has to level off
    Soak,
}

impl Options {
    pub(crate) fn parts(&self) -> &[Part] {
        match &self.parts[..] {
            _ if self.planted => &[Part::Planted],
            [] if self.dev || !self.only.is_empty() => &[Part::Network],
            // The soak is the last part, and runs only on request.
            [] => Part::value_variants().split_last().map_or(&[][..], |(_, others)| others),
            parts => parts,
        }
    }

    /// Parses `--only`, whose valid names depend on the part.
    pub(crate) fn only<T: ValueEnum>(&self) -> Result<Vec<T>> {
        let parse = |name: &String| {
            T::from_str(name, false).ok().with_context(|| {
                let known = T::value_variants().iter().filter_map(T::to_possible_value);
                let known: Vec<_> = known.map(|value| value.get_name().to_owned()).collect();
                format!("invalid value {name:?} for --only; possible values: {}", known.join(", "))
            })
        };
        self.only.iter().map(parse).collect()
    }

    pub(crate) fn profile(&self) -> Profile {
        Profile::from_dev_flag(self.dev)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn documented_command_lines_parse() {
        Cli::command().debug_assert();
        for line in [
            "faults --dev --faults 40 --only node-cut,pair --keep-logs logs",
            "faults --parts model,planted",
            "faults --parts outage --outage 40",
            "faults --dev --parts ordinary,resets,years --sample",
            "faults --parts ordinary --only typo,repair",
            "faults --parts years --sample --only single --taskd taskd",
            "faults --parts soak --minutes 3 --seed 2 --taskd taskd",
            "faults --dev --parts failsafe --runs 8 --each-bug",
            "faults --parts jobs --runs 500 --retention 10",
            "faults --parts history --keeper --kills 3 --outage 10",
            "faults --dev --parts progress --sample --failpoints plant:hide-stall",
            "faults --parts progress --keeper --labs 4 --only disk/*,leader-*/mtu --taskd taskd",
            "faults --dev --parts vips --runs 20 --seed 3",
            "faults bench --rounds 2 --only stop,kill-all --report vip.json",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
