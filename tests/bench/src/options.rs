//! Options of `cargo xtask bench peers`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::competitor::{Competitor, Fsync};

/// What is measured of the queues, and how often.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Number of tasks in each run that measures throughput [default: 20000; with --quick 2000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    tasks: Option<u32>,
    /// Number of rounds; the table has the medians and what was seen around them [default: 5; with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Run one round of few tasks, and latency for 2 s instead of 10, to see that everything works
    #[arg(long)]
    quick: bool,
    /// Measure only these
    #[arg(long, value_enum, value_delimiter = ',', value_name = "COMPETITOR,…")]
    only: Vec<Competitor>,
    /// Moments at which Redis forces its data to the disk
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["never", "always"])]
    pub(crate) fsync: Vec<Fsync>,
    /// Write the table, the machine, the versions and the durability as markdown into this file
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
}

impl Options {
    pub(crate) fn tasks(&self) -> u32 {
        self.tasks.unwrap_or(if self.quick { 2_000 } else { 20_000 })
    }

    pub(crate) fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 1 } else { 5 })
    }

    /// Time that each competitor works before it is measured, for connections, prepared statements and compiled code. On the
    /// second run of 20,000 tasks neither a JVM nor Node was at its speed yet, and what is measured is what runs for months.
    pub(crate) fn warm_up(&self) -> Duration {
        Duration::from_secs(if self.quick { 1 } else { 10 })
    }

    /// Seconds in which tasks come in at a low rate.
    pub(crate) fn latency_s(&self) -> u32 {
        if self.quick { 2 } else { 10 }
    }

    pub(crate) fn competitors(&self) -> Vec<Competitor> {
        if self.only.is_empty() { Competitor::ALL.to_vec() } else { self.only.clone() }
    }
}
