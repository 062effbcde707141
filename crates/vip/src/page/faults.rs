//! Faults on single nodes that do not change the state of a service.

use proto::vip::{LocalPhase, LocalService};

use super::ServiceProblem;
use super::diagnosis::StatusInput;

/// Returns the stale copies of a service's addresses, and its failed and pending hooks.
pub(super) fn faults(input: &StatusInput<'_>) -> Vec<ServiceProblem> {
    let is_enabled = input.config.is_some_and(|service| service.enabled);
    let mut faults = Vec::new();
    for node in input.reports.keys() {
        let Some(LocalService { phase, conflict, failed_hook, pending_hook, .. }) = input.local(node) else {
            continue;
        };
        if let Some(copy) = conflict.as_ref().filter(|_| is_enabled && *phase == LocalPhase::Idle) {
            let (address, interface) = (copy.address, &copy.interface);
            faults.push(ServiceProblem {
                words: format!("{node} has a stale copy of {address} on {interface}, which taskd did not add: clients may reach that node"),
                remedy: Some(format!(
                    "on {node}: stop any program that manages the address, such as keepalived, and remove it with: ip address \
                     flush dev {interface} to {address}"
                )),
                command: None,
            });
        }
        if let Some(pending) = pending_hook {
            faults.push(ServiceProblem {
                words: format!("on {node}, {pending}"),
                remedy: Some(format!(
                    "clients may not reach the addresses until the hook succeeds; {node} retries it, so \
                     correct the cause of its error, or run: taskd vip move {}",
                    input.name
                )),
                command: None,
            });
        }
        if let Some(failure) = failed_hook {
            let until = if *phase == LocalPhase::Idle {
                "this report expires after an hour".to_owned()
            } else {
                format!("to run the hooks on another node, run: taskd vip move {}", input.name)
            };
            faults.push(ServiceProblem {
                words: format!("on {node}, {failure}"),
                remedy: Some(format!("on {node}: fix the hook and complete its work manually; {until}")),
                command: None,
            });
        }
    }
    faults
}
