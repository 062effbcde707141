//! Whether the ensemble survives the loss of a server, and its servers fit the nodes' configuration.

use std::time::Duration;

use ensemble::{Mode, PEERS_MAX, Silence, Srvr};
use node_config::Config;

use crate::facts::zookeeper::Server;
use crate::report::{Finding, Report};

/// Last step of a remedy that changes the files of servers. One after the other, they keep their majority.
pub(super) const RESTART: &str = "then restart the servers one after the other: systemctl restart zookeeper";

/// Judges the servers as one ensemble. `members` is the number of nodes, if that is known.
pub(crate) fn ensemble(servers: &[Server], members: usize) -> Report {
    const CHECK: &str = "ZooKeeper";
    if servers.iter().any(|server| server.is_keeper) {
        return Report::of(CHECK, Vec::new(), "the keeper answers");
    }
    if let [Server { address, srvr: Err(Silence::Closed), .. }] = servers {
        let reason =
            format!("{address} closes connections, as a private keeper does to other users: ask as root");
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
    // A follower has a leader, also where the nodes do not name that one. A server alone serves nobody else's nodes.
    let has_majority =
        !leaders.is_empty() || !with(Mode::Follower).is_empty() || servers.len() == alone.len();
    let mut findings = down(servers, has_majority).into_iter().collect::<Vec<_>>();
    let apart: Vec<_> = leaders.iter().chain(&alone).cloned().collect();
    if apart.len() > 1 {
        findings.push(Finding::error(
            "zookeeper-apart",
            format!("{} do not belong to one ensemble: each of them serves without the other", text::and(&apart)),
            "the nodes form several clusters, each with a leader, which run the same schedules and hold the same addresses",
            format!("write the same server.N lines into zoo.cfg of every server, {RESTART}"),
        ));
    }
    findings.extend(count(servers, !alone.is_empty(), members));
    for server in servers {
        if let Ok(Srvr::Serves { version, .. }) = &server.srvr
            && is_old(version)
        {
            findings.push(Finding::error(
                "zookeeper-old",
                format!("ZooKeeper {version} runs at {}, and taskd needs 3.6 or newer", server.address),
                "nodes cannot rely on what it answers, and may fail to join",
                "upgrade ZooKeeper on every server, one after the other",
            ));
        }
    }
    let mut report = Report::of(CHECK, findings, format!("{} servers answer", servers.len()));
    let mute: Vec<_> = servers
        .iter()
        .filter(|server| server.srvr == Ok(Srvr::Forbidden))
        .map(|server| server.address.clone())
        .collect();
    if !mute.is_empty() {
        let reason = format!(
            "{} may not say how it is: add srvr to 4lw.commands.whitelist in zoo.cfg",
            text::and(&mute)
        );
        report.unchecked.extend(Report::unchecked(CHECK, reason).unchecked);
    }
    report
}

/// Reports servers that do not serve. `serves` is true if others do, as a majority.
fn down(servers: &[Server], serves: bool) -> Option<Finding> {
    let state = |server: &Server| match &server.srvr {
        Ok(Srvr::NoQuorum) => Some(format!("{} has no majority", server.address)),
        Ok(Srvr::Serves { mode: Mode::ReadOnly, .. }) => {
            Some(format!("{} has lost the others", server.address))
        }
        Ok(Srvr::Serves { mode: Mode::Standalone, .. }) if !serves => {
            Some(format!("{} serves alone, without the others", server.address))
        }
        Ok(Srvr::Foreign) => Some(format!("{} is not ZooKeeper", server.address)),
        Ok(Srvr::Serves { .. } | Srvr::Forbidden) => None,
        Err(Silence::Refused) => Some(format!("{} does not run", server.address)),
        Err(why) => Some(format!("{}: {why}", server.address)),
    };
    let down: Vec<_> = servers.iter().filter_map(state).collect();
    let remedy = remedy(servers, servers.iter().find(|server| state(server).is_some())?);
    let what = text::and(&down);
    // A server that may not say its mode may serve.
    let serves = serves || servers.iter().any(|server| server.srvr == Ok(Srvr::Forbidden));
    Some(if serves {
        let problem = format!("{} of {} ZooKeeper servers do not serve: {what}", down.len(), servers.len());
        let consequence =
            "the ensemble survives fewer losses: without a majority no node leads, and nothing starts";
        Finding::warning("zookeeper-server-down", problem, consequence, remedy)
    } else {
        let problem = format!("the ZooKeeper servers have no majority: {what}");
        let is_alone =
            |server: &Server| matches!(server.srvr, Ok(Srvr::Serves { mode: Mode::Standalone, .. }));
        let consequence = match servers.iter().any(is_alone) {
            true => "nodes find no leader, or a cluster of their own on a server that the others do not know",
            false => "no node leads, nothing starts, and running tasks end after some 20 s",
        };
        Finding::error("zookeeper-no-quorum", problem, consequence, remedy)
    })
}

/// Says how `servers` come to serve, of which `down` is the first that does not.
fn remedy(servers: &[Server], down: &Server) -> String {
    // `--check` reads the members from ZooKeeper's files, which this machine may not have.
    let hosts: Vec<_> = servers.iter().map(|server| host_and_port(&server.address)).collect();
    let members: Vec<_> = hosts.iter().map(|(host, _)| *host).collect();
    let check = match (3..=PEERS_MAX).contains(&hosts.len()) && hosts.iter().all(|(_, port)| *port == "2181")
    {
        true => format!("taskd coordination setup --check --members {}", members.join(",")),
        false => "taskd coordination setup --check".to_owned(),
    };
    // Servers that run and do not find each other gain nothing from a start.
    let stopped = servers.iter().find(|server| server.srvr == Err(Silence::Refused));
    match stopped.or_else(|| down.srvr.is_err().then_some(down)) {
        Some(stopped) => {
            let (host, _) = host_and_port(&stopped.address);
            format!("on {host}: systemctl start zookeeper; journalctl -u zookeeper; then {check}")
        }
        None => format!(
            "see what keeps them apart: {check}; zoo.cfg needs the same server.N lines on every machine, which the same line of \
             taskd coordination setup writes there"
        ),
    }
}

fn host_and_port(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or((address, "2181"))
}

/// Reports a number of servers that survives less than it could.
fn count(servers: &[Server], is_alone: bool, members: usize) -> Option<Finding> {
    // The servers know all of them, and the nodes may name only some.
    let voting = |server: &Server| {
        let peers = server.conf.as_ref().or(server.local.as_ref().map(|local| &local.config))?.peers();
        Some(peers.iter().flatten().filter(|(_, peer)| peer.votes).count()).filter(|count| *count > 0)
    };
    let count = servers.iter().find_map(voting).unwrap_or(servers.len());
    if count == 1 || is_alone {
        // One machine is not highly available, whatever serves it.
        return (members > 1 && servers.len() == 1).then(|| {
            Finding::warning(
                "zookeeper-single",
                format!("{members} nodes depend on one ZooKeeper server, {}", servers[0].address),
                "while it is away, no node leads, and tasks end after some 20 s",
                "add two servers, since three survive the loss of one: taskd coordination setup --help",
            )
        });
    }
    count.is_multiple_of(2).then(|| {
        let survives = (count - 1) / 2;
        let losses = if survives == 0 { "no loss".to_owned() } else { format!("the loss of {survives}") };
        Finding::warning(
            "zookeeper-even",
            format!("the ensemble has {count} servers, an even number"),
            format!("it survives {losses}, no more than {} would, and has more that can fail", count - 1),
            format!("add a server, or take one out: server.N lines in zoo.cfg of every server, {RESTART}"),
        )
    })
}

/// True for versions before 3.6.
fn is_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    matches!((numbers.next(), numbers.next()), (Some(major), Some(minor)) if (major, minor) < (3, 6))
}

/// Judges whether the servers' timing fits that of the nodes.
pub(crate) fn timing(servers: &[Server], config: &Config) -> Report {
    const CHECK: &str = "ZooKeeper's timing";
    // Debian's ZooKeeper takes 3 s if its file says nothing.
    let told = servers.iter().find_map(|server| {
        let conf = server.conf.as_ref().or(server.local.as_ref().map(|local| &local.config))?;
        Some((server, conf, Duration::from_millis(conf.number("tickTime").unwrap_or(3_000))))
    });
    let Some((server, conf, tick)) = told else {
        return Report::unchecked(
            CHECK,
            "ask on a machine where a server runs, or add conf to 4lw.commands.whitelist in zoo.cfg",
        );
    };
    let ours = &config.coordination;
    let (address, seconds) = (&server.address, text::seconds);
    let mut findings = Vec::new();
    if tick > ours.tick {
        let is_longer = tick * 2 > ours.session_timeout;
        let problem = format!(
            "ZooKeeper's tickTime is {} at {address}, and coordination.tick is {}",
            seconds(tick),
            seconds(ours.tick)
        );
        let remedy = format!(
            "set tickTime={} in zoo.cfg of every server, {RESTART}; or coordination.tick = \"{}ms\" in every node's file",
            ours.tick.as_millis(),
            tick.as_millis()
        );
        findings.push(if is_longer {
            let consequence = format!(
                "sessions last {} instead of {}, and a lost leader is replaced that much later",
                seconds(tick * 2),
                seconds(ours.session_timeout)
            );
            Finding::warning("zookeeper-tick", problem, consequence, remedy)
        } else {
            let consequence = "a leader can still act after its session has ended, beside its successor";
            Finding::error("zookeeper-tick", problem, consequence, remedy)
        });
    }
    let limit = |name: &str, ticks: u32| {
        // -1 stands for the default.
        conf.number(name).map_or(tick * ticks, Duration::from_millis)
    };
    let (least, most) = (limit("minSessionTimeout", 2), limit("maxSessionTimeout", 20));
    let asked = ours.session_timeout;
    if findings.is_empty() && !(least..=most).contains(&asked) {
        let granted = asked.clamp(least, most);
        findings.push(Finding::warning(
            "zookeeper-session-timeout",
            format!(
                "the nodes ask for sessions of {}, and ZooKeeper grants {} to {} at {address}",
                seconds(asked),
                seconds(least),
                seconds(most)
            ),
            format!("sessions last {}: lost nodes are noticed at another time than the configuration says", seconds(granted)),
            format!(
                "set coordination.session_timeout = \"{}ms\" in every node's file, or change minSessionTimeout and \
                 maxSessionTimeout in zoo.cfg",
                granted.as_millis()
            ),
        ));
    }
    Report::of(CHECK, findings, format!("a tick of {}, as the nodes expect", seconds(tick)))
}

#[cfg(test)]
mod tests {
    use ensemble::ZooCfg;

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
        let refused = || server(3, Err(Silence::Refused));
        let old = server(3, Ok(Srvr::Serves { version: "3.5.9".to_owned(), mode: Follower, zxid: 1 }));
        // Servers, nodes, what is found.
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
            found.problem.contains("zk:3 serves alone") && found.remedy.contains("the same server.N lines")
        );
        let three: Vec<_> = ["a", "b", "c"]
            .iter()
            .map(|host| Server { address: format!("{host}:2181"), ..refused() })
            .collect();
        let remedy = &ensemble(&three, 3).findings[0].remedy;
        assert!(remedy.starts_with("on a: systemctl start zookeeper"), "{remedy}");
        assert!(remedy.ends_with("taskd coordination setup --check --members a,b,c"), "{remedy}");
        let keeper = Server { is_keeper: true, ..serves(1, Standalone) };
        assert_eq!(ids(&ensemble(&[keeper], 3)), [""; 0]);
        // The nodes name one server of three.
        let conf = ZooCfg::parse("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\n");
        let one = Server { conf: Some(conf), ..serves(1, Follower) };
        assert_eq!(ids(&ensemble(&[one], 3)), [""; 0]);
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
        config.coordination.session_timeout = Duration::from_secs(10);
        assert_eq!(found("tickTime=3000", &config), Some(("zookeeper-tick", Error)));
        assert_eq!(timing(&[serves(1, Mode::Leader)], &config).unchecked.len(), 1);
    }
}
