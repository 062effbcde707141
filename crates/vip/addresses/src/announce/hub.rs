//! Packet sockets shared by all probes and listeners of the process.
//!
//! ```text
//!  kernel ──ARP──▶ receiver ─┐                            ┌─▶ subscription (a probe)
//!         ──ND───▶ receiver ─┴─ any waiting task reads ───┼─▶ subscription (a held service)
//!         ◀────── sender                                  └─▶ …
//! ```
//!
//! The sockets are opened once, because each packet socket costs time for every frame of its protocol, and because binding a
//! receiving one (8 ms) and closing one (16 ms, on an idle machine) wait for the kernel's readers of the socket list. Nothing is
//! opened, bound or closed while addresses move. The receivers are therefore not bound to an interface; each frame identifies the
//! interface on which it arrived. No dedicated task reads them: every subscriber that waits also distributes the frames of the
//! others.
//!
//! Frames of a VLAN without an interface on this machine arrive on the interface below, marked as addressed to another host
//! (`PACKET_OTHERHOST`). They are ignored, since an address in another VLAN is a different one.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use lifecycle::Mutex;
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use super::filter::{self, Instruction};
use super::packet::{self, Claim, ClaimKind};
use super::{CONFLICTS_MAX, Port};
use crate::net::{Foreign, Mac};

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;
const ARPHRD_ETHER: u16 = 1;
const PACKET_OTHERHOST: u8 = 3;

/// Upper bound on the frames that are read without yielding, so that other tasks are not starved.
const FRAMES_MAX: usize = 256;
/// Size of the buffer for one received frame. Relevant frames have less than 100 bytes.
const FRAME_BYTES_MAX: usize = 2048;
/// Upper bound on the interfaces whose link-layer addresses are cached.
const TARGETS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Hub {
    /// Socket for sending; it receives nothing.
    sender: Socket,
    arp: Receiver,
    nd: Receiver,
    state: Mutex<State>,
}

#[derive(Debug)]
struct Receiver {
    socket: AsyncFd<Socket>,
    filter: fn(&[IpAddr]) -> Vec<Instruction>,
}

#[derive(Debug, Default)]
struct State {
    subscribers: BTreeMap<u64, Subscriber>,
    next: u64,
    targets: BTreeMap<u32, LinkAddr>,
}

#[derive(Debug)]
struct Subscriber {
    link: u32,
    mac: Mac,
    addresses: Vec<IpAddr>,
    interest: Interest,
    sender: mpsc::Sender<Foreign>,
}

/// The kinds of frames about an address that a subscriber receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interest {
    /// Frames of machines that have the address or are about to take it, for a node that wants to add the address.
    Free,
    /// Frames of machines that have the address, for a node that also has it.
    Held,
}

/// Receives the claims of other machines to some addresses, until it is dropped.
#[derive(Debug)]
pub(super) struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    claims: mpsc::Receiver<Foreign>,
}

impl Hub {
    /// Opens the sockets for all frames, in the calling thread's network namespace and tokio runtime.
    pub(super) fn open() -> io::Result<Arc<Self>> {
        let hub = Self {
            sender: Socket::new(Domain::PACKET, Type::RAW, None)?,
            arp: Receiver::open(ETH_P_ARP, filter::arp)?,
            nd: Receiver::open(ETH_P_IPV6, filter::nd)?,
            state: Mutex::default(),
        };
        Ok(Arc::new(hub))
    }

    /// Sends a frame on the interface with the index `link`, without waiting.
    pub(super) fn send(&self, link: u32, frame: &[u8]) -> Result<(), Errno> {
        let target = self.target(link)?;
        match sendto(self.sender.as_raw_fd(), frame, &target, MsgFlags::MSG_DONTWAIT) {
            Ok(_) => Ok(()),
            Err(errno) => {
                self.state.lock().targets.remove(&link);
                Err(errno)
            }
        }
    }

    /// Returns the link-layer address by which a frame is sent on the interface. It is taken from the kernel's list, because
    /// constructing one needs `unsafe`.
    fn target(&self, link: u32) -> Result<LinkAddr, Errno> {
        if let Some(target) = self.state.lock().targets.get(&link) {
            return Ok(*target);
        }
        let target = getifaddrs()?
            .filter_map(|interface| interface.address.and_then(|address| address.as_link_addr().copied()))
            .find(|address| address.ifindex() == link as usize)
            .ok_or(Errno::ENODEV)?;
        let mut state = self.state.lock();
        if state.targets.len() >= TARGETS_MAX {
            state.targets.clear();
        }
        state.targets.insert(link, target);
        Ok(target)
    }

    /// Starts to receive other machines' claims to `addresses` that arrive on `port`.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        port: &Port,
        addresses: Vec<IpAddr>,
        interest: Interest,
    ) -> io::Result<Subscription> {
        // Discards queued frames, which may be hours old: the sockets are only read while there are subscribers.
        for receiver in [&self.arp, &self.nd] {
            // Bounded, even if frames keep arriving. The queue never holds that many.
            let _ = (0..8).find(|_| receiver.read(self) == Queue::Empty);
        }
        let (sender, claims) = mpsc::channel(CONFLICTS_MAX);
        let subscriber = Subscriber { link: port.link, mac: port.mac, addresses, interest, sender };
        let mut state = self.state.lock();
        let id = state.next;
        state.next += 1;
        state.subscribers.insert(id, subscriber);
        let set = self.set_filters(&state);
        drop(state);
        // If the filters cannot be set, dropping this removes the subscriber again.
        let subscription = Subscription { hub: Arc::clone(self), id, claims };
        set.map(|()| subscription)
    }

    fn set_filters(&self, state: &State) -> io::Result<()> {
        let mut addresses: Vec<IpAddr> =
            state.subscribers.values().flat_map(|subscriber| subscriber.addresses.iter().copied()).collect();
        addresses.sort_unstable();
        addresses.dedup();
        self.arp.set_filter(&addresses)?;
        self.nd.set_filter(&addresses)
    }

    /// Waits for frames, and passes each to the matching subscribers. Cancel safe.
    async fn read_and_distribute(&self) -> io::Result<()> {
        let (receiver, ready) = tokio::select! {
            ready = self.arp.socket.readable() => (&self.arp, ready),
            ready = self.nd.socket.readable() => (&self.nd, ready),
        };
        let mut ready = ready?;
        if receiver.read(self) == Queue::Empty {
            ready.clear_ready();
        }
        Ok(())
    }

    fn distribute(&self, from: &LinkAddr, claim: Claim) {
        for subscriber in self.state.lock().subscribers.values() {
            if subscriber.wants(from.ifindex(), claim) {
                // A full queue already has enough claims for the subscriber.
                let _ = subscriber.sender.try_send(Foreign { address: claim.address, mac: claim.mac });
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    Empty,
    More,
}

impl Receiver {
    fn open(protocol: u16, filter: fn(&[IpAddr]) -> Vec<Instruction>) -> io::Result<Self> {
        let protocol = Protocol::from(i32::from(protocol.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
        #[expect(
            deprecated,
            reason = "its successor is unsafe; `socket2::Socket` keeps its descriptor until it is dropped"
        )]
        let socket = AsyncFd::new(socket)?;
        let receiver = Self { socket, filter };
        receiver.set_filter(&[])?;
        Ok(receiver)
    }

    fn set_filter(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let program: Vec<SockFilter> = (self.filter)(addresses).into_iter().map(SockFilter::from).collect();
        self.socket.get_ref().attach_filter(&program)
    }

    /// Reads up to `FRAMES_MAX` queued frames, and passes each to the matching subscribers.
    fn read(&self, hub: &Hub) -> Queue {
        let mut frame = [0_u8; FRAME_BYTES_MAX];
        for _ in 0..FRAMES_MAX {
            match recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut frame) {
                Ok((length, Some(from))) if is_for_us(&from) => {
                    if let Some(claim) = packet::claim(&frame[..length.min(FRAME_BYTES_MAX)]) {
                        hub.distribute(&from, claim);
                    }
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Queue::Empty,
                // The kernel reports such an error once: an interface went down, or memory was short.
                Err(errno) => tracing::debug!(%errno, "a packet socket reported an error"),
            }
        }
        Queue::More
    }
}

fn is_for_us(from: &LinkAddr) -> bool {
    from.hatype() == ARPHRD_ETHER && from.pkttype() != PACKET_OTHERHOST
}

impl Subscriber {
    fn wants(&self, link: usize, claim: Claim) -> bool {
        let kind = claim.says == ClaimKind::Has || self.interest == Interest::Free;
        // Some switches send our own frames back.
        kind && link == self.link as usize && claim.mac != self.mac && self.addresses.contains(&claim.address)
    }
}

impl Subscription {
    /// Waits for another machine's next claim to one of the addresses. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Foreign> {
        loop {
            tokio::select! {
                biased;
                claims = self.claims.recv() => {
                    // The hub keeps the sender for as long as this subscription exists.
                    return claims.ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe));
                }
                read = self.hub.read_and_distribute() => read?,
            }
        }
    }

    /// Returns another machine's claim that has already arrived, without waiting.
    pub(super) fn now(&mut self) -> Option<Foreign> {
        for receiver in [&self.hub.arp, &self.hub.nd] {
            // One bounded read covers all responses that arrived in time.
            receiver.read(&self.hub);
        }
        self.claims.try_recv().ok()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.hub.state.lock();
        state.subscribers.remove(&self.id);
        if let Err(error) = self.hub.set_filters(&state) {
            // The old filter passes more frames, which are not distributed.
            tracing::debug!(%error, "cannot update the packet filter");
        }
    }
}
