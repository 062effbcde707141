//! Tracks the state of each service on this node, and runs the service's hooks when it changes.
//!
//! ```text
//! stop ◄──► standby ◄──► fault          take ──► release ──► standby, fault or stop
//!              └──► take
//! ```

use std::time::Duration;

use proto::vip::ServiceName;

use super::{Driver, Mode};
use crate::checks::ServiceHealth;
use crate::config::HookEvent;
use crate::hooks::{Failure, shown};

/// The time for which a node without the addresses reports a failed hook. The holder reports one until it releases the service.
const FAILURE_SHOWN: Duration = Duration::from_secs(3_600);

/// The maximum length of a hook's failure in the node's report.
const FAILURE_BYTES_MAX: usize = 300;

impl Driver {
    pub(super) fn hook_failed(&mut self, Failure { service, what }: Failure) {
        if let Some(local) = self.services.get_mut(&service) {
            local.failed_hook = Some((text::excerpt(&what, FAILURE_BYTES_MAX), self.options.clock.now()));
        }
        self.note(Some(&service), what);
    }

    pub(super) fn expire_hook_failures(&mut self) {
        let now = self.options.clock.now();
        for local in self.services.values_mut().filter(|local| local.state != HookEvent::Take) {
            self.dirty |= local.failed_hook.take_if(|(_, at)| now.since(*at) >= FAILURE_SHOWN).is_some();
        }
    }

    /// Updates the state of a service whose addresses are not on this node.
    pub(super) fn update_idle_state(&mut self, service: &ServiceName) {
        let Some(local) = self.services.get(service).filter(|local| local.state != HookEvent::Take) else {
            return;
        };
        let is_configured = self.cluster.config.services.contains_key(service) && local.definition.enabled;
        let state = match self.health.borrow().get(service) {
            _ if !is_configured || self.mode != Mode::Serving => HookEvent::Stop,
            Some(ServiceHealth::Fit) => HookEvent::Standby,
            Some(ServiceHealth::Unfit(_)) => HookEvent::Fault,
            Some(ServiceHealth::Unknown(_)) | None => return,
        };
        self.enter_state(service, state);
    }

    /// Records that the addresses and their routes were removed. Runs no hook if they were never added completely.
    pub(super) fn leave_holder_state(&mut self, service: &ServiceName) {
        let Some(local) = self.services.get_mut(service) else { return };
        local.route_error = None;
        if local.state == HookEvent::Take {
            self.enter_state(service, HookEvent::Release);
        }
    }

    /// Runs the hooks for `state`, unless the service is already in that state.
    pub(super) fn enter_state(&mut self, service: &ServiceName, state: HookEvent) {
        let Some(local) = self.services.get_mut(service).filter(|local| local.state != state) else { return };
        local.state = state;
        self.run_hooks(service, state);
    }

    /// Runs the scripts of a service for `state`.
    pub(super) fn run_hooks(&mut self, service: &ServiceName, state: HookEvent) {
        let Some(local) = self.services.get(service) else { return };
        let hooks: Vec<_> = local.definition.hooks.iter().filter(|hook| hook.on == state).cloned().collect();
        let addresses: Vec<_> = local.places.iter().map(|(_, address)| *address).collect();
        for hook in hooks {
            let command = shown(&hook.script);
            if !self.options.facts.scripts {
                self.note(
                    Some(service),
                    format!("{command} skipped: scripts are disabled on this node (vip.scripts)"),
                );
            } else if self.dry() {
                self.note(Some(service), format!("dry run: would run {command} on {}", state.name()));
            } else {
                self.hooks.run_script(
                    service,
                    &hook,
                    &addresses,
                    self.options.script_user.clone(),
                    self.options.withheld_variables.clone(),
                );
            }
        }
    }
}
