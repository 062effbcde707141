//! Feeds an input to a node over an in-memory connection from an untrusted peer.

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::net::{Acceptor, Duplex, Identity, Network, SharedNetwork, VERSION};
use futures::future::BoxFuture;
use listener::{Budget, Limits, Listener, serve, serve_metered};
use proto::api::{ApiRequest, ApiResponse};
use proto::hello::{Hello, MAGIC, PROTOCOL, Service, Welcome};
use proto::leader::{LeaderRpcRequest, LeaderRpcResponse};
use proto::runner::{RunnerRpcRequest, RunnerRpcResponse};
use serde::de::DeserializeOwned;
use tarpc::context::Context;
use tarpc::server::Serve;
use tarpc::{RequestName, Response, ServerError};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// The time, on the paused clock, within which the node must close the connection after the peer has.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

/// The error with which the node responds to every request that it can decode.
const ANSWER: &str = "understood";

/// The interpretation of an input, which its first byte selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The entire byte stream that the peer sends.
    Stream,
    /// The first frame.
    Hello,
    /// The frame after a valid hello for this service.
    Request(Service),
    /// All bytes after a valid hello for this service.
    Requests(Service),
}

impl Form {
    /// All forms, indexed by the first byte.
    pub(crate) const ALL: [Self; 8] = [
        Self::Stream,
        Self::Hello,
        Self::Request(Service::Api),
        Self::Requests(Service::Api),
        Self::Request(Service::Runner),
        Self::Requests(Service::Runner),
        Self::Request(Service::Leader),
        Self::Requests(Service::Leader),
    ];
}

/// Checks one input, and returns the number of requests that the node decoded and responded to. The node must send only a welcome
/// and complete responses, and must close the connection soon after the peer has finished sending.
pub(crate) fn check(input: &[u8]) -> usize {
    let Some((kind, bytes)) = input.split_first() else { return 0 };
    let said = match Form::ALL[usize::from(kind % 8)] {
        Form::Stream => bytes.to_vec(),
        Form::Hello => frame(bytes),
        Form::Request(service) => [hello(service), frame(bytes)].concat(),
        Form::Requests(service) => [hello(service), bytes.to_vec()].concat(),
    };
    // A small buffer makes frames arrive in pieces.
    let pipe_bytes = if kind & 0x80 == 0 { 1 << 16 } else { 7 };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let heard = runtime.expect("a runtime").block_on(converse(&said, pipe_bytes));
    answered(&heard)
}

/// Sends `said` to a node, and returns everything that the node sends until it closes the connection.
async fn converse(said: &[u8], pipe_bytes: usize) -> Vec<u8> {
    let (stranger, node) = tokio::io::duplex(pipe_bytes);
    let network: SharedNetwork = Arc::new(OneConnection(Mutex::new(Some(node))));
    let identity = Identity::node("n1".parse().expect("a name"));
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let mut listener = Listener::bind(&network, address, identity, Limits::default()).await.expect("a port");
    let serving = async {
        loop {
            let incoming = listener.accept().await;
            match incoming.service {
                Service::Api => {
                    let answers = Refuse::<ApiRequest, ApiResponse>::new();
                    serve_metered(incoming, answers, Budget::default(), String::new()).await
                }
                Service::Runner => {
                    serve(incoming, Refuse::<RunnerRpcRequest, RunnerRpcResponse>::new()).await
                }
                Service::Leader => {
                    serve(incoming, Refuse::<LeaderRpcRequest, LeaderRpcResponse>::new()).await
                }
            }
        }
    };
    let talking = async {
        let (mut ear, mut mouth) = tokio::io::split(stranger);
        let mut heard = Vec::new();
        let say = async {
            // An error means that the node has closed the connection early.
            if mouth.write_all(said).await.is_ok() {
                let _ = mouth.shutdown().await;
            }
        };
        let (hearing, ()) = tokio::join!(ear.read_to_end(&mut heard), say);
        hearing.expect("an end without an error");
        heard
    };
    tokio::select! {
        () = serving => unreachable!("it goes on"),
        heard = tokio::time::timeout(CLOSED_WITHIN, talking) => heard.expect("the node closes the connection"),
    }
}

/// Counts the responses to decoded requests in the bytes that a node sent.
fn answered(heard: &[u8]) -> usize {
    let mut frames = frames(heard);
    let Some(first) = frames.next() else { return 0 };
    let welcome: Welcome = rmp_serde::from_slice(first).expect("a welcome");
    let magic = match &welcome {
        Welcome::Accepted { magic, .. } | Welcome::Refused { magic, .. } => magic,
    };
    assert_eq!(magic, MAGIC);
    let answer = |frame| {
        let answer: Response<()> = rmp_serde::from_slice(frame).expect("an answer");
        usize::from(answer.message.expect_err("an error").detail == ANSWER)
    };
    frames.map(answer).sum()
}

/// Returns the content of each frame. Panics if the last one is incomplete.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk::<4>()?;
        let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        bytes = rest;
        Some(frame)
    })
}

/// Returns `content` with a length prefix.
pub(crate) fn frame(content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).expect("a short frame");
    [&length.to_be_bytes()[..], content].concat()
}

/// Returns the first frame of a client.
pub(crate) fn hello(service: Service) -> Vec<u8> {
    let (magic, version) = (MAGIC.to_owned(), VERSION.to_owned());
    let hello = Hello { magic, protocol: PROTOCOL, version, service, cluster: None, node: None };
    frame(&rmp_serde::to_vec_named(&hello).expect("a hello"))
}

/// A network with a single incoming connection.
struct OneConnection(Mutex<Option<DuplexStream>>);

impl fmt::Debug for OneConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OneConnection")
    }
}

impl Network for OneConnection {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        let connection = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        Box::pin(async move { Ok(Box::new(Port { address, connection }) as Box<dyn Acceptor>) })
    }

    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

struct Port {
    address: SocketAddr,
    connection: Option<DuplexStream>,
}

impl Acceptor for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move {
            match self.connection.take() {
                Some(connection) => Ok((Box::new(connection) as Box<dyn Duplex>, self.address)),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// A server for any service that responds to each request with the error [`ANSWER`].
struct Refuse<Req, Resp>(PhantomData<fn(Req) -> Resp>);

impl<Req, Resp> Refuse<Req, Resp> {
    fn new() -> Self {
        Self(PhantomData)
    }
}

impl<Req, Resp> Clone for Refuse<Req, Resp> {
    fn clone(&self) -> Self {
        Self::new()
    }
}

impl<Req: RequestName + DeserializeOwned, Resp> Serve for Refuse<Req, Resp> {
    type Req = Req;
    type Resp = Resp;

    async fn serve(self, _: Context, _: Req) -> Result<Resp, ServerError> {
        Err(ServerError::new(io::ErrorKind::Unsupported, ANSWER.to_owned()))
    }
}
