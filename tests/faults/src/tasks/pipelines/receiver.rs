//! A webhook server and an SMTP server that refuse some deliveries.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use harness::{Interrupt, POLL, lock};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::lab::{Lab, PEOPLE};

/// The time after which a silent connection is closed, because its node may be paused or partitioned.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Reads one message and returns it with the responses that accept and refuse it.
type Protocol = fn(&mut BufReader<TcpStream>) -> io::Result<(String, [&'static str; 2])>;

/// A server on the lab's client host.
#[derive(Debug)]
pub(crate) struct Receiver {
    listener: TcpListener,
    protocol: Protocol,
    pub(crate) address: SocketAddr,
    pub(crate) inbox: Mutex<Inbox>,
}

/// The deliveries to one receiver.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The accepted messages, concatenated.
    pub(crate) accepted: String,
    pub(crate) refused: usize,
}

impl Receiver {
    pub(crate) fn bind(lab: &Lab, ip: Ipv4Addr, protocol: Protocol) -> Result<Self> {
        let listener = lab.net.on(PEOPLE, || TcpListener::bind((ip, 0)))??;
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, listener, protocol, inbox: Mutex::default() })
    }

    /// Serves one connection at a time until `stop` is set.
    pub(crate) fn serve(&self, seed: u64, stop: &Interrupt) {
        let mut random = StdRng::seed_from_u64(seed);
        while stop.sleep(POLL).is_ok() {
            // The sender has to repeat a delivery that fails.
            let _ = self.listener.accept().and_then(|(stream, _)| self.receive(stream, Some(&mut random)));
        }
    }

    /// Like [`serve`](Self::serve), but accepts every delivery.
    pub(crate) fn accept_all(&self, stop: &Interrupt) {
        while stop.sleep(POLL).is_ok() {
            let _ = self.listener.accept().and_then(|(stream, _)| self.receive(stream, None));
        }
    }

    /// Receives one message. With `random`, the message may be refused.
    fn receive(&self, stream: TcpStream, random: Option<&mut StdRng>) -> io::Result<()> {
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        let mut stream = BufReader::new(stream);
        let (message, [accept, refuse]) = (self.protocol)(&mut stream)?;
        let response = if let Some(random) = random
            && random.random_ratio(1, 4)
        {
            lock(&self.inbox).refused += 1;
            if random.random_ratio(1, 2) { refuse } else { "" }
        } else {
            lock(&self.inbox).accepted.push_str(&message);
            accept
        };
        stream.get_mut().write_all(response.as_bytes())
    }
}

pub(crate) fn http(stream: &mut BufReader<TcpStream>) -> io::Result<(String, [&'static str; 2])> {
    let mut length = 0;
    while let header = line(stream)?.to_ascii_lowercase()
        && header != "\r\n"
    {
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    let responses = [
        "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n",
        "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
    ];
    Ok((String::from_utf8_lossy(&body).into_owned(), responses))
}

pub(crate) fn smtp(stream: &mut BufReader<TcpStream>) -> io::Result<(String, [&'static str; 2])> {
    stream.get_mut().write_all(b"220 ready\r\n")?;
    while line(stream)? != "DATA\r\n" {
        stream.get_mut().write_all(b"250 OK\r\n")?;
    }
    stream.get_mut().write_all(b"354 continue\r\n")?;
    let mut message = String::new();
    while !message.ends_with("\r\n.\r\n") {
        message += &line(stream)?;
    }
    Ok((message, ["250 OK\r\n", "451 try again later\r\n"]))
}

fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    match stream.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}
