//! Health checks for load balancers, supervisors and schedulers. They use only local state, so they respond immediately.

use diagnosis::health::{is_live, is_ready, leads};
use proto::vip::{LocalPhase, ServiceName};
use web::{Check, CheckError};

use super::Reporter;

impl Reporter {
    /// Evaluates a health check, and returns a one-sentence result that is `Ok` if the check passes.
    pub(crate) fn check(&self, check: Check<'_>) -> Result<String, CheckError> {
        let input = self.input(&self.node_state.snapshot(), self.clock.now());
        Ok(match check {
            Check::Live => is_live(&input)?,
            Check::Ready => is_ready(&input)?,
            Check::Leader => leads(&input)?,
            Check::Holds(service) => self.holds(service)?,
        })
    }

    fn holds(&self, service: &str) -> Result<String, String> {
        let node = &self.identity.node;
        let name: ServiceName = service.parse().map_err(|error| format!("{error}"))?;
        let vips = self.node_state.vips().ok_or_else(|| format!("{node} does not manage virtual IPs"))?;
        let view = vips.view().borrow().clone();
        match view.own.services.get(&name).map(|local| local.phase) {
            Some(LocalPhase::Held) => Ok(format!("{node} holds the addresses of {name}")),
            Some(_) => Err(format!("{node} does not hold the addresses of {name}")),
            None => Err(format!("service {name} not found on {node}; see taskd vip list")),
        }
    }
}
