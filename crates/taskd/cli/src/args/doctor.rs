//! `taskd doctor`.

use std::path::PathBuf;

use clap::Args;

use super::{Common, path};

/// Check this machine and its cluster for configuration problems.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd doctor                     # after installation, or to troubleshoot
  sudo taskd doctor --all          # run more checks, and list those that pass
  taskd doctor --machine           # for installation scripts

The command is read-only, works with or without a running node, and completes
within seconds. It checks this machine, the configuration, ZooKeeper, and the
status that the nodes report about each other. Additional ZooKeeper checks run
on machines that host a ZooKeeper server. Run the command on every machine.

The exit code is 0 if no problems were found and 3 otherwise. Recommendations
and skipped checks are listed too, and do not affect the exit code.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"summary\", \"findings\": [FINDING…] (most severe first),
   \"fine\": [{\"check\", \"found\"}…], \"unchecked\": [{\"check\", \"reason\"}…],
   \"notes\": [{\"check\", \"message\"}…]}
  FINDING  {\"id\": a stable identifier, \"severity\": \"error\"|\"warning\",
            \"problem\", \"consequence\", \"remedy\"}")]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Node configuration file [default: /etc/taskd/taskd.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "TASKD_CONFIG", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    /// Check only this machine, without contacting a node or ZooKeeper. Prints only problems and always exits with code 0
    #[arg(long)]
    pub(crate) machine: bool,
    /// Also show the checks that passed, with their results
    #[arg(short, long, visible_alias = "verbose", short_alias = 'v')]
    pub(crate) all: bool,
}
