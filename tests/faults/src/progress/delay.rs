//! Adds latency without `netem`, which many kernels lack.
//!
//! A packet socket on the receiver sees each packet before nftables drops it. A thread sends the copy to the receiver's own address
//! later, so TCP experiences the delay too, including in its handshake.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use harness::{Interrupt, Network};
use nix::libc::{ETH_P_IP, IPPROTO_RAW, IPPROTO_TCP};
use socket2::{Domain, Protocol, Socket, Type};

/// Delay in each affected direction. A round trip is shorter than a lease even if both directions are delayed.
const LATENCY: Duration = Duration::from_millis(750);
/// Upper bound on delayed packets; further ones are lost.
const PACKETS_MAX: usize = 10_000;
/// Longest wait for a packet, after which the thread checks whether to stop.
const IDLE: Duration = Duration::from_millis(200);

/// The thread that delivers delayed packets to one host. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct Delay {
    stop: Interrupt,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Delay {
    /// Starts to deliver the TCP packets from `senders` to `host`, whose address is `own`.
    pub(super) fn start(net: &Network, host: &str, own: Ipv4Addr, senders: Vec<Ipv4Addr>) -> Result<Self> {
        let open = || -> io::Result<_> {
            let ip = Protocol::from(i32::from((ETH_P_IP as u16).to_be()));
            let capture = Socket::new(Domain::PACKET, Type::DGRAM, Some(ip))?;
            Ok((capture, Socket::new(Domain::IPV4, Type::RAW, Some(IPPROTO_RAW.into()))?))
        };
        let (capture, deliver) = net.on(host, open)?.context("failed to open raw sockets")?;
        let stop = Interrupt::default();
        let stopped = stop.clone();
        let thread = thread::spawn(move || relay(&capture, &deliver, own, &senders, &stopped));
        Ok(Self { stop, thread: Some(thread) })
    }

    /// Stops the thread, and fails if it did not relay packets until now.
    pub(super) fn stop(mut self) -> Result<()> {
        self.join()
    }

    fn join(&mut self) -> Result<()> {
        self.stop.set();
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().map_err(|_| anyhow!("the packet relay panicked"))?.context("failed to delay packets")
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        // The case has already failed if `stop` was not called.
        let _ = self.join();
    }
}

fn relay(
    mut capture: &Socket,
    deliver: &Socket,
    own: Ipv4Addr,
    senders: &[Ipv4Addr],
    stop: &Interrupt,
) -> io::Result<()> {
    let mut queue: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; 1 << 16];
    while !stop.is_set() {
        while let Some((_, packet)) = queue.pop_front_if(|(due, _)| *due <= Instant::now()) {
            deliver.send_to(&packet, &SocketAddrV4::new(own, 0).into())?;
        }
        let next = queue.front().map_or(IDLE, |(due, _)| due.saturating_duration_since(Instant::now()));
        capture.set_read_timeout(Some(next.clamp(Duration::from_millis(1), IDLE)))?;
        match capture.read(&mut buffer) {
            Ok(length) if queue.len() < PACKETS_MAX => {
                let packet = copy(&buffer[..length], senders);
                queue.extend(packet.map(|packet| (Instant::now() + LATENCY, packet)));
            }
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(())
}

/// The type of service that marks delivered copies, because the packet socket sees those too.
const COPY: u8 = 0x04;

/// Returns the copy to deliver if `packet` is an original TCP packet from one of `senders`.
fn copy(packet: &[u8], senders: &[Ipv4Addr]) -> Option<Vec<u8>> {
    let header: &[u8; 20] = packet.first_chunk()?;
    let is_delayed = senders.iter().any(|sender| sender.octets() == header[12..16]);
    if !is_delayed || header[1] == COPY || i32::from(header[9]) != IPPROTO_TCP {
        return None;
    }
    let mut packet = packet.to_vec();
    packet[1] = COPY;
    // A veth device leaves the TCP checksum incomplete. The kernel recomputes that of the IP header.
    let segment = packet.get_mut(usize::from(header[0] & 0x0f) * 4..)?;
    segment.get_mut(16..18)?.fill(0);
    let length = u16::try_from(segment.len()).ok()?.to_be_bytes();
    let sum = checksum(&[&header[12..], &[0, header[9]], &length, segment].concat());
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    Some(packet)
}

/// Computes the Internet checksum of RFC 1071.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_copied_once_and_with_a_valid_checksum() {
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
        let sender = Ipv4Addr::new(10, 99, 0, 1);
        let header = [0x45, 0, 0, 41, 0, 0, 0, 0, 64, 6, 0, 0, 10, 99, 0, 1, 10, 99, 0, 2];
        let packet = [&header[..], &[0xab; 21]].concat();
        let delivered = copy(&packet, &[sender]).unwrap();
        assert_eq!(checksum(&[&header[12..], &[0, 6, 0, 21], &delivered[20..]].concat()), 0);
        assert_eq!(copy(&delivered, &[sender]), None);
        assert_eq!(copy(&packet, &[Ipv4Addr::new(10, 99, 0, 3)]), None);
    }
}
