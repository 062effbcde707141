//! Builds the workspace's binaries and installs the tools that `xtask` and the suites need.
//!
//! | module | purpose |
//! |---|---|
//! | [`workspace`] | the workspace's packages and directories; builds binaries unless `TASKD_BUILT` or `TASKD_BIN` is set |
//! | [`install`] | cargo subcommands, and packages of Debian, npm, PyPI and conda-forge |
//! | [`sdk`] | builds both SDKs, and installs their development tools |
//! | [`checkout`] | identifies the source tree, and installs its commit with `cargo install --git` |
//! | [`portable`] | builds the daemon for an old C library, and finds the one that a binary needs |
//! | [`released`] | lists the earlier releases, and unpacks or builds their binaries |
//! | [`shell`] | runs commands with their output visible |
//! | [`local`] | builds taskd and starts a cluster on loopback, as specified on the command line |

pub mod checkout;
pub mod install;
pub mod local;
pub mod portable;
pub mod released;
pub mod sdk;
pub mod shell;
pub mod workspace;
