//! Checks the shell scripts with ShellCheck, and the workflows in `.github/` with actionlint.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::process;

use super::Outcome;
use crate::shell;
use crate::workspace::Workspace;

/// The packages from conda-forge. The authors of actionlint publish it on neither PyPI nor npm.
const PACKAGES: [&str; 2] = ["actionlint=1.7.12", "shellcheck=0.11.0"];

/// The released fixtures, which never change, and the scripts that predate the check. Add no new script.
const UNCHECKED: &[&str] = &[
    "crates/taskd/tests/it/scripts/probe.sh",
    "docs/examples/own-pki.sh",
    "tests/acceptance/src/checks.sh",
    "tests/acceptance/src/install_page/interrupt.sh",
    "tests/acceptance/src/package/guest.sh",
    "tests/acceptance/src/package/node.sh",
    "tests/acceptance/src/readme/guest.sh",
    "tests/acceptance/src/rpm/guest.sh",
    "tests/acceptance/src/systemd/guest.sh",
    "tests/faults/src/ordinary/mock.sh",
    "tests/faults/src/tasks/pipelines/maintenance/step.sh",
    "tests/released/",
    "tests/tooling/src/install/jars/download.sh",
];

/// The number of bytes at the start of a file that are searched for its interpreter.
const SHEBANG_BYTES_MAX: u64 = 64;

/// Installs and runs both linters. Without micromamba, skips them, or fails in CI.
pub(super) fn run(workspace: &Workspace) -> Result<Outcome> {
    let prefix = workspace.target.join("tools").join(PACKAGES.join("-").replace('=', "-"));
    let actionlint = prefix.join("bin/actionlint");
    let shellcheck = prefix.join("bin/shellcheck");
    if !(actionlint.exists() && shellcheck.exists()) {
        if !process::succeeds(Command::new("micromamba").arg("--version")) {
            let message = "the linters are installed with micromamba, which is missing";
            ensure!(!shell::require_all(), message);
            return Ok(Outcome::Skipped(message.to_owned()));
        }
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]);
        shell::run("micromamba create", create.arg("--prefix").arg(&prefix).args(PACKAGES))?;
    }
    let files = super::files::all(workspace)?;
    let workflows = files.iter().filter(|file| file.starts_with(".github/workflows/"));
    let mut command = Command::new(actionlint);
    command.current_dir(&workspace.root).arg("-shellcheck").arg(&shellcheck).args(workflows);
    shell::run("actionlint", &mut command)?;

    let scripts = files.iter().filter(|file| is_checked(&workspace.root, file));
    shell::run("shellcheck", Command::new(shellcheck).current_dir(&workspace.root).args(scripts))?;
    Ok(Outcome::Passed)
}

fn is_checked(root: &Path, file: &str) -> bool {
    !UNCHECKED.iter().any(|start| file.starts_with(start))
        && (file.ends_with(".sh") || has_shell_shebang(&root.join(file)))
}

fn has_shell_shebang(path: &Path) -> bool {
    let mut start = Vec::new();
    if File::open(path).and_then(|file| file.take(SHEBANG_BYTES_MAX).read_to_end(&mut start)).is_err() {
        return false;
    }
    let start = String::from_utf8_lossy(&start);
    let shebang = start.lines().next().and_then(|line| line.strip_prefix("#!"));
    shebang.is_some_and(|line| line.split(['/', ' ']).any(|word| ["sh", "bash"].contains(&word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_found_by_extension_or_interpreter() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (file, expected) in [
            (".ci/run", true),
            (".github/scripts/version.sh", true),
            ("etc/debian/postinst", true),
            ("etc/zookeeper/watchdog", true),
            ("etc/container/bin/taskd-ready", false),
            ("etc/debian/copyright", false),
            ("tests/released/1/session.sh", false),
        ] {
            assert_eq!(is_checked(&root, file), expected, "{file}");
        }
    }
}
