//! Partial network failures: sessions and leases continue to work, and only the candidates' reports show the fault.

use election::Reach;

use super::bounds::{Bounds, Kind};
use super::world::World;
use super::zk::{Changed, name};

impl World {
    /// Publishes the reports that the nodes measure after the fault `kind` of the node `index`.
    pub(super) fn impair(&mut self, kind: Kind, index: usize) {
        let count = self.nodes.len();
        let broken = |from: usize, to: usize| match kind {
            Kind::Isolate => from == index,
            Kind::Sever => from == index && to == (index + 1) % count,
            _ => false,
        };
        for node in 0..count {
            let mut reach =
                Reach { coordination_fails: kind == Kind::Choke && node == index, ..Reach::default() };
            for other in (0..count).filter(|other| *other != node) {
                let missed = broken(node, other) || broken(other, node);
                *(if missed { &mut reach.unreachable } else { &mut reach.reached }) += 1;
            }
            self.zk().reports.insert(name(node), reach);
        }
        self.tell(Changed { line: true, leader: false });
    }

    /// Repairs the network, so that all reports are withdrawn.
    pub(super) fn mend(&mut self) {
        self.quiet = 0;
        self.zk().reports.clear();
        self.tell(Changed { line: true, leader: false });
    }

    /// Returns whether a healthy node is better connected than the node `index`.
    fn is_outdone(&self, index: usize) -> bool {
        let faults =
            |node| self.zk.reports.get(&name(node)).map(|it| (it.coordination_fails, it.unreachable));
        (0..self.nodes.len()).any(|other| self.nodes[other].is_healthy() && faults(other) < faults(index))
    }

    /// Invariant 11 of [`election`]: at rest, no healthy node is better connected than the leader.
    pub(super) fn is_led_by_the_best(&self, bounds: &Bounds) -> bool {
        let leads =
            |index: &usize| Self::holds_term(&self.nodes[*index]) && self.owns_leader(&self.nodes[*index]);
        self.quiet < bounds.recovery
            || !(0..self.nodes.len()).filter(leads).any(|index| self.is_outdone(index))
    }

    /// Invariant 11 of [`election`]: a partial failure alone causes at most one handover, and none unless a node is better than n1.
    pub(super) fn does_not_flap(&self, bounds: &Bounds) -> bool {
        // The handover is one epoch, the claim that follows another.
        let epoch_max = if self.is_outdone(0) { 3 } else { 1 };
        bounds.faults > 1 || self.zk.reports.is_empty() || self.zk.epoch <= epoch_max
    }
}
