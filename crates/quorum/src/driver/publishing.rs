//! Publishes the driver's state as the node's view of the cluster.

use election::Standing;
use ordered::OrderByKey as _;
use proto::FencingToken;

use super::Driver;
use crate::explain;
use crate::view::Role;

impl Driver {
    pub(super) fn publish(&mut self) {
        let now = self.options.clock.now();
        let standing = self.election.standing();
        if standing == Standing::Follower {
            self.term = None;
        }
        let role = match (standing, self.term.clone()) {
            (Standing::Elected(_), Some(term)) => Role::Elected(term),
            (Standing::Suspended(_), Some(term)) => Role::Suspended(term),
            (Standing::Resigning(_), Some(term)) => Role::Resigning(term),
            (_, _) => Role::Follower,
        };
        let before = self.publisher.get();
        self.publisher.update(|view| {
            view.term_recorded = role.term().is_some_and(|term| self.is_open(term.token.epoch));
            view.role = role;
            view.readiness = self.readiness();
            view.rollback.clone_from(&self.marks.borrow().rollback);
            view.unrecorded.clone_from(&self.marks.borrow().unrecorded);
            view.last_error.clone_from(&self.last_error);
            view.barrier.clone_from(&self.barrier);
            view.is_replaced = self.is_replaced;
            view.exposed.clone_from(&self.exposed);
            let limit = self.held.as_ref().and_then(|held| *held.calls.limit.borrow());
            if let Some(limit) = limit {
                view.last_error = Some(format!("it cannot perform the writes required of a leader: {limit}"));
            }
            view.clock_off_ms = self.offset.off_ms();
            view.has_clock_majority = self.reported.majority_clock.is_some();
            view.service_clock_off_ms = self.offset.service_off_ms();
            view.members = self.members.values().cloned().collect();
            view.members.order_by_key(|member| member.sequence);
            view.exclusions.clone_from(&self.excluding.exclusions);
            view.absent = if self.leading.is_some() { self.absent.clone() } else { Vec::new() };
            view.maintenance.clone_from(&self.maintenance);
            for absent in &mut view.absent {
                absent.stopped |= self.maintenance.as_ref().is_some_and(|nodes| nodes.contains(&absent.node));
            }
            view.session = None;
            view.control = None;
            view.member = None;
            if let Some(held) = &self.held {
                let link = &held.calls.link;
                if link.state().borrow().ended().is_none() {
                    view.control = Some(link.clone());
                    view.member = Some(held.calls.member.path.clone());
                }
                view.session = Some(link.session_id());
                view.session_timeout = link.session_timeout();
                view.link = *link.state().borrow();
                let cluster = held.calls.member.cluster;
                (view.cluster, view.level) = (Some(cluster.uuid), cluster.level);
                view.is_restored = cluster.is_restored;
                view.me = Some(held.calls.me());
            }
            let epoch = self.seen_epoch;
            view.seen_token = view.cluster.zip(epoch).map(|(cluster, epoch)| FencingToken { cluster, epoch });
            explain::fill(view, &self.election, now);
        });
        explain::log_changes(&before, &self.publisher.get());
    }
}
