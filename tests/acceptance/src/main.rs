//! `cargo xtask acceptance`: long runs with faults, each with a checker that explains everything it saw.

mod acl_rollout;
mod chaos;
mod demo;
mod encryption;
mod guide;
mod image;
mod install_page;
mod machines;
mod package;
mod page;
mod readme;
mod rpm;
mod stop_anytime;
mod systemd;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use tooling::local::ClusterArgs;
use tooling::workspace::{Profile, Workspace};

/// Long runs with faults, each with a checker that explains everything it saw
#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask acceptance")]
enum What {
    /// Credentials for ZooKeeper reach a living cluster node by node, and go back: somebody leads all the time
    AclRollout {
        /// The first of 20 ports on 127.0.0.1
        #[arg(long, value_name = "PORT", default_value_t = 11_200)]
        base_port: u16,
    },
    /// Tasks that write down what they see, while the leader, a runner and the coordination service are killed
    Chaos {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of tasks
        #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(50..=9_000))]
        tasks: u32,
    },
    /// Scrub a directory tree as a few hundred tasks, kill the leader half-way, and check the result
    Demo {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// A shorter demo, for a busy machine
        #[arg(long)]
        small: bool,
    },
    /// A living cluster that comes to encrypted connections, renews its certificates and its CA, and shuts out a thief and other
    /// strangers, without the loss of a task. Needs root
    Encryption,
    /// Run the container image as the Compose example does, in namespaces and without a container engine. Needs root
    Image(image::Options),
    /// Run the procedures of docs/guides as written, on freshly booted Debian machines. Needs root
    Install(install_page::Options),
    /// The page in a real browser, by keyboard, in the dark, on a phone, and while the leader is killed
    Page {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Only check, on one node, that the page loads without errors, retries a task and starts a job
        #[arg(long, conflicts_with = "nodes")]
        smoke: bool,
        /// Only check, on one node, that a user with a `run` grant can start a job, read a failed step's log and resume the run
        #[arg(long, conflicts_with_all = ["nodes", "smoke"])]
        delegation: bool,
    },
    /// Debian's package on a booted Debian: installed, upgraded and downgraded under a running task, purged. Needs root
    Package {
        /// Build without optimisation
        #[arg(long)]
        dev: bool,
    },
    /// Run the README's examples on a booted Debian, after installing the package or with `cargo install --git`. Needs root
    Readme(readme::Options),
    /// Install, upgrade and remove the RPMs with rpm, under systemd and with a running task. Needs root
    Rpm {
        /// Build without optimization
        #[arg(long)]
        dev: bool,
    },
    /// SIGTERM at random moments, with the coordination service there, gone, silent and inside: it always ends in time
    StopAnytime {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of stops
        #[arg(long, default_value_t = 20)]
        rounds: u32,
        /// Seed of the moments
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// The unit of etc/ under a real systemd, with limits of whole tasks, in an emulated Debian. Needs root
    Systemd {
        /// Build without optimisation: quicker to build, slower under emulation
        #[arg(long)]
        dev: bool,
    },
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
        What::AclRollout { base_port } => acl_rollout::run(workspace, *base_port),
        What::Chaos { cluster, tasks } => chaos::run(workspace, cluster, *tasks),
        What::Demo { cluster, small } => demo::run(workspace, &cluster.plan(Profile::Dev), *small),
        What::Encryption => encryption::run(workspace),
        What::Image(options) => image::run(workspace, options),
        What::Install(options) => install_page::run(workspace, options),
        What::Package { dev } => package::run(workspace, Profile::from_dev_flag(*dev)),
        What::Page { cluster, smoke: true, .. } => page::smoke(workspace, cluster),
        What::Page { cluster, delegation: true, .. } => page::delegation(workspace, cluster),
        What::Page { cluster, .. } => page::run(workspace, cluster),
        What::Systemd { dev } => systemd::run(workspace, Profile::from_dev_flag(*dev)),
        What::Readme(options) => readme::run(workspace, options),
        What::Rpm { dev } => rpm::run(workspace, Profile::from_dev_flag(*dev)),
        What::StopAnytime { cluster, rounds, seed } => stop_anytime::run(workspace, cluster, *rounds, *seed),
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
            "acceptance demo --zookeeper debian --small",
            "acceptance page --base-port 10901",
            "acceptance page --smoke",
            "acceptance page --delegation",
            "acceptance encryption",
            "acceptance readme cargo --root /usr/local",
            "acceptance install --sample",
            "acceptance install --taskd target/debug/taskd --only grow",
        ] {
            assert!(What::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
