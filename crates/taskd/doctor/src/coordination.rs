//! Collects the facts about ZooKeeper and runs its checks.

use std::path::Path;

use coord::{ClientRuntime, Hosts, Options};
use ensemble::{Mode, Silence, Srvr};
use node_config::{Config, tls_credentials};
use proto::status::{ClusterStatus, CoordinationKind};
use tls::Tls;
use tunnel::Tunnel;

use crate::checks;
use crate::facts::zookeeper::{self, Server};
use crate::protected::{Kind, Protected};
use crate::report::Report;
use crate::settings::Settings;

/// The facts about the ensemble.
#[derive(Debug)]
pub(crate) struct Seen {
    servers: Vec<Server>,
    /// The cluster's znodes that every client can modify, or the reason why they could not be listed.
    exposed: Result<Vec<String>, String>,
}

impl Seen {
    /// Lists the key stores of the servers on this machine, except files that `config` references too.
    pub(crate) fn key_stores(&self, config: &Config) -> Vec<Protected> {
        let local = self.servers.iter().filter_map(|server| server.local.as_ref());
        let names = ["ssl.keyStore.location", "ssl.quorum.keyStore.location"];
        let paths = local.flat_map(|local| names.map(|name| local.config.get(name))).flatten().map(Path::new);
        let own = paths.filter(|path| path.is_absolute() && Some(*path) != config.tls.cert.as_deref());
        own.map(|path| Protected::of_any_owner(Kind::KeyStore, path)).collect()
    }
}

/// Returns true if the nodes use taskd's keeper, to which the ZooKeeper checks do not apply.
pub(crate) fn is_keeper(status: &ClusterStatus) -> bool {
    let kind = status.coordination.service.as_ref().map(|service| service.kind);
    matches!(kind, Some(CoordinationKind::EmbeddedKeeper | CoordinationKind::Keeper))
}

/// Returns the connection options for the ZooKeeper ensemble in a node's status, or `None` for a keeper.
pub(crate) fn of_status(status: &ClusterStatus) -> Option<Options> {
    let hosts: Hosts = status.coordination.hosts.parse().ok()?;
    (!is_keeper(status)).then(|| Options::new(hosts.ensemble(), hosts.path.unwrap_or_default()))
}

/// Queries every server, and then reads the ACLs of the cluster's data from one of them. Uses TLS if `config` enables it.
pub(crate) async fn look(options: &Options, config: &Config) -> Seen {
    let failed = |why: String| Seen { servers: Vec::new(), exposed: Err(why) };
    let hosts = match options.hosts.parse::<Hosts>() {
        Ok(hosts) => hosts,
        Err(error) => return failed(error.to_string()),
    };
    let tls = match config.coordination.tls.then(|| tls_credentials(&config.tls, &config.node.id)) {
        Some(Ok(credentials)) => credentials.map(Tls::new),
        Some(Err(problem)) => return failed(problem.to_string()),
        None => None,
    };
    let servers = zookeeper::read(&hosts, tls.as_ref()).await;
    let exposed = match open_to_sessions(&servers) {
        Ok(open) => exposed(&open, options, config, tls).await,
        Err(why) => Err(why.to_owned()),
    };
    Seen { servers, exposed }
}

/// Returns a connect string of the servers on which a session may be opened, or the reason why there are none. A session adds to
/// a server's transaction log, so servers that are not set up yet are excluded: the setup restarts a server automatically only
/// while that log is empty.
fn open_to_sessions(servers: &[Server]) -> Result<String, &'static str> {
    let is_open = |server: &&Server| match server.srvr {
        _ if server.is_keeper => false,
        Ok(Srvr::Serves { mode: Mode::Standalone, zxid, .. }) => servers.len() == 1 && zxid > 0,
        Ok(Srvr::Serves { mode, .. }) => mode != Mode::ReadOnly,
        Ok(Srvr::Forbidden) => true,
        _ => false,
    };
    let open: Vec<_> = servers.iter().filter(is_open).map(|server| server.address.as_str()).collect();
    if open.is_empty() { Err("no server is an active member of an ensemble") } else { Ok(open.join(",")) }
}

/// Reads the ACLs in a session with `hosts`. The ZooKeeper client needs the tunnel for TLS.
async fn exposed(
    hosts: &str,
    options: &Options,
    config: &Config,
    tls: Option<Tls>,
) -> Result<Vec<String>, String> {
    let mut config = config.clone();
    config.coordination.hosts = Some(hosts.to_owned());
    let tunnel = tunnel::open(&config, tls.unwrap_or_default()).await.map_err(|error| error.to_string())?;
    let near = tunnel.as_ref().map_or_else(|| hosts.to_owned(), Tunnel::hosts);
    let runtime = ClientRuntime::start().map_err(|error| error.to_string())?;
    let found = coord::exposed(&Options { hosts: near.clone(), ..options.clone() }, &runtime).await;
    found.map_err(|error| text::with_causes(&error).replace(&near, hosts))
}

/// Checks the ensemble. `status` is the cluster status, if a node responded. `is_private` is true if the data directory marks the
/// node as private.
pub(crate) fn evaluate(
    seen: &Seen,
    settings: &Settings,
    status: Option<&ClusterStatus>,
    is_private: bool,
) -> Report {
    let (servers, config) = (&seen.servers, &settings.config);
    if servers.iter().any(|server| server.is_keeper) || status.is_some_and(is_keeper) {
        return Report::default();
    }
    if let (true, Err(why)) = (servers.is_empty(), &seen.exposed) {
        return Report::unchecked("ZooKeeper", why);
    }
    if !settings.is_known() && may_require_tls(servers) {
        let reason = "the servers do not respond to unencrypted queries and may require TLS; run taskd doctor as root on a node";
        return Report::unchecked("ZooKeeper", reason);
    }
    let members = status.map_or(0, |status| status.members.len());
    let access = status.and_then(|status| status.access.as_ref());
    let has_rules = match access {
        Some(access) => access.rules != "open",
        None => config.access.file.is_some() || config.access.open == Some(false) || is_private,
    };
    let mut parts =
        vec![checks::zookeeper::ensemble(servers, members), checks::server::servers(servers, config)];
    // The node's timing settings are unknown without its configuration file.
    parts.extend(settings.is_known().then(|| checks::zookeeper::timing(servers, config)));
    parts.push(match &seen.exposed {
        Ok(exposed) => checks::server::exposure(exposed, &config.coordination, has_rules),
        Err(why) => Report::unchecked("ZooKeeper's ACLs", why),
    });
    Report::all(parts)
}

/// Returns true if a server reacts as a secure port does to an unencrypted query, and none responds.
fn may_require_tls(servers: &[Server]) -> bool {
    let rejects = |server: &Server| {
        matches!(server.srvr, Err(Silence::Closed | Silence::Late | Silence::Tls(_)) | Ok(Srvr::Foreign))
    };
    servers.iter().any(rejects) && servers.iter().all(|server| rejects(server) || server.srvr.is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_are_not_set_up_get_no_session() {
        let server = |port: u16, srvr| Server {
            address: format!("zk:{port}"),
            srvr,
            is_keeper: false,
            conf: None,
            local: None,
        };
        let serves =
            |port, mode, zxid| server(port, Ok(Srvr::Serves { version: "3.8.0".to_owned(), mode, zxid }));
        let open = |servers: &[Server]| open_to_sessions(servers).ok();
        let (leader, follower) = (serves(1, Mode::Leader, 7), serves(2, Mode::Follower, 7));
        let beside = serves(3, Mode::Standalone, 7);
        assert_eq!(open(&[leader, follower, beside.clone()]).as_deref(), Some("zk:1,zk:2"));
        assert_eq!(open(&[beside.clone(), server(1, Err(Silence::NotListening))]), None);
        assert_eq!(open(&[beside]).as_deref(), Some("zk:3"), "one server for a few nodes");
        assert_eq!(open(&[serves(3, Mode::Standalone, 0)]), None, "nothing was ever written");
        assert_eq!(open(&[server(1, Ok(Srvr::NoQuorum))]), None);
    }
}
