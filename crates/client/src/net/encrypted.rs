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

/// Time for the encryption of a connection that may do without it. A node without TLS closes the connection immediately, so this
/// must leave time for a slow one.
const FALL_BACK_AFTER: Duration = Duration::from_secs(3);

/// Upper bound on the addresses of which is remembered why they were not encrypted.
const PLAIN_MAX: usize = 1_024;

/// Encryption of the connections that a process opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialing {
    /// Nothing is encrypted.
    #[default]
    Plain,
    /// Connections are encrypted if the other end can do it. [`Encrypted::unencrypted`] names those that cannot.
    Preferred,
    /// Connections are encrypted, or fail.
    Required,
    /// Like [`Required`](Self::Required), but for connections to loopback addresses, at both ends of which the kernel knows the user.
    Elsewhere,
}

/// A network that encrypts the connections it opens. Clones share what is set.
#[derive(Clone, Debug)]
pub struct Encrypted {
    network: SharedNetwork,
    tls: Tls,
    dialing: watch::Sender<Dialing>,
    /// Why the last connection to an address was not encrypted.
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

    /// Changes how further connections are opened.
    pub fn set(&self, dialing: Dialing) {
        self.dialing.send_replace(dialing);
        self.plain().clear();
    }

    /// Returns the addresses to which the last connection was not encrypted although that was preferred, with the reasons.
    pub fn unencrypted(&self) -> BTreeMap<String, String> {
        self.plain().iter().map(|(address, plain)| (address.clone(), plain.why.clone())).collect()
    }

    /// Returns those of these addresses whose last attempt is longer ago than `age`.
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

/// Reason why a connection could not be encrypted whose other end did not understand the attempt.
const SPEAKS_NO_TLS: &str = "the peer does not accept TLS at this address";

/// Puts the cause of a failed encryption into words.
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
