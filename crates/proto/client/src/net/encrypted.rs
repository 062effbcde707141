//! A network whose connections are encrypted.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use tls::Tls;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Acceptor, Duplex, Network, SharedNetwork};

/// The TLS handshake timeout after which an optionally encrypted connection falls back to plaintext. A node without TLS closes
/// the connection immediately, so the timeout only affects slow nodes and must be generous.
const FALL_BACK_AFTER: Duration = Duration::from_secs(3);

/// The maximum number of addresses for which the reason of a fallback to plaintext is retained.
const PLAIN_MAX: usize = 1_024;

/// The encryption policy for outgoing connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialing {
    /// Nothing is encrypted.
    #[default]
    Plain,
    /// Connections are encrypted if the peer supports it. [`Encrypted::unencrypted`] lists the peers that do not.
    Preferred,
    /// Connections are encrypted, or fail.
    Required,
    /// Like [`Required`](Self::Required), except for loopback connections, where the kernel identifies both users.
    Elsewhere,
}

/// A network that encrypts outgoing connections. Clones share their settings.
#[derive(Clone, Debug)]
pub struct Encrypted {
    network: SharedNetwork,
    tls: Tls,
    dialing: watch::Sender<Dialing>,
    /// The addresses whose last connection fell back to plaintext.
    plain: Arc<Mutex<BTreeMap<String, Unencrypted>>>,
}

/// A connection that was not encrypted.
#[derive(Debug)]
struct Unencrypted {
    why: String,
    at: Instant,
}

impl Encrypted {
    /// Encrypts the connections over `network` with the certificates of `tls`.
    pub fn new(network: SharedNetwork, tls: Tls, dialing: Dialing) -> Self {
        Self { network, tls, dialing: watch::Sender::new(dialing), plain: Arc::default() }
    }

    /// Sets the policy for future connections.
    pub fn set(&self, dialing: Dialing) {
        self.dialing.send_replace(dialing);
        self.plain().clear();
    }

    /// Returns the addresses whose last connection fell back to plaintext, with the reasons.
    pub fn unencrypted(&self) -> BTreeMap<String, String> {
        self.plain().iter().map(|(address, plain)| (address.clone(), plain.why.clone())).collect()
    }

    /// Returns the addresses whose last fallback to plaintext was at least `age` ago.
    pub fn unencrypted_since(&self, age: Duration) -> Vec<String> {
        let plain = self.plain();
        let old = plain.iter().filter(|(_, plain)| plain.at.elapsed() >= age);
        old.map(|(address, _)| address.clone()).collect()
    }

    fn plain(&self) -> MutexGuard<'_, BTreeMap<String, Unencrypted>> {
        // Plain data, consistent even after a panic.
        self.plain.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn open(self, address: String) -> io::Result<Box<dyn Duplex>> {
        let dialing = *self.dialing.borrow();
        let stream = self.network.connect(&address).await?;
        if dialing == Dialing::Plain || dialing == Dialing::Elsewhere && is_loopback(&address) {
            return Ok(stream);
        }
        let why = if dialing != Dialing::Preferred {
            match self.tls.connect(stream).await {
                Ok(encrypted) => return Ok(Box::new(encrypted)),
                Err(error) => return Err(explained(error)),
            }
        } else {
            match tokio::time::timeout(FALL_BACK_AFTER, self.tls.connect(stream)).await {
                Ok(Ok(encrypted)) => {
                    self.plain().remove(&address);
                    return Ok(Box::new(encrypted));
                }
                Ok(Err(error)) => explained(error).to_string(),
                Err(_) => SPEAKS_NO_TLS.to_owned(),
            }
        };
        let stream = self.network.connect(&address).await?;
        let mut plain = self.plain();
        if plain.len() < PLAIN_MAX || plain.contains_key(&address) {
            plain.insert(address, Unencrypted { why, at: Instant::now() });
        }
        drop(plain);
        Ok(stream)
    }
}

/// Returns a network that encrypts the connections over `network` with the certificates and settings of `model`.
pub fn encrypted_like(model: &Encrypted, network: SharedNetwork) -> SharedNetwork {
    Arc::new(Encrypted { network, ..model.clone() })
}

/// Returns true if an address is a loopback one, so that the kernel knows the users at both ends of a connection.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let number = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host == "localhost" || number.is_ok_and(|number| number.is_loopback())
}

/// The error message for a peer that did not understand the TLS handshake.
const SPEAKS_NO_TLS: &str = "the peer does not accept TLS at this address";

/// Replaces a TLS handshake error with a readable message.
fn explained(error: io::Error) -> io::Error {
    let why = tls::objection(&error).unwrap_or_else(|| SPEAKS_NO_TLS.to_owned());
    io::Error::new(error.kind(), why)
}

impl Network for Encrypted {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.network.bind(address)
    }

    fn bind_patiently(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.network.bind_patiently(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(self.clone().open(address.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_addresses_are_known() {
        for (address, expected) in [
            ("127.0.0.1:10601", true),
            ("127.8.8.8:1", true),
            ("[::1]:10601", true),
            ("localhost:10601", true),
            ("10.0.0.1:10601", false),
            ("[fe80::1]:10601", false),
            ("127.example.org:10601", false),
        ] {
            assert_eq!(is_loopback(address), expected, "{address}");
        }
    }
}
