//! Detects Debian's `taskd` package, the Taskwarrior server, which installs files with the same names.

use std::fs;
use std::path::Path;

/// The list of the package's files. It remains after the package is removed, but then no longer contains the binary.
const FILES: &str = "var/lib/dpkg/info/taskd.list";

/// The path of the conflicting binary.
const PROGRAM: &str = "/usr/bin/taskd";

/// Returns true if the Taskwarrior server is installed under `root`.
pub(crate) fn has_taskwarrior(root: &Path) -> bool {
    fs::read_to_string(root.join(FILES)).is_ok_and(|files| files.lines().any(|file| file == PROGRAM))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_package_is_not_in_the_way() {
        let root = tempfile::tempdir().unwrap();
        assert!(!has_taskwarrior(root.path()));
        let list = root.path().join(FILES);
        fs::create_dir_all(list.parent().unwrap()).unwrap();
        fs::write(&list, "/etc/taskd/config\n").unwrap();
        assert!(!has_taskwarrior(root.path()));
        fs::write(&list, "/usr/bin\n/usr/bin/taskd\n/usr/bin/taskdctl\n").unwrap();
        assert!(has_taskwarrior(root.path()));
    }
}
