//! The events of daemons, disks and operators. Mirrors `failsafe::local` and `failsafe::leave`.

use promises::Succession;

use super::event::NODES;
use super::rules::{Edit, History, NO_NODES};
use super::scenario::Bug;
use super::world::{Cluster, Node, Stepper, World};

/// The time within which the nodes of a replaced cluster notice the restore, in ticks.
const RESTORE_DELAY: u8 = 2;

impl Stepper<'_> {
    /// Ends the daemon and its session. The address stays until its lifetime ends, and the attempt until its deadline.
    pub(super) fn crash(&mut self, index: usize) -> Option<()> {
        self.world.nodes[index].is_up.then_some(())?;
        self.expire(index);
        let node = &mut self.world.nodes[index];
        (node.is_up, node.tenure, node.round) = (false, None, None);
        node.history = History::new(node.history.copy);
        Some(())
    }

    /// Runs `leave`, in the stop mode that keeps the attempt running.
    pub(super) fn stop(&mut self, index: usize) -> Option<()> {
        let node = self.world.nodes[index];
        node.is_up.then_some(())?;
        self.release(index);
        let bound_for = self.bound_for(index);
        if node.has_session && self.row(node.name).is_some_and(|row| row.identity == node.identity) {
            let withdraws =
                self.rules.is_last_sponsor(self.world.roster, node.name) && !self.has(Bug::NoWithdrawal);
            if withdraws && !self.has(Bug::WithdrawalWithCopy) {
                self.world.nodes[index].history.copy = NO_NODES;
            }
            let has_copy = !withdraws && node.history.copy != NO_NODES;
            self.apply(Edit::Depart { name: node.name, has_copy, bound_for });
        }
        self.world.nodes[index].must_wait &= bound_for > 0;
        self.crash(index)
    }

    /// Starts a daemon with this name.
    pub(super) fn start(&mut self, index: usize, name: usize) -> Option<()> {
        let mut node = self.world.nodes[index];
        (!node.is_up && !node.is_released).then_some(())?;
        let machine = if self.has(Bug::TrustedAddress) { node.written_on } else { index };
        let succession = match self.rules.succession(machine, name, &node) {
            _ if node.identity == 0 => Succession::Copied,
            Succession::Copied if self.has(Bug::TrustedCopy) => Succession::Renamed,
            Succession::Renamed if self.has(Bug::IgnoredRename) => Succession::Copied,
            succession => succession,
        };
        match succession {
            Succession::Restarted => {}
            Succession::Rebooted => node.must_wait |= node.is_enabled && !self.has(Bug::NoRebootWait),
            Succession::Renamed => node.former = node.former.or(Some(node.name)),
            Succession::Copied => {
                (node.identity, node.former) = (node.next_identity, None);
                node.next_identity += NODES as u8;
            }
        }
        (node.is_up, node.name, node.written_on, node.has_same_lock) = (true, name, index, true);
        if !self.has(Bug::NoCleanup) {
            node.address = 0;
        }
        if node.must_wait && !self.has(Bug::NoRestartWait) {
            node.history.assumed = Some(0);
        }
        self.world.nodes[index] = node;
        let is_trusted = succession == Succession::Rebooted && self.has(Bug::TrustedImage);
        let has_copy = node.is_enabled && (succession == Succession::Restarted || is_trusted);
        self.set_copy(index, if has_copy { node.history.copy } else { NO_NODES });
        Some(())
    }

    /// Starts a daemon with `coordination.failsafe` toggled.
    pub(super) fn switch(&mut self, index: usize) -> Option<()> {
        self.world.nodes[index].is_enabled ^= true;
        self.start(index, self.world.nodes[index].name)
    }

    /// Ends the daemon, the address and the attempt. The next daemon has no evidence that this one has stopped.
    pub(super) fn power_off(&mut self, index: usize) {
        self.crash(index);
        (self.world.nodes[index].address, self.world.nodes[index].has_same_lock) = (0, false);
        if index == 0 {
            self.world.attempt = 0;
        }
    }

    /// Powers a machine off, and restores the disk that a graceful stop would have left in the first state.
    pub(super) fn revert(&mut self, index: usize) {
        self.power_off(index);
        let image = World::new(self.scenario, &self.rules).nodes[index];
        let node = &mut self.world.nodes[index];
        (node.identity, node.history.copy, node.must_wait) = (image.identity, image.history.copy, false);
    }

    /// Ends the daemon and deletes its data directory.
    pub(super) fn wipe(&mut self, index: usize) -> Option<()> {
        self.crash(index);
        let node = &mut self.world.nodes[index];
        let Node { name, next_identity, is_enabled, address, .. } = *node;
        (node.identity != 0)
            .then(|| *node = Node { name, next_identity, is_enabled, address, ..Node::blank(index) })
    }

    /// Copies the data directory and the name of `original`, which may be running, to an unused machine.
    pub(super) fn copy_disk(&mut self, index: usize, original: usize) -> Option<()> {
        let Node { name, identity, former, cluster, written_on, must_wait, history, .. } =
            self.world.nodes[original];
        let (node, history) = (&mut self.world.nodes[index], History::new(history.copy));
        (identity != 0 && *node == Node::blank(index)).then(|| {
            *node = Node { name, identity, former, cluster, written_on, must_wait, history, ..*node }
        })
    }

    /// Runs `taskd node release` for an absent node. Its machine is powered off first, unless it already runs another node. A
    /// machine that could still start as the released node remains off.
    pub(super) fn retire(&mut self, name: usize) -> Option<()> {
        let row = self.row(name).filter(|row| row.member.is_none())?;
        self.world.nodes.iter().any(|node| node.has_session).then_some(())?;
        let index = usize::from(row.identity - 1) % NODES;
        let node = self.world.nodes[index];
        if !node.is_up {
            self.power_off(index);
        }
        if (node.name, node.identity) == (name, row.identity) {
            (!node.is_up).then_some(())?;
            self.world.nodes[index] = Node { is_released: true, ..Node::blank(index) };
        }
        if name == 0 && self.world.attempt == 0 {
            self.world.countdown = 0;
        }
        self.apply(Edit::Release(name));
        Some(())
    }

    /// Replaces the cluster in ZooKeeper with one that has another ID, an empty roster and no term for the service.
    pub(super) fn restore(&mut self) -> Option<()> {
        self.world.restore_delay.is_none().then_some(())?;
        for index in 0..NODES {
            self.expire(index);
            let node = &mut self.world.nodes[index];
            if node.identity != 0 {
                node.cluster = Cluster::Replaced;
            }
            node.tenure.iter_mut().for_each(|tenure| tenure.is_latest = false);
        }
        self.write([None; NODES]);
        (self.world.restore_delay, self.world.is_held) = (Some(RESTORE_DELAY), false);
        Some(())
    }

    /// Applies the assumption on which a restore depends: when the delay ends, each machine of the replaced cluster has noticed the
    /// restore, or the operator has powered it off.
    pub(super) fn count_restore_delay(&mut self) {
        if self.world.restore_delay == Some(1) {
            for index in 0..NODES {
                if self.world.nodes[index].cluster == Cluster::Replaced {
                    self.power_off(index);
                }
            }
        }
        self.world.restore_delay = self.world.restore_delay.map(|delay| delay.saturating_sub(1));
    }
}
