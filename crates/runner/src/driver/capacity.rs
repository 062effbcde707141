//! The node's free slots and capabilities, as reported to leaders and handles.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::runner::Capacity;
use proto::task::Capability;

use super::{Driver, Mode};
use crate::handle::{Closing, Status};
use crate::phase::PhaseId;

impl Driver {
    /// Publishes the status to all handles, if it has changed.
    pub(super) fn publish(&self) {
        let status = Status {
            phase: if self.mode == Mode::Running { PhaseId::Running } else { PhaseId::Draining },
            slots: self.options.slots,
            running: u32::try_from(self.live.len()).unwrap_or(u32::MAX),
            free: self.free(),
            unacknowledged: self.ledger.unacknowledged(),
            output_bytes: self.ledger.stored_bytes(),
            grant: self.fence.grant(self.options.clock.now()),
            floor: self.fence.floor(),
            ended_incarnations: Vec::new(),
            extended: self.extended,
            parted: self.parted,
            fault: self.fault(),
        };
        self.status.send_if_modified(|old| {
            let ended_incarnations = std::mem::take(&mut old.ended_incarnations);
            let new = Status { ended_incarnations, ..status };
            let unchanged = Status { ended_incarnations: Vec::new(), ..old.clone() }
                == Status { ended_incarnations: Vec::new(), ..new.clone() };
            *old = new;
            !unchanged
        });
    }

    pub(super) fn capacity(&self) -> Capacity {
        Capacity {
            slots: self.options.slots,
            free: self.free(),
            labels: self.options.labels.clone(),
            kinds: self.options.services.kinds(),
            draining: self.is_closing() || self.node_health.fault().is_some(),
            fault: self.fault(),
            users: self.users.usable(),
            abilities: self.capabilities(),
            boot: self.machine_boot,
        }
    }

    /// Returns every capability, with the reason why this node lacks it, or an empty string if it is supported. Includes the
    /// secrets that are available to commands.
    fn capabilities(&self) -> BTreeMap<String, String> {
        let why = |capability: &Capability| self.lacks(*capability).unwrap_or_default().to_owned();
        let capabilities = Capability::ALL.iter().map(|capability| (capability.to_string(), why(capability)));
        let hook_slots = (proto::hook::CAPABILITY.to_owned(), String::new());
        capabilities.chain(self.secrets.capabilities()).chain([hook_slots]).collect_map()
    }

    /// Returns the reason why this node lacks a capability; none if it is supported.
    pub(super) fn lacks(&self, capability: Capability) -> Option<&str> {
        match capability {
            Capability::MachineProcesses => (self.shims.pid_namespace && !self.options.machine_processes)
                .then_some("exec.machine_processes is off"),
            Capability::Memory | Capability::Cpu | Capability::Processes => {
                self.shims.limits.lacks(capability)
            }
        }
    }

    /// Returns true if the runner accepts no more work.
    pub(super) fn is_closing(&self) -> bool {
        self.mode != Mode::Running || self.closing != Closing::No
    }

    /// Returns the number of further attempts that the runner accepts now.
    fn free(&self) -> u32 {
        if self.is_closing() || self.ledger.is_full() || self.node_health.fault().is_some() {
            return 0;
        }
        self.options.slots.saturating_sub(u32::try_from(self.live.len()).unwrap_or(u32::MAX))
    }
}
