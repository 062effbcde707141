//! The rule that decides whether a daemon continues the roster entry of its data directory's previous owner.

use std::collections::BTreeSet;

use proto::NodeId;
use serde::{Deserialize, Serialize};

/// The daemon that uses a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The name of the node.
    pub node: NodeId,
    /// The address at which other nodes reach the node.
    pub address: String,
    /// A text that identifies the machine's current boot and the directory's lock file. A copy of the directory has another one.
    pub lock: Option<String>,
    /// The identifiers that the machine retains across reboots and that are not stored on its disk. Empty if they are unknown.
    #[serde(default)]
    pub machine: BTreeSet<String>,
    /// True if the directory also contains the coordination service, and thus the roster.
    #[serde(default)]
    pub has_keeper: bool,
}

/// The relation of a daemon to the previous [`Owner`] of its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Succession {
    /// The same node has restarted.
    Restarted,
    /// The same machine has rebooted, possibly from an older image of its disk. The daemon continues the entry, but the stored copy
    /// of the roster may be outdated, and promises may be missing from the disk.
    Rebooted,
    /// The previous owner has stopped, and had another name. The daemon takes over its entry.
    Renamed,
    /// The directory may be a copy whose original is still in use. The daemon is a new node.
    Copied,
}

impl Owner {
    /// Returns how this daemon relates to `previous`.
    pub fn succession(&self, previous: &Self) -> Succession {
        let has_stopped = self.has_keeper || self.lock.is_some() && self.lock == previous.lock;
        // A machine can gain or lose an interface. One common identifier is not enough, because some models all have the same one.
        let is_nested =
            self.machine.is_subset(&previous.machine) || previous.machine.is_subset(&self.machine);
        // The empty set is nested in every set, but is no evidence. Release 0.3 recorded neither a lock nor identifiers.
        let is_comparable = previous.lock.is_none() || self.machine.is_empty() == previous.machine.is_empty();
        let is_same_machine = is_nested && is_comparable;
        match (self.node == previous.node, has_stopped) {
            (true, true) => Succession::Restarted,
            // A host name or an IP address can move to a clone, so an address is unique only within one machine.
            (true, false) if is_same_machine && self.address == previous.address => Succession::Rebooted,
            (false, true) => Succession::Renamed,
            (_, false) => Succession::Copied,
        }
    }
}
