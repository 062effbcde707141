//! CI compiles and lints in one pass: for the workspace's own crates, cargo calls `.ci/compile`, which uses
//! clippy's driver as the compiler. A call of cargo without that setting would compile everything again.

use std::path::Path;
use std::process::Command;

/// The variable by which cargo finds another compiler for the crates of a workspace.
const COMPILER: &str = "RUSTC_WORKSPACE_WRAPPER";

/// Returns whether `cargo build --all-targets` lints, and fails for every warning.
pub(crate) fn while_building() -> bool {
    std::env::var_os(COMPILER).is_some_and(|path| Path::new(&path).ends_with(".ci/compile"))
}

/// Lets the command compile without lints what has passed them already.
pub(super) fn no_more(command: &mut Command) -> &mut Command {
    command.env_remove(COMPILER)
}
