//! Sends four-letter commands over TLS, for ZooKeeper's `secureClientPort`.
//!
//! These do not use the node's tunnel, which turns every failure into a closed loopback connection.

use std::io::{self, ErrorKind};
use std::time::Duration;

use ensemble::{Silence, Word};
use tls::Tls;
use tokio::net::TcpStream;

/// Timeout of one query. The first handshake of a JVM is slow.
const WITHIN: Duration = Duration::from_secs(3);

/// The reason why a server did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Silent(Silence),
    /// The server accepts connections, and TLS fails for this reason.
    Tls(String),
}

/// Sends `word` to a server, and returns its response.
pub(crate) async fn query(tls: &Tls, host: &str, port: u16, word: Word) -> Result<String, Failure> {
    let exchange = async {
        let stream = TcpStream::connect((host, port)).await.map_err(|error| Failure::Silent(error.into()))?;
        let stream = tls.connect_to_ensemble(stream, host).await.map_err(|error| failed(&error))?;
        let mut response = Vec::new();
        // In TLS 1.3, the client learns only here that its certificate was rejected. A server may close without `close_notify`.
        match word.send(stream, &mut response).await {
            _ if !response.is_empty() => Ok(String::from_utf8_lossy(&response).into_owned()),
            Ok(_) => Err(Failure::Silent(Silence::Closed)),
            Err(error) => Err(failed(&error)),
        }
    };
    tokio::time::timeout(WITHIN, exchange).await.unwrap_or(Err(Failure::Silent(Silence::Late)))
}

fn failed(error: &io::Error) -> Failure {
    Failure::Tls(tls::objection(error).unwrap_or_else(|| match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the server closed the connection during the handshake".to_owned()
        }
        _ => error.to_string(),
    }))
}
