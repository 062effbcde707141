//! A blocking client of a node's HTTP API, with one connection for each request.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};

/// The timeout of each read and write. It exceeds the longest wait of the API.
const TIMEOUT: Duration = Duration::from_secs(40);

/// The error for a response whose status is not 2xx.
#[derive(Debug)]
pub struct Rejected {
    /// The HTTP status.
    pub status: u16,
    body: String,
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status {}: {}", self.status, self.body.trim())
    }
}

impl std::error::Error for Rejected {}

/// Sends a request to the node at `IP:PORT`, and returns the connection. `body` is JSON, or empty.
pub fn send(node: &str, method: &str, path: &str, body: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(node).with_context(|| format!("failed to connect to {node}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.set_nodelay(true)?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {node}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    Ok(stream)
}

/// Returns the body of a successful response, which must not be streamed. Other responses are [`Rejected`].
pub fn call(node: &str, method: &str, path: &str, body: &str) -> Result<String> {
    let response = send(node, method, path, body).and_then(receive);
    response.with_context(|| format!("{method} {path} failed on {node}"))
}

/// Sends a GET request with [`call`].
pub fn get(node: &str, path: &str) -> Result<String> {
    call(node, "GET", path, "")
}

/// Sends a POST request with [`call`].
pub fn post(node: &str, path: &str, body: &str) -> Result<String> {
    call(node, "POST", path, body)
}

fn receive(mut stream: TcpStream) -> Result<String> {
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    let status = head.split(' ').nth(1).context("the response has no status")?.parse()?;
    let body = body.to_owned();
    if (200..300).contains(&status) { Ok(body) } else { Err(Rejected { status, body }.into()) }
}
