//! Cargo and other programs whose output the caller sees.

use std::ffi::OsStr;
use std::process::Command;
use std::thread::ScopedJoinHandle;

use anyhow::{Context, Result, anyhow, bail};

/// The nice value of work that may use only the CPU time that tests with deadlines leave.
pub const LOWEST_PRIORITY: i32 = 19;

/// The cargo that started us, or the one on the path.
pub fn cargo() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned())
}

/// Creates a command for a program that may call cargo, [`without_package_variables`].
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // `.cargo/config.toml` sets this variable for rustc. It would also tune the Redis server of a benchmark.
    without_package_variables(&mut command).env_remove("MALLOC_CONF");
    command
}

/// Removes the package variables of `cargo run` from a command's environment. ring's build script depends on them, so each switch
/// between `cargo xtask` and plain `cargo` would compile half of the workspace again.
pub fn without_package_variables(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.env_remove("OUT_DIR")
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

/// Waits for a thread that runs commands, and returns its result.
pub fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}

#[cfg(test)]
mod tests {
    #[test]
    fn variables_that_rebuild_ring_are_not_inherited() {
        let command = super::command("cargo");
        for name in ["OUT_DIR", "CARGO_PKG_NAME", "CARGO_MANIFEST_DIR"] {
            assert!(command.get_envs().any(|(key, value)| key == name && value.is_none()), "{name}");
        }
    }
}
