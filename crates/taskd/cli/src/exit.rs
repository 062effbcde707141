//! Exit codes.

use std::process::ExitCode;

/// The exit status of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Ok,
    /// The command failed.
    Failure,
    /// The command line or the request is invalid.
    Usage,
    /// `cluster status`: the cluster is not healthy. `doctor`: problems were found. `coordination setup`: ZooKeeper is still
    /// running without the changes; with `--check`, a member is missing. `archive status`, `archive check`:
    /// the archive has a problem.
    Unhealthy,
    /// The task or node does not exist, or the ID prefix is ambiguous.
    NotFound,
    /// No node can be reached, or there is no leader. Nothing was done.
    Unavailable,
    /// The response was lost, so the request may have been executed.
    Unknown,
    /// `serve`, `keeper`: the daemon could not start, or a component failed.
    Died,
    /// `serve`: the node hung, and the watchdog terminated the process.
    Wedged,
    /// `serve`, `keeper`: shutdown exceeded its deadline, and the remaining steps were abandoned.
    StopLate,
    /// The node's access rules do not permit the command. Nothing was done.
    Forbidden,
    /// `serve`: the configuration is invalid or incompatible with the cluster. Restarting does not help.
    Config,
    /// `task submit --wait`: taskd itself failed, not the task. The code differs from those that tasks usually return.
    Own,
    /// Ctrl-C during a wait.
    Interrupted,
    /// The process that reads the output, for example `head`, has closed the pipe.
    BrokenPipe,
    /// `task submit --wait`: the exit code of the task.
    Task(u8),
}

impl Exit {
    /// Returns the numeric exit code.
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failure => 1,
            Self::Usage => 2,
            Self::Unhealthy => 3,
            Self::NotFound => 4,
            Self::Unavailable => 5,
            Self::Unknown => 6,
            Self::Died => 69,
            Self::Wedged => 70,
            Self::StopLate => 71,
            Self::Forbidden => 77,
            Self::Config => 78,
            Self::Own => 125,
            Self::Interrupted => 130,
            Self::BrokenPipe => 141,
            Self::Task(status) => status,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// The description of the exit codes in `taskd --help`.
pub(crate) const HELP: &str = "\
Exit codes:
    0  success
    1  failure; `task wait`, `task submit --batch --wait`: a task did not
       succeed; `config diff`: the file differs from the current configuration;
       `import`: a line was not imported
    2  invalid command line or request; `config diff`: the current
       configuration cannot be read
    3  `cluster status`: the cluster is not healthy; `doctor`: problems were
       found; `coordination setup`: the changes require --restart, or --check
       found a missing member; `archive status`, `archive check`: the archive
       has a problem
    4  task, job, step, schedule, node, service or revision not found, or the ID
       prefix matches several tasks
    5  no node is reachable, there is no leader, or the node has no ZooKeeper
       session; no changes were made
    6  no response was received; the request may have been executed
   69  `serve`, `keeper`: startup failed, or a component such as the disk failed
   70  `serve`: a component hung and the watchdog terminated the process
   71  `serve`, `keeper`: shutdown timed out or was interrupted
   77  permission denied by the node's access rules; no changes were made
   78  `serve`: the configuration is invalid or incompatible with the cluster
  125  `task submit --wait`, `job run --wait`, `job status --wait`: taskd failed,
       or no command's exit code applies; any other code comes from the task
128+N  with --wait: the task was terminated by signal N
  130  interrupted by Ctrl-C while waiting; tasks keep running
  141  the output pipe was closed";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_documented_and_means_one_thing() {
        let all = [
            Exit::Ok,
            Exit::Failure,
            Exit::Usage,
            Exit::Unhealthy,
            Exit::NotFound,
            Exit::Unavailable,
            Exit::Unknown,
            Exit::Died,
            Exit::Wedged,
            Exit::StopLate,
            Exit::Forbidden,
            Exit::Config,
            Exit::Own,
            Exit::Interrupted,
            Exit::BrokenPipe,
        ];
        let mut codes: Vec<_> = all.iter().map(|exit| exit.code()).collect();
        for code in &codes {
            assert!(HELP.contains(&format!("\n{code:>5}  ")), "{code} is not documented");
        }
        codes.dedup();
        assert_eq!(codes.len(), all.len());
    }
}
