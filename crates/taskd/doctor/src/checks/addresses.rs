//! Whether this machine can hold virtual IPs, if it is configured to.

use std::path::Path;

use node_config::{Vip, VipBackend};

use crate::facts::network::Network;
use crate::facts::unit::Unit;
use crate::report::{Finding, Report};

/// Whether the node will have the capabilities to change addresses at its next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// The node has them through its unit, as root, or through `setcap`.
    Given,
    /// The named unit does not grant them.
    NotInUnit(String),
    /// The named binary lacks them, and does not run as root.
    NotInProgram(String),
}

impl Right {
    /// Determines the capabilities from the node's unit, if it has one. `in_program` is true if `setcap` has given them to the
    /// binary.
    pub(crate) fn of(unit: Option<&Unit>, is_root: bool, program: &Path, in_program: bool) -> Self {
        let Some(unit) = unit else {
            let is_given = is_root || in_program;
            return if is_given { Self::Given } else { Self::NotInProgram(program.display().to_string()) };
        };
        let names = |key: &str| unit.all(key).join(" ").to_ascii_uppercase();
        let has = |text: &str| ["CAP_NET_ADMIN", "CAP_NET_RAW"].iter().all(|name| text.contains(name));
        let is_bounded = unit.bound().is_some_and(|bound| !has(&bound));
        if !is_bounded && (unit.is_root() || has(&names("AmbientCapabilities")) || in_program) {
            Self::Given
        } else {
            Self::NotInUnit(unit.name.clone())
        }
    }
}

pub(crate) fn addresses(vip: &Vip, network: &Network, right: &Right) -> Report {
    const CHECK: &str = "virtual IPs";
    let is_meant = vip.backend == VipBackend::Netlink || !vip.interfaces.is_empty();
    if !is_meant || matches!(vip.backend, VipBackend::Off | VipBackend::DryRun) {
        return Report::of(CHECK, Vec::new(), "not configured on this node");
    }
    let mut findings = Vec::new();
    let (missing, hint) = match right {
        Right::Given => (None, String::new()),
        Right::NotInUnit(unit) => (
            Some(format!("{unit}.service")),
            format!(
                "run systemctl edit {unit} and add AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW under [Service]"
            ),
        ),
        Right::NotInProgram(program) => (
            Some(program.clone()),
            format!("run setcap cap_net_admin,cap_net_raw+ep {program}, and repeat this after each upgrade"),
        ),
    };
    if let Some(what) = missing {
        let problem =
            format!("{what} lacks the capabilities to manage addresses (CAP_NET_ADMIN and CAP_NET_RAW)");
        findings.push(if vip.backend == VipBackend::Netlink {
            Finding::error(
                "vip-not-permitted",
                problem,
                "the node cannot start (vip.backend is \"netlink\")",
                hint,
            )
        } else {
            let consequence =
                "the node manages virtual IPs in dry-run mode and does not add them to an interface";
            Finding::warning("vip-not-permitted", problem, consequence, hint)
        });
    }
    for (role, interface) in &vip.interfaces {
        if !network.interfaces.contains(interface) {
            let others: Vec<_> = network.interfaces.iter().filter(|name| *name != "lo").cloned().collect();
            let others = if others.is_empty() { "only lo".to_owned() } else { others.join(", ") };
            findings.push(Finding::error(
                "vip-interface-missing",
                format!("interface {interface}, configured for role {role:?}, does not exist on this machine"),
                "the node cannot hold virtual IPs that use this role",
                format!("set vip.interfaces.{role} to an existing interface ({others}) and reload the node with SIGHUP"),
            ));
        } else if network.settings_are_fixed && network.demoting.contains(interface) {
            findings.push(Finding::warning(
                "vip-demotes",
                format!("promote_secondaries is disabled on {interface}, and the node cannot enable it"),
                "removing the first address of a subnet also removes the other virtual IPs in that subnet",
                format!(
                    "run sysctl -w net.ipv4.conf.{interface}.promote_secondaries=1 from outside the container"
                ),
            ));
        }
    }
    Report::of(CHECK, findings, "this node can hold virtual IPs")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::unit::parsed;

    #[test]
    fn where_the_right_comes_from() {
        let ours = include_str!("../../../../../etc/taskd.service");
        let right = |text: &str, in_program| {
            Right::of(Some(&parsed("taskd", text)), false, Path::new("taskd"), in_program)
        };
        let none = Right::NotInUnit("taskd".to_owned());
        let without = ours.replace("AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW\n", "");
        assert_eq!([right(ours, false), right(&without, true)], [Right::Given, Right::Given]);
        assert_eq!(right(&without, false), none);
        assert_eq!(right(&without.replace("User=taskd\n", ""), false), Right::Given);
        assert_eq!(
            right("[Service]\nCapabilityBoundingSet=CAP_CHOWN", false),
            none,
            "root without its powers"
        );
        let by_hand = |is_root, in_program| Right::of(None, is_root, Path::new("/t"), in_program);
        assert_eq!([by_hand(true, false), by_hand(false, true)], [Right::Given, Right::Given]);
        assert_eq!(by_hand(false, false), Right::NotInProgram("/t".to_owned()));
    }

    #[test]
    fn only_nodes_that_are_meant_to_hold_addresses_are_judged() {
        let network = Network {
            interfaces: vec!["lo".into(), "eth0".into()],
            demoting: vec!["eth0".into()],
            settings_are_fixed: false,
            is_root: false,
        };
        let vip = |backend, interface: Option<&str>| {
            let mut vip = Vip::new(backend);
            vip.interfaces =
                interface.map(|name| ("storage".to_owned(), name.to_owned())).into_iter().collect();
            vip
        };
        let lacks = Right::NotInProgram("/usr/bin/taskd".to_owned());
        let fixed = Network { settings_are_fixed: true, ..network.clone() };
        for (vip, network, right, expected) in [
            (vip(VipBackend::Auto, None), &network, &lacks, vec![]),
            (vip(VipBackend::Off, Some("eth7")), &network, &lacks, vec![]),
            (vip(VipBackend::Netlink, None), &network, &lacks, vec!["vip-not-permitted"]),
            (vip(VipBackend::Auto, Some("eth0")), &network, &lacks, vec!["vip-not-permitted"]),
            (vip(VipBackend::Netlink, Some("eth0")), &network, &Right::Given, vec![]),
            (vip(VipBackend::Netlink, Some("eth0")), &fixed, &Right::Given, vec!["vip-demotes"]),
            (vip(VipBackend::Netlink, Some("eth1")), &network, &Right::Given, vec!["vip-interface-missing"]),
        ] {
            let report = addresses(&vip, network, right);
            let ids: Vec<_> = report.findings.iter().map(|finding| finding.id).collect();
            assert_eq!(ids, expected, "{vip:?}");
        }
    }
}
