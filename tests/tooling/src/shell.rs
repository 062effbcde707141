//! Cargo and other programs whose output the caller sees.

use std::process::Command;

use anyhow::{Context, Result, bail};

/// The cargo that started us, or the one on the path.
pub fn cargo() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned())
}

/// Returns whether a missing tool or service is a failure rather than a reason to skip: in CI, or when asked for.
pub fn require_all() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true") || harness::require_all()
}

/// Runs a command whose output the person sees.
pub fn run(what: &str, command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("failed to start {what}: {command:?}"))?;
    if !status.success() {
        bail!("{what} failed ({status})");
    }
    Ok(())
}
