//! One stall detector for each component, read by the [watchdog](super::watchdog).

use failpoints::Failpoints;
use lifecycle::StallDetector;

/// Detectors that notice when a component of the node blocks a thread. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct StallDetectors {
    pub(crate) runner: StallDetector,
    pub(crate) quorum: StallDetector,
    pub(crate) dispatcher: StallDetector,
    pub(crate) keeper: StallDetector,
    pub(crate) vip: StallDetector,
    pub(crate) failsafe: StallDetector,
    pub(crate) notifier: StallDetector,
    pub(crate) supervisor: StallDetector,
    /// Detector for the listening port and the accepted connections.
    pub(crate) listener: StallDetector,
}

impl StallDetectors {
    /// Creates a detector for each component. Each stays idle until it is given a future to watch.
    pub(crate) fn new(failpoints: &Failpoints) -> Self {
        let stalls = |component| StallDetector::new(component, failpoints.clone());
        Self {
            runner: stalls("runner"),
            quorum: stalls("quorum"),
            dispatcher: stalls("dispatcher"),
            keeper: stalls("embedded keeper"),
            vip: stalls("vip"),
            failsafe: stalls("failsafe"),
            notifier: stalls("notifier"),
            supervisor: stalls("supervisor"),
            listener: stalls("listener"),
        }
    }

    pub(crate) fn all(&self) -> [&StallDetector; 9] {
        [
            &self.runner,
            &self.quorum,
            &self.dispatcher,
            &self.keeper,
            &self.vip,
            &self.failsafe,
            &self.notifier,
            &self.supervisor,
            &self.listener,
        ]
    }
}
