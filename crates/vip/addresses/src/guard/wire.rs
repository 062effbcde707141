//! Protocol between the daemon and its guard: JSON messages, one per line.

use ipnet::IpNet;
use proto::vip::ServiceName;
use serde::{Deserialize, Serialize};

/// Upper bound on a message between daemon and guard, enough for thousands of addresses.
pub(super) const LINE_BYTES_MAX: usize = 1 << 20;

/// Message from the daemon to the guard process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Order {
    /// First message, sent right after the guard was started.
    Start {
        /// True if the guard should only report what it would remove.
        dry_run: bool,
    },
    /// Complete list of the addresses to watch; replaces the previous list.
    Hold {
        /// Number of this list, which the guard's confirmation repeats.
        seq: u64,
        /// All addresses that may be on the machine, by service.
        holds: Vec<Held>,
    },
    /// No address is left: the guard exits without removing anything.
    Clean,
}

/// Addresses of one service that the guard watches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Held {
    /// Service that the addresses belong to.
    pub(super) service: ServiceName,
    /// Time on CLOCK_BOOTTIME, in nanoseconds, at which the guard removes the addresses.
    pub(super) until_ns: u64,
    /// Addresses that the guard watches, each with the index of its interface.
    pub(super) addresses: Vec<(u32, IpNet)>,
    /// Process group of a hook that the guard kills when it removes the addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hook_group: Option<i32>,
}

/// Message from the guard process to the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Response {
    /// The guard watches the list of addresses with this number; 0 right after its start.
    Ack(u64),
}

pub(super) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("strings, numbers and lists are always JSON");
    line.push(b'\n');
    line
}
