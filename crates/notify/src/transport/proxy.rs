//! Connects through an HTTP proxy.

use std::io;
use std::path::Path;

use hyper::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::connect::{self, Connection};
use crate::url::Url;

/// The maximum size of the response to CONNECT, in bytes.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Returns an encrypted tunnel to an `https` URL. For an `http` URL, returns a connection to the proxy, which forwards the request,
/// because proxies usually deny tunnels to other ports than 443.
pub(super) async fn open(
    proxy: &Url,
    authorization: Option<&str>,
    url: &Url,
    ca: Option<&Path>,
) -> Result<Box<dyn Connection>, String> {
    let failed = |why: String| format!("proxy {}: {why}", proxy.authority);
    let (mut stream, _) = connect::open(proxy, ca).await.map_err(failed)?;
    if !url.tls {
        return Ok(stream);
    }
    let status = tunnel(&mut stream, authorization, url).await;
    match status.map_err(|error| failed(format!("no valid response to CONNECT: {error}")))? {
        status if status.is_success() => Ok(Box::new(connect::encrypt(url, ca, Box::new(stream)).await?)),
        status => Err(failed(super::status_text(status))),
    }
}

async fn tunnel(
    stream: &mut Box<dyn Connection>,
    authorization: Option<&str>,
    url: &Url,
) -> io::Result<StatusCode> {
    let Url { host, port, .. } = url;
    let server = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let login = authorization.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
    let request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    // Reading single bytes leaves the tunneled data in the stream.
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(io::Error::other("the headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let code = head.strip_prefix(b"HTTP/1.").and_then(|rest| rest.get(2..5));
    code.and_then(|code| StatusCode::from_bytes(code).ok()).ok_or_else(|| io::Error::other("expected HTTP"))
}
