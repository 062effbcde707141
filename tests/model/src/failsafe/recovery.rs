//! The check that the cluster recovers from a state once the faults end.
//!
//! Machines that are down remain down, and all others reach ZooKeeper. Their drivers run in turn until the state no longer changes.
//! If that is not enough, the operator releases the nodes that [`promises::Roster::awaited`] names, once.

use super::event::NODES;
use super::hash::{Map, fingerprint};
use super::rules::Call;
use super::scenario::{Goal, Subject};
use super::world::{Cluster, Stepper};

/// The number of ticks within which the state must stop changing.
const TICKS_MAX: usize = 16;

/// The fingerprints of the states that are known to recover.
pub(super) type Recovering = Map<u64, ()>;

impl Stepper<'_> {
    /// Runs the cluster without faults. Returns the reason if it does not recover, and leaves the last state in `self.world`.
    pub(super) fn recover(&mut self, known: &mut Recovering) -> Result<(), &'static str> {
        self.remove_subject();
        let key = fingerprint(&self.world);
        if known.contains_key(&key) {
            return Ok(());
        }
        // A scenario has to reach its goals with its own events.
        let reached = self.reached.len();
        let needs_release = self.settle_or_release(known)?;
        self.reached.truncate(reached);
        self.reach_if(needs_release, Goal::RecoversAfterRelease);
        known.insert(key, ());
        Ok(())
    }

    /// Returns true if nodes had to be released.
    fn settle_or_release(&mut self, known: &Recovering) -> Result<bool, &'static str> {
        if self.settle(known)? {
            return Ok(false);
        }
        if !self.scenario.goals.contains(&Goal::RecoversAfterRelease) {
            return Err("a running node cannot take over without an operator");
        }
        for name in self.rules.awaited(self.world.roster) {
            self.retire(name).ok_or("the status names a running node")?;
        }
        let has_recovered = self.settle(&Recovering::default())?;
        has_recovered
            .then_some(true)
            .ok_or("a running node cannot take over after the release of the awaited nodes")
    }

    /// Runs all drivers until the state no longer changes, or is known to recover. Returns true if the cluster has recovered.
    fn settle(&mut self, known: &Recovering) -> Result<bool, &'static str> {
        for _ in 0..TICKS_MAX {
            let (before, mut is_changed) = (self.world, false);
            for index in 0..NODES {
                self.sync(index);
                is_changed |= self.world.roster != before.roster;
            }
            self.tick();
            if known.contains_key(&fingerprint(&self.world)) {
                return Ok(true);
            }
            if !is_changed && self.world == before {
                return Ok((0..NODES).all(|index| self.is_settled(index)));
            }
        }
        Err("the roster never stops changing")
    }

    /// Returns true if the machine may take over, or has no need to: it is down, it belongs to a replaced cluster, or another
    /// member has its name.
    fn is_settled(&mut self, index: usize) -> bool {
        let node = self.world.nodes[index];
        let member = self.row(node.name).and_then(|row| row.member);
        if !node.is_up || node.cluster != Cluster::Current || member.is_some_and(|it| it != index) {
            return true;
        }
        let is_service = self.scenario.subject == Subject::Service;
        self.call(index, if is_service || node.owns_attempt() { Call::Claim } else { Call::GiveUp }).is_some()
    }

    /// Removes the service and the attempt. No rule of the roster reads them, and promises that were made for them still apply.
    fn remove_subject(&mut self) {
        let world = &mut self.world;
        (world.holder, world.is_held, world.was_kept) = (None, false, false);
        (world.attempt, world.countdown) = (0, 0);
        for node in &mut world.nodes {
            (node.tenure, node.round, node.address, node.history.has_claim) = (None, None, 0, false);
        }
    }
}
