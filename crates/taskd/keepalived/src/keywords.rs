//! Reports the keywords that are not converted.

use crate::mail;
use crate::report::Report;
use crate::report::Severity::{self, NotImported, NotNeeded, Warning};
use crate::syntax::Statement;

/// All other keywords of keepalived 2.2, with the reason that they are not converted. A `*` matches any text, and the first
/// matching row applies.
const KEYWORDS: &[(&str, Severity, &str)] = &[
    (
        "advert_int",
        NotNeeded,
        "coordination.session_timeout determines how quickly a failed node is detected",
    ),
    (
        "authentication auth_type auth_pass",
        NotNeeded,
        "nodes coordinate through ZooKeeper and send no VRRP packets",
    ),
    (
        "virtual_router_id *unicast* mcast_* vrrp_mcast_* version vrrp_version native_ipv6 *skip_check_adv_addr \
         *lower_prio_no_advert *higher_prio_send_advert *down_timer_adverts kernel_rx_buf_size vrrp_rx_bufs_* \
         log_unknown_vrids v3_checksum_as_v2 disable_local_igmp",
        NotNeeded,
        "taskd does not use VRRP",
    ),
    (
        "accept promote_secondaries dynamic_interfaces linkbeat_* global_tracking",
        NotNeeded,
        "taskd does not need this setting",
    ),
    (
        "debug *_no_swap *_priority min_auto_priority_delay *_cpu_affinity *_rlimit_rt* *process_name* *_rcv_bufs* \
         use_pid_dir instance child_wait_time umask random_seed reload_* include_check *_directory config_save_dir \
         data_use_instance",
        NotNeeded,
        "it applies only to the keepalived process",
    ),
    (
        "lvs_sync_daemon* lvs_timeouts lvs_flush* *checker* rs_init_notifies",
        Warning,
        "it affects only LVS, which taskd does not configure",
    ),
    ("lvs_id vrrp_iptables *_ipsets nftables*", NotNeeded, "taskd does not configure LVS or firewall rules"),
    (
        "*garp* vrrp_gna_interval",
        Warning,
        "taskd has its own schedule of announcements; see vip.announce_refresh",
    ),
    ("vrrp_strict strict_mode", Warning, "taskd does not filter packets for the addresses"),
    ("enable_script_security", Warning, "taskd does not check who can modify a script"),
    ("script_user user", Warning, "all scripts run as the node's exec.user"),
    ("vrrp_startup_delay", Warning, "a node is eligible as soon as its checks pass; consider failback_delay"),
    (
        "virtual_server* real_server lvs_*",
        NotImported,
        "taskd has no load balancer (LVS); keep keepalived for it, or use a proxy",
    ),
    (
        "use_vmac* vmac_* use_ipvlan",
        NotImported,
        "taskd has no virtual MAC addresses; it announces the holder's own address",
    ),
    ("virtual_rules static_* track_group", NotImported, "configure it with the machine's network manager"),
    (
        "*fifo* *notify_priority_changes notify_master_rx_lower_pri notify_deleted",
        NotImported,
        "hooks have no such event",
    ),
    ("*snmp* enable_traps *dbus*", NotImported, "monitor taskd through its metrics or its HTTP API"),
    ("bfd_instance track_bfd", NotImported, "taskd does not support BFD"),
    ("dont_track_primary", NotImported, "a node whose interface has no carrier never holds the service"),
    ("no_accept", NotImported, "taskd does not filter packets for the addresses"),
    (
        "track_src_ip vrf net_namespace* startup_script* shutdown_script* interface_up_down_delays init_file",
        NotImported,
        "taskd has no equivalent",
    ),
];

/// Reports a statement that the caller does not convert. Never quotes its arguments.
pub(crate) fn report(statement: &Statement, report: &mut Report) {
    let Statement { at, keyword, .. } = statement;
    let is_keyword = keyword.len() <= 40 && keyword.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let row =
        KEYWORDS.iter().find(|(patterns, ..)| patterns.split_whitespace().any(|it| matches(it, keyword)));
    match row {
        _ if mail::KEYWORDS.contains(&keyword.as_str()) => {}
        _ if !is_keyword => report.reject(at, "the line does not start with a keyword"),
        Some(_) if statement.is_off() => {
            report.add(at, NotNeeded, format!("{keyword}: it is turned off"));
        }
        Some((_, severity, reason)) => report.add(at, *severity, format!("{keyword}: {reason}")),
        None => report.warn(
            at,
            format!(
                "{keyword}: unknown keyword in this block; keepalived 2.2 ignores it, and so does the import"
            ),
        ),
    }
}

fn matches(pattern: &str, keyword: &str) -> bool {
    let part = pattern.trim_matches('*');
    match (pattern.starts_with('*'), pattern.ends_with('*')) {
        (true, true) => keyword.contains(part),
        (true, false) => keyword.ends_with(part),
        (false, true) => keyword.starts_with(part),
        (false, false) => keyword == part,
    }
}
