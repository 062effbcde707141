//! `cargo xtask bench`: benchmarks of taskd, and of other programs on the same workloads.
//!
//! - [`cluster`] measures a local cluster, and [`footprint`] the resources of a single node.
//! - [`commands`] compares taskd with command runners, [`peers`] with task queues for Node.js and Rust, and
//!   [`workers`] with those for Python and with a workflow engine.
//! - [`vip_machines`] compares taskd with keepalived on three machines that also run ZooKeeper.
//! - [`nodes`] measures large clusters in network namespaces.
//! - [`install`] installs Debian packages, and [`owned`] and [`companion`] manage child processes.
//! - [`cpu`] measures CPU time, and [`table`] formats figures and goals.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser};
use tooling::local::ClusterArgs;
use tooling::workspace::{Profile, Workspace};

use crate::cluster::{capacity, failover, growth, history, idle, jobs, payloads, recovery, scale, tasks};

mod cluster;
mod commands;
mod companion;
mod cpu;
mod footprint;
mod install;
mod nodes;
mod owned;
mod peers;
mod table;
mod vip_machines;
mod workers;

/// What it costs and what it does per second
#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask bench")]
enum What {
    /// CPU, memory and coordination writes of nodes that have nothing to do: alone, then scraped and with the page open
    Idle {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Seconds to look, each time
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
        /// Number of times to look
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// Durable tasks a second and submit-to-start latency, beside the same coordination service's raw writes
    Tasks {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of tasks in the run that measures throughput
        #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
        tasks: u32,
        /// Number of rounds
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// Longest time without a start when the leader changes: handed over, killed, killed and started again; and what 15 s
    /// without the coordination service do to tasks that run
    Failover {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of rounds
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// What ten times as many tasks, locks, schedules, clients, nodes and more cost, for each unit of work
    Growth {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of rounds, each on a cluster of its own
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// The cost of a step in runs of up to 10,000 steps, relative to runs with a tenth of the steps
    Jobs {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of rounds, each on a new cluster
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
        /// Measure this binary instead of building one
        #[arg(long, value_name = "FILE")]
        taskd: Option<PathBuf>,
    },
    /// The archive: throughput with and without it, and queries and memory with 500,000 and 5,000,000 records
    History(history::Options),
    /// Searches of 200,000 live and 5,000,000 archived tasks, and the latency of other tasks meanwhile
    Search(history::search::Options),
    /// A leader change with a million tasks in the queue, and the memory that they take
    Recovery {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of tasks in the queue
        #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..=1_000_000))]
        tasks: u32,
        /// Number of rounds, each on a cluster of its own
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
        rounds: u32,
    },
    /// The leader's memory and the log's size for each waiting worker task, and the number of tasks that fit
    Capacity(capacity::Options),
    /// The memory of a single node after many tasks and workflows, and its idle cost, compared with 0.5.0
    Footprint(footprint::Options),
    /// Requests that a leader change costs the coordination service, with more and more nodes (of one process)
    Scale {
        /// Numbers of nodes, one measurement each
        #[arg(long, default_value = "3,10,50,100", value_delimiter = ',', value_name = "N,…",
              value_parser = clap::value_parser!(u16).range(2..=500))]
        sizes: Vec<u16>,
    },
    /// The cost of a node when many start together, idle and survive an outage of ZooKeeper (requires root)
    Nodes(nodes::Options),
    /// The time and the CPU time per task with payloads of 100 to 64,000 bytes
    Payloads(payloads::Options),
    /// TypeScript and Rust workers compared with BullMQ, Graphile Worker and apalis, which it installs
    Peers(peers::Options),
    /// Python workers compared with Celery, Dramatiq and taskiq, which it installs
    Workers(Forwarded),
    /// Large values: time by size, the node's memory, Celery on Redis, and the latency of small tasks
    Values(Forwarded),
    /// Live output of both SDKs: the latency of streams, and the throughput of tasks that are silent or log
    Output(Forwarded),
    /// Long and waiting workflows of both SDKs, and Python workflows compared with DBOS, which it installs
    Workflows(Forwarded),
    /// Commands beside `xargs -P`, GNU parallel and Debian's task-spooler: rate, processor time, memory of supervisors
    Commands(commands::Options),
    /// The keeper beside Debian's ZooKeeper: writes a second, latency, memory, start
    Keeper(Forwarded),
    /// Virtual IPs beside keepalived: what a client and the network see while everything happens to the holder
    Vip(Forwarded),
    /// A virtual IP on three machines that also run ZooKeeper, compared with keepalived: power losses, lost carriers, slow disks
    VipMachines(vip_machines::Options),
}

/// Arguments of a benchmark that is part of another suite.
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
struct Forwarded {
    /// Arguments for the benchmark; --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

impl Forwarded {
    fn launch(&self, workspace: &Workspace, suite: &str) -> Result<()> {
        let args = std::iter::once("bench".into()).chain(self.args.clone());
        workspace.launch(suite, Profile::from_args(&self.args), args)
    }
}

fn main() -> ExitCode {
    match run(&What::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => harness::report(&error),
    }
}

fn run(what: &What) -> Result<()> {
    let workspace = &Workspace::load()?;
    match what {
        What::Idle { cluster, seconds, rounds } => idle::run(workspace, cluster, *seconds, *rounds),
        What::Tasks { cluster, tasks, rounds } => tasks::run(workspace, cluster, *tasks, *rounds),
        What::Failover { cluster, rounds } => failover::run(workspace, cluster, *rounds),
        What::Growth { cluster, rounds } => growth::run(workspace, cluster, *rounds),
        What::Jobs { cluster, rounds, taskd } => jobs::run(workspace, cluster, *rounds, taskd.clone()),
        What::History(options) => history::run(workspace, options),
        What::Search(options) => history::search::run(workspace, options),
        What::Recovery { cluster, tasks, rounds } => recovery::run(workspace, cluster, *tasks, *rounds),
        What::Capacity(options) => capacity::run(workspace, options),
        What::Footprint(options) => footprint::run(workspace, options),
        What::Scale { sizes } => scale::run(workspace, sizes),
        What::Nodes(options) => nodes::run(workspace, options),
        What::Payloads(options) => payloads::run(workspace, options),
        What::Peers(options) => peers::run(workspace, options),
        What::Workers(forwarded) => workers::run(workspace, "bench", &forwarded.args),
        What::Values(forwarded) => workers::run(workspace, "bench.values", &forwarded.args),
        What::Output(forwarded) => workers::run_output(workspace, &forwarded.args),
        What::Workflows(forwarded) => workers::run_workflows(workspace, &forwarded.args),
        What::Commands(options) => commands::run(workspace, options),
        What::Keeper(forwarded) => forwarded.launch(workspace, "conformance"),
        What::Vip(forwarded) => forwarded.launch(workspace, "faults"),
        What::VipMachines(options) => vip_machines::run(workspace, options),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn documented_command_lines_parse() {
        What::command().debug_assert();
        for line in [
            "bench keeper --json",
            "bench peers --tasks 200 --quick --only noop,bullmq-fsync --taskd taskd",
            "bench peers --language rust --samples 1500 --taskd taskd",
            "bench payloads --tasks 100 --rounds 1 --keeper --taskd taskd",
            "bench workers --rounds 1 --only taskd Celery",
            "bench values --parts sizes memory --max-mib 2",
            "bench output --parts latency --seconds 1",
            "bench workflows --rounds 1 --only DBOS",
            "bench failover --rounds 1",
            "bench recovery --tasks 1000",
            "bench capacity --tasks 1000 --rounds 1 --taskd taskd --baseline taskd-0.3.0",
            "bench footprint --only tasks,idle --tasks 1000 --seconds 5 --taskd taskd --baseline old",
            "bench nodes --sizes 10,30,60,100",
            "bench scale --sizes 3,5",
            "bench commands --rounds 2 --only true,bulk --peers xargs --taskd taskd",
            "bench growth --rounds 2",
            "bench jobs --rounds 1 --taskd taskd",
            "bench history --only queries --records 100000 --rounds 1 --taskd taskd",
            "bench search --tasks 1000 --records 5000 --period-records 1000 --rounds 1 --taskd taskd",
            "bench vip --rounds 2",
            "bench vip-machines --dev --slow-disks --rounds 1 --only taskd,untuned",
        ] {
            assert!(What::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
