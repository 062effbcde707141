//! Neighbor solicitations and advertisements (RFC 4861) in IPv6 over Ethernet, as used by RFC 4862.

use std::net::{IpAddr, Ipv6Addr};

use super::{Claim, ClaimKind, IPV6, take};
use crate::net::Mac;

const ICMPV6: u8 = 58;
/// Hop limit that a neighbor message must have. Routers lower the hop limit, so a packet with this value comes from the same
/// link.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOURCE_LINK_ADDRESS: u8 = 1;
const TARGET_LINK_ADDRESS: u8 = 2;

const ROUTER: u8 = 0x80;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// IPv6 neighbor solicitation or advertisement in its Ethernet frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Hardware address of the machine that should receive the frame, or of a multicast group.
    pub destination: Mac,
    /// Hardware address of the machine that sent the frame.
    pub source: Mac,
    /// IP address of the sender, or `::` during duplicate address detection.
    pub from: Ipv6Addr,
    /// IP address that the message is sent to, which may be that of a multicast group.
    pub to: Ipv6Addr,
    /// IP address that the message is about.
    pub target: Ipv6Addr,
    /// The kind of the message, with its flags.
    pub message: Message,
    /// Hardware address in the message's options: the sender's in a solicitation, the target's in an advertisement.
    pub link_address: Option<Mac>,
}

/// Kind of an IPv6 neighbor message: a solicitation or an advertisement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// A request for the hardware address of the target.
    Solicitation,
    /// A claim that the sender has the target address.
    Advertisement {
        /// True if the sender is a router.
        router: bool,
        /// True if the advertisement responds to a solicitation.
        solicited: bool,
        /// Override flag: true if the receiver should replace its cached hardware address.
        replaces: bool,
    },
}

/// Returns the multicast group that every machine with `address` belongs to (RFC 4291, 2.7.1).
pub fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | u16::from(a), u16::from_be_bytes([b, c]))
}

/// Returns the Ethernet address for a multicast group (RFC 2464).
fn group_mac(group: Ipv6Addr) -> Mac {
    let [.., a, b, c, d] = group.octets();
    Mac([0x33, 0x33, a, b, c, d])
}

impl Neighbour {
    /// Creates a solicitation that probes whether another machine has `address`, without claiming it (duplicate address
    /// detection).
    pub fn detection(mac: Mac, address: Ipv6Addr) -> Self {
        let to = solicited_node(address);
        Self {
            destination: group_mac(to),
            source: mac,
            from: Ipv6Addr::UNSPECIFIED,
            to,
            target: address,
            message: Message::Solicitation,
            link_address: None,
        }
    }

    /// Creates an advertisement to all machines that `address` is at `mac` now.
    pub fn announcement(mac: Mac, address: Ipv6Addr, router: bool) -> Self {
        Self {
            destination: group_mac(ALL_NODES),
            source: mac,
            from: address,
            to: ALL_NODES,
            target: address,
            message: Message::Advertisement { router, solicited: false, replaces: true },
            link_address: Some(mac),
        }
    }

    /// Encodes the message with its Ethernet frame.
    pub fn to_frame(&self) -> Vec<u8> {
        let (kind, flags, option) = match self.message {
            Message::Solicitation => (SOLICITATION, 0, SOURCE_LINK_ADDRESS),
            Message::Advertisement { router, solicited, replaces } => {
                let flag = |set, bit| if set { bit } else { 0 };
                let flags = flag(router, ROUTER) | flag(solicited, SOLICITED) | flag(replaces, OVERRIDE);
                (ADVERTISEMENT, flags, TARGET_LINK_ADDRESS)
            }
        };
        let mut body = vec![kind, 0, 0, 0, flags, 0, 0, 0];
        body.extend(self.target.octets());
        if let Some(mac) = self.link_address {
            body.extend([option, 1]);
            body.extend(mac.0);
        }
        let checksum = !sum(self.from, self.to, &body);
        body[2..4].copy_from_slice(&checksum.to_be_bytes());

        // The body has 24 or 32 bytes.
        let length = body.len() as u8;
        let parts: [&[u8]; 7] = [
            &self.destination.0,
            &self.source.0,
            &IPV6,
            &[0x60, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT],
            &self.from.octets(),
            &self.to.octets(),
            &body,
        ];
        parts.concat()
    }

    /// Parses a frame. Returns `None` if it is not a neighbor message, if a receiver has to discard it (RFC 4861, 7.1), or if it
    /// has extension headers, which are not used here.
    pub fn parse(mut frame: &[u8]) -> Option<Self> {
        let rest = &mut frame;
        let (destination, source) = (Mac(take(rest)?), Mac(take(rest)?));
        if take(rest)? != IPV6 {
            return None;
        }
        let [version, _, _, _] = take(rest)?;
        let length = usize::from(u16::from_be_bytes(take(rest)?));
        if version >> 4 != 6 || take(rest)? != [ICMPV6, HOP_LIMIT] {
            return None;
        }
        let (from, to) = (Ipv6Addr::from(take::<16>(rest)?), Ipv6Addr::from(take::<16>(rest)?));
        let mut body = rest.get(..length)?;
        if sum(from, to, body) != 0xffff {
            return None;
        }
        let [kind, code, _, _, flags, _, _, _] = take(&mut body)?;
        let target = Ipv6Addr::from(take::<16>(&mut body)?);
        if code != 0 || target.is_multicast() {
            return None;
        }
        let (message, wanted) = match kind {
            SOLICITATION => (Message::Solicitation, SOURCE_LINK_ADDRESS),
            ADVERTISEMENT => {
                let flag = |bit| flags & bit != 0;
                let (router, solicited, replaces) = (flag(ROUTER), flag(SOLICITED), flag(OVERRIDE));
                (Message::Advertisement { router, solicited, replaces }, TARGET_LINK_ADDRESS)
            }
            _ => return None,
        };
        let link_address = link_address(body, wanted)?;
        let sound = match message {
            Message::Solicitation => {
                !from.is_unspecified() || (to == solicited_node(target) && link_address.is_none())
            }
            Message::Advertisement { solicited, .. } => {
                !(from.is_unspecified() || to.is_multicast() && solicited)
            }
        };
        sound.then_some(Self { destination, source, from, to, target, message, link_address })
    }

    /// Returns the message's claim to an address.
    pub fn claim(&self) -> Claim {
        let (address, kind) = match self.message {
            Message::Advertisement { .. } => (self.target, ClaimKind::Has),
            Message::Solicitation if self.from.is_unspecified() => (self.target, ClaimKind::Wants),
            Message::Solicitation => (self.from, ClaimKind::Has),
        };
        Claim { address: IpAddr::V6(address), mac: self.link_address.unwrap_or(self.source), says: kind }
    }
}

/// Returns the hardware address in the first option of this kind. The outer `None` means that the options are malformed, and the
/// inner `None` that there is no such option.
fn link_address(mut options: &[u8], wanted: u8) -> Option<Option<Mac>> {
    let mut found = None;
    while let Some((&kind, after)) = options.split_first() {
        // In units of eight bytes. Zero would cause an endless loop.
        let length = usize::from(*after.first()?) * 8;
        let (option, rest) = options.split_at_checked(length).filter(|_| length > 0)?;
        options = rest;
        if kind == wanted && found.is_none() {
            found = Some(Mac(take(&mut &option[2..])?));
        }
    }
    Some(found)
}

/// Returns the sum for the Internet checksum (RFC 1071) over the pseudo header (RFC 8200, 8.1) and the body. The result is 0xffff
/// for a body that contains its correct checksum.
fn sum(from: Ipv6Addr, to: Ipv6Addr, body: &[u8]) -> u16 {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
    crate::checksum::sum(&[&from.octets(), &to.octets(), &length, &[0, 0, 0, ICMPV6], body])
}

#[cfg(test)]
mod tests {
    use super::super::tests::bytes;
    use super::*;
    use proptest::prelude::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 0x0b]);

    fn target() -> Ipv6Addr {
        "2001:db8::7".parse().unwrap()
    }

    /// The advertisement is byte for byte the one that Linux sends for the same address (`ndisc_notify`).
    #[test]
    fn the_frames_that_are_sent() {
        let advertisement = "333300000001 02000000000b 86dd 60000000 0020 3a ff
             20010db8000000000000000000000007 ff020000000000000000000000000001
             8800f914 20000000 20010db8000000000000000000000007 020102000000000b";
        assert_eq!(Neighbour::announcement(MAC, target(), false).to_frame(), bytes(advertisement));
        // Linux adds a nonce to this message (RFC 7527), so the checksum was computed by another tool.
        let detection = "3333ff000007 02000000000b 86dd 60000000 0018 3a ff
             00000000000000000000000000000000 ff0200000000000000000001ff000007
             87004ce1 00000000 20010db8000000000000000000000007";
        assert_eq!(Neighbour::detection(MAC, target()).to_frame(), bytes(detection));
        let router = Neighbour::announcement(MAC, target(), true).to_frame();
        assert_eq!(router[58], ROUTER | OVERRIDE);
    }

    #[test]
    fn what_a_receiver_discards() {
        let good = Neighbour::announcement(MAC, target(), false);
        let asked = Neighbour::detection(MAC, target());
        let solicited = Message::Advertisement { router: false, solicited: true, replaces: true };
        let group = "ff02::5".parse().unwrap();
        let changed = |at: usize, byte: u8| {
            let mut frame = good.to_frame();
            frame[at] = byte;
            if at > 57 {
                // Recompute the checksum, so that it is not the reason for the rejection.
                frame[56..58].fill(0);
                let checksum = !sum(good.from, good.to, &frame[54..]);
                frame[56..58].copy_from_slice(&checksum.to_be_bytes());
            }
            frame
        };
        assert_eq!(changed(58, 0x20), good.to_frame());
        let table = [
            ("another version", changed(14, 0x40)),
            ("forwarded by a router", changed(21, 254)),
            ("another protocol", changed(20, 17)),
            ("a wrong checksum", changed(57, 0)),
            ("longer than its frame", changed(19, 0x28)),
            ("an option of length 0", changed(79, 0)),
            ("an option that is cut off", changed(79, 2)),
            ("solicited, and to everybody", Neighbour { message: solicited, ..good }.to_frame()),
            ("from nobody", Neighbour { from: Ipv6Addr::UNSPECIFIED, ..good }.to_frame()),
            ("a group as target", Neighbour { target: group, ..good }.to_frame()),
            ("detection with a source", Neighbour { link_address: Some(MAC), ..asked }.to_frame()),
            ("detection, not to the group", Neighbour { to: ALL_NODES, ..asked }.to_frame()),
        ];
        assert_eq!(Neighbour::parse(&good.to_frame()), Some(good));
        for (what, frame) in table {
            assert_eq!(Neighbour::parse(&frame), None, "{what}");
        }
    }

    #[test]
    fn groups() {
        let table = [("2001:db8::1:2:345a:6b7c", "ff02::1:ff5a:6b7c", [0x33, 0x33, 0xff, 0x5a, 0x6b, 0x7c])];
        for (address, group, mac) in table {
            let found = solicited_node(address.parse().unwrap());
            assert_eq!((found, group_mac(found)), (group.parse().unwrap(), Mac(mac)));
        }
    }

    proptest! {
        #[test]
        fn comes_back_as_it_was(
            macs: [[u8; 6]; 3],
            from: Ipv6Addr,
            to: Ipv6Addr,
            target: Ipv6Addr,
            flags: (bool, bool, bool),
            solicitation: bool,
            with_option: bool,
            padding in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            prop_assume!(!target.is_multicast() && !from.is_unspecified());
            let [destination, source, link] = macs.map(Mac);
            let (router, solicited, replaces) = (flags.0, flags.1 && !to.is_multicast(), flags.2);
            let message = if solicitation {
                Message::Solicitation
            } else {
                Message::Advertisement { router, solicited, replaces }
            };
            let link_address = with_option.then_some(link);
            let sent = Neighbour { destination, source, from, to, target, message, link_address };
            let mut frame = sent.to_frame();
            frame.extend(padding);
            prop_assert_eq!(Neighbour::parse(&frame), Some(sent));
        }
    }
}
