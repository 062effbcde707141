//! Reports the clocks of nodes and of the coordination service that are skewed.

use proto::NodeId;

use crate::finding::Finding;
use crate::input::{Service, StatusInput};
use crate::members::UNREACHABLE;
use crate::paths::machine;
use crate::phrases::{CLOCK_MAJORITY, apart, clock_of, reference_clock};
use crate::suggestion::Suggestion;

/// The maximum spread of the nodes' clock offsets, in milliseconds, at which a common offset is attributed to
/// the coordination service's clock.
const CLOCKS_ALIKE_MS: u64 = 5_000;

/// Reports the clocks that differ from the reference. If that is the coordination service's clock and all
/// nodes have the same offset, reports the service's clock instead.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    let responders = || input.members.iter().filter(|member| member.phase != UNREACHABLE);
    let off: Vec<_> = responders().filter_map(|member| Some((&member.node, member.clock_off_ms?))).collect();
    let offsets = || off.iter().map(|(_, off_ms)| *off_ms);
    if let (Some(least), Some(most)) = (offsets().min(), offsets().max())
        && !input.service.has_clock_majority
        && off.len() > 1
        && off.len() == responders().count()
        && most.abs_diff(least) < CLOCKS_ALIKE_MS
    {
        return vec![of_service(&input.service, -most, "the clocks of all nodes")];
    }
    let problem = |(node, off_ms): &(&NodeId, i64)| {
        let lead =
            if responders().count() > 1 { ", so it becomes leader only if no other node can" } else { "" };
        Finding::new(
            format!("{node}'s clock is {}{lead}", apart(*off_ms, &reference_clock(&input.service))),
            Suggestion::typed_on(node, "chronyc makestep", |step| {
                format!(
                    "on {node}: check clock synchronization with timedatectl, and correct the clock with \
                     {step}"
                )
            }),
        )
    };
    let service = input.service.clock_off_ms.map(|off_ms| of_service(&input.service, off_ms, CLOCK_MAJORITY));
    off.iter().map(problem).chain(service).collect()
}

/// Reports the coordination service's clock, which in an ensemble is that of its leader.
fn of_service(service: &Service, off_ms: i64, reference: &str) -> Finding {
    let name = clock_of(service);
    let leader = service.ensemble.as_deref().and_then(|ensemble| {
        let leader = ensemble.servers.iter().find(|server| server.mode.as_deref() == Some("leader"))?;
        Some(format!("{}, which runs ZooKeeper's leader", machine(ensemble, &leader.address)))
    });
    let place = leader.unwrap_or_else(|| format!("{name}'s machines"));
    Finding::new(
        format!("{name}'s clock is {}", apart(off_ms, reference)),
        format!(
            "on {place}: check clock synchronization with timedatectl, and correct the clock with \
             chronyc makestep"
        ),
    )
}
