//! The shared, replaceable handle to the current credentials.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rustls_pki_types::{ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::alert::{not_accepted, reason};
use crate::credentials::{Part, shown, spellings};
use crate::{Certificate, Credentials, Session};

/// The current credentials and denied names, shared by all clones and all connections.
#[derive(Clone, Debug)]
pub struct Tls(watch::Sender<Accepted>);

/// The state that determines which peers are accepted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Accepted {
    credentials: Option<Arc<Credentials>>,
    denied: BTreeSet<String>,
}

impl Default for Tls {
    /// Returns a handle without credentials. Nothing is encrypted until [`set`](Self::set) provides them.
    fn default() -> Self {
        Self(watch::Sender::new(Accepted::default()))
    }
}

impl Accepted {
    /// Checks that the peer of a connection established at `since` is still accepted.
    pub(crate) fn check(&self, other: &Certificate, part: Part, since: UnixTime) -> Result<(), io::Error> {
        let rejected = |why: String| Err(not_accepted(why));
        if let Some(name) = other.denied_by(&self.denied) {
            return rejected(format!("the certificate of {name} is denied"));
        }
        match &self.credentials {
            None => rejected("TLS is no longer configured".to_owned()),
            Some(credentials) => credentials.accepts(other, part, since).or_else(|error| {
                rejected(format!(
                    "the certificate of {} is no longer accepted: {}",
                    other.names().join(", "),
                    reason(&error)
                ))
            }),
        }
    }
}

impl Tls {
    /// Returns a handle with `credentials`.
    pub fn new(credentials: Credentials) -> Self {
        let tls = Self::default();
        tls.set(Some(credentials));
        tls
    }

    /// Replaces the credentials, and returns whether they changed. A connection stays open if the new credentials accept its
    /// peer.
    pub fn set(&self, credentials: Option<Credentials>) -> bool {
        self.0.send_if_modified(|accepted| {
            let is_same = accepted.credentials.as_deref() == credentials.as_ref();
            if !is_same {
                accepted.credentials = credentials.map(Arc::new);
            }
            !is_same
        })
    }

    /// Denies certificates with any of these lowercase names, and closes their connections.
    pub fn deny(&self, names: BTreeSet<String>) {
        self.0.send_if_modified(|accepted| {
            let is_same = accepted.denied == names;
            accepted.denied = names;
            !is_same
        });
    }

    /// Returns the credentials in use.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        self.0.borrow().credentials.clone()
    }

    /// Performs the client handshake with a node. The caller must apply a timeout.
    ///
    /// # Errors
    /// The peer does not use TLS, or has no accepted node certificate. If the peer rejects the *local* certificate, the error
    /// appears only on the first read: see [`objection`](crate::objection).
    pub async fn connect<S>(&self, stream: S) -> io::Result<Session<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let credentials = self.credentials().ok_or_else(none)?;
        let connector = TlsConnector::from(Arc::clone(&credentials.client));
        let stream = connector.connect(credentials.name.clone(), stream).await?;
        let other = shown(stream.get_ref().1);
        let session = self.begin(stream.into(), other, Part::Node, &credentials);
        match session.rejection() {
            Some(why) => Err(not_accepted(why.to_owned())),
            None => Ok(session),
        }
    }

    /// Performs the client handshake with the ZooKeeper server `host`. The caller must apply a timeout.
    ///
    /// # Errors
    /// The server does not use TLS, or has neither a trusted certificate for `host` nor a node certificate.
    pub async fn connect_to_ensemble<S>(&self, stream: S, host: &str) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let credentials = self.credentials().ok_or_else(none)?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let host =
            ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        TlsConnector::from(Arc::clone(&credentials.to_ensemble)).connect(host, stream).await
    }

    /// Performs the server handshake, which requires a client certificate. The caller must apply a timeout.
    ///
    /// # Errors
    /// The peer does not use TLS, or has no certificate from a trusted CA. If its name is denied, the handshake succeeds so that
    /// the reason can be sent to the peer: see [`Session::rejection`].
    pub async fn accept<S>(&self, stream: S) -> io::Result<Session<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let credentials = self.credentials().ok_or_else(none)?;
        let stream = TlsAcceptor::from(Arc::clone(&credentials.server)).accept(stream).await?;
        let other = shown(stream.get_ref().1);
        Ok(self.begin(stream.into(), other, Part::Caller, &credentials))
    }

    /// Returns the session of a handshake that has verified `other` with the credentials `used`.
    fn begin<S>(
        &self,
        stream: tokio_rustls::TlsStream<S>,
        other: Certificate,
        part: Part,
        used: &Arc<Credentials>,
    ) -> Session<S> {
        let since = UnixTime::now();
        let mut accepted = self.0.subscribe();
        let rejection = {
            let current = accepted.borrow_and_update();
            // Verifying the chain again is expensive, and only necessary if the credentials were replaced during the handshake.
            let is_verified = current.credentials.as_ref().is_some_and(|it| Arc::ptr_eq(it, used));
            let is_accepted = is_verified && other.denied_by(&current.denied).is_none();
            if is_accepted { None } else { current.check(&other, part, since).err() }
        };
        Session::new(stream, other, part, since, accepted, rejection.map(|error| error.to_string()))
    }
}

/// Returns every name by which [`Tls::deny`] on another node denies the certificate of `tls`.
pub fn own_names(tls: &Tls) -> BTreeSet<String> {
    let Some(credentials) = tls.credentials() else { return BTreeSet::new() };
    credentials.own().names().iter().flat_map(|name| spellings(name)).map(str::to_owned).collect()
}

/// Returns the names that `tls` denies.
pub fn denied_names(tls: &Tls) -> BTreeSet<String> {
    tls.0.borrow().denied.clone()
}

fn none() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "no certificate is configured")
}
