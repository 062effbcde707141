//! Reports the holder of each virtual IP to the dispatcher, which records a `vip_moved` event if it has changed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use clock::Instant;
use proto::NodeId;
use proto::vip::{ServiceName, ServiceState, ServiceView};

use super::Options;

/// The time between two checks of the holders.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a report. A failed report is repeated at the next check.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which a service must be down before that is reported. Every move includes a shorter gap.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// The reporting delay for a service that a node is acquiring, which includes waiting for the previous holder's lease.
const TAKING_AFTER: Duration = Duration::from_secs(120);

/// The reported state of one service.
#[derive(Debug, Default)]
struct Tracker {
    /// The latest holder that the dispatcher has confirmed, if any report has succeeded in this term.
    reported: Option<Option<NodeId>>,
    /// The time since which no node holds the addresses.
    vacant_since: Option<Instant>,
}

impl Tracker {
    /// Returns the holder to report, or `None` if there is nothing to report.
    fn check(
        &mut self,
        state: ServiceState,
        holder: Option<&NodeId>,
        now: Instant,
    ) -> Option<Option<NodeId>> {
        let (holder, delay) = match state {
            ServiceState::Held | ServiceState::DryRun => (Some(holder?.clone()), Duration::ZERO),
            ServiceState::Taking => (None, TAKING_AFTER),
            ServiceState::Down | ServiceState::Blocked => (None, DOWN_AFTER),
            // An operator has disabled the service on purpose, or this node cannot see it.
            ServiceState::Disabled | ServiceState::Unknown => {
                self.vacant_since = None;
                return None;
            }
        };
        self.vacant_since = holder.is_none().then(|| self.vacant_since.unwrap_or(now));
        let is_due = now.since(self.vacant_since.unwrap_or(now)) >= delay;
        Some(holder).filter(|holder| is_due && self.reported.as_ref() != Some(holder))
    }
}

/// Reports holders until the future is dropped. Reports nothing if this node does not manage virtual IPs.
pub(super) async fn report(options: &Options, dispatcher: &dispatcher::Handle) -> Infallible {
    let mut trackers = BTreeMap::<ServiceName, Tracker>::new();
    loop {
        tokio::time::sleep(clock::until_tick(options.clock.now(), CHECK_INTERVAL)).await;
        // The holders are stored in the task log, which is unnecessary without targets.
        if options.targets.borrow().as_ref().is_none_or(|targets| targets.is_empty()) {
            trackers.clear();
            continue;
        }
        let Some(vips) = options.node_state.vips() else { continue };
        let view = vips.view().borrow().clone();
        if !(view.known && view.connected) {
            continue;
        }
        trackers.retain(|name, _| view.config.services.contains_key(name));
        for service in vip::page(&view, Some(&view.node)).services {
            let tracker = trackers.entry(service.service.clone()).or_default();
            let Some(holder) = tracker.check(service.state, service.holder.as_ref(), options.clock.now())
            else {
                continue;
            };
            let reason = reason(&service, holder.as_ref());
            let report = dispatcher.observe_vip(service.service.to_string(), holder.clone(), reason);
            if let Ok(Ok(())) = tokio::time::timeout(REPORT_TIMEOUT, report).await {
                tracker.reported = Some(holder);
            }
        }
    }
}

fn reason(service: &ServiceView, holder: Option<&NodeId>) -> String {
    let why = match (holder, &service.trouble) {
        (None, Some(problem)) => problem,
        _ => &service.why,
    };
    why.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use ServiceState::{Disabled, Down, Held, Taking};

    use super::*;

    #[test]
    fn a_move_is_reported_once_and_only_a_lasting_gap_is_reported() {
        let mut tracker = Tracker::default();
        for (second, state, holder, expected) in [
            (0, Held, "n1", Some("n1")),
            (1, Held, "n1", None),
            (2, Down, "", None),
            (30, Taking, "n2", None),
            (31, Held, "n2", Some("n2")),
            (40, Down, "", None),
            (50, Down, "", Some("")),
            (51, Down, "", None),
            (52, Held, "n2", Some("n2")),
            (60, Disabled, "", None),
            (90, Down, "", None),
            (210, Taking, "n1", Some("")),
        ] {
            let now = Instant::default() + Duration::from_secs(second);
            let report = tracker.check(state, holder.parse().ok().as_ref(), now);
            assert_eq!(report, expected.map(|node| node.parse().ok()), "at {second} s");
            tracker.reported = report.or(tracker.reported);
        }
    }
}
