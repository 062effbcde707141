//! Whether the node's unit lets tasks live through a restart, and the node come back after a crash.

use std::time::Duration;

use node_config::{Config, OnStop, VipBackend};

use crate::facts::unit::Unit;
use crate::report::{Finding, Report};

/// Time that systemd waits for a stop if the unit does not say it.
const STOP_WITHIN: Duration = Duration::from_secs(90);

pub(crate) fn unit(unit: &Unit, config: &Config) -> Report {
    let name = &unit.name;
    let edit = |line: &str| format!("systemctl edit {name}, and write {line} below [Service]");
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
            format!("{name}.service kills the tasks at each restart (KillMode={kill_mode}), although they are to go on"),
            "an upgrade of taskd ends everything that runs, and it begins anew",
            edit("KillMode=process"),
        ));
    } else if kill_mode == "mixed"
        && !config.vip.interfaces.is_empty()
        && config.vip.backend != VipBackend::Off
    {
        findings.push(Finding::warning(
            "unit-kills-guard",
            format!("{name}.service kills the guard of virtual IPs at each stop (KillMode=mixed)"),
            "its addresses stay on this machine until the kernel's own timer removes them",
            edit("KillMode=process"),
        ));
    }
    let needed = match on_stop {
        OnStop::Drain => config.tasks.drain_deadline + config.stop.deadline,
        OnStop::Leave | OnStop::Kill => config.stop.deadline,
    };
    let given = unit.time("TimeoutStopSec").or_else(|| unit.time("TimeoutSec")).unwrap_or(STOP_WITHIN);
    if given < needed {
        let whole = needed.as_secs() + 10;
        findings.push(Finding::warning(
            "unit-stops-early",
            format!(
                "{name}.service kills a stop after {} s, and one may take {} s",
                given.as_secs(),
                needed.as_secs()
            ),
            "tasks that the stop waits for are killed, and begin anew elsewhere",
            edit(&format!("TimeoutStopSec={whole}")),
        ));
    }
    if matches!(unit.value("Restart"), None | Some("no")) {
        findings.push(Finding::warning(
            "unit-stays-down",
            format!("{name}.service does not start the node again after a crash (Restart=no)"),
            "the node is missing until somebody notices, and its tasks end with their fence",
            edit("Restart=on-failure"),
        ));
    }
    if config.exec.allow && !unit.is_on("Delegate") {
        findings.push(Finding::warning(
            "unit-not-delegated",
            format!("{name}.service does not let the node manage control groups (Delegate=yes is missing)"),
            "limits of whole tasks do not work, and what a task leaves behind can outlive it",
            edit("Delegate=yes"),
        ));
    }
    if config.exec.allow
        && unit.is_root()
        && unit.bound().is_some_and(|bound| !bound.contains("CAP_SYS_ADMIN"))
    {
        findings.push(Finding::warning(
            "unit-powerless-root",
            format!("{name}.service runs the node as root without root's powers (CapabilityBoundingSet)"),
            "tasks get no PID namespaces and run as root; with exec.user, the node takes none",
            edit("CapabilityBoundingSet=~"),
        ));
    }
    Report::of("unit", findings, format!("{name}.service leaves tasks running, and starts the node again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::unit::parsed;

    #[test]
    fn the_delivered_unit_is_fine_and_each_missing_line_is_found() {
        let ours = include_str!("../../../../etc/taskd.service");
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
        // Whoever ends tasks at each stop anyway loses nothing by the default mode.
        let ends = ours.replace("--on-stop leave", "").replace("KillMode=process\n", "");
        assert_eq!(ids(&ends, &config), [""; 0]);
        config.vip.backend = VipBackend::Auto;
        config.vip.interfaces.insert("storage".to_owned(), "eth1".to_owned());
        assert_eq!(ids(&format!("{ends}[Service]\nKillMode=mixed\n"), &config), ["unit-kills-guard"]);
    }
}
