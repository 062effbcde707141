//! The systemd unit of this daemon, whose name operators may have changed. The status assumes that it is the same on every node.

use std::fs;

use diagnosis::is_plain;

/// Returns the name of the unit as `systemctl` takes it, such as `taskd`. None if systemd has not started this process itself.
pub(super) fn own() -> Option<String> {
    let started = std::env::var("SYSTEMD_EXEC_PID").ok()?;
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    (started == std::process::id().to_string()).then(|| named(&groups)).flatten()
}

/// Returns the name of the system service, given the contents of `/proc/self/cgroup`.
fn named(groups: &str) -> Option<String> {
    let path = |line: &str| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        matches!(controllers, "" | "name=systemd").then(|| path.to_owned())
    };
    let path = groups.lines().filter_map(path).find(|path| path.contains(".service"))?;
    let unit = path.split('/').find_map(|part| part.strip_suffix(".service"))?;
    // Skip user services, which need a different `systemctl` command.
    (is_plain(unit) && !path.starts_with("/user.slice/")).then(|| unit.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_found_by_the_name_that_it_has_here() {
        for (groups, unit) in [
            ("0::/system.slice/taskd.service/supervisor\n", Some("taskd")),
            ("0::/jobs.slice/tasks@blue.service\n", Some("tasks@blue")),
            ("4:memory:/x\n1:name=systemd:/system.slice/taskd.service\n0::/\n", Some("taskd")),
            ("0::/user.slice/user-1000.slice/user@1000.service/app.slice/taskd.service\n", None),
            ("0::/system.slice/a\\x2db;reboot.service\n", None),
            ("0::/\n", None),
        ] {
            assert_eq!(named(groups).as_deref(), unit, "{groups}");
        }
    }
}
