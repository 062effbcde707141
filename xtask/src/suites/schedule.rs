//! Decides which suite starts next. No I/O.

use std::cmp::Reverse;

use super::list::{ALONE, Suite};

/// The suites that have not started yet.
#[derive(Clone, Debug)]
pub(super) struct Queue<'a> {
    waiting: Vec<&'a Suite>,
    /// The limit for the sum of the running suites' CPU estimates, in percent of one core.
    cpu_max: u32,
}

impl<'a> Queue<'a> {
    pub(super) fn new(mut waiting: Vec<&'a Suite>, cpu_max: u32) -> Self {
        waiting.sort_by_key(|suite| (suite.cpu == ALONE, Reverse(suite.minutes), Reverse(suite.cpu)));
        Self { waiting, cpu_max }
    }

    /// Removes and returns the longest suite that fits alongside the `running` ones. On an idle machine, every suite fits.
    pub(super) fn take(&mut self, running: impl Iterator<Item = &'a Suite>) -> Option<&'a Suite> {
        let used: u64 = running.map(|suite| u64::from(suite.cpu)).sum();
        let fits = |suite: &&Suite| used == 0 || used + u64::from(suite.cpu) <= u64::from(self.cpu_max);
        Some(self.waiting.remove(self.waiting.iter().position(fits)?))
    }

    /// Returns each suite with the minute at which it would start if the estimates were exact.
    pub(super) fn forecast(mut self) -> Vec<(u64, &'a Suite)> {
        let (mut started, mut now) = (Vec::<(u64, &Suite)>::new(), 0);
        loop {
            let running = started.iter().filter(|(start, suite)| start + suite.minutes > now);
            if let Some(suite) = self.take(running.clone().map(|(_, suite)| *suite)) {
                started.push((now, suite));
            } else if let Some(end) = running.map(|(start, suite)| start + suite.minutes).min() {
                now = end;
            } else {
                return started;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::gate::GATE;
    use super::super::list::SUITES;
    use super::*;

    #[test]
    fn the_background_step_of_the_gate_starts_first_and_delays_no_other() {
        let starts = |suites: &'static [Suite]| -> Vec<_> {
            let plan = Queue::new(suites.iter().collect(), 200).forecast();
            plan.iter().map(|(start, suite)| (*start, suite.name)).collect()
        };
        let (with, without) = (starts(GATE), starts(&GATE[1..]));
        assert_eq!((with[0], &with[1..]), ((0, "gate-builds"), &without[..]));
    }

    #[test]
    fn every_suite_starts_once_and_shares_the_machine_only_within_the_limit() {
        for cpu_max in [1, 200, 6_400] {
            let plan = Queue::new(SUITES.iter().collect(), cpu_max).forecast();
            assert_eq!((plan.len(), plan[0].1.name), (SUITES.len(), "soak"));
            let mut overlaps = false;
            for (now, suite) in &plan {
                let running =
                    plan.iter().filter(|(start, other)| (*start..start + other.minutes).contains(now));
                let cpus: Vec<_> = running.map(|(_, other)| u64::from(other.cpu)).collect();
                assert!(
                    cpus.len() == 1 || cpus.iter().sum::<u64>() <= cpu_max.into(),
                    "{}: {cpus:?}",
                    suite.name
                );
                overlaps |= cpus.len() > 1;
            }
            assert_eq!(overlaps, cpu_max > 1);
        }
    }
}
