//! `cargo xtask bench peers`: taskd and other task queues for Node.js and Rust under the same load.
//!
//! ```text
//! this process ── requests ──► submitter ──► server ◄──► worker         one of each per contender, while its group is measured
//! ```
//!
//! - [`contender`] lists the contenders, their groups and their scripts, and [`tools`] installs them.
//! - [`server`] starts Redis and PostgreSQL, and [`nodes`] starts taskd.
//! - [`replication`] and [`zookeeper`] start the servers that keep three copies.
//! - [`measure`] lets the contenders of a group take turns, and [`report`] compares them.
//!
//! The load is in `scripts/load.mjs` and `rust/src/load.rs`. This process only coordinates, so its build
//! profile does not affect the figures.
//!
//! **Invariant**: a task counts as finished only when its system has stored the outcome.
//!
//! **Invariant**: taskd is measured with its archive, while retention purges tasks.

mod contender;
mod measure;
mod nodes;
mod replication;
mod report;
mod server;
mod tools;
mod zookeeper;

// A crate outside the workspace. This declaration only makes `cargo fmt` format and check it.
#[cfg(false)]
#[path = "../../rust/src/main.rs"]
mod rust_peers;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum as _};
use harness::Interrupt;
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};

use self::contender::{Contender, Group, Language};
use self::measure::{Bench, Load};
use self::tools::Tools;

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Number of tasks in each measurement of throughput; a fifth for BullMQ, and a twenty-fifth at default settings
    /// [default: 100000; with --quick 2000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..=300_000))]
    tasks: Option<u32>,
    /// Number of arrivals in each round of latency [default: 4000; with --quick 200]
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..=20_000))]
    samples: Option<u32>,
    /// Mean number of arrivals per second while latency is measured
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(100..=10_000))]
    rate: u32,
    /// Number of rounds [default: 5; with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Number of concurrent tasks in each worker, and of slots on each node, except at default settings
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=4096))]
    concurrency: u32,
    /// Run one short round without reaching the steady state, to check that everything works
    #[arg(long)]
    quick: bool,
    /// Measure only these contenders
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CONTENDER,…")]
    only: Vec<Contender>,
    /// Measure only the contenders in this language
    #[arg(long, value_enum, conflicts_with = "only")]
    language: Option<Language>,
    /// Measure this binary instead of building one
    #[arg(long, env = "TASKD_BIN", value_name = "FILE")]
    taskd: Option<PathBuf>,
}

impl Options {
    /// Returns the selected contenders. An empty list selects all.
    fn selection(&self) -> Vec<Contender> {
        let Some(language) = self.language else { return self.only.clone() };
        Contender::value_variants().iter().copied().filter(|it| it.language() == language).collect()
    }

    fn load(&self) -> Load {
        let or = |given: Option<u32>, full, quick| given.unwrap_or(if self.quick { quick } else { full });
        Load {
            tasks: or(self.tasks, 100_000, 2_000),
            samples: or(self.samples, 4_000, 200),
            rate: self.rate,
            rounds: or(self.rounds, 5, 1),
            concurrency: self.concurrency,
            is_quick: self.quick,
        }
    }
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    ensure!(
        options.cluster.zookeeper.is_none(),
        "this benchmark starts its own ZooKeeper and keeper: omit --zookeeper, and select them with --only"
    );
    let interrupt = Interrupt::install()?;
    let groups = Group::ALL.map(|group| (group, group.contenders(&options.selection())));
    let all = Vec::from_iter(groups.iter().flat_map(|(_, contenders)| contenders).copied());
    let tools = Tools::install(workspace, &all, &interrupt)?;
    let plan = Plan {
        slots: options.concurrency,
        program: options.taskd.clone(),
        ..options.cluster.plan(Profile::Release)
    };
    let (machine, load) = (report::machine(&tools)?, options.load());
    let mut rows = Vec::new();
    for (group, contenders) in groups.iter().filter(|(_, contenders)| !contenders.is_empty()) {
        println!("{}", group.title(plan.nodes));
        rows.extend(Bench::start(workspace, &plan, &tools, *group, contenders, load, &interrupt)?.run()?);
    }
    println!(
        "\n{machine}\n{}\n\n{}",
        load.describe(),
        report::render(&rows, plan.nodes, tools.concurrency_default.as_deref())
    );
    // After a failure, the logs stay until the next run.
    tools.remove_run()
}
