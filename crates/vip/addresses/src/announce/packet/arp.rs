//! ARP packets for IPv4 over Ethernet (RFC 826), as used by RFC 5227.

use std::net::{IpAddr, Ipv4Addr};

use super::{ARP, BROADCAST, Claim, ClaimKind, ZERO_MAC, take};
use crate::net::Mac;

/// Header of every ARP packet that maps IPv4 addresses to Ethernet addresses.
const KIND: [u8; 6] = [0, 1, 8, 0, 6, 4];

/// ARP packet in its Ethernet frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arp {
    /// Hardware address of the machine that should receive the frame, or of all machines.
    pub destination: Mac,
    /// Hardware address of the machine that sent the frame.
    pub source: Mac,
    /// Whether the packet is a request or a reply.
    pub operation: Operation,
    /// Hardware address at which the sender's IP address can be reached.
    pub sender_mac: Mac,
    /// IP address of the sender, or 0.0.0.0 in a probe.
    pub sender: Ipv4Addr,
    /// Hardware address of the target; has no meaning in a request.
    pub target_mac: Mac,
    /// IP address to resolve in a request. In a reply, the IP address of the requester.
    pub target: Ipv4Addr,
}

/// Kind of an ARP packet: a request or a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A request for the hardware address of the target.
    Request,
    /// The reply of the machine that has the address.
    Reply,
}

impl Arp {
    /// Creates an ARP probe, which checks whether another machine has `address`, without claiming it. Other machines do not
    /// change their neighbor tables because of it.
    pub fn probe(mac: Mac, address: Ipv4Addr) -> Self {
        Self { sender: Ipv4Addr::UNSPECIFIED, ..Self::announcement(mac, address) }
    }

    /// Creates a gratuitous ARP request, which announces to all machines on the network that `address` is at `mac`.
    pub fn announcement(mac: Mac, address: Ipv4Addr) -> Self {
        Self {
            destination: BROADCAST,
            source: mac,
            operation: Operation::Request,
            sender_mac: mac,
            sender: address,
            target_mac: ZERO_MAC,
            target: address,
        }
    }

    /// Creates a gratuitous ARP reply, which announces to all machines on the network that `address` is at `mac`.
    ///
    /// Its target hardware address is the sender's (RFC 5944, 4.6). Linux recognizes a gratuitous reply only by that; any other
    /// reply cannot replace a neighbor entry younger than `locktime` (one second).
    pub fn gratuitous_reply(mac: Mac, address: Ipv4Addr) -> Self {
        Self { operation: Operation::Reply, target_mac: mac, ..Self::announcement(mac, address) }
    }

    /// Encodes the frame, without the padding that the interface adds.
    pub fn to_frame(&self) -> Vec<u8> {
        let operation: u16 = match self.operation {
            Operation::Request => 1,
            Operation::Reply => 2,
        };
        let parts: [&[u8]; 9] = [
            &self.destination.0,
            &self.source.0,
            &ARP,
            &KIND,
            &operation.to_be_bytes(),
            &self.sender_mac.0,
            &self.sender.octets(),
            &self.target_mac.0,
            &self.target.octets(),
        ];
        parts.concat()
    }

    /// Parses a frame, and ignores the padding after the packet. Returns `None` if it is not an ARP packet for IPv4.
    pub fn parse(mut frame: &[u8]) -> Option<Self> {
        let rest = &mut frame;
        let (destination, source) = (Mac(take(rest)?), Mac(take(rest)?));
        if take(rest)? != ARP || take(rest)? != KIND {
            return None;
        }
        let operation = match u16::from_be_bytes(take(rest)?) {
            1 => Operation::Request,
            2 => Operation::Reply,
            _ => return None,
        };
        Some(Self {
            destination,
            source,
            operation,
            sender_mac: Mac(take(rest)?),
            sender: Ipv4Addr::from(take::<4>(rest)?),
            target_mac: Mac(take(rest)?),
            target: Ipv4Addr::from(take::<4>(rest)?),
        })
    }

    /// Returns the packet's claim to an address, if it makes one.
    ///
    /// A probe counts only if it is broadcast, as in RFC 5227. Switches that track devices send the same packet to single hosts,
    /// without intending to use the address.
    pub fn claim(&self) -> Option<Claim> {
        let claim =
            |address, kind| Some(Claim { address: IpAddr::V4(address), mac: self.sender_mac, says: kind });
        if !self.sender.is_unspecified() {
            claim(self.sender, ClaimKind::Has)
        } else if self.operation == Operation::Request && self.destination == BROADCAST {
            claim(self.target, ClaimKind::Wants)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::bytes;
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_frames_that_are_sent() {
        let mac = Mac([0x52, 0x54, 0, 0x12, 0x34, 0x56]);
        let address = Ipv4Addr::new(172, 0, 20, 241);
        let table = [
            (
                "probe",
                Arp::probe(mac, address),
                "ffffffffffff 525400123456 0806 0001 0800 06 04 0001 525400123456 00000000 000000000000 ac0014f1",
            ),
            (
                "request form",
                Arp::announcement(mac, address),
                "ffffffffffff 525400123456 0806 0001 0800 06 04 0001 525400123456 ac0014f1 000000000000 ac0014f1",
            ),
            (
                "reply form",
                Arp::gratuitous_reply(mac, address),
                "ffffffffffff 525400123456 0806 0001 0800 06 04 0002 525400123456 ac0014f1 525400123456 ac0014f1",
            ),
        ];
        for (what, arp, frame) in table {
            assert_eq!(arp.to_frame(), bytes(frame), "{what}");
        }
    }

    proptest! {
        #[test]
        fn comes_back_as_it_was(
            macs: [[u8; 6]; 4],
            reply: bool,
            sender: Ipv4Addr,
            target: Ipv4Addr,
            padding in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            let [destination, source, sender_mac, target_mac] = macs.map(Mac);
            let operation = if reply { Operation::Reply } else { Operation::Request };
            let arp = Arp { destination, source, operation, sender_mac, sender, target_mac, target };
            let mut frame = arp.to_frame();
            frame.extend(padding);
            prop_assert_eq!(Arp::parse(&frame), Some(arp));
        }
    }
}
