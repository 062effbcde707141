//! `cargo xtask faults --parts resets`: clients that are blocked in `read` notice a takeover if the service sets
//! `reset_connections`, and otherwise do not.

use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};
use harness::Interrupt;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::DEFAULT;
use super::cluster::{Cluster, Services};
use super::ground::{ASKED, CLIENT, Ground, INTERFACE, VIPS};
use super::observer::Observer;
use crate::tasks::{Options, TaskResults, in_scratch_dir};
use crate::time::{between, boot_ns};

/// The time from a takeover until every client must have an error.
const BOUND: Duration = Duration::from_secs(2);
/// The age of the connections at a takeover. Standbys read the holder's list every 500 ms.
const AGE: Duration = Duration::from_millis(1_500);
const WITHIN: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
const STACK_BYTES: usize = 64 * 1024;

/// The clients of one address.
#[derive(Debug)]
struct Group {
    name: &'static str,
    vip: usize,
    clients: usize,
    is_reset: bool,
}

const GROUPS: [Group; 3] = [
    Group { name: "IPv4", vip: ASKED[0], clients: 1_000, is_reset: true },
    Group { name: "IPv6", vip: 2, clients: 1_000, is_reset: true },
    Group { name: "without the key", vip: ASKED[1], clients: 100, is_reset: false },
];

/// A way in which a holder loses its services.
type Event = fn(&mut Cluster, usize) -> Result<()>;

const EVENTS: [(&str, Event); 2] = [
    ("planned move", |cluster, holder| cluster.order(&["vip", "drain", &cluster.nodes[holder].name])),
    ("power loss", |cluster, holder| {
        cluster.ground.isolate(holder, true)?;
        cluster.nodes[holder].kill_all()
    }),
];

#[derive(Debug)]
struct Connection {
    client: TcpStream,
    /// The server never responds.
    _server: TcpStream,
    /// The time at which the client's `read` returned, and its result.
    returned: OnceLock<(u64, Result<usize, ErrorKind>)>,
}

/// Runs both takeovers on one cluster.
///
/// # Errors
/// The cluster cannot be started, or the run is [interrupted](crate::Interrupted).
pub fn run(options: &Options) -> Result<TaskResults> {
    let (_, descriptors_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, descriptors_max, descriptors_max)?;
    in_scratch_dir(options, &|_, program, dir, interrupt| play(&program.taskd, dir, interrupt))
}

fn play(taskd: &Path, dir: &Path, interrupt: &Interrupt) -> Result<TaskResults> {
    let ground = Ground::create(1, 3, 1)?;
    ground.net.ip(CLIENT, &format!("address add fd98::97/64 dev {INTERFACE} nodad\n"))?;
    let eyes = Observer::addresses(&ground, SAMPLE_INTERVAL)?;
    let mut cluster = Cluster::start(ground, dir, taskd, DEFAULT, interrupt)?;
    let file = dir.join("resets.toml");
    fs::write(&file, Services::Both.text().replacen("hold_down", "reset_connections = true\nhold_down", 1))?;
    cluster.order(&["config", "apply", &file.to_string_lossy()])?;
    interrupt.poll("the readiness of all nodes", WITHIN, || {
        Ok(cluster.page().filter(|page| page.trouble(&cluster.ground.node_names(), true).is_none()))
    })?;
    let mut results = TaskResults::default();
    for (name, event) in EVENTS {
        let holder = interrupt.poll("a holder", WITHIN, || Ok(eyes.owners(ASKED[0]).first().copied()))?;
        if eyes.owners(ASKED[1]) != [holder] {
            cluster.r#move(1, holder)?;
        }
        let is_held = || GROUPS.iter().all(|group| eyes.owners(group.vip) == [holder]);
        interrupt.poll("the move of both services to one node", WITHIN, || Ok(is_held().then_some(())))?;
        let groups =
            GROUPS.iter().map(|group| connect(&cluster.ground, holder, group)).collect::<Result<Vec<_>>>()?;
        let judge = || {
            interrupt.sleep(AGE)?;
            eyes.begin();
            event(&mut cluster, holder)?;
            let taken_ns = interrupt.poll("the takeover", WITHIN, || takeovers(&eyes, holder))?;
            // The extra time shows by how much a bound is missed, and that the other clients stay blocked.
            interrupt.sleep(BOUND + BOUND / 2)?;
            for ((group, connections), taken_ns) in GROUPS.iter().zip(&groups).zip(taken_ns) {
                let (line, is_correct) = verdict(group, connections, taken_ns);
                let line = format!("{name}, {}: {line}", group.name);
                results.table += &format!("{line}\n");
                results.violations.extend((!is_correct).then_some(line));
            }
            Ok(())
        };
        while_blocked(&groups, judge)?;
    }
    results.table += &format!("{} violations", results.violations.len());
    Ok(results)
}

/// Opens the connections of a group. Half of the IPv4 clients reach a dual-stack server, whose sockets have mapped addresses.
fn connect(ground: &Ground, holder: usize, group: &Group) -> Result<Vec<Connection>> {
    let address = VIPS[group.vip];
    let dual_stack = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let own_family = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { dual_stack };
    let bind = |any| ground.net.on(&ground.nodes[holder].0, || TcpListener::bind((any, 0)));
    let listeners = [bind(own_family)??, bind(dual_stack)??];
    let open = |listener: &TcpListener| {
        let server = SocketAddr::new(address, listener.local_addr()?.port());
        let client = TcpStream::connect_timeout(&server, WITHIN)
            .with_context(|| format!("failed to connect to {server}"))?;
        Ok(Connection { client, _server: listener.accept()?.0, returned: OnceLock::new() })
    };
    ground.net.on(CLIENT, || listeners.iter().cycle().take(group.clients).map(open).collect())?
}

/// Calls `work` while one thread for each connection is blocked in `read`.
fn while_blocked(groups: &[Vec<Connection>], work: impl FnOnce() -> Result<()>) -> Result<()> {
    thread::scope(|scope| {
        let started = groups.iter().flatten().try_for_each(|connection| {
            let read = move || {
                let result = (&connection.client).read(&mut [0]).map_err(|error| error.kind());
                connection.returned.get_or_init(|| (boot_ns(), result));
            };
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, read).map(drop)
        });
        let result = started.context("failed to start a client").and_then(|()| work());
        for connection in groups.iter().flatten() {
            // This fails for a connection that was reset.
            let _ = connection.client.shutdown(Shutdown::Both);
        }
        result
    })
}

/// Returns the time at which each group's address appeared on another node, once all have.
fn takeovers(eyes: &Observer, holder: usize) -> Result<Option<Vec<u64>>> {
    let record = eyes.record()?;
    let taken_ns = |group: &Group| {
        let is_taken =
            |has: &[u32]| (0..has.len()).any(|node| node != holder && has[node] & (1 << group.vip) != 0);
        record.sights.iter().find(|sight| is_taken(&sight.has)).map(|sight| sight.at_ns)
    };
    Ok(GROUPS.iter().map(taken_ns).collect())
}

/// Describes what a group's clients have noticed, and returns true if that is correct.
fn verdict(group: &Group, connections: &[Connection], taken_ns: u64) -> (String, bool) {
    let returned: Vec<_> = connections.iter().filter_map(|connection| connection.returned.get()).collect();
    let resets = returned.iter().filter(|(_, result)| *result == Err(ErrorKind::ConnectionReset));
    let mut times: Vec<_> = resets.map(|(at_ns, _)| between(taken_ns, *at_ns)).collect();
    times.sort();
    let blocked = connections.len() - returned.len();
    let mut line =
        format!("{} of {} clients were reset, and {blocked} stayed blocked", times.len(), connections.len());
    if let Some(slowest) = times.last() {
        line += &format!(
            "; after the takeover, median {} ms, maximum {} ms",
            times[times.len() / 2].as_millis(),
            slowest.as_millis()
        );
    }
    let is_prompt = times.len() == connections.len() && times.last() <= Some(&BOUND);
    (line, if group.is_reset { is_prompt } else { returned.is_empty() })
}
