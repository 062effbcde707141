//! Keeps the tasks that may have crashed a single-process worker apart from each other.

use std::time::Duration;

use clock::Instant;
use proto::NodeId;

use super::Fleet;
use crate::queue::Need;

/// The longest time for which a worker gets no further task after a prime suspect. Most crashes happen early,
/// and then neither interrupt a new task nor can be caused by one.
const PRIME_HOLD: Duration = Duration::from_secs(30);

/// The suspects that run on one worker.
#[derive(Debug, Default)]
pub(super) struct Running {
    count: u32,
    /// The end of the hold for a prime suspect.
    hold_until: Option<Instant>,
}

impl Fleet {
    /// Counts the attempt of a suspect on a single-process worker, which need not be connected yet.
    pub fn suspect_began(&mut self, worker: &NodeId, is_prime: bool, now: Instant) {
        let running = self.suspects.entry(worker.clone()).or_default();
        running.count += 1;
        if is_prime {
            running.hold_until = Some(now + PRIME_HOLD);
            self.hold(worker, now + PRIME_HOLD, now);
        }
    }

    /// Stops counting the attempt of a suspect.
    pub fn suspect_ended(&mut self, worker: &NodeId, now: Instant) {
        let Some(running) = self.suspects.get_mut(worker) else { return };
        running.count -= 1;
        if running.count == 0 {
            let hold_until = running.hold_until;
            self.suspects.remove(worker);
            self.opened.insert(worker.clone());
            // A hold for another reason remains.
            self.change(worker, now, |runner| runner.hold_until.take_if(|until| Some(*until) == hold_until));
        }
    }

    /// Returns true if the worker cannot take such a task because it runs a suspect.
    pub fn is_reserved_for_suspect(&self, worker: &NodeId, need: &Need, now: Instant) -> bool {
        let running = self.suspects.get(worker);
        running.is_some_and(|it| need.avoids_suspects || it.hold_until.is_some_and(|until| now < until))
    }

    /// Returns false if the task is a suspect that must not join the one on this worker.
    #[inline]
    pub(super) fn keeps_suspects_apart(&self, worker: &NodeId, need: &Need) -> bool {
        !(need.avoids_suspects && self.suspects.contains_key(worker))
    }
}
