//! Moves of virtual IPs, which every node detects and the leader adds to the change feed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proto::NodeId;
use proto::vip::{LocalPhase, ServiceName};

use super::Supervisor;
use super::slot::Slot;

/// The maximum number of moves that are queued until this node has a dispatcher.
const UNREPORTED_MAX: usize = 32;

/// The age beyond which a new leader discards a queued move, in milliseconds. It covers the election that a lost holder causes.
const UNREPORTED_MS_MAX: u64 = 60_000;

/// The holder of each service, and the moves that have not been reported to a local dispatcher.
#[derive(Debug, Default)]
pub(super) struct VipMoves {
    on: BTreeMap<ServiceName, NodeId>,
    untold: VecDeque<VipMove>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct VipMove {
    at_ms: u64,
    node: NodeId,
    message: String,
}

impl VipMoves {
    /// Detects moves by comparing the nodes' reports with the previous holders.
    fn notice(&mut self, view: &vip::View) {
        for (name, service) in &view.config.services {
            let holds = |report: &proto::vip::NodeReport| {
                report.services.get(name).is_some_and(|local| local.phase == LocalPhase::Held)
            };
            let others = view.reports.values().filter(|report| report.node != view.node);
            let Some(holder) = [&view.own].into_iter().chain(others).find(|report| holds(report)) else {
                continue;
            };
            if self.on.get(name) == Some(&holder.node) {
                continue;
            }
            let before = self.on.insert(name.clone(), holder.node.clone());
            let addresses: Vec<_> = service.vips.iter().map(|vip| vip.address.addr().to_string()).collect();
            let was = before.map(|node| format!(", previously on {node}")).unwrap_or_default();
            if self.untold.len() == UNREPORTED_MAX {
                self.untold.pop_front();
            }
            self.untold.push_back(VipMove {
                at_ms: view.as_of_ms,
                node: holder.node.clone(),
                message: format!("{} holds {name} ({}){was}", holder.node, text::and(&addresses)),
            });
        }
        self.on.retain(|name, _| view.config.services.contains_key(name));
    }
}

impl Supervisor {
    /// Detects moves of virtual IPs, and reports them to the dispatcher if this node leads.
    pub(super) fn report_vip_moves(&mut self) {
        let Slot::Running(vips) = &self.vips else { return };
        let view = Arc::clone(&vips.handle().view().borrow());
        self.vip_moves.notice(&view);
        let Slot::Running(dispatching) = &self.dispatcher else { return };
        let since_ms = view.as_of_ms.saturating_sub(UNREPORTED_MS_MAX);
        while let Some(VipMove { at_ms, node, message }) = self.vip_moves.untold.pop_front() {
            if at_ms >= since_ms {
                dispatching.handle().vip_moved(at_ms, node, message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::Incarnation;
    use proto::vip::{Backend, LocalService, NodeReport};

    use super::*;

    fn report(node: &str, phase: LocalPhase) -> NodeReport {
        let local = LocalService {
            unfit: None,
            phase,
            since_ms: 0,
            note: None,
            conflict: None,
            failed_checks: None,
            failed_hook: None,
            pending_hook: None,
            runs_hooks: false,
            is_starting: false,
        };
        NodeReport {
            node: node.parse().unwrap(),
            incarnation: Incarnation::from_u128(1),
            backend: Backend::DryRun,
            why_dry: None,
            unreadable: None,
            stopping: false,
            labels: BTreeMap::new(),
            services: [("iscsi".parse().unwrap(), local)].into(),
        }
    }

    #[test]
    fn a_move_is_told_once_the_addresses_are_there() {
        let address = vip::config::Vip {
            address: "172.0.20.241/24".parse().unwrap(),
            interface: "storage".to_owned(),
            label: None,
        };
        let service = vip::config::Service::new(vec![address]);
        let config = Arc::new(vip::config::Config { services: [("iscsi".parse().unwrap(), service)].into() });
        let mut moves = VipMoves::default();
        let mut told = |own: LocalPhase, other: LocalPhase| {
            let other = report("n1", other);
            moves.notice(&vip::View {
                node: "n2".parse().unwrap(),
                as_of_ms: 5,
                connected: true,
                known: true,
                leads: true,
                text: Arc::new(proto::vip::ConfigText {
                    revision: 1,
                    applied_ms: 0,
                    by: None,
                    text: String::new(),
                }),
                config: Arc::clone(&config),
                config_trouble: None,
                timing_trouble: BTreeMap::new(),
                drained: BTreeMap::new(),
                reports: [(other.node.clone(), other)].into(),
                own: report("n2", own),
                services: BTreeMap::new(),
                events: VecDeque::new(),
            });
            moves.untold.drain(..).map(|told| told.message).collect::<Vec<_>>()
        };
        use LocalPhase::{Held, Idle, Probing, Waiting};
        assert_eq!(told(Idle, Held), ["n1 holds iscsi (172.0.20.241)"]);
        assert!(told(Idle, Held).is_empty());
        assert!(told(Waiting, Idle).is_empty() && told(Probing, Idle).is_empty());
        assert_eq!(told(Held, Idle), ["n2 holds iscsi (172.0.20.241), previously on n1"]);
    }
}
