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
use crate::hooks::{FAILURE_BYTES_MAX, Failure, RetriedHooks, shown};

/// The time for which a node without the addresses reports a failed hook. The holder reports one until it releases the service.
const FAILURE_SHOWN: Duration = Duration::from_secs(3_600);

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

    /// Starts, replaces or stops the take hooks with `retry`, and passes the end of the lease on to them.
    pub(super) fn update_retried_hooks(&mut self, service: &ServiceName) {
        let is_dry = self.dry();
        let Some(local) = self.services.get_mut(service) else { return };
        let is_held = local.state == HookEvent::Take && local.core.may_announce() && !is_dry;
        let wanted = || local.definition.hooks.iter().filter(|hook| hook.retry && is_held);
        let may_run = self.options.facts.scripts;
        self.dirty |= local.retried_hooks.take_if(|hooks| !hooks.matches(wanted(), may_run)).is_some();
        if local.retried_hooks.is_none() && wanted().next().is_some() {
            let held = local.places.iter().map(|(_, address)| *address);
            let addresses: Vec<_> = held.filter(|address| !local.is_staged(address.addr())).collect();
            let hooks = RetriedHooks::new(wanted().cloned().collect(), may_run);
            hooks.start(&mut self.hooks, service, &addresses, &self.options, &self.guard.handle());
            local.retried_hooks = Some(hooks);
            self.dirty = true;
        }
        if let Some(hooks) = &local.retried_hooks {
            let now = self.options.clock.now();
            hooks.permit_until(now + local.remaining(now).longest());
        }
    }

    /// Runs the scripts of a service for `state`, except for those with `retry`.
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
            } else if !hook.retry {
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
