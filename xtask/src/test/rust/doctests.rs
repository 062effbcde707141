//! Runs the doctests, which nextest does not support.

use std::process::Stdio;

use anyhow::{Context, Result, anyhow};

use crate::test::summary::{Outcome, reconcile};
use crate::workspace::{TEST_FEATURES, Workspace};

pub(super) fn run(workspace: &Workspace) -> Result<Vec<Outcome>> {
    let mut command = workspace.cargo(&["test", "--doc", "--no-fail-fast", TEST_FEATURES]);
    // `--doc` overrides `doctest = false`, so `--workspace` would start rustdoc for every crate.
    let packages = workspace.packages.iter().filter(|it| it.targets.iter().any(|target| target.doctest));
    command.args(packages.map(|package| format!("--package={}", package.name)));
    let output = command.stderr(Stdio::inherit()).output().context("failed to start the doctests")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut result = Ok(());
    if !output.status.success() {
        eprintln!("{text}");
        result = Err(anyhow!("the doctests failed ({})", output.status));
    }
    Ok(reconcile(text.lines().filter_map(outcome).collect(), result))
}

/// Parses a line of the output. An example that is marked `ignore` is not a test.
fn outcome(line: &str) -> Option<Outcome> {
    match line.strip_prefix("test ")?.rsplit_once(" ... ")? {
        (_, "ok") => Some(Outcome::Passed),
        (name, "FAILED") => Some(Outcome::Failed { description: name.to_owned() }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_result_lines_count() {
        assert_eq!(outcome("test a.rs - (line 3) - compile ... ok"), Some(Outcome::Passed));
        assert_eq!(outcome("test a.rs ... FAILED"), Some(Outcome::Failed { description: "a.rs".into() }));
        assert_eq!(outcome("test a.rs ... ignored"), None);
        assert_eq!(outcome("test result: ok. 1 passed; 0 failed"), None);
    }
}
