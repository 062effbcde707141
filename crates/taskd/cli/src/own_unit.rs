//! Finds the local node's systemd unit, and suggests starting it when a client cannot reach the node.

use std::path::Path;

use client::net::{ConnectError, DEFAULT_SOCKET};
use proto::DEFAULT_PORT;

/// The daemon's systemd unit names, for the package and for a manual installation.
const UNITS: [&str; 2] = ["taskd-node", "taskd"];

/// Directories of systemd's units.
const UNIT_DIRS: [&str; 4] =
    ["etc/systemd/system", "run/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];

/// Returns a hint line that shows how to start the local node. The result is empty unless all `failures` concern its default
/// addresses and it has an inactive systemd unit.
pub(super) fn start_advice(failures: &[ConnectError]) -> String {
    let own = failures
        .iter()
        .all(|failure| matches!(failure, ConnectError::Unreachable { address, .. } if is_own(address)));
    match stopped(Path::new("/")).filter(|_| own && !failures.is_empty()) {
        Some(unit) => format!("\nhint: the local node is stopped; start it with systemctl start {unit}"),
        None => String::new(),
    }
}

/// Returns true for a client's default addresses.
pub(super) fn is_own(address: &str) -> bool {
    address == format!("127.0.0.1:{DEFAULT_PORT}") || address.strip_prefix("unix:") == Some(DEFAULT_SOCKET)
}

/// Returns the daemon's unit below `root` if systemd runs there and the unit is not active.
fn stopped(root: &Path) -> Option<&'static str> {
    if !root.join("run/systemd/system").is_dir() {
        return None;
    }
    let installed =
        |unit: &&str| UNIT_DIRS.iter().any(|dir| root.join(dir).join(format!("{unit}.service")).is_file());
    let unit = UNITS.into_iter().find(installed)?;
    (!is_active(root, unit)).then_some(unit)
}

/// Returns the daemon's unit if it is active.
pub(super) fn running() -> Option<&'static str> {
    UNITS.into_iter().find(|unit| is_active(Path::new("/"), unit))
}

fn is_active(root: &Path, unit: &str) -> bool {
    // This dangling link exists while a unit is active. The unit's control group is no indicator, because
    // tasks outlive the daemon.
    root.join(format!("run/systemd/units/invocation:{unit}.service")).symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io;

    use super::*;

    #[test]
    fn only_a_stopped_unit_is_to_be_started() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let unit = |name: &str| {
            fs::create_dir_all(root.join("lib/systemd/system")).unwrap();
            fs::write(root.join("lib/systemd/system").join(name), "[Service]\n").unwrap();
        };
        unit("taskd.service");
        assert_eq!(stopped(root), None, "systemd does not run");
        fs::create_dir_all(root.join("run/systemd/system")).unwrap();
        assert_eq!(stopped(root), Some("taskd"));
        unit("taskd-node.service");
        assert_eq!(stopped(root), Some("taskd-node"), "the package's comes first");
        fs::create_dir_all(root.join("run/systemd/units")).unwrap();
        let active = root.join("run/systemd/units/invocation:taskd-node.service");
        std::os::unix::fs::symlink("524b5c7c20094c7f98cb17d158bce72b", active).unwrap();
        assert_eq!(stopped(root), None, "it runs");
    }

    #[test]
    fn other_machines_are_not_meant() {
        for (address, own) in [
            ("127.0.0.1:10601", true),
            ("unix:/run/taskd/taskd.sock", true),
            ("127.0.0.1:10602", false),
            ("10.0.0.2:10601", false),
        ] {
            assert_eq!(is_own(address), own, "{address}");
        }
        let source = io::Error::from(io::ErrorKind::ConnectionRefused);
        let elsewhere = ConnectError::Unreachable { address: "10.0.0.2:10601".to_owned(), source };
        assert_eq!(start_advice(&[elsewhere]), "");
    }
}
