//! Whether the ensemble tolerates the loss of a server, and its settings are compatible with the nodes' configuration.

use std::time::Duration;

use ensemble::{Mode, PEERS_MAX, Plan, Silence, Srvr, ZooCfg};
use node_config::Config;

use crate::facts::zookeeper::{Server, is_managed};
use crate::report::{Finding, Report};

/// The hint that regenerates the files of managed servers, and restarts them without a loss of the quorum.
const UPDATE: &str = "run sudo taskd cluster update on each server in turn";

/// Returns the hint for a setting that taskd generates on managed servers. Others need the manual `change`.
pub(super) fn reconfigure(is_managed: bool, change: &str) -> String {
    match is_managed {
        true => UPDATE.to_owned(),
        false => format!(
            "{change} on every server, then restart the servers one at a time with systemctl restart zookeeper"
        ),
    }
}

/// Checks the servers as one ensemble. `members` is the number of nodes, or 0 if it is unknown.
pub(crate) fn ensemble(servers: &[Server], members: usize) -> Report {
    const CHECK: &str = "ZooKeeper";
    if servers.iter().any(|server| server.is_keeper) {
        return Report::of(CHECK, Vec::new(), "the keeper is responding");
    }
    if let [Server { address, srvr: Err(Silence::Closed), .. }] = servers {
        let reason = format!(
            "{address} closed the connection; run taskd doctor as root if it is a private keeper, or set \
             coordination.tls if it is a secure port"
        );
        return Report::unchecked(CHECK, reason);
    }
    let mode = |server: &Server| match &server.srvr {
        Ok(Srvr::Serves { mode, .. }) => Some(*mode),
        _ => None,
    };
    let with = |wanted: Mode| {
        let found = servers.iter().filter(|server| mode(server) == Some(wanted));
        found.map(|server| server.address.clone()).collect::<Vec<_>>()
    };
    let (leaders, alone) = (with(Mode::Leader), with(Mode::Standalone));
    // A follower implies a leader, even if the nodes do not list it. Standalone servers count only if all servers are standalone.
    let has_majority =
        !leaders.is_empty() || !with(Mode::Follower).is_empty() || servers.len() == alone.len();
    let mut findings = tls(servers).into_iter().chain(down(servers, has_majority)).collect::<Vec<_>>();
    let apart: Vec<_> = leaders.iter().chain(&alone).cloned().collect();
    if apart.len() > 1 {
        findings.push(Finding::error(
            "zookeeper-apart",
            format!("ZooKeeper servers {} do not belong to the same ensemble", text::and(&apart)),
            "the nodes form separate clusters that run the same schedules and hold the same virtual IPs",
            change_members(servers, "use the same server.N lines in zoo.cfg"),
        ));
    }
    findings.extend(count(servers, !alone.is_empty(), members));
    for server in servers {
        if let Ok(Srvr::Serves { version, .. }) = &server.srvr
            && is_old(version)
        {
            findings.push(Finding::error(
                "zookeeper-old",
                format!("{} runs ZooKeeper {version}, but taskd requires 3.6 or later", server.address),
                "nodes cannot rely on the server's responses and may fail to join the cluster",
                "upgrade the ZooKeeper servers one at a time",
            ));
        }
    }
    let mut report = Report::of(CHECK, findings, format!("{0} of {0} servers are responding", servers.len()));
    let mute: Vec<_> = servers
        .iter()
        .filter(|server| server.srvr == Ok(Srvr::Forbidden))
        .map(|server| server.address.clone())
        .collect();
    if !mute.is_empty() {
        let reason = format!(
            "the srvr command is disabled on {}; add srvr to 4lw.commands.whitelist in zoo.cfg",
            text::and(&mute)
        );
        report.unchecked.extend(Report::unchecked(CHECK, reason).unchecked);
    }
    // Not a finding: Debian's packages are affected, and a finding would change the exit code on every such cluster.
    Report::all([report, write_loss(servers).map(|note| Report::note(CHECK, note)).unwrap_or_default()])
}

/// Recommends an upgrade of the ensemble's servers whose release can lose committed writes.
fn write_loss(servers: &[Server]) -> Option<String> {
    let describe = |server: &Server| match &server.srvr {
        Ok(Srvr::Serves { version, mode, .. }) if *mode != Mode::Standalone && can_lose_writes(version) => {
            Some(format!("{} ({version})", server.address))
        }
        _ => None,
    };
    let affected: Vec<_> = servers.iter().filter_map(describe).collect();
    (!affected.is_empty()).then(|| {
        format!(
            "the ZooKeeper release on {} can lose recent writes when the ensemble's leader fails; upgrade to 3.8.4 \
             or a later 3.8 release, or to 3.9.4 or later, which the package taskd-zookeeper provides \
             (see docs/guides/zookeeper.md)",
            text::and(&affected)
        )
    })
}

/// Reports servers that accept connections, but with which TLS fails.
fn tls(servers: &[Server]) -> Option<Finding> {
    let describe = |server: &Server| match &server.srvr {
        Err(Silence::Tls(reason)) => Some(format!("{} ({reason})", server.address)),
        _ => None,
    };
    let failed: Vec<_> = servers.iter().filter_map(describe).collect();
    let is_usable = servers.iter().any(|server| server.srvr.is_ok());
    let make = if is_usable { Finding::warning } else { Finding::error };
    (!failed.is_empty()).then(|| {
        make(
            "zookeeper-tls",
            format!("cannot establish a TLS connection to ZooKeeper at {}", text::and(&failed)),
            if is_usable { "this node depends on the remaining servers" } else { "this node cannot join the cluster" },
            "check that coordination.hosts lists each server's secureClientPort, and that the node and the server \
             trust each other's CA (ssl.keyStore.location and ssl.trustStore.location in zoo.cfg)",
        )
    })
}

/// Reports the servers that are not serving. `serves` is true if the others form a quorum.
fn down(servers: &[Server], serves: bool) -> Option<Finding> {
    let state = |server: &Server| match &server.srvr {
        Err(Silence::Tls(_)) => None,
        Ok(Srvr::NoQuorum) => Some(format!("{} has no quorum", server.address)),
        Ok(Srvr::Serves { mode: Mode::ReadOnly, .. }) => {
            Some(format!("{} is in read-only mode", server.address))
        }
        Ok(Srvr::Serves { mode: Mode::Standalone, .. }) if !serves => {
            Some(format!("{} is in standalone mode", server.address))
        }
        Ok(Srvr::Foreign) => Some(format!("{} is not a ZooKeeper server", server.address)),
        Ok(Srvr::Serves { .. } | Srvr::Forbidden) => None,
        Err(Silence::NotListening) => Some(format!("{} is not running", server.address)),
        Err(why) => Some(format!("{}: {why}", server.address)),
    };
    let down: Vec<_> = servers.iter().filter_map(state).collect();
    let hint = hint_for(servers, servers.iter().find(|server| state(server).is_some())?);
    let what = text::and(&down);
    // A server whose mode is unknown may be serving.
    let serves = serves
        || servers.iter().any(|server| matches!(server.srvr, Ok(Srvr::Forbidden) | Err(Silence::Tls(_))));
    Some(if serves {
        let problem =
            format!("{} of {} ZooKeeper servers are unavailable: {what}", down.len(), servers.len());
        let consequence = "the ensemble tolerates fewer failures; without a quorum, the cluster has no leader and no tasks start";
        Finding::warning("zookeeper-server-down", problem, consequence, hint)
    } else {
        let problem = format!("ZooKeeper has no quorum: {what}");
        let is_alone =
            |server: &Server| matches!(server.srvr, Ok(Srvr::Serves { mode: Mode::Standalone, .. }));
        let consequence = match servers.iter().any(is_alone) {
            true => "nodes either have no leader or form a separate cluster on the standalone server",
            false => {
                "the cluster has no leader, no tasks start, and running tasks are terminated after about 20 s"
            }
        };
        Finding::error("zookeeper-no-quorum", problem, consequence, hint)
    })
}

/// Returns the hint for restoring `servers`. `down` is the first one that is not serving.
fn hint_for(servers: &[Server], down: &Server) -> String {
    // `--check` reads the members from ZooKeeper's files, which this machine may not have.
    let hosts: Vec<_> = servers.iter().map(|server| host_and_port(&server.address)).collect();
    let members: Vec<_> = hosts.iter().map(|(host, _)| *host).collect();
    let check = match (3..=PEERS_MAX).contains(&hosts.len()) && hosts.iter().all(|(_, port)| *port == "2181")
    {
        true => format!("taskd coordination setup --check --members {}", members.join(",")),
        false => "taskd coordination setup --check".to_owned(),
    };
    // Starting a server does not help if all are running but cannot form a quorum.
    let stopped = servers.iter().find(|server| server.srvr == Err(Silence::NotListening));
    match stopped.or_else(|| down.srvr.is_err().then_some(down)) {
        Some(stopped) if is_managed(servers) => format!(
            "on {}, run sudo systemctl start taskd-zookeeper and check journalctl -u taskd-zookeeper. If that \
             machine is new, run taskd cluster join there instead; if it was replaced, {UPDATE} with the new list",
            host_and_port(&stopped.address).0
        ),
        None if is_managed(servers) => format!(
            "allow ports 2888 and 3888 between the servers, and check journalctl -u taskd-zookeeper; if \
             /etc/taskd/servers differs between them, {UPDATE} with the correct list"
        ),
        Some(stopped) => {
            let (host, _) = host_and_port(&stopped.address);
            format!(
                "on {host}, run systemctl start zookeeper and check journalctl -u zookeeper; then run {check}"
            )
        }
        None => format!(
            "run {check} to find the cause; zoo.cfg must have the same server.N lines on every server, so run \
             taskd coordination setup with the same arguments on each"
        ),
    }
}

fn change_members(servers: &[Server], change: &str) -> String {
    match is_managed(servers) {
        true => format!("{UPDATE}, with the same list of NAME=ADDRESS"),
        false => reconfigure(false, change),
    }
}

fn host_and_port(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or((address, "2181"))
}

/// Reports an ensemble with a single server or an even number of servers.
fn count(servers: &[Server], is_alone: bool, members: usize) -> Option<Finding> {
    // Prefer the servers' own member list, because the nodes may list only some of them.
    let voting = |server: &Server| {
        let peers = server.conf.as_ref().or(server.local.as_ref().map(|local| &local.config))?.peers();
        Some(peers.iter().flatten().filter(|(_, peer)| peer.votes).count()).filter(|count| *count > 0)
    };
    let count = servers.iter().find_map(voting).unwrap_or(servers.len());
    if count == 1 || is_alone {
        // A single node is not highly available anyway, so a single server is reported only for several nodes.
        let [only] = servers else { return None };
        return (members > 1).then(|| {
            Finding::warning(
                "zookeeper-single",
                format!("{members} nodes depend on a single ZooKeeper server, {}", only.address),
                "while that server is down, the cluster has no leader and running tasks are terminated after about 20 s",
                "add two servers so that the ensemble tolerates one failure; see taskd cluster init --help",
            )
        });
    }
    count.is_multiple_of(2).then(|| {
        let odd = count.saturating_sub(1);
        let losses = match odd / 2 {
0 => "no failures".to_owned(),
1 => "1 failure".to_owned(),
more => format!("{more} failures"),
};
        Finding::warning(
            "zookeeper-even",
            format!("the ZooKeeper ensemble has an even number of servers ({count})"),
            format!("the ensemble tolerates {losses}, the same as an ensemble of {odd}, but has more servers that can fail"),
            change_members(servers, "add or remove a server in the server.N lines of zoo.cfg"),
        )
    })
}

/// Returns true for versions before 3.6.
fn is_old(version: &str) -> bool {
    matches!(numbers(version)[..], [major, minor, ..] if (major, minor) < (3, 6))
}

/// Returns true for the supported versions that are affected by ZOOKEEPER-4785 or ZOOKEEPER-4925.
fn can_lose_writes(version: &str) -> bool {
    matches!(numbers(version)[..], [3, 6 | 7, ..] | [3, 8, 0..=3, ..] | [3, 9, 0 | 1 | 3, ..])
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// Checks that the servers' timing is compatible with that of the nodes.
pub(crate) fn timing(servers: &[Server], config: &Config) -> Report {
    const CHECK: &str = "ZooKeeper's timing";
    // Debian's ZooKeeper uses a tick of 3 s if its file does not set one.
    let reported = servers.iter().find_map(|server| {
        let conf = server.conf.as_ref().or(server.local.as_ref().map(|local| &local.config))?;
        Some((server, conf, Duration::from_millis(conf.number("tickTime").unwrap_or(3_000))))
    });
    let Some((server, conf, tick)) = reported else {
        return Report::unchecked(
            CHECK,
            "run taskd doctor on a ZooKeeper server, or add conf to 4lw.commands.whitelist in zoo.cfg",
        );
    };
    let ours = &config.coordination;
    let (address, seconds) = (&server.address, text::seconds);
    let mut findings = Vec::new();
    if tick > ours.tick {
        let session = tick.saturating_mul(2);
        let is_longer = session > ours.session_timeout;
        let problem = format!(
            "ZooKeeper's tickTime is {} at {address}, but coordination.tick is {}",
            seconds(tick),
            seconds(ours.tick)
        );
        let hint = format!(
            "{}; or set coordination.tick = \"{}ms\" on every node",
            reconfigure(is_managed(servers), &format!("set tickTime={} in zoo.cfg", ours.tick.as_millis())),
            tick.as_millis()
        );
        findings.push(if is_longer {
            let consequence = format!(
                "sessions last {} instead of {}, which delays the replacement of a failed leader",
                seconds(session),
                seconds(ours.session_timeout)
            );
            Finding::warning("zookeeper-tick", problem, consequence, hint)
        } else {
            let consequence = "a leader can continue to act after its session has expired, at the same time as its successor";
            Finding::error("zookeeper-tick", problem, consequence, hint)
        });
    }
    let limit = |name: &str, ticks: u32| {
        // A value of -1 selects the default.
        conf.number(name).map_or(tick.saturating_mul(ticks), Duration::from_millis)
    };
    let (least, most) = (limit("minSessionTimeout", 2), limit("maxSessionTimeout", 20));
    let requested = ours.session_timeout;
    if least > most {
        findings.push(Finding::error(
            "zookeeper-session-limits",
            format!(
                "ZooKeeper's minSessionTimeout ({}) exceeds its maxSessionTimeout ({}) at {address}",
                seconds(least),
                seconds(most)
            ),
            "the ZooKeeper server cannot start",
            "lower minSessionTimeout or raise maxSessionTimeout in zoo.cfg; the defaults are 2 and 20 times tickTime",
        ));
    } else if findings.is_empty() && !(least..=most).contains(&requested) {
        let granted = requested.max(least).min(most);
        findings.push(Finding::warning(
            "zookeeper-session-timeout",
            format!(
                "coordination.session_timeout is {}, but ZooKeeper at {address} only allows {} to {}",
                seconds(requested),
                seconds(least),
                seconds(most)
            ),
            format!("the effective session timeout is {}, so node failures are detected earlier or later than configured", seconds(granted)),
            format!(
                "set coordination.session_timeout = \"{}ms\" on every node, or change minSessionTimeout and \
                 maxSessionTimeout in zoo.cfg",
                granted.as_millis()
            ),
        ));
    }
    let fine = format!("tickTime is {}, which is compatible with coordination.tick", seconds(tick));
    // Not a finding: earlier releases generated such settings, and a finding would change the exit code on all of their clusters.
    let note = slow_election(servers, config).map(|note| Report::note(CHECK, note));
    Report::all([Report::of(CHECK, findings, fine), note.unwrap_or_default()])
}

/// Recommends the generated timing if a server waits longer for a failed leader.
fn slow_election(servers: &[Server], config: &Config) -> Option<String> {
    let timing = Plan::timing(config.tasks.log_bytes_budget, config.coordination.tick);
    let lines = timing.map(|setting| format!("{}={}", setting.name, setting.value));
    let wait = |conf: &ZooCfg| {
        Some(Duration::from_millis(conf.number("tickTime")?.saturating_mul(conf.number("syncLimit")?)))
    };
    let recommended = wait(&ZooCfg::parse(&lines.join("\n")))?;
    let members = servers.iter().filter_map(|server| {
        let conf = server.conf.as_ref().or(server.local.as_ref().map(|local| &local.config))?;
        Some((wait(conf).filter(|_| conf.peers().len() > 1)?, &server.address))
    });
    let (longest, address) = members.max().filter(|(longest, _)| *longest > recommended)?;
    let hint = match is_managed(servers) {
        true => UPDATE.to_owned(),
        false => format!(
            "on one server at a time, repeat taskd coordination setup with --replace --restart, or set {} in \
             zoo.cfg and restart the server",
            text::and(&lines)
        ),
    };
    Some(format!(
        "ZooKeeper at {address} replaces a failed leader only after {} (tickTime × syncLimit) instead of {}, which \
         delays failover and can keep virtual IPs down; {hint}",
        text::seconds(longest),
        text::seconds(recommended)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(port: u16, srvr: Result<Srvr, Silence>) -> Server {
        Server { address: format!("zk:{port}"), srvr, is_keeper: false, conf: None, local: None }
    }

    fn serves(port: u16, mode: Mode) -> Server {
        server(port, Ok(Srvr::Serves { version: "3.8.0".to_owned(), mode, zxid: 1 }))
    }

    fn ids(report: &Report) -> Vec<&str> {
        report.findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn ensembles() {
        use Mode::{Follower, Leader, Standalone};
        let three = [serves(1, Leader), serves(2, Follower), serves(3, Follower)];
        let refused = || server(3, Err(Silence::NotListening));
        let old = server(3, Ok(Srvr::Serves { version: "3.5.9".to_owned(), mode: Follower, zxid: 1 }));
        // Each row has the servers, the number of nodes, and the expected findings.
        let rows: [(&[Server], usize, &[&str]); 9] = [
            (&three, 3, &[]),
            (&three[..2], 3, &["zookeeper-even"]),
            (&[serves(1, Leader), serves(2, Follower), refused()], 3, &["zookeeper-server-down"]),
            (&[server(1, Ok(Srvr::NoQuorum)), refused(), refused()], 3, &["zookeeper-no-quorum"]),
            (&[serves(1, Standalone)], 1, &[]),
            (&[serves(1, Standalone)], 3, &["zookeeper-single"]),
            (&[serves(1, Standalone), serves(2, Standalone)], 2, &["zookeeper-apart"]),
            (&[serves(1, Leader), serves(2, Follower), old], 3, &["zookeeper-old"]),
            (&[server(1, Ok(Srvr::Forbidden))], 1, &[]),
        ];
        for (servers, members, expected) in rows {
            assert_eq!(ids(&ensemble(servers, members)), expected, "{servers:?}");
        }
        let apart = [server(1, Ok(Srvr::NoQuorum)), server(2, Ok(Srvr::NoQuorum)), serves(3, Standalone)];
        let found = &ensemble(&apart, 3).findings[0];
        assert_eq!((found.id, found.severity), ("zookeeper-no-quorum", crate::report::Severity::Error));
        assert!(
            found.problem.contains("zk:3 is in standalone mode")
                && found.remedy.contains("the same server.N lines")
        );
        let three: Vec<_> = ["a", "b", "c"]
            .iter()
            .map(|host| Server { address: format!("{host}:2181"), ..refused() })
            .collect();
        let remedy = &ensemble(&three, 3).findings[0].remedy;
        assert!(remedy.starts_with("on a, run systemctl start zookeeper"), "{remedy}");
        assert!(remedy.ends_with("taskd coordination setup --check --members a,b,c"), "{remedy}");
        let keeper = Server { is_keeper: true, ..serves(1, Standalone) };
        assert_eq!(ids(&ensemble(&[keeper], 3)), [""; 0]);
        // The nodes list only one of the three voting servers.
        let conf = ZooCfg::parse("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\n");
        let one = Server { conf: Some(conf), ..serves(1, Follower) };
        assert_eq!(ids(&ensemble(&[one], 3)), [""; 0]);
    }

    #[test]
    fn a_release_that_can_lose_writes_gets_a_note() {
        let notes = |version: &str, mode| {
            let server = server(1, Ok(Srvr::Serves { version: version.to_owned(), mode, zxid: 1 }));
            let report = ensemble(&[server], 1);
            assert_eq!(ids(&report), [""; 0]);
            report.notes
        };
        for version in ["3.6.3", "3.7.2", "3.8.0", "3.8.3", "3.9.1", "3.9.3"] {
            assert!(notes(version, Mode::Follower)[0].message.contains(&format!("zk:1 ({version})")));
            assert_eq!(notes(version, Mode::Standalone), []);
        }
        for version in ["3.8.4", "3.8.10", "3.9.2", "3.9.4", "3.10.0", "4.0.0", "unknown"] {
            assert_eq!(notes(version, Mode::Leader), [], "{version}");
        }
    }

    #[test]
    fn a_tls_failure_is_not_a_stopped_server() {
        use crate::report::Severity::{Error, Warning};
        let rejects = server(3, Err(Silence::Tls("unknown CA".to_owned())));
        let found = |servers: &[Server]| {
            ensemble(servers, 1).findings.iter().map(|it| (it.id, it.severity)).collect::<Vec<_>>()
        };
        assert_eq!(found(std::slice::from_ref(&rejects)), [("zookeeper-tls", Error)]);
        let three = [serves(1, Mode::Leader), serves(2, Mode::Follower), rejects];
        assert_eq!(found(&three), [("zookeeper-tls", Warning)]);
    }

    #[test]
    fn hints_for_a_managed_ensemble_name_its_unit_and_its_command() {
        let conf = Some(ZooCfg::parse("dataDir=/var/lib/taskd-zookeeper/version-2\ntickTime=3000"));
        let servers = [
            Server { conf, ..serves(1, Mode::Leader) },
            serves(2, Mode::Follower),
            server(3, Err(Silence::NotListening)),
        ];
        assert!(ensemble(&servers, 3).findings[0].remedy.contains("systemctl start taskd-zookeeper"));
        let config = Config::new("n1".parse().unwrap(), "zk");
        assert!(timing(&servers, &config).findings[0].remedy.starts_with(UPDATE));
    }

    #[test]
    fn extreme_settings_are_judged() {
        let config = Config::new("n1".parse().unwrap(), "zk");
        let values = ["0", "-1", "1", "2000", "60000", "18446744073709551615", "18446744073709551616", "x"];
        for tick in values {
            for (least, most) in values.into_iter().flat_map(|least| values.map(|most| (least, most))) {
                let conf = format!("tickTime={tick}\nminSessionTimeout={least}\nmaxSessionTimeout={most}");
                let server = Server { conf: Some(ZooCfg::parse(&conf)), ..serves(1, Mode::Leader) };
                let report = timing(&[server], &config);
                assert_ne!(report.findings.is_empty(), report.fine.is_empty(), "{conf}");
            }
        }
    }

    #[test]
    fn an_ensemble_that_replaces_its_leader_slowly_gets_a_note() {
        let config = Config::new("n1".parse().unwrap(), "zk");
        let member = |port, timing: &str| {
            let conf = ZooCfg::parse(&format!("{timing}\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2"));
            Server { conf: Some(conf), ..serves(port, Mode::Follower) }
        };
        let (generated, earlier) = ("tickTime=1000\nsyncLimit=2", "tickTime=2000\nsyncLimit=5");
        assert_eq!(timing(&[member(1, generated)], &config).notes, []);
        let report = timing(&[member(1, generated), member(2, earlier)], &config);
        assert_eq!(ids(&report), [""; 0]);
        let note = &report.notes[0].message;
        assert!(note.contains("zk:2") && note.contains("syncLimit=2"), "{note}");
        let standalone = Server { conf: Some(ZooCfg::parse(earlier)), ..serves(1, Mode::Standalone) };
        assert_eq!(timing(&[standalone], &config).notes, []);
    }

    #[test]
    fn timings() {
        let mut config = Config::new("n1".parse().unwrap(), "zk");
        let found = |conf: &str, config: &Config| {
            let server = Server { conf: Some(ZooCfg::parse(conf)), ..serves(1, Mode::Leader) };
            let report = timing(&[server], config);
            report.findings.first().map(|finding| (finding.id, finding.severity))
        };
        use crate::report::Severity::{Error, Warning};
        assert_eq!(found("tickTime=2000\nminSessionTimeout=-1", &config), None);
        assert_eq!(found("tickTime=500\n", &config), None, "shorter than expected is safe");
        assert_eq!(found("tickTime=3000", &config), Some(("zookeeper-tick", Warning)));
        let bounds = "tickTime=2000\nminSessionTimeout=10000\n";
        assert_eq!(found(bounds, &config), Some(("zookeeper-session-timeout", Warning)));
        let inverted = "tickTime=2000\nminSessionTimeout=60000\n";
        assert_eq!(found(inverted, &config), Some(("zookeeper-session-limits", Error)));
        config.coordination.session_timeout = Duration::from_secs(10);
        assert_eq!(found("tickTime=3000", &config), Some(("zookeeper-tick", Error)));
        assert_eq!(timing(&[serves(1, Mode::Leader)], &config).unchecked.len(), 1);
    }
}
