//! Keeps the tasks that may have crashed a single-process worker apart from each other.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::{NodeId, TaskId};

use super::Fleet;
use crate::queue::{Avoids, Need};

/// The longest time for which a worker gets no further task after a prime suspect. Most crashes happen early,
/// and then neither interrupt a new task nor can be caused by one.
const PRIME_HOLD: Duration = Duration::from_secs(30);

/// The first part of a suspect's attempt, during which its worker starts no other suspect.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// The suspect.
    pub task: TaskId,
    /// The end of the trial, which may have passed.
    pub until: Instant,
    /// True if the task is a prime suspect.
    pub is_prime: bool,
}

/// The single-process workers that do not accept every suspect.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    running: BTreeMap<NodeId, Running>,
    /// The times at which workers have connected that may replace a crashed one. A process restarts before its
    /// attempts count as lost, and has to remain free of suspects for the prime suspect among them.
    replacements: BTreeMap<NodeId, Instant>,
}

/// The suspects that run on one worker.
#[derive(Debug, Default)]
struct Running {
    count: u32,
    trial: Option<Trial>,
    /// The end of the hold for a prime suspect.
    hold_until: Option<Instant>,
    /// The time of the worker's latest request.
    heard: Option<Instant>,
}

impl Fleet {
    /// Counts the attempt of a suspect on a single-process worker, which need not be connected yet.
    pub fn suspect_began(&mut self, worker: &NodeId, trial: Trial, now: Instant) {
        let running = self.suspects.running.entry(worker.clone()).or_default();
        running.count += 1;
        if trial.until <= running.trial.map_or(now, |other| other.until) {
            return;
        }
        running.trial = Some(trial);
        if trial.is_prime {
            running.hold_until = Some(now + PRIME_HOLD);
            self.hold(worker, now + PRIME_HOLD, now);
        }
    }

    /// Stops counting the attempt of a suspect.
    pub fn suspect_ended(&mut self, worker: &NodeId, task: TaskId, now: Instant) {
        let Some(running) = self.suspects.running.get_mut(worker) else { return };
        running.count -= 1;
        let trial = running.trial.take_if(|trial| trial.task == task);
        let hold_until = running.hold_until.take_if(|_| trial.is_some() || running.count == 0);
        if running.count == 0 {
            self.suspects.running.remove(worker);
        }
        self.opened.insert(worker.clone());
        // A hold for another reason remains.
        self.change(worker, now, |runner| runner.hold_until.take_if(|until| Some(*until) == hold_until));
    }

    /// Records a request of a single-process worker.
    pub fn single_process_heard(&mut self, worker: &NodeId, is_new: bool, now: Instant) {
        if let Some(running) = self.suspects.running.get_mut(worker) {
            running.heard = Some(now);
        } else if is_new && !self.suspects.running.is_empty() {
            self.suspects.replacements.insert(worker.clone(), now);
        }
    }

    /// Ends the trials that are due. Opens a new worker to suspects once every worker that runs one has
    /// responded or lost its attempts.
    pub fn expire_trials(&mut self, now: Instant) {
        let Suspects { running, replacements } = &mut self.suspects;
        for (worker, running) in running.iter_mut() {
            if running.trial.take_if(|trial| trial.until <= now).is_some() {
                self.opened.insert(worker.clone());
            }
        }
        let earliest = running.values().map(|it| it.heard).min();
        let opened = replacements.extract_if(.., |_, since| earliest.is_none_or(|it| it > Some(*since)));
        self.opened.extend(opened.map(|(worker, _)| worker));
    }

    /// Returns true if a suspect may have to wait for the trial of another.
    pub fn has_trials(&self) -> bool {
        !self.suspects.replacements.is_empty() || self.suspects.running.values().any(|it| it.trial.is_some())
    }

    /// Returns true if the worker cannot take such a task because of a suspect.
    pub fn is_reserved_for_suspect(&self, worker: &NodeId, need: &Need, now: Instant) -> bool {
        let hold_until = self.suspects.running.get(worker).and_then(|it| it.hold_until);
        !self.keeps_suspects_apart(worker, need) || hold_until.is_some_and(|until| now < until)
    }

    /// Returns false if the task is a suspect that must not start on this worker yet.
    #[inline]
    pub(super) fn keeps_suspects_apart(&self, worker: &NodeId, need: &Need) -> bool {
        let Suspects { running, replacements } = &self.suspects;
        match need.avoids {
            Avoids::Nothing => true,
            Avoids::Trials => {
                !replacements.contains_key(worker) && running.get(worker).is_none_or(|it| it.trial.is_none())
            }
            Avoids::Suspects => !running.contains_key(worker),
        }
    }
}
