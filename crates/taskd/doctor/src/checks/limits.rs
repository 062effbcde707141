//! Whether the running node may open enough files, and start enough processes.

use node_config::{Config, PidNamespace};

use crate::facts::daemon::Daemon;
use crate::report::{Finding, Report};

/// The minimum limit on open files for any node, which equals a shell's default.
const FILES: u64 = 1_024;

/// Number of processes that a node needs besides those of its tasks.
const PROCESSES: u64 = 64;

/// The number of processes per slot: an attempt has an init process, a shim and its own processes.
const PROCESSES_PER_SLOT: u64 = 8;

pub(crate) fn limits(daemon: &Daemon, config: &Config) -> Report {
    let mut findings = Vec::new();
    let connections = u64::try_from(config.node.connections_max).unwrap_or(u64::MAX);
    // A service can set its limit in its unit. In a shell, the usual 1,024 is enough to try taskd.
    let wanted = if daemon.in_service { FILES.max(connections) } else { FILES };
    let Daemon { pid, open_files, processes, .. } = daemon;
    let raise = |setting: &str, value: &str, flag: &str| {
        if daemon.in_service {
            format!(
                "use systemctl edit to set {setting}={value} under [Service] in the node's unit, then restart the node"
            )
        } else {
            format!(
                "run prlimit --pid {pid} --{flag}={value}: now, and raise the limit in the node's startup script"
            )
        }
    };
    if let Some(limit) = open_files.filter(|limit| *limit < wanted) {
        findings.push(Finding::warning(
            "open-files",
            format!(
                "the node (process {pid}) is limited to {limit} open files (recommended: at least {wanted})"
            ),
            "at the limit, the node rejects clients and tasks fail to start",
            raise("LimitNOFILE", "65536", "nofile"),
        ));
    }
    let slots = u64::from(config.node.slots()).saturating_add(proto::hook::SLOTS.into());
    let wanted = PROCESSES_PER_SLOT.saturating_mul(slots).saturating_add(PROCESSES);
    if let Some(limit) = processes.filter(|limit| *limit < wanted) {
        findings.push(Finding::warning(
            "processes",
            format!("the node (process {pid}) and its tasks are limited to {limit} processes (recommended: at least {wanted})"),
            "at the limit, tasks fail to start",
            raise("TasksMax=infinity and LimitNPROC", "65536", "nproc"),
        ));
    }
    let wants_namespaces = config.exec.allow && config.exec.pid_namespace == PidNamespace::Auto;
    if daemon.user == 0 && daemon.without_namespaces && wants_namespaces {
        findings.push(Finding::warning(
            "no-pid-namespaces",
            "PID namespaces are disabled (user.max_pid_namespaces is 0)",
            "a task's child processes can outlive the task if its shim is killed",
            "run sysctl -w user.max_pid_namespaces=10000, persist the setting in /etc/sysctl.d/, and restart the node",
        ));
    }
    let files = open_files.map_or_else(|| "an unlimited number of".to_owned(), |limit| limit.to_string());
    Report::of("limits", findings, format!("process {pid} can open {files} files"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shells_limits_are_enough_for_a_shell_and_not_for_a_service() {
        let mut config = Config::embedded("n1".parse().unwrap());
        config.node.slots = Some(4);
        config.exec.allow = true;
        let node = |open_files, processes, in_service| Daemon {
            pid: 812,
            open_files,
            processes,
            in_service,
            ..Daemon::default()
        };
        for (daemon, expected) in [
            (node(Some(1_024), None, false), vec![]),
            (node(Some(256), None, false), vec!["open-files"]),
            (node(Some(1_024), None, true), vec!["open-files"]),
            (node(Some(65_536), Some(128), true), vec![]),
            (node(None, Some(127), true), vec!["processes"]),
            (Daemon { without_namespaces: true, ..node(None, None, true) }, vec!["no-pid-namespaces"]),
            (Daemon { without_namespaces: true, user: 998, ..node(None, None, true) }, vec![]),
        ] {
            let report = limits(&daemon, &config);
            let ids: Vec<_> = report.findings.iter().map(|finding| finding.id).collect();
            assert_eq!(ids, expected, "{daemon:?}");
        }
    }
}
