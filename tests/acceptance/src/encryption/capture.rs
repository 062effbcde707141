//! Reads what a machine and others say to each other, as anybody on the network could.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Interrupt, Network, lock};
use socket2::{Domain, Protocol, Socket, Type};

/// `ETH_P_ALL`: packets of every protocol, in both directions.
const EVERY_PROTOCOL: u16 = 3;
/// The largest frame that the kernel hands over at once, and more.
const FRAME_BYTES_MAX: usize = 128 * 1024;
/// Room for what comes while this machine is busy with something else.
const BUFFER_BYTES: usize = 8 * 1024 * 1024;
/// Upper bound on what is kept of one direction of a connection.
const KEPT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Time for the thread to see that it has to end.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What was sent in each direction of each connection, by sender and receiver.
pub(super) type Traffic = BTreeMap<(SocketAddrV4, SocketAddrV4), Vec<u8>>;

/// A reader of a machine's packets. Dropping it ends it.
pub(super) struct Capture {
    traffic: Arc<Mutex<Traffic>>,
    stop: Interrupt,
    thread: Option<JoinHandle<()>>,
}

impl Capture {
    /// Reads the TCP connections between `host` and other machines in which one end has the port `port`.
    pub(super) fn start(net: &Network, host: &str, port: u16) -> Result<Self> {
        let mut socket = net.on(host, || -> Result<Socket> {
            let protocol = Protocol::from(i32::from(EVERY_PROTOCOL.to_be()));
            let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))
                .context("failed to open a packet socket")?;
            socket.set_recv_buffer_size(BUFFER_BYTES)?;
            socket.set_read_timeout(Some(LOOK_EVERY))?;
            Ok(socket)
        })??;
        let (traffic, stop) = (Arc::<Mutex<Traffic>>::default(), Interrupt::default());
        let (kept, ended) = (Arc::clone(&traffic), stop.clone());
        let thread = thread::spawn(move || {
            let mut frame = vec![0; FRAME_BYTES_MAX];
            while !ended.is_set() {
                match socket.read(&mut frame) {
                    Ok(length) => keep(&mut lock(&kept), &frame[..length], port),
                    Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                    // The machine is gone.
                    Err(_) => break,
                }
            }
        });
        Ok(Self { traffic, stop, thread: Some(thread) })
    }

    /// Returns what was read until now.
    pub(super) fn traffic(&self) -> Traffic {
        lock(&self.traffic).clone()
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.stop.set();
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed.
            let _ = thread.join();
        }
    }
}

/// Returns whether `text` was sent in one of the connections.
pub(super) fn has(traffic: &Traffic, text: &str) -> bool {
    traffic.values().any(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
}

fn keep(traffic: &mut Traffic, frame: &[u8], port: u16) {
    let Some((from, to, data)) = segment(frame) else { return };
    // What a machine says to itself crosses no network.
    if (from.port() == port || to.port() == port) && from.ip() != to.ip() && !data.is_empty() {
        let kept = traffic.entry((from, to)).or_default();
        kept.extend(&data[..data.len().min(KEPT_BYTES_MAX - kept.len())]);
    }
}

/// Sender, receiver and data of a frame with TCP over IPv4.
fn segment(frame: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4, &[u8])> {
    let packet = frame.strip_prefix(frame.get(..12)?)?.strip_prefix(&[8, 0])?;
    let length = usize::from(u16::from_be_bytes(packet.get(2..4)?.try_into().ok()?));
    let packet = packet.get(..length)?;
    if packet.first()? >> 4 != 4 || packet.get(9) != Some(&6) {
        return None;
    }
    let address = |at: usize| Some(Ipv4Addr::from(<[u8; 4]>::try_from(packet.get(at..at + 4)?).ok()?));
    let tcp = packet.get(usize::from(packet[0] & 15) * 4..)?;
    let port = |at: usize| Some(u16::from_be_bytes(tcp.get(at..at + 2)?.try_into().ok()?));
    let data = tcp.get(usize::from(tcp.get(12)? >> 4) * 4..)?;
    Some((SocketAddrV4::new(address(12)?, port(0)?), SocketAddrV4::new(address(16)?, port(2)?), data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_of_a_connection_is_found() {
        let packet = |protocol: u8, data: &[u8]| {
            let length = u16::try_from(40 + data.len()).unwrap().to_be_bytes();
            let ip =
                [0x45, 0, length[0], length[1], 0, 0, 0, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
            let tcp = [0x29, 0x69, 0x9c, 0x40, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 0, 0, 0, 0, 0, 0, 0];
            // Short frames are padded.
            [&[1; 12][..], &[8, 0], &ip, &tcp, data, &[0; 6]].concat()
        };
        let mut traffic = Traffic::new();
        for data in ["quarterly", "-ledger"] {
            keep(&mut traffic, &packet(6, data.as_bytes()), 10_601);
        }
        keep(&mut traffic, &packet(17, b"no TCP"), 10_601);
        keep(&mut traffic, &packet(6, b"another port"), 2_181);
        keep(&mut traffic, b"short", 10_601);
        let ends = ("10.0.0.1:10601".parse().unwrap(), "10.0.0.2:40000".parse().unwrap());
        assert_eq!(traffic, Traffic::from([(ends, b"quarterly-ledger".to_vec())]));
        assert!(has(&traffic, "ly-led") && !has(&traffic, "no TCP"));
    }
}
