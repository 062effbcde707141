//! Points to the node of `taskd-worker dev` when a client cannot reach a local node.
//!
//! The SDKs use that node automatically. The command line does not, because the directory must not decide which cluster an
//! operator's command changes.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use client::net::ConnectError;

use crate::own_unit::is_own;

/// The directory of a development node within a project.
const DIRECTORY: &str = ".taskd";
/// The path of its socket within the project.
const SOCKET: &str = ".taskd/taskd.sock";

/// Returns a hint line if the current directory belongs to a project with a development node, and all `failures` concern that node
/// or the default addresses.
pub(super) fn advice(failures: &[ConnectError]) -> Option<String> {
    let is_local = |failure: &ConnectError| matches!(failure, ConnectError::Unreachable { address, .. } if is_own(address) || address.ends_with(SOCKET));
    if failures.is_empty() || !failures.iter().all(is_local) {
        return None;
    }
    let has_tried_socket = failures.iter().any(
        |failure| matches!(failure, ConnectError::Unreachable { address, .. } if address.ends_with(SOCKET)),
    );
    advice_in(&std::env::current_dir().ok()?, has_tried_socket)
}

fn advice_in(directory: &Path, has_tried_socket: bool) -> Option<String> {
    let (depth, project) = directory.ancestors().enumerate().find(|(_, project)| has_node(project))?;
    // A relative path needs no quoting, and fits into a socket address.
    let address = format!("unix:{}{SOCKET}", "../".repeat(depth));
    let is_running = project.join(SOCKET).exists() && (depth > 0 || !has_tried_socket);
    Some(if is_running {
        format!("\nhint: this project has a development node; to use it, run export TASKD_ADDR={address}")
    } else {
        format!(
            "\nhint: this project's development node is not running; start it with taskd-worker dev APP, and run \
             export TASKD_ADDR={address}"
        )
    })
}

/// Ignores a directory that another user has created, for example in `/tmp`.
fn has_node(project: &Path) -> bool {
    let directory = project.join(DIRECTORY);
    let is_owned = directory.symlink_metadata().is_ok_and(|it| it.uid() == nix::unistd::geteuid().as_raw());
    is_owned && directory.join("taskd.toml").exists()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_hint_has_the_address_from_the_current_directory() {
        let root = tempfile::tempdir().unwrap();
        let project = root.path();
        fs::create_dir(project.join(DIRECTORY)).unwrap();
        assert_eq!(advice_in(project, false), None);
        fs::write(project.join(".taskd/taskd.toml"), "").unwrap();
        assert!(advice_in(project, false).unwrap().contains("start it with taskd-worker dev"));
        fs::write(project.join(SOCKET), "").unwrap();
        let hint = advice_in(&project.join("shop/tests"), false).unwrap();
        assert!(hint.ends_with("to use it, run export TASKD_ADDR=unix:../../.taskd/taskd.sock"), "{hint}");
        assert!(advice_in(project, true).unwrap().contains("is not running"), "the socket is stale");
    }
}
