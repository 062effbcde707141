//! The recent probes of one target, which determine whether it is failing or proven reachable.

use std::collections::VecDeque;
use std::time::Duration;

use clock::Instant;

use crate::{FAILS_AFTER, PROVEN_AFTER};

/// Number of probes that are retained. After a failure, this many have to succeed before the target is proven again.
const RETAINED: usize = 10;

/// Minimum number of consecutive unsuccessful probes before a target counts as failing, regardless of their duration.
const FAILURES_MIN: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pending,
    Succeeded,
    Failed,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// Start time and outcome of each probe, oldest first.
    probes: VecDeque<(Instant, Outcome)>,
    /// Start of the first probe after the last successful one, which may not be retained any more.
    doubted_since: Option<Instant>,
    /// Error of the last failed probe.
    error: Option<String>,
}

impl History {
    pub(crate) fn start(&mut self, now: Instant) {
        if self.probes.len() == RETAINED {
            self.probes.pop_front();
        }
        self.probes.push_back((now, Outcome::Pending));
        self.doubted_since.get_or_insert(now);
    }

    pub(crate) fn finish(&mut self, started: Instant, result: Result<(), String>) {
        let Some((_, outcome)) = self.probes.iter_mut().find(|(at, _)| *at == started) else { return };
        *outcome = if result.is_ok() { Outcome::Succeeded } else { Outcome::Failed };
        self.error = result.err();
        if self.error.is_none() {
            self.doubted_since = self.doubted().last().map(|(at, _)| *at);
        }
    }

    /// Discards successes, so that another one is needed to prove the target.
    pub(crate) fn outdate(&mut self) {
        if self.probes.iter().all(|(_, outcome)| *outcome != Outcome::Failed) {
            self.probes.retain(|(_, outcome)| *outcome == Outcome::Succeeded);
            self.probes.truncate(PROVEN_AFTER as usize - 1);
            self.doubted_since = None;
        }
    }

    /// Returns the probes after the last successful one, newest first.
    fn doubted(&self) -> impl Iterator<Item = &(Instant, Outcome)> {
        self.probes.iter().rev().take_while(|(_, outcome)| *outcome != Outcome::Succeeded)
    }

    /// Returns whether the newest probe has failed or is pending.
    pub(crate) fn is_doubted(&self) -> bool {
        self.doubted_since.is_some()
    }

    pub(crate) fn last_start(&self) -> Option<Instant> {
        self.probes.back().map(|(at, _)| *at)
    }

    /// Returns for how long no probe has succeeded, and the last error, if the target fails.
    pub(crate) fn failure(&self, unit: Duration, now: Instant) -> Option<(Duration, &str)> {
        let span = now.since(self.doubted_since?);
        let fails = span >= unit * FAILS_AFTER && self.doubted().count() >= FAILURES_MIN;
        fails.then(|| (span, self.error.as_deref().unwrap_or("no response")))
    }

    /// Returns whether enough probes have succeeded, and no retained probe has failed, is slow, or is still pending after a later
    /// one has succeeded.
    pub(crate) fn is_proven(&self, unit: Duration, now: Instant) -> bool {
        let succeeded = self.probes.iter().take_while(|(_, outcome)| *outcome == Outcome::Succeeded).count();
        let recent = |(at, outcome): &(Instant, Outcome)| {
            *outcome == Outcome::Pending && now.since(*at) < unit * PROVEN_AFTER
        };
        succeeded >= PROVEN_AFTER as usize && self.probes.iter().skip(succeeded).all(recent)
    }
}
