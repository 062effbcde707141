//! Workers in the fleet. They share placement with the runners of nodes, but are not members of the cluster and are never called.

use clock::Instant;
use proto::runner::Capacity;
use proto::{Incarnation, NodeId};

use super::{Fleet, Occupancy, Runner};
use crate::queue::{Need, worker_label};

/// The availability of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// A request of the worker is open, so it can be given attempts.
    Waiting,
    /// The worker is expected to send another request shortly.
    Connected,
    /// The worker is leaving or has stopped sending requests.
    Absent,
}

impl Fleet {
    /// Adds a worker whose attempts already occupy some slots. Returns false if a node has this name.
    pub fn add_worker(&mut self, worker: &NodeId, session: Incarnation, occupied: Occupancy) -> bool {
        if self.nodes.contains(worker) {
            return false;
        }
        let (incarnation, drained) = (Some(session), self.drained.contains(worker));
        let Occupancy { slots: used, decisions } = occupied;
        let seat = Some(Seat::Absent);
        let runner = Runner { seat, incarnation, used, decisions, drained, ..Runner::default() };
        self.list.insert(worker.clone(), runner);
        true
    }

    /// Updates the kinds, labels and slots of a worker.
    pub fn offer_worker(&mut self, worker: &NodeId, now: Instant, capacity: Capacity) {
        if self.get(worker).is_some_and(|runner| runner.capacity != capacity) {
            self.offer(worker, now, capacity);
        }
    }

    /// Sets whether a worker can be assigned tasks whose starts contain references to large values.
    pub fn set_accepts_references(&mut self, worker: &NodeId, accepts: bool) {
        if let Some(runner) = self.list.get_mut(worker).filter(|runner| runner.accepts_references != accepts)
        {
            runner.accepts_references = accepts;
            self.renewed.insert(worker.clone());
            self.opened.insert(worker.clone());
        }
    }

    /// Returns true if the task has references to large values, and none of its workers accepts them.
    pub fn lacks_references(&self, need: &Need) -> bool {
        need.has_references
            && !self.workers_for(need).any(|runner| runner.accepts_references && !runner.drained)
    }

    /// Sets whether a worker can be assigned attempts.
    pub fn set_seat(&mut self, worker: &NodeId, seat: Seat, now: Instant) {
        if self.get(worker).and_then(|runner| runner.seat).is_some_and(|known| known != seat) {
            self.change(worker, now, |runner| runner.seat = Some(seat));
        }
    }

    /// Sets whether the node inside which a worker runs is drained.
    pub fn set_host_drained(&mut self, worker: &NodeId, is_drained: bool, now: Instant) {
        let drained = is_drained || self.drained.contains(worker);
        if self.get(worker).is_some_and(|runner| runner.drained != drained) {
            self.change(worker, now, |runner| runner.drained = drained);
        }
    }

    /// Removes a worker whose session has expired.
    pub fn remove_worker(&mut self, worker: &NodeId) {
        if !self.nodes.contains(worker) {
            self.remove(worker);
        }
    }

    /// Returns the first worker by name that runs a kind, and is neither absent nor drained.
    pub fn first_worker(&self, kind: &str) -> Option<&NodeId> {
        self.ready_workers(kind).next().map(|(worker, _)| worker)
    }

    /// Returns the [size](Runner::size) of a kind's largest ready worker, unless none has offered any slots.
    pub fn largest_worker_size(&self, kind: &str) -> Option<u32> {
        self.ready_workers(kind).map(|(_, runner)| runner.size()).max().filter(|size| *size > 0)
    }

    fn ready_workers(&self, kind: &str) -> impl Iterator<Item = (&NodeId, &Runner)> + use<'_> {
        let carriers = self.carriers.get(&worker_label(kind)).into_iter().flatten();
        let workers = carriers.filter_map(|worker| Some((worker, self.get(worker)?)));
        workers.filter(|(_, runner)| runner.seat != Some(Seat::Absent) && !runner.drained)
    }

    /// Returns the connected workers that run the kind of this need, whether or not they meet its other requirements.
    pub fn workers_for(&self, need: &Need) -> impl Iterator<Item = &Runner> {
        let carriers = self.carriers.get(&worker_label(&need.kind)).into_iter().flatten();
        carriers.filter_map(|worker| self.get(worker)).filter(|runner| runner.seat != Some(Seat::Absent))
    }
}
