//! Reaches a node's API through its HTTP port: a request with a bearer token upgrades the connection to RPC.

mod url;

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use futures::future::BoxFuture;
use tls::outbound::{Stream, Trust};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

pub(crate) use self::url::Url;
use super::handshake::printable;
use super::socket::connect_tuned;
use super::{Acceptor, ConnectError, Duplex, Network, Tcp};

/// The path of the request.
pub const PATH: &str = "/v1/rpc";
/// The value of the request's header `Upgrade`.
pub const PROTOCOL: &str = "taskd";

/// The maximum size of a response's headers, and of the body of a rejection, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// An HTTP port, and the certificates that verify it if it uses HTTPS.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) trust: Option<Trust>,
}

/// A network whose addresses are the URLs of its endpoints.
pub(crate) struct Upgrading {
    endpoints: Vec<Endpoint>,
    token: Arc<str>,
}

/// The error of a connection whose token the node has rejected.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Denied(String);

/// Returns the node's reason, if a connection has failed because of its token.
pub(crate) fn denial(error: &ConnectError) -> Option<String> {
    let ConnectError::Unreachable { address, source } = error else { return None };
    let Denied(reason) = source.get_ref()?.downcast_ref()?;
    Some(format!("{address} rejected the token: {reason}"))
}

impl Upgrading {
    /// Creates the network. `token` must be a valid header value.
    pub(crate) fn new(endpoints: Vec<Endpoint>, token: &str) -> Self {
        Self { endpoints, token: token.into() }
    }
}

impl fmt::Debug for Upgrading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upgrading").finish_non_exhaustive()
    }
}

impl Network for Upgrading {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let endpoint = self.endpoints.iter().find(|endpoint| endpoint.url.to_string() == address).cloned();
        let token = Arc::clone(&self.token);
        Box::pin(async move {
            let Endpoint { url, trust } = endpoint.ok_or(io::ErrorKind::AddrNotAvailable)?;
            let mut stream: Box<dyn Stream> = Box::new(connect_tuned(&url.address).await?);
            if let Some(trust) = trust {
                stream = trust.encrypt(url.host(), stream).await.map_err(io::Error::other)?;
            }
            let Url { authority, prefix, .. } = &url;
            let request = format!(
                "GET {prefix}{PATH} HTTP/1.1\r\nHost: {authority}\r\nConnection: Upgrade\r\n\
                 Upgrade: {PROTOCOL}\r\nAuthorization: Bearer {token}\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            let mut stream = BufReader::new(stream);
            read_response(&mut stream).await?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }
}

/// Reads the response to the upgrade, and fails unless it switches the protocol.
async fn read_response(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let not_http = || io::Error::other("the server did not send an HTTP response: check the scheme and port");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) if head.len() < RESPONSE_BYTES_MAX => head.push(byte),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => return Err(not_http()),
        }
    }
    let head = String::from_utf8_lossy(&head).to_ascii_lowercase();
    let status = head.strip_prefix("http/").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
    let status: u16 = status.ok_or_else(not_http)?;
    if status == 101 {
        return Ok(());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.unwrap_or(0).min(RESPONSE_BYTES_MAX)];
    stream.read_exact(&mut body).await?;
    let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let reason = match (status, problem["detail"].as_str()) {
        (404, _) => format!("{PATH} was not found: check the URL, and that the node runs 0.7.0 or later"),
        (_, Some(detail)) => printable(detail),
        (_, None) => printable(&String::from_utf8_lossy(&body)),
    };
    let message = format!("HTTP status {status}: {reason}");
    Err(if matches!(status, 401 | 403) {
        io::Error::other(Denied(message))
    } else {
        io::Error::other(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_status_101_upgrades_and_only_401_and_403_are_denials() {
        let mut upgraded = &b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: taskd\r\n\r\nrest"[..];
        read_response(&mut upgraded).await.unwrap();
        assert_eq!(upgraded, b"rest");

        let endless = format!("HTTP/1.1 101 x\r\n{}\r\n\r\n", "a".repeat(RESPONSE_BYTES_MAX));
        for (response, expected, is_denial) in [
            ("HTTP/1.1 401 x\r\nContent-Length: 20\r\n\r\n{\"detail\":\"expired\"}", "401: expired", true),
            ("HTTP/1.1 400 x\r\ncontent-length: 10\r\n\r\nuse\x1b HTTPS", "400: use HTTPS", false),
            ("HTTP/1.1 404 x\r\n\r\n", "0.7.0 or later", false),
            ("HTTP/1.1 200 OK\r\n\r\n", "HTTP status 200", false),
            ("SSH-2.0\r\n\r\n", "check the scheme and port", false),
            ("", "check the scheme and port", false),
            (&endless, "check the scheme and port", false),
        ] {
            let source = read_response(&mut response.as_bytes()).await.unwrap_err();
            assert!(source.to_string().contains(expected), "{source}");
            let error = ConnectError::Unreachable { address: "http://a".to_owned(), source };
            assert_eq!(denial(&error).is_some(), is_denial, "{expected}");
        }
    }
}
