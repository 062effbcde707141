//! Builds the workspace's binaries and installs the tools that `xtask` and the suites need.
//!
//! | module | purpose |
//! |---|---|
//! | [`workspace`] | the workspace's packages and directories; builds binaries unless `TASKD_BUILT` is set |
//! | [`install`] | cargo subcommands, and packages of Debian, npm, PyPI and conda-forge |
//! | [`shell`] | runs commands with their output visible |
//! | [`local`] | builds taskd and starts a cluster on loopback, as specified on the command line |

pub mod install;
pub mod local;
pub mod shell;
pub mod workspace;
