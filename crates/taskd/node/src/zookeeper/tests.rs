//! Surveys of simulated servers, without sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};

use client::net::{Acceptor, Duplex, Network};
use futures::future::BoxFuture;
use proto::ensemble::{PortProbe, PortVerdict};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use super::*;

const THREE: &str = "server.1=10.0.0.1:2:3\nserver.2=10.0.0.2:2:3\nserver.3=10.0.0.3:2:3\n";
const ALL: &str = "10.0.0.1,10.0.0.2,10.0.0.3";

/// Server N has every address that ends with N.
#[derive(Debug, Default)]
struct Servers {
    /// The mode of each server, or `refuses`, `silent` or `forbidden`.
    modes: Mutex<&'static str>,
    /// The member list. `conf` is forbidden if it is empty.
    members: String,
    /// The server that lists 10.0.0.9 as the third member.
    outdated: Mutex<usize>,
    /// The server that runs with the ID 2.
    duplicate: Mutex<usize>,
    tls: Option<Tls>,
    connections: Mutex<JoinSet<io::Result<()>>>,
}

impl Network for Servers {
    fn bind(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        unreachable!("a survey only connects")
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let id: usize = address.split(['.', ':']).nth(3).unwrap().parse().unwrap();
        let forbidden = "it is not in the whitelist".to_owned();
        let srvr = match self.modes.lock().split(' ').nth(id - 1).unwrap() {
            "refuses" => return Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
            "silent" => return Box::pin(std::future::pending()),
            "forbidden" => forbidden.clone(),
            mode => format!("Zookeeper version: 3.9.4\nZxid: 0x1\nMode: {mode}\n"),
        };
        let claimed = if id == *self.duplicate.lock() { 2 } else { id };
        let conf = match self.members.as_str() {
            "" => forbidden,
            members => format!("serverId={claimed}\ntickTime=1000\n{members}"),
        };
        let conf = if id == *self.outdated.lock() { conf.replace("10.0.0.3", "10.0.0.9") } else { conf };
        let (near, far) = tokio::io::duplex(1 << 16);
        let tls = self.tls.clone();
        self.connections.lock().spawn(async move {
            let mut far: Box<dyn Duplex> = match tls {
                Some(tls) => Box::new(tls.accept(far).await?),
                None => Box::new(far),
            };
            let is_srvr = far.read_u32().await?.to_be_bytes() == *b"srvr";
            far.write_all(if is_srvr { srvr } else { conf }.as_bytes()).await?;
            far.shutdown().await
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn Duplex>) })
    }
}

fn summary(status: &EnsembleStatus) -> String {
    let server = |it: &EnsembleServer| format!("{}{} ", it.health, if it.votes { "" } else { "*" });
    let tolerated = status.tolerated_failures.map_or("?".to_owned(), |count| count.to_string());
    status.servers.iter().map(server).collect::<String>() + &tolerated
}

#[tokio::test]
async fn an_open_ipv6_port_does_not_hide_a_closed_ipv4_port() {
    let Ok(listener) = std::net::TcpListener::bind("[::1]:0") else { return harness::skip("no IPv6") };
    let port = listener.local_addr().unwrap().port();
    let monitor = Monitor(Arc::new(Inner {
        surveyor: Surveyor::new(Probe { network: Arc::new(Servers::default()), tls: None }, Vec::new()),
        term: Mutex::default(),
        local_servers: Mutex::default(),
        turn: Semaphore::new(1),
    }));
    for (addresses, is_open) in [("::1", true), ("127.0.0.77 ::1", false)] {
        monitor.0.surveyor.resolver.store("zk", addresses.split(' ').map(|it| it.parse().unwrap()).collect());
        let verdicts =
            monitor.probe_ports(&[PortProbe { host: "zk".into(), port, is_listening: true }]).await;
        assert_eq!(verdicts == [PortVerdict::Open], is_open, "{addresses}: {verdicts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_member_counts_once_however_it_is_configured() {
    let up = "leader follower follower";
    let failed = "leader follower refuses";
    let observed = &format!("{THREE}server.4=10.0.0.4:2:3:observer");
    let four = &format!("{ALL},10.0.0.4");
    // Each row has the hosts, the member list, the modes in consecutive surveys, and the last result.
    let rows: &[(&str, &str, &[&str], &str)] = &[
        (ALL, THREE, &[up], "up up up 1"),
        (ALL, THREE, &["silent leader follower"], "down up up 0"),
        (ALL, THREE, &["leader follower forbidden"], "up up unknown ?"),
        (ALL, "", &[failed], "up up down 0"),
        (ALL, "", &["leader follower standalone"], "up up down 0"),
        (four, observed, &["leader follower follower refuses"], "up up up down* 1"),
        (four, "", &["leader follower refuses observer"], "up up down up* 0"),
        (four, THREE, &["leader follower follower refuses"], "up up up down* 1"),
        ("zk.invalid", "", &[failed], "up up down 0"),
        ("one.invalid", THREE, &[up], "up up up 1"),
        ("10.0.0.1", THREE, &[up], "up up up 1"),
        ("10.0.0.1", THREE, &[failed], "up up unknown ?"),
        ("10.0.0.1", THREE, &[up, failed], "up up down 0"),
        ("10.0.0.1", "", &[up], "up ?"),
        ("10.0.0.1", "", &["standalone"], "up 0"),
        ("10.1.0.1,10.1.0.2,10.1.0.3", THREE, &[failed], "up up down 0"),
        ("10.0.0.1,10.1.0.1,10.0.0.2,10.0.0.3", THREE, &[failed], "up up down 0"),
    ];
    for (hosts, members, surveys, expected) in rows {
        let servers = Arc::new(Servers { members: (*members).to_owned(), ..Servers::default() });
        let surveyor = Surveyor::new(Probe { network: servers.clone(), tls: None }, parse(hosts));
        surveyor.resolver.store("zk.invalid", (1..=3).map(|id| IpAddr::from([10, 0, 0, id])).collect());
        // The second lookup of this name has failed.
        surveyor.resolver.store("one.invalid", vec![[10, 0, 0, 1].into()]);
        surveyor.resolver.store("one.invalid", Vec::new());
        let mut status = EnsembleStatus::default();
        for modes in *surveys {
            *servers.modes.lock() = modes;
            status = surveyor.survey(&|_| Vec::new()).await.0;
        }
        assert_eq!(summary(&status), *expected, "{hosts}: {surveys:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_expiry_of_a_server_is_known_even_after_it_has_passed() {
    const DAY_MS: u64 = 86_400_000;
    let dir = tempfile::tempdir().unwrap();
    let now_ms = proto::millis(std::time::UNIX_EPOCH.elapsed().unwrap());
    let ca = certificates::Authority::new(now_ms - 9 * DAY_MS).unwrap();
    let issue = |days| {
        let path = dir.path().join("node.pem");
        let node = certificates::Participant::Node("n1".parse().unwrap());
        std::fs::write(&path, ca.issue(&node, days, now_ms - 5 * DAY_MS).unwrap().bundle).unwrap();
        Tls::new(tls::Files::bundle(path).load(tls::NODE_NAME).unwrap())
    };
    for (days, health) in [(7, ServerHealth::Up), (2, ServerHealth::Unknown)] {
        let tls = issue(days);
        let expires_ms = tls.credentials().unwrap().own().expires_ms();
        let network =
            Arc::new(Servers { modes: Mutex::new("standalone"), tls: Some(tls), ..Servers::default() });
        let surveyor = Surveyor::new(Probe { network, tls: Some(issue(100)) }, parse("10.0.0.1"));
        let server = surveyor.survey(&|_| Vec::new()).await.0.servers.remove(0);
        assert_eq!((server.health, server.certificate_expires_ms), (health, Some(expires_ms)));
        assert!(server.problem.is_none_or(|problem| problem.contains("expired")));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outdated_member_list_counts_only_on_managed_servers() {
    for (package, expected) in [("taskd-zookeeper", "up up up 0"), ("zookeeper", "up up up 1")] {
        let servers = Arc::new(Servers {
            modes: Mutex::new("leader follower follower"),
            members: format!("dataDir=/var/lib/{package}/version-2\n{THREE}"),
            outdated: Mutex::new(2),
            ..Servers::default()
        });
        let surveyor = Surveyor::new(Probe { network: servers.clone(), tls: None }, parse(ALL));
        assert_eq!(summary(&surveyor.survey(&|_| Vec::new()).await.0), expected);
        *servers.outdated.lock() = 0;
        assert_eq!(summary(&surveyor.survey(&|_| Vec::new()).await.0), "up up up 1");
    }
}

fn three_servers(modes: &'static str, members: &str) -> (Arc<Servers>, Surveyor) {
    let servers =
        Arc::new(Servers { modes: Mutex::new(modes), members: members.to_owned(), ..Servers::default() });
    (servers.clone(), Surveyor::new(Probe { network: servers, tls: None }, parse(ALL)))
}

#[tokio::test(start_paused = true)]
async fn a_server_with_a_duplicate_id_counts_as_down() {
    for (duplicate, expected) in [(3, "up up down 0"), (1, "down up up 0")] {
        let (servers, surveyor) = three_servers("follower leader follower", THREE);
        *servers.duplicate.lock() = duplicate;
        let (status, _) = surveyor.survey(&|_| Vec::new()).await;
        assert_eq!(summary(&status), expected);
        assert_eq!(status.servers[duplicate - 1].duplicate_id, Some(2));
        *servers.duplicate.lock() = 0;
        assert_eq!(summary(&surveyor.survey(&|_| Vec::new()).await.0), "up up up 1");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_paths_between_running_servers_are_probed() {
    let (_, surveyor) = three_servers("leader follower refuses", THREE);
    let (_, plan) = surveyor.survey(&|_| Vec::new()).await;
    let probes =
        plan.iter().map(|(path, it)| format!("{} {}:{} {}", path.from, it.host, it.port, it.is_listening));
    let expected = [
        "10.0.0.1:2181 10.0.0.2:2 false",
        "10.0.0.1:2181 10.0.0.2:3 true",
        "10.0.0.2:2181 10.0.0.1:2 true",
        "10.0.0.2:2181 10.0.0.1:3 true",
    ];
    assert_eq!(Vec::from_iter(probes), expected);

    let (_, surveyor) = three_servers("leader follower follower", "");
    let (status, plan) = surveyor.survey(&|_| Vec::new()).await;
    assert!(plan.is_empty() && status.servers.iter().all(|server| server.unchecked.is_some()));
    assert_eq!(status.tolerated_failures, Some(1));
}

#[test]
fn a_failure_is_shown_once_a_second_survey_confirms_it() {
    use ServerHealth::{Down, Up};
    let mut term = Term::default();
    for (found, shown) in [(Down, Down), (Up, Up), (Down, Up), (Up, Up), (Down, Up), (Down, Down), (Up, Up)] {
        let mut status = EnsembleStatus::default();
        status.servers.push(EnsembleServer::default());
        status.servers[0].health = found;
        term.record(status);
        assert_eq!(term.confirmed.as_ref().unwrap().servers[0].health, shown);
    }
}
