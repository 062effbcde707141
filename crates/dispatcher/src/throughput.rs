//! The successes and failures of each kind in the last minute.

use std::collections::{BTreeMap, VecDeque};

use proto::task::TaskState;
use task_store::Tally;

/// Length of the window, in seconds.
const WINDOW_SECONDS: u64 = 60;

/// Upper bound on the kinds that are counted within one window, as in the list of workers.
const KINDS_MAX: usize = 2_000;

/// Numbers of succeeded tasks and failed attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Throughput {
    /// The outcomes of each kind by Unix second, oldest first.
    kinds: BTreeMap<String, VecDeque<(u64, Outcomes)>>,
    /// The Unix second of the latest tally.
    second: u64,
}

impl Throughput {
    pub(crate) fn add(&mut self, wall_ms: u64, tally: &Tally) {
        let now = wall_ms / 1_000;
        if std::mem::replace(&mut self.second, now) != now {
            self.kinds.retain(|_, seconds| {
                seconds.retain(|(second, _)| is_recent(*second, now));
                !seconds.is_empty()
            });
        }
        for (kind, states) in &tally.ended {
            if let Some(outcomes) = self.current(kind) {
                outcomes.succeeded += states.get(&TaskState::Succeeded).unwrap_or(&0);
            }
        }
        for (kind, failed) in &tally.failed_attempts {
            if let Some(outcomes) = self.current(kind) {
                outcomes.failed += failed;
            }
        }
    }

    pub(crate) fn last_minute(&self, wall_ms: u64, kind: &str) -> Outcomes {
        let seconds = self.kinds.get(kind).into_iter().flatten();
        let recent = seconds.filter(|(second, _)| is_recent(*second, wall_ms / 1_000));
        recent.fold(Outcomes::default(), |sum, (_, outcomes)| Outcomes {
            succeeded: sum.succeeded + outcomes.succeeded,
            failed: sum.failed + outcomes.failed,
        })
    }

    fn current(&mut self, kind: &str) -> Option<&mut Outcomes> {
        if self.kinds.len() < KINDS_MAX && !self.kinds.contains_key(kind) {
            self.kinds.insert(kind.to_owned(), VecDeque::new());
        }
        let seconds = self.kinds.get_mut(kind)?;
        if seconds.back().is_none_or(|(second, _)| *second != self.second) {
            seconds.push_back((self.second, Outcomes::default()));
        }
        seconds.back_mut().map(|(_, outcomes)| outcomes)
    }
}

/// Returns true if `second` is in the window. A second in the future is not: the clock was set back.
fn is_recent(second: u64, now: u64) -> bool {
    now.checked_sub(second).is_some_and(|age| age < WINDOW_SECONDS)
}
