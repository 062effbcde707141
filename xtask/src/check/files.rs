//! Lists the source files for the checks that cover the whole repository.

use std::process::Command;

use anyhow::Result;
use harness::process;

use crate::workspace::Workspace;

/// Returns the files that Git does not ignore, relative to the workspace's root.
pub(super) fn all(workspace: &Workspace) -> Result<Vec<String>> {
    let mut git = Command::new("git");
    git.current_dir(&workspace.root).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let output = process::run(&mut git, "")?;
    let files = output.split('\0').filter(|file| workspace.root.join(file).is_file());
    Ok(files.map(str::to_owned).collect())
}
