//! Project automation:
//! `cargo xtask check|test|suites|released|run|package|bench|acceptance|faults|conformance`.
//!
//! The last four commands build a suite in `tests/` and pass their arguments to it unchanged.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use tooling::local::ClusterArgs;
use tooling::released::RELEASES;
use tooling::workspace::Profile;
use tooling::{install, shell, workspace};

mod axum_service;
mod check;
mod depgraph;
#[cfg(test)]
mod docs;
mod lexer;
mod package;
mod run;
mod suites;
mod test;

#[derive(Parser, Debug)]
#[command(name = "cargo xtask", about = "Build, check, test, run and benchmark taskd")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run static checks: formatting, dependency graph, licenses, lints and public API
    Check(check::Options),
    /// Run the short tier of tests, installing any required tools
    Test(test::Options),
    /// Run the long suites that have not passed on this source tree, several at a time (requires root)
    Suites(suites::Options),
    /// Unpack or build the binaries of earlier releases, and print their paths
    Released,
    /// Start a local cluster; press Ctrl-C to stop it
    Run(RunArgs),
    /// Build the Debian packages, the RPMs, the tarball, the wheels, the npm package and the container image
    Package(package::Options),
    /// Run benchmarks of throughput, latency and resource usage
    Bench(SuiteArgs),
    /// Run end-to-end scenarios on real clusters
    Acceptance(SuiteArgs),
    /// Run fault injection in network namespaces, model checking and planted bugs (requires root)
    Faults(SuiteArgs),
    /// Test the keeper against kazoo (the default), Curator and ZooKeeper, or the HTTP API against its OpenAPI document
    Conformance(SuiteArgs),
}

#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
struct SuiteArgs {
    /// Arguments for the suite; --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

impl SuiteArgs {
    /// Returns the profile of a suite in which only `subcommands` benefit from optimization.
    fn optimized_for(&self, subcommands: &[&str]) -> Profile {
        match self.args.first() {
            Some(first) if subcommands.iter().any(|name| first == name) => Profile::from_args(&self.args),
            _ => Profile::Dev,
        }
    }
}

#[derive(Args, Debug)]
struct RunArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Run a demo: checksum a directory tree with a few hundred tasks, kill the leader halfway through, and verify the result
    #[arg(long)]
    demo: bool,
    /// Run a shorter demo, suitable for a busy machine
    #[arg(long, requires = "demo")]
    small: bool,
}

fn main() -> ExitCode {
    match dispatch(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => harness::report(&error),
    }
}

fn dispatch(command: Command) -> anyhow::Result<()> {
    let workspace = workspace::Workspace::load()?;
    match command {
        Command::Check(options) => check::run(&workspace, &options),
        Command::Test(options) => test::run(&workspace, &options),
        Command::Suites(options) => suites::run(&workspace, &options),
        Command::Released => RELEASES.iter().try_for_each(|release| {
            println!("{}", release.ensure(&workspace)?.display());
            Ok(())
        }),
        Command::Run(args) if args.demo => {
            let options = std::env::args_os().skip(2).filter(|arg| arg != "--demo");
            workspace.launch("acceptance", Profile::Dev, std::iter::once("demo".into()).chain(options))
        }
        Command::Run(args) => run::interactive(&workspace, &args.cluster.plan(Profile::Dev)),
        Command::Package(options) => package::run(&workspace, &options),
        // The benchmarks only coordinate processes, which they build with optimization.
        Command::Bench(suite) => workspace.launch("bench", Profile::Dev, suite.args),
        Command::Acceptance(suite) => workspace.launch("acceptance", Profile::Dev, suite.args),
        Command::Faults(suite) => workspace.launch("faults", Profile::from_args(&suite.args), suite.args),
        Command::Conformance(suite) => {
            workspace.launch("conformance", suite.optimized_for(&["differential", "crash"]), suite.args)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
        assert!(Cli::try_parse_from("xtask run --zookeeper debian --demo --small".split(' ')).is_ok());
    }

    /// Without clap's debug assertions, the test above and its counterparts in other crates could not fail.
    #[test]
    #[should_panic = "--flag"]
    fn clap_detects_duplicate_flags() {
        let args = ["one", "two"].map(|id| clap::Arg::new(id).long("flag"));
        clap::Command::new("test").args(args).debug_assert();
    }

    #[test]
    fn arguments_reach_the_suite_unchanged_and_select_its_profile() {
        for (line, profile) in [
            ("", Profile::Dev),
            ("--help", Profile::Dev),
            ("--against zookeeper --only crash", Profile::Dev),
            ("crash --kills 3", Profile::Release),
            ("crash --dev --kills 3", Profile::Dev),
            ("crash -h", Profile::Dev),
        ] {
            let args: Vec<_> = line.split_whitespace().collect();
            let cli = Cli::try_parse_from([&["xtask", "conformance"], &args[..]].concat()).unwrap();
            let Command::Conformance(suite) = cli.command else { panic!("{line}") };
            assert_eq!(suite.args, args);
            assert_eq!(suite.optimized_for(&["crash"]), profile, "{line}");
        }
    }
}
