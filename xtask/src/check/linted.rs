//! CI compiles and lints in one pass: cargo calls clippy's driver, which is a whole compiler, for the workspace's own crates.
//! `.ci/run` sets the variables, the same for every call of cargo, which otherwise compiles everything again.

use std::process::Command;

/// The variable by which cargo finds another compiler for the crates of a workspace.
const COMPILER: &str = "RUSTC_WORKSPACE_WRAPPER";
/// The driver's options, and what `cargo clippy` makes of `-D warnings` in them.
const OPTIONS: (&str, &str) = ("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");

/// Returns whether `cargo build` lints, and fails for every warning.
pub(super) fn while_building() -> bool {
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|set| set == value);
    is(COMPILER, "clippy-driver") && is(OPTIONS.0, OPTIONS.1)
}

/// Lets the command compile without lints what has passed them already.
pub(super) fn no_more(command: &mut Command) -> &mut Command {
    command.env_remove(COMPILER)
}
