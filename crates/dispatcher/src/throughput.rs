//! The successes and failures of each kind in the last minute, and of all kinds in the last hour.

use std::collections::{BTreeMap, VecDeque};

use proto::task::TaskState;
use proto::worker::FinishedTasks;
use task_store::Tally;

/// Length of the window, in seconds.
const WINDOW_SECONDS: u64 = 60;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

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
    /// The minutes in which tasks have finished, oldest first.
    minutes: Vec<FinishedTasks>,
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
            self.add_to_minute(wall_ms, states);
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

    pub(crate) fn last_hour(&self, wall_ms: u64) -> Vec<FinishedTasks> {
        let is_included =
            |minute: &FinishedTasks| wall_ms.checked_sub(minute.at_ms).is_some_and(|age| age < HOUR_MS);
        self.minutes.iter().copied().filter(is_included).collect()
    }

    fn add_to_minute(&mut self, wall_ms: u64, states: &BTreeMap<TaskState, u64>) {
        let at_ms = wall_ms - wall_ms % MINUTE_MS;
        if self.minutes.last().is_some_and(|last| last.at_ms != at_ms) {
            self.minutes = self.last_hour(wall_ms);
        }
        let current = self.minutes.pop_if(|last| last.at_ms == at_ms);
        let mut minute = current.unwrap_or(FinishedTasks { at_ms, succeeded: 0, failed: 0 });
        minute.succeeded += states.get(&TaskState::Succeeded).unwrap_or(&0);
        minute.failed +=
            states.iter().filter(|(state, _)| state.is_failure()).map(|(_, count)| count).sum::<u64>();
        self.minutes.push(minute);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hour_has_each_minute_once_even_if_the_clock_is_set_back() {
        let states =
            BTreeMap::from([(TaskState::Succeeded, 2), (TaskState::Lost, 1), (TaskState::Cancelled, 5)]);
        let mut throughput = Throughput::default();
        for minute in (0..200).chain([198]) {
            throughput.add_to_minute(minute * MINUTE_MS + 7, &states);
        }
        assert_eq!(throughput.minutes.len(), 59);
        let last = FinishedTasks { at_ms: 198 * MINUTE_MS, succeeded: 4, failed: 2 };
        assert_eq!(throughput.last_hour(257 * MINUTE_MS), [last]);
    }
}
