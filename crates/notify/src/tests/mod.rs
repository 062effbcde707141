//! Runs the recipes of the manual against servers on loopback.

mod connections;
mod contracts;
mod recipes;

use std::time::Duration;

use proto::notify::Notice;
use tls::outbound::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::config::Target;
use crate::message::tests::message;

const ROUTING_KEY: &str = "0123456789abcdef0123456789abcdef";

/// A port and a directory with the secrets of the recipes.
struct Fixture {
    listener: TcpListener,
    address: String,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, dir) = (listener.local_addr().unwrap().to_string(), tempfile::tempdir().unwrap());
        std::fs::create_dir(dir.path().join("notify")).unwrap();
        for (name, value) in [
            ("pagerduty-key", ROUTING_KEY),
            ("teams-url", &format!("http://{address}/workflows/1/invoke?sp=%2Frun&sig=s")),
            ("google-chat-url", &format!("http://{address}/v1/spaces/A/messages?key=k&token=t%3D")),
            ("ntfy-topic", "hidden_topic"),
            ("ntfy-token", "tk_token"),
            ("alerts-password", "opensesame"),
            ("alerts-key", "Key swordfish"),
            ("proxy-password", "letmeout"),
        ] {
            std::fs::write(dir.path().join("notify").join(name), format!("{value}\n")).unwrap();
        }
        Self { listener, address, dir }
    }

    /// Returns the keys of a recipe, with the fixture in place of its hosts and files.
    fn recipe(&self, name: &str) -> String {
        let manual = include_str!("../../../../docs/guides/alert-services.md");
        let (_, rest) = manual.split_once(&format!("[notify.{name}]\n")).unwrap();
        let mut keys = rest.split_once("```").unwrap().0.to_owned();
        for server in ["https://events.pagerduty.com", "https://ntfy.sh", "http://proxy.example.com:3128"] {
            keys = keys.replace(server, &format!("http://{}", self.address));
        }
        let keys = keys.replace("alerts.example.com", &self.address);
        assert_eq!(keys.matches("://").count(), keys.matches(&self.address).count(), "{keys}");
        keys.replace("/etc/taskd", self.dir.path().to_str().unwrap())
    }

    /// Delivers the notices while `server` handles the connection, and returns the results of both.
    async fn deliver<T>(
        &self,
        target: &Target,
        notices: &[Notice],
        server: impl AsyncFnOnce(TcpStream) -> T,
    ) -> (Result<String, String>, T) {
        let message = message(notices);
        let client = crate::transport::deliver(target, Some(self.dir.path()), &message);
        let server = async { server(self.listener.accept().await.unwrap().0).await };
        let both = Box::pin(futures::future::join(client, server));
        let (result, served) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();
        (result.map(|receipt| receipt.response).map_err(|failure| failure.error), served)
    }
}

#[derive(Debug)]
struct Request {
    head: String,
    body: Vec<u8>,
}

impl Request {
    async fn read(stream: &mut impl Stream) -> Self {
        let mut request = Self { head: read_until(stream, "\r\n\r\n").await.unwrap(), body: Vec::new() };
        request.body = vec![0; request.header("content-length").map_or(0, |it| it.parse().unwrap())];
        stream.read_exact(&mut request.body).await.unwrap();
        request
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

async fn read_until(stream: &mut impl Stream, end: &str) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.ok()?.into());
    }
    Some(text)
}

async fn write(stream: &mut impl Stream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
}

/// Reads a request, and responds with `body` and the status that `status` chooses.
async fn respond(stream: &mut impl Stream, body: &str, status: impl FnOnce(&Request) -> u16) -> Request {
    let request = Request::read(stream).await;
    let response =
        format!("HTTP/1.1 {} {body}\r\nContent-Length: {}\r\n\r\n{body}", status(&request), body.len());
    write(stream, &response).await;
    request
}
