//! Handles an accepted connection up to its first request: protocol detection, TLS and admission.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use client::net::wire::{self, DEADLINE, SLOW_PEER_MAX};
use client::net::{Duplex, Identity, Origin, Peer, Wire};
use proto::NodeId;
use proto::hello::{Hello, Service};
use tls::{Certificate, Tls};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::handshake::{Rejection, receive, reject};
use crate::places::{Full, Party, Places};
use crate::rewound::into_stream;

/// An accepted connection that has completed the handshake.
#[derive(Debug)]
pub struct Incoming {
    /// The service that the peer requested.
    pub service: Service,
    /// The identity that the peer claimed in its handshake.
    pub peer: Peer,
    /// The origin of the connection, as reported by the kernel.
    pub origin: Origin,
    /// The peer's verified certificate. `None` if the connection is not encrypted.
    pub certificate: Option<Certificate>,
    /// The connection, ready for requests.
    pub wire: Wire,
    /// Counts the connection against [`Limits::connections_max`](crate::Limits::connections_max). Hold it for the lifetime of the
    /// connection.
    pub permit: OwnedSemaphorePermit,
}

/// An accepted connection whose protocol is known.
#[derive(Debug)]
pub enum Arrival {
    /// An RPC connection that has completed the handshake.
    Rpc(Box<Incoming>),
    /// An HTTP connection.
    Http(Unread),
}

/// An accepted connection whose first request has not been read yet.
pub struct Unread {
    /// The connection.
    pub stream: Box<dyn Duplex>,
    /// The origin of the connection, as reported by the kernel.
    pub origin: Origin,
    /// Counts the connection against the limits of its listener. Hold it for the lifetime of the connection.
    pub permit: OwnedSemaphorePermit,
}

impl fmt::Debug for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unread").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// A peer whose handshake awaits the admission check.
#[derive(Clone, Copy, Debug)]
pub struct Applicant<'a> {
    /// The origin of the connection.
    pub origin: Origin,
    /// The peer's verified certificate. `None` if the connection is not encrypted.
    pub certificate: Option<&'a Certificate>,
    /// The node ID that the peer claims.
    pub node: Option<&'a NodeId>,
}

/// Decides whether to admit a peer. The error message is sent to the peer.
pub type Admission = Arc<dyn Fn(&Applicant<'_>) -> Result<(), String> + Send + Sync>;

/// The TLS configuration and admission check of a listener.
#[derive(Clone)]
pub struct Door {
    /// The current certificates. Without any, TLS connections are rejected.
    pub tls: Tls,
    /// The admission check for each peer.
    pub admits: Admission,
}

impl fmt::Debug for Door {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Door").field("tls", &self.tls).finish_non_exhaustive()
    }
}

/// The peer of an accepted connection.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) origin: Origin,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.address, self.origin) {
            (_, Origin::Unix { user, process: Some(process), .. }) => {
                write!(f, "process {process} of user {user}")
            }
            (_, Origin::Unix { user, .. }) => write!(f, "a process of user {user}"),
            (Some(address), _) => address.fmt(f),
            (None, _) => f.write_str("an unknown address"),
        }
    }
}

/// The listener's state that the handshake of one connection needs.
#[derive(Debug)]
pub(crate) struct HandshakeContext {
    pub(crate) identity: Identity,
    pub(crate) places: Arc<Mutex<Places>>,
    pub(crate) http: bool,
    pub(crate) door: Option<Door>,
}

impl HandshakeContext {
    /// Reads the first message of a plaintext or TLS connection and responds to it. A message on `evicted` rejects the
    /// connection with that reason.
    pub(crate) async fn receive(
        self,
        stream: Box<dyn Duplex>,
        caller: Caller,
        party: Party,
        mut evicted: oneshot::Receiver<String>,
    ) -> Result<Arrival, Rejection> {
        let mut wire = wire::from_stream(stream);
        let eviction = &mut evicted;
        let door = self.check_admission(caller, None, None);
        let admit = |hello: &Hello| self.admit(hello, caller, party, None);
        match receive(&mut wire, &self.identity, DEADLINE, eviction, door, admit).await {
            Ok((hello, permit)) => Ok(arrived(hello, caller, None, wire, permit)),
            Err(Rejection::Http) if self.http => match self.place(party) {
                Ok(permit) => {
                    Ok(Arrival::Http(Unread { stream: into_stream(wire), origin: caller.origin, permit }))
                }
                Err(full) => Err(Rejection::Refused(full)),
            },
            Err(Rejection::Tls) => {
                let door = self.door.as_ref().filter(|door| door.tls.credentials().is_some());
                let door = door.ok_or(Rejection::Tls)?;
                let encrypted = tokio::select! {
                    encrypted = tokio::time::timeout(SLOW_PEER_MAX, door.tls.accept(into_stream(wire))) => encrypted,
                    Ok(reason) = &mut *eviction => return Err(Rejection::Refused(reason)),
                };
                let encrypted = match encrypted {
                    Ok(Ok(encrypted)) => encrypted,
                    Ok(Err(error)) => {
                        let why = tls::describe(&error);
                        return Err(Rejection::Refused(format!("TLS handshake failed: {why}")));
                    }
                    Err(_) => {
                        let what = format!("TLS handshake timed out after {SLOW_PEER_MAX:?}");
                        return Err(Rejection::NotTaskd(what));
                    }
                };
                let certificate = encrypted.other().clone();
                let rejection = encrypted.rejection().map(str::to_owned);
                let mut wire = wire::from_stream(Box::new(encrypted));
                if let Some(rejection) = rejection {
                    return Err(reject(&mut wire, rejection).await);
                }
                let door = self.check_admission(caller, Some(&certificate), None);
                let admit = |hello: &Hello| self.admit(hello, caller, party, Some(&certificate));
                let (hello, permit) =
                    receive(&mut wire, &self.identity, SLOW_PEER_MAX, eviction, door, admit).await?;
                Ok(arrived(hello, caller, Some(certificate), wire, permit))
            }
            Err(turned) => Err(turned),
        }
    }

    fn admit(
        &self,
        hello: &Hello,
        caller: Caller,
        party: Party,
        certificate: Option<&Certificate>,
    ) -> Result<OwnedSemaphorePermit, String> {
        self.check_admission(caller, certificate, hello.node.as_ref())?;
        self.place(party)
    }

    fn check_admission(
        &self,
        caller: Caller,
        certificate: Option<&Certificate>,
        node: Option<&NodeId>,
    ) -> Result<(), String> {
        let Some(door) = &self.door else { return Ok(()) };
        (door.admits)(&Applicant { origin: caller.origin, certificate, node })
    }

    fn place(&self, party: Party) -> Result<OwnedSemaphorePermit, String> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner).take(party).map_err(Full::open)
    }
}

fn arrived(
    hello: Hello,
    caller: Caller,
    certificate: Option<Certificate>,
    wire: Wire,
    permit: OwnedSemaphorePermit,
) -> Arrival {
    Arrival::Rpc(Box::new(Incoming {
        service: hello.service,
        peer: Peer { from: caller.address, node: hello.node, cluster: hello.cluster, version: hello.version },
        origin: caller.origin,
        certificate,
        wire,
        permit,
    }))
}
