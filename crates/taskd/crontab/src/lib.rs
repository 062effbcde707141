//! Converts crontabs to cluster configuration, with the semantics of Debian's cron. Does no I/O: the caller supplies the text of
//! the files and the facts about the [`Machine`].
//!
//! ```text
//! File ──format──► user or system ──line──► comment, variable or job ──convert──► [schedule.NAME], [notify.NAME]
//!                                            (time, command)            (name, toml)   findings and notes
//! ```
//!
//! **Invariant:** the cluster configuration's parser accepts the output, because every section is checked with it.
//!
//! **Invariant:** no job is dropped. A line that cannot be converted becomes a [`Finding`] and a comment in the output.

mod command;
mod convert;
mod format;
mod incomplete;
mod line;
mod mail;
mod name;
mod section;
#[cfg(test)]
mod tests;
mod time;

use std::fmt;
use std::path::PathBuf;

use proto::NodeId;

pub use self::convert::convert;

/// The maximum size of a crontab, in bytes. A larger one would not fit in a cluster configuration.
pub const FILE_BYTES_MAX: usize = cluster_config::TEXT_BYTES_MAX;

/// The maximum number of lines in a crontab, as in Debian's cron.
const LINES_MAX: usize = 10_000;

/// A crontab.
#[derive(Clone, Debug)]
pub struct File {
    /// The file's name in messages.
    pub label: String,
    /// The absolute path, which can determine the format and the owner. `None` for standard input.
    pub path: Option<PathBuf>,
    /// The decoded content.
    pub text: String,
}

/// The format of a crontab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// All jobs run as the crontab's owner.
    User,
    /// Each job names its user after the time fields.
    System,
}

/// The nodes on which the jobs run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Only this node.
    Node(NodeId),
    /// Every node.
    EveryNode,
    /// The leader chooses a node for each run.
    AnyNode,
}

/// The settings of a conversion.
#[derive(Clone, Debug)]
pub struct Options {
    /// The format of all files. If `None`, it is detected for each file.
    pub format: Option<Format>,
    /// The owner of user crontabs. If `None`, it is taken from the path.
    pub user: Option<String>,
    /// The nodes on which the jobs run.
    pub placement: Placement,
    /// The IANA name of the time zone in which cron evaluates the crontabs.
    pub zone: String,
    /// The domain that completes mail addresses such as `root`.
    pub mail_domain: String,
    /// The current time, in Unix milliseconds. A job must have a run after it.
    pub now_ms: u64,
}

/// The machine on which cron runs the jobs.
pub trait Machine {
    /// Returns the home directory of a user, or `None` if there is no such user.
    fn home(&self, user: &str) -> Option<String>;
    /// Returns `true` if the path is known not to be a directory.
    fn lacks_directory(&self, path: &str) -> bool;
    /// Returns the number of CPUs, which is the default of `node.slots`.
    fn processors(&self) -> usize;
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    /// The cluster configuration.
    pub text: String,
    /// The problems, in the order of the files and their lines.
    pub findings: Vec<Finding>,
    /// The notes and required settings that make the schedules run as the jobs did.
    pub notes: Vec<String>,
    /// The number of job lines, including malformed ones.
    pub jobs: usize,
    /// The number of jobs that have become schedules.
    pub imported: usize,
}

/// A line that was not imported, or that may not do what its author expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The label of the file.
    pub file: String,
    /// The line, counted from 1.
    pub line: usize,
    /// Whether the line was not imported. Otherwise the finding is a warning.
    pub is_rejection: bool,
    /// The problem and a hint.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = if self.is_rejection { "not imported" } else { "warning" };
        let text = format!("{}:{}: {severity}: {}", self.file, self.line, self.message);
        f.write_str(&section::printable(&text))
    }
}

/// The error returned when nothing can be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The time zone is unknown.
    #[error("{0}; specify the time zone with --tz")]
    Zone(String),
    /// The owner's name is malformed.
    #[error("invalid user name {0:?}; specify the crontab's owner with --user NAME")]
    User(String),
    /// Neither the options nor the file with this label determine the user of its jobs.
    #[error(
        "cannot determine which user runs the jobs in {0}: pass --user NAME for a user's crontab, or \
         --format system if each job names its user"
    )]
    NoUser(String),
    /// The file with this label has too many lines.
    #[error("{0} exceeds the limit of {LINES_MAX} lines")]
    TooManyLines(String),
    /// The output is too large.
    #[error(
        "the result exceeds the limit of {} bytes for a cluster configuration: import fewer files, or \
         remove comments",
        cluster_config::TEXT_BYTES_MAX
    )]
    TooLarge,
    /// The sections are valid individually but not together, for this reason.
    #[error("the result is not a valid cluster configuration: {0}")]
    Invalid(String),
}
