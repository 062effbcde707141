//! What becomes of an accepted connection until its first request.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use proto::NodeId;
use proto::hello::{Hello, Service};
use tls::{Certificate, Tls};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::handshake::{DEADLINE, HELLO_BYTES_MAX, Rejection, SLOW_PEER_MAX, receive, refuse};
use super::places::{Full, Party, Places};
use super::{Duplex, Identity, Origin, Peer, Wire};

/// An accepted connection whose peer has introduced itself.
#[derive(Debug)]
pub struct Incoming {
    /// Service of this node that the peer asks for.
    pub service: Service,
    /// The process at the other end, as it introduced itself.
    pub peer: Peer,
    /// Where the connection comes from, by the kernel's word and not the peer's.
    pub origin: Origin,
    /// Certificate that the peer has proved to be its own. `None` if the connection is not encrypted.
    pub certificate: Option<Certificate>,
    /// The connection, ready for requests.
    pub wire: Wire,
    /// Counts the connection against [`Limits::connections_max`](super::Limits::connections_max) until it is dropped. Keep it for as
    /// long as the connection.
    pub permit: OwnedSemaphorePermit,
}

/// A connection whose peer has spoken first.
#[derive(Debug)]
pub enum Arrival {
    /// A peer that has introduced itself.
    Rpc(Box<Incoming>),
    /// A client that speaks HTTP.
    Http(Unread),
}

/// A connection that was accepted, and whose first request is still to be read.
pub struct Unread {
    /// The connection.
    pub stream: Box<dyn Duplex>,
    /// Where the connection comes from, by the kernel's word.
    pub origin: Origin,
    /// Counts the connection against the limits of its listener until it is dropped. Keep it for as long as the connection.
    pub permit: OwnedSemaphorePermit,
}

impl fmt::Debug for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unread").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// Somebody who has introduced itself, and is not answered yet.
#[derive(Clone, Copy, Debug)]
pub struct Visitor<'a> {
    /// Where the connection comes from.
    pub origin: Origin,
    /// Certificate that the visitor has proved to be its own. `None` if the connection is not encrypted.
    pub certificate: Option<&'a Certificate>,
    /// The node that the visitor says it is.
    pub node: Option<&'a NodeId>,
}

/// Decides about a visitor. The error is what the visitor is told.
pub type Admission = Arc<dyn Fn(&Visitor<'_>) -> Result<(), String> + Send + Sync>;

/// Encryption of a listener, and who may come in.
#[derive(Clone)]
pub struct Door {
    /// The certificates in use. Without any, encrypted connections are refused.
    pub tls: Tls,
    /// Decides about each visitor.
    pub admits: Admission,
}

impl fmt::Debug for Door {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Door").field("tls", &self.tls).finish_non_exhaustive()
    }
}

/// The other end of an accepted connection.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    /// `None` for a Unix socket.
    pub(super) address: Option<SocketAddr>,
    pub(super) origin: Origin,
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

/// What a listener needs to receive one connection.
#[derive(Debug)]
pub(super) struct Hall {
    pub(super) identity: Identity,
    pub(super) places: Arc<Mutex<Places>>,
    pub(super) http: bool,
    pub(super) door: Option<Door>,
}

impl Hall {
    /// Reads the first message of a connection, encrypted or not, and answers it. A text through `told_to_leave` ends the connection
    /// and is its answer.
    pub(super) async fn receive(
        self,
        stream: Box<dyn Duplex>,
        caller: Caller,
        party: Party,
        mut told_to_leave: oneshot::Receiver<String>,
    ) -> Result<Arrival, Rejection> {
        let mut wire = Wire::new(stream, HELLO_BYTES_MAX);
        let told = &mut told_to_leave;
        let door = self.ask_door(caller, None, None);
        let admit = |hello: &Hello| self.admit(hello, caller, party, None);
        match receive(&mut wire, &self.identity, DEADLINE, told, door, admit).await {
            Ok((hello, permit)) => Ok(arrived(hello, caller, None, wire, permit)),
            Err(Rejection::Http) if self.http => match self.place(party) {
                Ok(permit) => {
                    Ok(Arrival::Http(Unread { stream: wire.unread(), origin: caller.origin, permit }))
                }
                Err(full) => Err(Rejection::Refused(full)),
            },
            Err(Rejection::Tls) => {
                let door = self.door.as_ref().filter(|door| door.tls.credentials().is_some());
                let door = door.ok_or(Rejection::Tls)?;
                let encrypted = tokio::select! {
                    encrypted = tokio::time::timeout(SLOW_PEER_MAX, door.tls.accept(wire.unread())) => encrypted,
                    Ok(reason) = &mut *told => return Err(Rejection::Refused(reason)),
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
                let refusal = encrypted.refusal().map(str::to_owned);
                let mut wire = Wire::new(Box::new(encrypted), HELLO_BYTES_MAX);
                if let Some(refusal) = refusal {
                    return Err(refuse(&mut wire, refusal).await);
                }
                let door = self.ask_door(caller, Some(&certificate), None);
                let admit = |hello: &Hello| self.admit(hello, caller, party, Some(&certificate));
                let (hello, permit) =
                    receive(&mut wire, &self.identity, SLOW_PEER_MAX, told, door, admit).await?;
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
        self.ask_door(caller, certificate, hello.node.as_ref())?;
        self.place(party)
    }

    fn ask_door(
        &self,
        caller: Caller,
        certificate: Option<&Certificate>,
        node: Option<&NodeId>,
    ) -> Result<(), String> {
        let Some(door) = &self.door else { return Ok(()) };
        (door.admits)(&Visitor { origin: caller.origin, certificate, node })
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
