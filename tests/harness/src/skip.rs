//! Reports tests that cannot run on this machine.

use std::io::Write as _;
use std::path::PathBuf;

use crate::{faketime, process};

/// The environment variable that turns every skip into a failure if it is `1`.
pub const REQUIRE_ALL: &str = "TASKD_REQUIRE_ALL";

/// Precedes the reason in a skipped test's standard error, where `cargo xtask test` finds it.
pub const SKIP_PREFIX: &str = "test skipped: ";

/// Returns whether [`REQUIRE_ALL`] forbids skipping.
pub fn require_all() -> bool {
    std::env::var(REQUIRE_ALL).is_ok_and(|value| value == "1")
}

/// Marks the running test as skipped, even if it continues with its other cases.
///
/// # Panics
/// [`REQUIRE_ALL`] is set.
pub fn skip(reason: &str) {
    assert!(!require_all(), "cannot be skipped here: {reason}");
    // Unlike `eprintln!`, this bypasses the output capture of `cargo test`.
    let _ = std::io::stderr().write_all(format!("{SKIP_PREFIX}{reason}\n").as_bytes());
}

/// Finds a program on `PATH`, or calls [`skip`].
pub fn program_or_skip(name: &str) -> Option<PathBuf> {
    found_or_skip(process::find(name), name)
}

/// Finds libfaketime, or calls [`skip`].
pub fn faketime_or_skip() -> Option<PathBuf> {
    found_or_skip(faketime(), "libfaketime")
}

fn found_or_skip(found: Option<PathBuf>, name: &str) -> Option<PathBuf> {
    if found.is_none() {
        skip(&format!("{name} is not installed"));
    }
    found
}
