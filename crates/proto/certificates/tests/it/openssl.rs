//! Runs Debian's `openssl`, which `cargo xtask test` installs where it is missing.

use std::path::Path;
use std::process::Command;

/// Runs a shell script in `dir` and returns its standard output. Panics if a command fails.
pub(crate) fn sh(dir: &Path, script: &str) -> String {
    let output = Command::new("bash").args(["-euc", script]).current_dir(dir).output().expect("sh runs");
    let (printed, errors) =
        (String::from_utf8_lossy(&output.stdout).into_owned(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script}\n{printed}{errors}");
    printed
}
