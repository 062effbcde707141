//! ZooKeeper's four-letter words (`ruok`, `srvr`, `mntr` …): plain-text queries for operators and monitoring, with responses in
//! the formats of ZooKeeper 3.8.0.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use clock::Instant;

use super::connections::Connections;
use crate::core::{ConnId, ConnectionInfo, Latency};

/// Version that the four-letter words report. ZooKeeper's clients parse the number at its beginning. The rest shows that
/// this server is not ZooKeeper.
const VERSION: &str =
    concat!("3.8.0-taskd-keeper-", env!("CARGO_PKG_VERSION"), ", built on taskd ", env!("CARGO_PKG_VERSION"));

/// A four-letter word: a plain-text command that ZooKeeper accepts on its client port, for operators and monitoring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdminCommand {
    Ruok,
    Srvr,
    Stat,
    Mntr,
    Conf,
    Isro,
    Envi,
    Cons,
    Dump,
    Dirs,
    Wchs,
    Srst,
    Crst,
    /// A known command that this server does not execute. The client gets the message that ZooKeeper gives for a command
    /// missing from its whitelist.
    Refused(&'static str),
}

impl AdminCommand {
    /// Returns the command that the first four bytes of a connection encode; `None` if an ordinary request begins. A request
    /// cannot be mistaken for a command, because the letters would be a frame length above every limit.
    pub(super) fn parse(first: [u8; 4]) -> Option<Self> {
        Some(match &first {
            b"ruok" => Self::Ruok,
            b"srvr" => Self::Srvr,
            b"stat" => Self::Stat,
            b"mntr" => Self::Mntr,
            b"conf" => Self::Conf,
            b"isro" => Self::Isro,
            b"envi" => Self::Envi,
            b"cons" => Self::Cons,
            b"dump" => Self::Dump,
            b"dirs" => Self::Dirs,
            b"wchs" => Self::Wchs,
            b"srst" => Self::Srst,
            b"crst" => Self::Crst,
            b"wchc" => Self::Refused("wchc"),
            b"wchp" => Self::Refused("wchp"),
            b"gtmk" => Self::Refused("gtmk"),
            b"stmk" => Self::Refused("stmk"),
            b"hash" => Self::Refused("hash"),
            _ => return None,
        })
    }

    /// Denies commands that show session ids or reset counters unless `peer` is on this machine. With a session's id, any client
    /// could close that session's connection by trying to resume it with a wrong password.
    fn restricted_for(self, peer: Option<IpAddr>) -> Self {
        if peer.is_some_and(|peer| peer.to_canonical().is_loopback()) {
            return self;
        }
        match self {
            Self::Cons => Self::Refused("cons"),
            Self::Dump => Self::Refused("dump"),
            Self::Srst => Self::Refused("srst"),
            Self::Crst => Self::Refused("crst"),
            other => other,
        }
    }
}

/// Executes a command received on the connection `asker`, and returns the response.
pub(super) fn respond(server: &mut Connections, asker: ConnId, command: AdminCommand) -> String {
    let mut text = String::new();
    let peer = server.core.connections().find(|info| info.conn == asker).map(|info| info.peer.ip());
    // Writing to a string cannot fail.
    let _ = match command.restricted_for(peer) {
        AdminCommand::Ruok => text.write_str("imok"),
        AdminCommand::Isro => text.write_str("rw"),
        AdminCommand::Srvr => summary(server, &mut text, None),
        AdminCommand::Stat => summary(server, &mut text, Some(asker)),
        AdminCommand::Mntr => monitor(server, &mut text),
        AdminCommand::Conf => configuration(server, &mut text),
        AdminCommand::Envi => environment(&mut text),
        AdminCommand::Cons => {
            list_connections(server, &mut text, asker, false).and_then(|()| text.write_str("\n"))
        }
        AdminCommand::Dump => dump(server, &mut text),
        AdminCommand::Dirs => {
            let size = bytes_in(&server.options.data_dir);
            write!(text, "datadir_size: {size}\nlogdir_size: {size}\n")
        }
        AdminCommand::Wchs => {
            let counts = server.core.watch_counts();
            let (connections, paths) = (counts.data_connections, counts.data_paths);
            let watches = counts.data_watches;
            write!(text, "{connections} connections watching {paths} paths\nTotal watches:{watches}\n")
        }
        AdminCommand::Srst => {
            server.core.reset_stats();
            text.write_str("Server stats reset.\n")
        }
        AdminCommand::Crst => {
            server.core.reset_connection_stats();
            text.write_str("Connection stats reset.\n")
        }
        AdminCommand::Refused(word) => {
            writeln!(text, "{word} is not executed because it is not in the whitelist.")
        }
    };
    text
}

fn summary(server: &Connections, text: &mut String, with_clients: Option<ConnId>) -> fmt::Result {
    writeln!(text, "Zookeeper version: {VERSION}")?;
    if let Some(asker) = with_clients {
        writeln!(text, "Clients:")?;
        list_connections(server, text, asker, true)?;
        writeln!(text)?;
    }
    let stats = server.core.stats();
    let latency = &stats.latency;
    writeln!(text, "Latency min/avg/max: {}/{}/{}", latency.min_ms(), mean(latency), latency.max_ms())?;
    writeln!(text, "Received: {}", stats.packets_received)?;
    writeln!(text, "Sent: {}", stats.packets_sent)?;
    writeln!(text, "Connections: {}", server.count())?;
    writeln!(text, "Outstanding: {}", server.outstanding())?;
    writeln!(text, "Zxid: {:#x}", server.synced_zxid())?;
    writeln!(text, "Mode: standalone")?;
    writeln!(text, "Node count: {}", server.core.state().counts().znodes)
}

/// Formats the mean latency in milliseconds as ZooKeeper does, with one to four decimals.
fn mean(latency: &Latency) -> String {
    let rounded = (latency.avg_ms() * 10_000.0).round() / 10_000.0;
    format!("{rounded:?}")
}

fn monitor(server: &Connections, text: &mut String) -> fmt::Result {
    let stats = server.core.stats();
    let counts = server.core.state().counts();
    let lines: [(&str, &dyn fmt::Display); 23] = [
        ("version", &VERSION),
        ("server_state", &"standalone"),
        ("ephemerals_count", &counts.ephemerals),
        ("num_alive_connections", &server.count()),
        ("avg_latency", &mean(&stats.latency)),
        ("outstanding_requests", &server.outstanding()),
        ("znode_count", &counts.znodes),
        ("global_sessions", &server.core.session_count()),
        ("local_sessions", &0),
        ("packets_sent", &stats.packets_sent),
        ("packets_received", &stats.packets_received),
        ("connection_drop_probability", &"0.0"),
        ("watch_count", &server.core.watch_counts().watches),
        ("auth_failed_count", &stats.auth_failed),
        ("min_latency", &stats.latency.min_ms()),
        ("max_latency", &stats.latency.max_ms()),
        ("max_file_descriptor_count", &descriptors_max()),
        ("open_file_descriptor_count", &descriptors_open()),
        ("approximate_data_size", &counts.data_bytes),
        ("uptime", &server.uptime().as_millis()),
        ("connection_rejected", &server.rejected()),
        ("stale_sessions_expired", &stats.sessions_expired),
        ("snap_count", &server.snapshots()),
    ];
    for (name, value) in lines {
        writeln!(text, "zk_{name}\t{value}")?;
    }
    Ok(())
}

fn configuration(server: &Connections, text: &mut String) -> fmt::Result {
    let options = &server.options;
    let dir = options.data_dir.display();
    let bytes = bytes_in(&options.data_dir);
    writeln!(text, "clientPort={}", server.address().port())?;
    writeln!(text, "secureClientPort=-1")?;
    writeln!(text, "dataDir={dir}\ndataDirSize={bytes}")?;
    writeln!(text, "dataLogDir={dir}\ndataLogSize={bytes}")?;
    writeln!(text, "tickTime={}", options.core.tick.as_millis())?;
    // ZooKeeper's limit per client address, which this server does not have; 0 means unlimited.
    writeln!(text, "maxClientCnxns=0")?;
    writeln!(text, "minSessionTimeout={}", options.session_min().as_millis())?;
    writeln!(text, "maxSessionTimeout={}", options.session_max().as_millis())?;
    writeln!(text, "clientPortListenBacklog={}", super::net::BACKLOG)?;
    writeln!(text, "serverId=0")
}

fn environment(text: &mut String) -> fmt::Result {
    let kernel = |name: &str| {
        let read = fs::read_to_string(Path::new("/proc/sys/kernel").join(name));
        read.map_or_else(|_| "<NA>".to_owned(), |value| value.trim().to_owned())
    };
    writeln!(text, "Environment:")?;
    writeln!(text, "zookeeper.version={VERSION}")?;
    writeln!(text, "host.name={}", kernel("hostname"))?;
    writeln!(text, "os.name={}", kernel("ostype"))?;
    writeln!(text, "os.arch={}", std::env::consts::ARCH)?;
    writeln!(text, "os.version={}", kernel("osrelease"))
}

fn list_connections(server: &Connections, text: &mut String, asker: ConnId, brief: bool) -> fmt::Result {
    for info in server.core.connections() {
        describe_connection(server, text, &info, asker, brief)?;
    }
    Ok(())
}

fn describe_connection(
    server: &Connections,
    text: &mut String,
    info: &ConnectionInfo<'_>,
    asker: ConnId,
    brief: bool,
) -> fmt::Result {
    let stats = info.stats;
    // The requesting connection has sent one command and is no longer read.
    let is_requester = info.conn == asker;
    let (interest, received) = if is_requester { (0, 1) } else { (1, stats.packets_received) };
    let queued = server.outstanding_of(info.conn);
    write!(
        text,
        " /{}[{interest}](queued={queued},recved={received},sent={}",
        info.peer, stats.packets_sent
    )?;
    if !brief && info.session != 0 {
        write!(text, ",sid={:#x},lop={},est={}", info.session, stats.last_op, stats.established_ms)?;
        write!(text, ",to={}", info.timeout_ms)?;
        if stats.last_cxid >= 0 {
            write!(text, ",lcxid={:#x}", stats.last_cxid)?;
        }
        write!(text, ",lzxid={:#x},lresp={}", stats.last_zxid, stats.last_response_ms)?;
        let latency = &stats.latency;
        write!(text, ",llat={},minlat={}", stats.last_latency_ms, latency.min_ms())?;
        write!(text, ",avglat={},maxlat={}", latency.avg_ms() as u64, latency.max_ms())?;
    }
    writeln!(text, ")")
}

fn dump(server: &Connections, text: &mut String) -> fmt::Result {
    let now = server.now();
    // Converts an instant of the monotonic clock to a date.
    let date = |ms: u64| java_date(now.wall_ms + ms as i64 - (now.monotonic.as_nanos() / 1_000_000) as i64);
    writeln!(text, "SessionTracker dump:")?;
    let buckets: Vec<_> = server.core.expiries().collect();
    let sessions: usize = buckets.iter().map(|(_, sessions)| sessions.len()).sum();
    writeln!(text, "Session Sets ({})/({sessions}):", buckets.len())?;
    for (due_ms, sessions) in &buckets {
        writeln!(text, "{} expire at {}:", sessions.len(), date(*due_ms))?;
        for session in *sessions {
            writeln!(text, "\t{session:#x}")?;
        }
    }
    writeln!(text, "ephemeral nodes dump:")?;
    let ephemerals: Vec<_> = server.core.state().all_ephemerals().collect();
    writeln!(text, "Sessions with Ephemerals ({}):", ephemerals.len())?;
    for (session, paths) in ephemerals {
        writeln!(text, "{session:#x}:")?;
        for path in paths {
            writeln!(text, "\t{path}")?;
        }
    }
    writeln!(text, "Connections dump:")?;
    // A connection expires with its session; one without a session when its handshake is overdue.
    let due: BTreeMap<i64, u64> = buckets
        .iter()
        .flat_map(|(due_ms, sessions)| sessions.iter().map(move |session| (*session, *due_ms)))
        .collect();
    let mut sets: BTreeMap<u64, Vec<ConnectionInfo<'_>>> = BTreeMap::new();
    for info in server.core.connections() {
        let handshake = server.handshake_due(info.conn).unwrap_or(now.monotonic);
        let due_ms = due.get(&info.session).copied().unwrap_or_else(|| in_ms(handshake));
        sets.entry(due_ms).or_default().push(info);
    }
    let connections: usize = sets.values().map(Vec::len).sum();
    writeln!(text, "Connections Sets ({})/({connections}):", sets.len())?;
    for (due_ms, infos) in &sets {
        writeln!(text, "{} expire at {}:", infos.len(), date(*due_ms))?;
        for info in infos {
            writeln!(text, "\tip: /{} sessionId: {:#x}", info.peer, info.session)?;
        }
    }
    Ok(())
}

fn in_ms(instant: Instant) -> u64 {
    instant.as_nanos() / 1_000_000
}

/// Formats a Unix time in milliseconds like Java's `Date`, in UTC.
fn java_date(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("%a %b %d %H:%M:%S UTC %Y").to_string()
}

/// Returns the total size of the files in a directory; 0 if it cannot be read.
fn bytes_in(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries.flatten().filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum()
}

fn descriptors_open() -> usize {
    fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

fn descriptors_max() -> u64 {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next());
    soft.and_then(|soft| soft.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_have_javas_format() {
        for (ms, expected) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (1_795_427_639_999, "Mon Nov 23 09:53:59 UTC 2026"),
            (951_782_400_000, "Tue Feb 29 00:00:00 UTC 2000"),
            (4_107_542_399_000, "Sun Feb 28 23:59:59 UTC 2100"),
        ] {
            assert_eq!(java_date(ms), expected);
        }
    }

    #[test]
    fn only_known_commands_are_recognized() {
        assert_eq!(AdminCommand::parse(*b"ruok"), Some(AdminCommand::Ruok));
        assert_eq!(AdminCommand::parse(*b"RUOK"), None);
        assert_eq!(AdminCommand::parse(45_i32.to_be_bytes()), None);
    }

    #[test]
    fn session_ids_are_shown_on_this_machine_only() {
        let (here, away) = (["127.0.0.1", "::1", "::ffff:127.0.0.1"], ["10.0.0.1", "fe80::1"]);
        let peers = |texts: &[&str]| texts.iter().map(|text| text.parse().ok()).collect::<Vec<_>>();
        for command in [b"cons", b"dump", b"srst", b"crst"].map(|word| AdminCommand::parse(*word).unwrap()) {
            assert!(
                peers(&here).into_iter().all(|peer| command.restricted_for(peer) == command),
                "{command:?}"
            );
            let refused = |peer| matches!(command.restricted_for(peer), AdminCommand::Refused(_));
            assert!(peers(&away).into_iter().all(refused) && refused(None), "{command:?}");
        }
        assert!(
            peers(&away)
                .into_iter()
                .all(|peer| AdminCommand::Srvr.restricted_for(peer) == AdminCommand::Srvr)
        );
    }
}
