//! `cargo xtask check features`: no selection of packages causes a crate to be compiled a second time.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use harness::process;

use crate::test::Tier;
use crate::workspace::{TEST_FEATURES, Workspace};

pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let tree = |selection: &[String]| {
        let args = ["tree", "--color=never", "--prefix=none", "--format={p} [{f}]", TEST_FEATURES];
        process::run(workspace.cargo(&args).args(selection), "")
    };
    let whole = tree(&Tier::All.packages(workspace))?;
    let parts = tree(&["--edges=no-dev".to_owned()])? + &tree(&Tier::Short.packages(workspace))?;
    let differences = differences(&parts, &whole);
    ensure!(
        differences.is_empty(),
        "these crates would be compiled twice; enable the missing features in tests/features/Cargo.toml:\n{}",
        differences.join("\n")
    );
    Ok(())
}

/// Describes the crates in one output of `cargo tree` that have other features in the whole workspace.
fn differences(part: &str, whole: &str) -> Vec<String> {
    let whole = crates(whole);
    let describe = |(name, features): &(&str, &str)| {
        let wanted: Vec<_> = whole.iter().filter(|(other, _)| other == name).map(|(_, it)| *it).collect();
        format!("  {name} has {features} instead of {}", wanted.join(" or "))
    };
    crates(part).difference(&whole).map(describe).collect()
}

/// Returns each crate with its features.
fn crates(tree: &str) -> BTreeSet<(&str, &str)> {
    tree.lines().filter_map(|line| line.trim_end_matches(" (*)").rsplit_once(' ')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_crates_with_other_features_are_reported() {
        let whole = "insta v1 []\nnix v1 [fs]\n\ntokio v1 [rt,test-util]\n";
        let found = differences("nix v1 [fs] (*)\ntokio v1 [rt]\n", whole);
        assert_eq!(found, ["  tokio v1 has [rt] instead of [rt,test-util]"]);
    }
}
