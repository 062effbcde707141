//! Detects loops that wait forever, have exited, or block a thread that the watchdog does not check.
//!
//! Such a loop is reported, but does not stop the node, because tasks run without it. None of the loops waits for archive storage
//! or for a notification target.

use std::sync::Arc;
use std::time::Duration;

use coord::LinkState;
use lifecycle::Progress;
use tokio::sync::watch;

use crate::node_state::StateWatch;

/// The interval between checks. Each loop runs about once per second.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The silence that counts as a stall. It exceeds the timeouts of the calls that the loops await.
const SILENCE_MAX: Duration = Duration::from_secs(10);

const COMPONENTS: [&str; 3] = ["archive", "failsafe", "notifier"];

/// The counters that the components' loops increment. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Heartbeats {
    /// `None` if the node has no archive.
    pub(crate) archive: Option<Progress>,
    pub(crate) failsafe: Progress,
    pub(crate) notifier: Progress,
    silences: Arc<watch::Sender<[Silence; 3]>>,
}

impl Heartbeats {
    pub(crate) fn new(has_archive: bool) -> Self {
        Self {
            archive: has_archive.then(Progress::default),
            failsafe: Progress::default(),
            notifier: Progress::default(),
            silences: Arc::default(),
        }
    }

    /// Checks the counters until the future is dropped.
    pub(super) async fn watch(&self, state: &StateWatch) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Without a connection, the failsafe loop may be waiting for ZooKeeper.
            let is_connected =
                state.view().is_some_and(|view| matches!(view.link, LinkState::Connected { .. }));
            let steps = [
                self.archive.as_ref().map(Progress::steps),
                is_connected.then(|| self.failsafe.steps()),
                state.dispatcher().map(|_| self.notifier.steps()),
            ];
            let mut silences = *self.silences.borrow();
            for ((silence, steps), component) in silences.iter_mut().zip(steps).zip(COMPONENTS) {
                silence.observe(steps);
                if silence.duration == SILENCE_MAX {
                    tracing::error!(component, "component is not making progress");
                }
            }
            self.silences.send_replace(silences);
        }
    }

    pub(super) fn stalls(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        COMPONENTS.into_iter().zip(self.silences.borrow().map(Silence::stall))
    }
}

/// The time for which a counter has not changed. It is counted in checks, so that a pause of the process does not add to it.
#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    steps: Option<u64>,
    duration: Duration,
}

impl Silence {
    /// Records a check. `steps` is `None` while the loop is not expected to run.
    fn observe(&mut self, steps: Option<u64>) {
        let is_silent = steps.is_some() && steps == self.steps;
        *self =
            Self { steps, duration: if is_silent { self.duration + CHECK_INTERVAL } else { Duration::ZERO } };
    }

    fn stall(self) -> Duration {
        if self.duration >= SILENCE_MAX { self.duration } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loop_that_should_run_and_stays_silent_is_stalled() {
        let mut silence = Silence::default();
        for (steps, checks, seconds) in [(None, 9, 0), (Some(0), 5, 0), (Some(0), 1, 10), (Some(1), 1, 0)] {
            (0..checks).for_each(|_| silence.observe(steps));
            assert_eq!(silence.stall().as_secs(), seconds);
        }
    }
}
