//! `cargo xtask conformance`: checks the keeper with kazoo's tests, Curator's recipes and Debian's ZooKeeper, and the HTTP API
//! with schemathesis, proxies, Prometheus and generated clients. It also compares imported configurations with Debian's cron and
//! keepalived.

mod bench;
mod client;
mod crash;
mod cron;
mod curator;
mod differential;
mod http;
mod interop;
mod kazoo;
mod keepalived;
mod python;
mod serve;
mod server;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use tooling::workspace::Workspace;

/// The keeper judged by what others wrote: kazoo's own tests (the default), and Debian's ZooKeeper side by side
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask conformance", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    kazoo: kazoo::Options,
    /// Build without optimisation: slower, but nothing is built that the tests have not built
    // The launcher reads this flag.
    #[arg(long = "dev", global = true)]
    _dev: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// kazoo's own test suite, from PyPI, unmodified
    Kazoo(kazoo::Options),
    /// Requests that schemathesis makes from docs/openapi.json: no error of the server, and no answer that is not documented
    Http(http::Options),
    /// Run nginx, HAProxy, Prometheus and generated Python and TypeScript clients against a node
    Interop(interop::Options),
    /// Import the crontabs of Debian packages, and compare imported jobs with Debian's cron (requires root)
    Cron(cron::Options),
    /// Compare the holders that Debian's keepalived and an imported configuration choose (requires root)
    Keepalived(keepalived::Options),
    /// Curator's recipes, from Debian's packages: leader election, locks, queues, caches and more
    Curator(curator::Curator),
    /// Random operations on the keeper and on Debian's ZooKeeper; every answer is compared
    Differential(differential::Differential),
    /// kill -9 of the keeper under load; every acknowledged write is there afterwards
    Crash(crash::Args),
    /// The keeper beside Debian's ZooKeeper: writes a second, latency, memory, start
    #[command(hide = true, override_usage = "cargo xtask bench keeper [OPTIONS]")]
    Bench(bench::Args),
    /// Serve until the standard input ends.
    #[command(hide = true)]
    Serve(serve::Serve),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(cli.command.unwrap_or(Command::Kazoo(cli.kazoo))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => harness::report(&error),
    }
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Kazoo(options) => kazoo::run(&Workspace::load()?, &options),
        Command::Http(options) => http::run(&Workspace::load()?, &options),
        Command::Interop(options) => interop::run(&Workspace::load()?, &options),
        Command::Cron(options) => cron::run(&Workspace::load()?, &options),
        Command::Keepalived(options) => keepalived::run(&Workspace::load()?, &options),
        Command::Curator(options) => curator::run(&options),
        Command::Differential(options) => differential::run(&options),
        Command::Crash(args) => crash::run(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Serve(options) => serve::run(&options),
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
            "conformance",
            "conformance --against zookeeper --only lock",
            "conformance kazoo --jobs 1",
            "conformance differential --dev --ops 100 --seed 1",
            "conformance interop --only nginx --only pool --taskd taskd --document openapi.json",
            "conformance keepalived --corpus files",
            "conformance bench --dev --keeper-only",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
