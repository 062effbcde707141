//! The state of all servers at one moment.

use std::time::Duration;

use ensemble::{MemberResponse, Mode, Peer, Silence, Srvr};
use tls::Tls;

use super::server::{NAME, PORTS};
use super::servers::{Machine, Servers};
use crate::Error;

/// The timeout for one query. The first TLS handshake of a JVM is slow.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Survey {
    pub(super) servers: Servers,
    /// The response of each server, in the same order.
    pub(super) responses: Vec<MemberResponse>,
}

impl Survey {
    pub(super) async fn take(servers: &Servers, tls: &Tls) -> Self {
        let responses = ensemble::look_tls(servers.members(), PORTS, tls, QUERY_TIMEOUT).await;
        Self { servers: servers.clone(), responses }
    }

    /// Returns the indices of all servers except `own`.
    pub(super) fn others(&self, own: usize) -> impl Iterator<Item = usize> {
        (0..self.responses.len()).filter(move |index| *index != own)
    }

    pub(super) fn is_serving(&self, index: usize) -> bool {
        matches!(self.responses[index].srvr, Ok(Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. }))
    }

    /// Returns true if any server is serving, which it does only as part of a quorum.
    pub(super) fn has_quorum(&self) -> bool {
        (0..self.responses.len()).any(|index| self.is_serving(index))
    }

    pub(super) fn is_leader(&self, index: usize) -> bool {
        matches!(self.responses[index].srvr, Ok(Srvr::Serves { mode: Mode::Leader, .. }))
    }

    /// Returns the hosts with which the server at `index` is running, if it is serving.
    pub(super) fn running_list(&self, index: usize) -> Option<Vec<String>> {
        let conf = self.responses[index].conf.as_ref()?;
        // Java prints IPv6 addresses in their long form.
        let normalized = |host: String| ensemble::Members::parse_host(&host).unwrap_or(host);
        Some(Peer::voters(&conf.peers).into_iter().map(|(_, host)| normalized(host)).collect())
    }

    /// Fails unless the local server, at `own`, is part of a quorum.
    pub(super) fn require_serving(&self, own: usize) -> Result<(), Error> {
        if self.is_serving(own) {
            return Ok(());
        }
        let running = self.responses.iter().filter(|response| response.srvr.is_ok()).count();
        Err(Error::Failed(match &self.responses[own].srvr {
            Err(cause) => format!("the local server is not responding ({cause}); see journalctl -u {NAME}"),
            Ok(_) if running < self.servers.majority() => {
                format!(
                    "a quorum needs {} servers, but {}",
                    self.servers.majority(),
                    self.describe_others(own)
                )
            }
            Ok(_) => format!(
                "the local server has not joined the others yet; if that persists, allow ports {} and {} between \
                 the servers, and see journalctl -u {NAME}",
                PORTS.quorum, PORTS.election
            ),
        }))
    }

    /// Fails unless the ensemble has a quorum without the server at `own`.
    pub(super) fn require_quorum_without(&self, own: usize) -> Result<(), Error> {
        let majority = self.servers.majority();
        if self.others(own).filter(|index| self.is_serving(*index)).count() >= majority {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "{majority} other ZooKeeper servers must be serving, but {}",
            self.describe_others(own)
        )))
    }

    /// Describes why the server at `index` is not serving.
    pub(super) fn describe(&self, index: usize) -> String {
        let Machine { name, host } = &self.servers.machines()[index];
        let server = if name.as_str() == host { host.clone() } else { format!("{name} ({host})") };
        match &self.responses[index].srvr {
            Ok(_) => format!("{server} has no quorum"),
            Err(Silence::NotListening) => format!("{server} is not running ZooKeeper"),
            Err(cause) => format!("{server} does not respond on port {} ({cause})", PORTS.client),
        }
    }

    fn describe_others(&self, own: usize) -> String {
        let missing = self.others(own).filter(|index| !self.is_serving(*index));
        text::and(&missing.map(|index| self.describe(index)).collect::<Vec<_>>())
    }
}

/// Returns true if something accepts connections on the secure client port of `host`.
pub(super) async fn is_listening(host: &str) -> bool {
    let connect = tokio::net::TcpStream::connect((host, PORTS.client));
    matches!(tokio::time::timeout(QUERY_TIMEOUT, connect).await, Ok(Ok(_)))
}
