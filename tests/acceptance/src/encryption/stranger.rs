//! What a machine without an accepted certificate is told, judged by the bytes that it gets.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::process::{self, Output};

use super::capture::Capture;
use super::lab::{Lab, NODES, PORT, STRANGER, address};

/// Longest that a node may take to refuse somebody, and more than it takes to give up a silent one.
const REFUSED: Duration = Duration::from_secs(10);
/// First word of the answer that lets somebody in.
const WELCOME: &str = "Accepted";

/// Returns the first message of a node, or of a client if `node` is none.
pub(super) fn hello(protocol: u8, node: Option<&str>) -> Vec<u8> {
    let text = |text: &str| [&[0xa0 | text.len() as u8], text.as_bytes()].concat();
    let fields = [
        ("magic", text("taskd")),
        ("protocol", vec![protocol]),
        ("version", text("0.1.0")),
        ("service", text(if node.is_some() { "leader" } else { "api" })),
        ("cluster", vec![0xc0]),
        ("node", node.map_or(vec![0xc0], text)),
    ];
    let mut message = vec![0x80 | fields.len() as u8];
    message.extend(fields.into_iter().flat_map(|(name, value)| [text(name), value].concat()));
    [&[0, 0, 0, message.len() as u8], &message[..]].concat()
}

/// Has the stranger try every way in without an accepted certificate. Returns their number.
pub(super) fn refused_everywhere(lab: &Lab, released: &Path, foreign: &Path) -> Result<usize> {
    let capture = Capture::start(&lab.net, STRANGER, PORT)?;
    let node = address(NODES[0])?;
    let mut tried = 0;
    let mut judge = |what: &str, answer: &[u8]| {
        tried += 1;
        innocent(answer).with_context(|| format!("{what} was told {:?}", String::from_utf8_lossy(answer)))
    };
    let plain: [(&str, Vec<u8>); 5] = [
        ("a client", hello(1, None)),
        ("a program that says it is a node", hello(1, Some(NODES[1]))),
        ("a client of a future release", hello(99, None)),
        ("a browser", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("a program that speaks something else", vec![0xff; 64]),
    ];
    for (what, bytes) in plain {
        let answer = lab.net.on(STRANGER, || ask(node, &bytes))??;
        judge(&format!("{what} without encryption"), &answer)?;
    }
    for (what, more) in [("no certificate", vec![]), ("no certificate, and an old TLS", vec!["-tls1_2"])] {
        judge(&format!("a client with {what}"), &tls(lab, node, &hello(1, None), &more)?)?;
    }
    let path = foreign.to_string_lossy();
    let more = ["-cert", &path, "-key", &path];
    judge("a node of another CA", &tls(lab, node, &hello(1, Some(NODES[1])), &more)?)?;

    let released = lab.net.command(STRANGER, released);
    let ours = lab.client_on(STRANGER, NODES[0], None);
    let theirs = lab.client_on(STRANGER, NODES[0], Some(foreign));
    let released = harness::Client::new(&released, ours.addresses.clone(), REFUSED);
    for (what, client) in
        [("the released client", released), ("a client", ours), ("one of another CA", theirs)]
    {
        let Output { status, stdout, stderr } =
            process::output(&mut client.command(&client.addresses, &["cluster", "status"]), REFUSED)?;
        ensure!(!status.success(), "{what} got an answer: {stdout}");
        judge(what, format!("{stdout}{stderr}").as_bytes())?;
    }
    // What was encrypted is in here as well, as it was on the network.
    let from_nodes = capture.traffic().into_iter().filter(|((from, _), _)| from.port() == PORT);
    let from_nodes: Vec<_> = from_nodes.map(|(_, bytes)| bytes).collect();
    ensure!(from_nodes.len() >= tried, "only {} of {tried} were answered", from_nodes.len());
    from_nodes.iter().try_for_each(|bytes| innocent(bytes))?;
    Ok(tried)
}

/// Checks that bytes from a node tell a stranger nothing.
fn innocent(bytes: &[u8]) -> Result<()> {
    for word in NODES.into_iter().chain([WELCOME, env!("CARGO_PKG_VERSION")]) {
        let has = bytes.windows(word.len()).any(|window| window == word.as_bytes());
        ensure!(!has, "a stranger was told {word:?}");
    }
    Ok(())
}

/// Sends bytes without encryption, and returns everything that is answered.
fn ask(node: Ipv4Addr, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((node, PORT)), REFUSED)?;
    stream.set_read_timeout(Some(REFUSED))?;
    stream.write_all(bytes)?;
    let mut answer = Vec::new();
    // A node may close the connection before it has read everything, which resets it.
    match stream.read_to_end(&mut answer) {
        Err(error) if error.kind() != std::io::ErrorKind::ConnectionReset => Err(error)?,
        _ => Ok(answer),
    }
}

/// `openssl s_client` on the stranger's machine, which sends `first` and then listens until the node closes the connection.
fn s_client(lab: &Lab, node: Ipv4Addr, first: &[u8], more: &[&str]) -> Result<Command> {
    let file = lab.path("first");
    fs::write(&file, first)?;
    let mut command = lab.net.command(STRANGER, "sh");
    command.args(["-c", "exec openssl s_client -quiet \"$@\" <\"$0\""]).arg(file);
    command.args(["-connect", &format!("{node}:{PORT}")]).args(more);
    Ok(command)
}

/// Sends bytes over an encrypted connection, and returns what is answered there.
fn tls(lab: &Lab, node: Ipv4Addr, first: &[u8], more: &[&str]) -> Result<Vec<u8>> {
    // What it says of the handshake, and of the node's certificate, is on standard error.
    Ok(process::output(&mut s_client(lab, node, first, more)?, REFUSED)?.stdout.into_bytes())
}

/// An encrypted connection of the stranger. Dropping it ends it.
pub(super) struct Held {
    child: Child,
    answer: PathBuf,
}

impl Held {
    /// Connects to `node` as `name`, with the certificate of that node.
    pub(super) fn open(lab: &Lab, node: &str, name: &str, certificate: &Path) -> Result<Self> {
        let (path, answer) = (certificate.to_string_lossy(), lab.path("answer"));
        let more = ["-cert", &path, "-key", &path];
        let mut command = s_client(lab, address(node)?, &hello(1, Some(name)), &more)?;
        command.stdin(Stdio::null()).stdout(fs::File::create(&answer)?).stderr(Stdio::null());
        Ok(Self { child: command.spawn().context("failed to start openssl")?, answer })
    }

    /// Returns whether the node has let the stranger in.
    pub(super) fn is_welcome(&self) -> Result<bool> {
        let answer = fs::read(&self.answer)?;
        Ok(answer.windows(WELCOME.len()).any(|window| window == WELCOME.as_bytes()))
    }

    /// Returns whether the connection has ended.
    pub(super) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // One that has ended by itself is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_is_as_long_as_it_says() {
        let hello = hello(1, Some("oslo"));
        assert_eq!(usize::from(hello[3]), hello.len() - 4);
        assert!(hello[4..].starts_with(b"\x86\xa5magic\xa5taskd\xa8protocol\x01"));
        assert!(hello.ends_with(b"\xa4node\xa4oslo"));
    }

    #[test]
    fn a_welcome_tells_too_much() {
        assert!(innocent(b"\x81\xa7Refused").is_ok());
        assert!(innocent(b"\x81\xa8Accepted").is_err() && innocent(b"I am oslo").is_err());
    }
}
