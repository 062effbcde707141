//! Isolates tests that inspect their whole process from the concurrent tests of `cargo test`.
//! That includes checks of file locks, which the children of other tests hold between `fork` and `exec`.

use std::process::{Command, Stdio};
use std::{env, thread};

/// Marks the child process.
const ISOLATED: &str = "HARNESS_ISOLATED";

/// Runs the calling test in a child process, unless it already has a process of its own, as with nextest.
/// Returns `true` if the child has run the test, in which case the caller must return.
///
/// # Panics
/// The test fails in the child.
#[must_use]
pub(crate) fn rerun_in_own_process() -> bool {
    if env::var_os("NEXTEST").is_some() || env::var_os(ISOLATED).is_some() {
        return false;
    }
    let thread = thread::current();
    let name = thread.name().expect("a test's thread has the name of the test");
    let mut command = Command::new(env::current_exe().expect("the test binary has a path"));
    command.args(["--exact", "--include-ignored", name]).env(ISOLATED, "1").stderr(Stdio::inherit());
    let output = command.output().expect("the test binary starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
    true
}
