//! Whether the node's systemd unit lets tasks survive a restart, and restarts the node after a crash.

use std::time::Duration;

use node_config::{Config, OnStop, VipBackend};

use crate::facts::unit::Unit;
use crate::report::{Finding, Report};

/// The default stop timeout of systemd.
const STOP_WITHIN: Duration = Duration::from_secs(90);

pub(crate) fn unit(unit: &Unit, config: &Config) -> Report {
    let name = &unit.name;
    let edit = |line: &str| format!("run systemctl edit {name} and add {line} under [Service]");
    let kill_mode = unit.value("KillMode").unwrap_or("control-group");
    let on_stop = match unit.flag("--on-stop") {
        Some("leave") => OnStop::Leave,
        Some("drain") => OnStop::Drain,
        Some(_) => OnStop::Kill,
        None => config.tasks.on_stop,
    };
    let mut findings = Vec::new();
    if config.exec.allow && on_stop == OnStop::Leave && kill_mode != "process" {
        findings.push(Finding::warning(
            "unit-kills-tasks",
            format!("{name}.service kills tasks on every restart (KillMode={kill_mode}), although tasks.on_stop is \"leave\""),
            "upgrading taskd terminates all running tasks, and they restart from the beginning",
            edit("KillMode=process"),
        ));
    } else if kill_mode == "mixed"
        && !config.vip.interfaces.is_empty()
        && config.vip.backend != VipBackend::Off
    {
        findings.push(Finding::warning(
            "unit-kills-guard",
            format!("{name}.service kills the virtual IP guard process on every stop (KillMode=mixed)"),
            "virtual IPs remain on this machine until their lifetime expires in the kernel",
            edit("KillMode=process"),
        ));
    }
    let needed = match on_stop {
        OnStop::Drain => config.tasks.drain_deadline.saturating_add(config.stop.deadline),
        OnStop::Leave | OnStop::Kill => config.stop.deadline,
    };
    let given = unit.time("TimeoutStopSec").or_else(|| unit.time("TimeoutSec")).unwrap_or(STOP_WITHIN);
    if given < needed {
        let whole = needed.as_secs().saturating_add(10);
        findings.push(Finding::warning(
            "unit-stops-early",
            format!(
                "{name}.service has a stop timeout of {} s, but stopping the node can take {} s",
                given.as_secs(),
                needed.as_secs()
            ),
            "tasks that are still running at the timeout are killed and restart on another node",
            edit(&format!("TimeoutStopSec={whole}")),
        ));
    }
    if matches!(unit.value("Restart"), None | Some("no")) {
        findings.push(Finding::warning(
            "unit-stays-down",
            format!("{name}.service does not restart the node after a crash (Restart=no)"),
            "the node stays down until it is started manually, and its tasks are terminated when their fence expires",
            edit("Restart=on-failure"),
        ));
    }
    if config.exec.allow && !unit.is_on("Delegate") {
        findings.push(Finding::warning(
            "unit-not-delegated",
            format!("{name}.service does not let the node manage cgroups (Delegate=yes is missing)"),
            "task-wide limits do not work, and a task's child processes can outlive the task",
            edit("Delegate=yes"),
        ));
    }
    if config.exec.allow
        && unit.is_root()
        && unit.bound().is_some_and(|bound| !bound.contains("CAP_SYS_ADMIN"))
    {
        findings.push(Finding::warning(
            "unit-powerless-root",
            format!(
                "{name}.service runs the node as root with restricted capabilities (CapabilityBoundingSet)"
            ),
            "tasks run as root without PID namespaces; if exec.user is set, the node does not accept tasks",
            edit("CapabilityBoundingSet=~"),
        ));
    }
    let tasks =
        if on_stop == OnStop::Leave && kill_mode == "process" { "leaves tasks running and " } else { "" };
    Report::of("unit", findings, format!("{name}.service {tasks}restarts the node after a crash"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::unit::parsed;

    #[test]
    fn the_delivered_unit_is_fine_and_each_missing_line_is_found() {
        let ours = include_str!("../../../../../etc/taskd.service");
        let mut config = Config::embedded("n1".parse().unwrap());
        config.exec.allow = true;
        let ids = |text: &str, config: &Config| {
            let report = unit(&parsed("taskd", text), config);
            report.findings.iter().map(|finding| finding.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(ours, &config), [""; 0]);
        for (line, expected) in [
            ("KillMode=process\n", "unit-kills-tasks"),
            ("Restart=on-failure\n", "unit-stays-down"),
            ("Delegate=yes\n", "unit-not-delegated"),
            ("User=taskd\n", "unit-powerless-root"),
        ] {
            assert!(ours.contains(line));
            assert_eq!(ids(&ours.replace(line, ""), &config), [expected]);
        }
        let root = format!("{}[Service]\nCapabilityBoundingSet=~\n", ours.replace("User=taskd\n", ""));
        assert_eq!(ids(&root, &config), [""; 0]);
        let drains = ours.replace("--on-stop leave", "--on-stop drain");
        assert_eq!(ids(&drains, &config), ["unit-stops-early"]);
        let mut endless = config.clone();
        (endless.tasks.drain_deadline, endless.stop.deadline) = (Duration::MAX, Duration::MAX);
        assert_eq!(ids(&drains, &endless), ["unit-stops-early"]);
        // The default `KillMode` is harmless if the node terminates its tasks on every stop anyway.
        let ends = ours.replace("--on-stop leave", "").replace("KillMode=process\n", "");
        assert_eq!(ids(&ends, &config), [""; 0]);
        config.vip.backend = VipBackend::Auto;
        config.vip.interfaces.insert("storage".to_owned(), "eth1".to_owned());
        assert_eq!(ids(&format!("{ends}[Service]\nKillMode=mixed\n"), &config), ["unit-kills-guard"]);
    }
}
