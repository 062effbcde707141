//! The environment of the commands that a node runs for users: tasks, and health checks of virtual IPs.

/// Variables that apply only to the daemon: its service manager's sockets and watchdog, credentials, log and memory pressure.
/// These are full names rather than prefixes, because a unit may set `LISTEN_PORT` or `WATCHDOG_URL` for its tasks.
const DAEMON_VARIABLES: [&str; 13] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    "LISTEN_PID",
    "LISTEN_PIDFDID",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
    "CREDENTIALS_DIRECTORY",
    "JOURNAL_STREAM",
    "SYSTEMD_EXEC_PID",
    "FDSTORE",
    "MEMORY_PRESSURE_WATCH",
    "MEMORY_PRESSURE_WRITE",
];

/// The prefix of taskd's own variables: its configuration, and the node address that the CLI connects to.
const OF_TASKD: &str = "TASKD_";

/// Returns true if child processes must not inherit this variable from the daemon's environment.
pub fn is_withheld(name: &str) -> bool {
    DAEMON_VARIABLES.contains(&name) || name.starts_with(OF_TASKD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_concerns_the_daemon_alone_is_withheld() {
        for name in [
            "NOTIFY_SOCKET",
            "WATCHDOG_USEC",
            "WATCHDOG_PID",
            "LISTEN_FDS",
            "LISTEN_PID",
            "LISTEN_PIDFDID",
            "LISTEN_FDNAMES",
            "CREDENTIALS_DIRECTORY",
            "JOURNAL_STREAM",
            "SYSTEMD_EXEC_PID",
            "MEMORY_PRESSURE_WATCH",
            "TASKD_COORDINATION__AUTH_FILE",
            "TASKD_FAILPOINTS",
            "TASKD_ADDR",
        ] {
            assert!(is_withheld(name), "{name}");
        }
        for name in
            ["PATH", "HOME", "LANG", "LISTEN_PORT", "LISTEN_ADDRESS", "WATCHDOG_URL", "WATCHDOG", "LISTEN"]
        {
            assert!(!is_withheld(name), "{name}");
        }
    }
}
