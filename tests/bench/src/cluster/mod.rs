//! `cargo xtask bench`: what an idle cluster costs, and how many durable tasks a second one does; virtual IPs
//! beside keepalived's, and tasks beside other people's queues; what a change of the leader costs, with a full queue and
//! with a hundred nodes.

mod commands;
mod companion;
mod competitors;
mod failover;
mod growth;
mod idle;
mod recovery;
mod scale;
mod tasks;
mod visitors;

use anyhow::Result;
use clap::Subcommand;

use crate::ClusterArgs;
use crate::conformance;
use crate::faults::vips;
use crate::workspace::Workspace;

#[derive(Subcommand, Debug)]
pub(crate) enum What {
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
    /// Requests that a leader change costs the coordination service, with more and more nodes (of one process)
    Scale {
        /// Numbers of nodes, one measurement each
        #[arg(long, default_value = "3,10,50,100", value_delimiter = ',', value_name = "N,…",
              value_parser = clap::value_parser!(u16).range(2..=500))]
        sizes: Vec<u16>,
    },
    /// Tasks beside Celery, BullMQ and graphile-worker, which it installs
    Peers {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        options: competitors::Options,
    },
    /// Commands beside `xargs -P`, GNU parallel and Debian's task-spooler: rate, processor time, memory of supervisors
    Commands(commands::Passed),
    /// The keeper beside Debian's ZooKeeper: writes a second, latency, memory, start
    Keeper(conformance::Passed),
    /// Virtual IPs beside keepalived: what a client and the network see while everything happens to the holder
    Vip(vips::Bench),
}

pub(crate) fn run(workspace: &Workspace, what: &What) -> Result<()> {
    match what {
        What::Idle { cluster, seconds, rounds } => idle::run(workspace, cluster, *seconds, *rounds),
        What::Tasks { cluster, tasks, rounds } => tasks::run(workspace, cluster, *tasks, *rounds),
        What::Failover { cluster, rounds } => failover::run(workspace, cluster, *rounds),
        What::Growth { cluster, rounds } => growth::run(workspace, cluster, *rounds),
        What::Recovery { cluster, tasks, rounds } => recovery::run(workspace, cluster, *tasks, *rounds),
        What::Scale { sizes } => scale::run(workspace, sizes),
        What::Peers { cluster, options } => competitors::run(workspace, cluster, options),
        What::Commands(passed) => commands::run(workspace, passed),
        What::Keeper(passed) => conformance::bench(workspace, passed),
        What::Vip(options) => vips::bench(workspace, options),
    }
}
