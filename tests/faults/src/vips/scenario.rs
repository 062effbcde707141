//! Scenarios: faults of the node that holds the addresses, and the bounds of their consequences.

use std::time::Duration;

use checkers::history::Timing;
use clap::ValueEnum;

/// Time for which a taker asks the network before it takes an address: two questions, 40 ms each.
pub(crate) const PROBE: Duration = Duration::from_millis(80);
/// Time for which a taker waits whose predecessor did not release; the configuration sets it.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// The duration of a promise for a service in failsafe mode.
pub(crate) const PROMISE: Duration = Duration::from_secs(2);
/// The interval between two requests for promises. The other nodes can grant one more promise than the leader does.
const PROMISE_INTERVAL: Duration = Duration::from_millis(300);
/// The time for which a serving leader promises to a node without a session, with the fence of this suite.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);
/// A look at the addresses every 5 ms sees a change that much later, and one more while it looks.
pub(crate) const SIGHT: Duration = Duration::from_millis(10);
/// No black hole may be longer where nothing is wrong.
pub(crate) const BLACK_HOLE: Duration = Duration::from_millis(250);

/// A fault of the holder.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scenario {
    /// SIGTERM
    Stop,
    /// `kill -9` of the daemon alone
    KillDaemon,
    /// `kill -9` of everything on the machine
    KillAll,
    /// SIGSTOP of the daemon alone, and SIGCONT
    PauseDaemon,
    /// SIGSTOP of everything, and SIGCONT
    PauseAll,
    /// The interface of the addresses is set down
    LinkDown,
    /// The holder loses its carrier
    CarrierLoss,
    /// The node is cut off from everything
    Partition,
    /// The node is cut off from ZooKeeper and the other nodes, but not from clients
    CutCoordination,
    /// The node is cut off from ZooKeeper only
    CutZookeeper,
    /// `kill -9` of everything, and started again at once
    Restart,
    /// `kill -9` of everything; the addresses leave the configuration before it starts again
    RemovedWhileDown,
    /// ZooKeeper is gone as a whole, and comes back
    ZookeeperGone,
    /// The same while another node is down, so that failsafe mode is unavailable
    ZookeeperAndNodeGone,
    /// Two services that prefer each other's other node; one of the nodes stops
    Opposite,
    /// The addresses are removed from the holder's interface
    AddressRemoved,
    /// A foreign machine has an address
    Foreign,
}

impl Scenario {
    /// Returns the name on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::KillDaemon => "kill-daemon",
            Self::KillAll => "kill-all",
            Self::PauseDaemon => "pause-daemon",
            Self::PauseAll => "pause-all",
            Self::LinkDown => "link-down",
            Self::CarrierLoss => "carrier-loss",
            Self::Partition => "partition",
            Self::CutCoordination => "cut-coordination",
            Self::CutZookeeper => "cut-zookeeper",
            Self::Restart => "restart",
            Self::RemovedWhileDown => "removed-while-down",
            Self::ZookeeperGone => "zookeeper-gone",
            Self::ZookeeperAndNodeGone => "zookeeper-and-node-gone",
            Self::Opposite => "opposite",
            Self::AddressRemoved => "address-removed",
            Self::Foreign => "foreign",
        }
    }

    /// Returns true if promises may be in force afterwards, or a node assumes so after a crash. They would delay the next takeover.
    pub(crate) const fn leaves_promises(self) -> bool {
        use Scenario::{AddressRemoved, CarrierLoss, Foreign, LinkDown, Opposite, Stop};
        !matches!(self, Stop | Opposite | LinkDown | CarrierLoss | AddressRemoved | Foreign)
    }

    /// Scenarios that a daemon without ZooKeeper has, too.
    pub(crate) const COMPARED: [Self; 6] =
        [Self::Stop, Self::LinkDown, Self::CarrierLoss, Self::KillAll, Self::Partition, Self::Restart];

    /// Returns the bounds that taskd promises, where ZooKeeper has this timing.
    pub(crate) fn bounds(self, timing: Timing) -> Bounds {
        let ms = Duration::from_millis;
        let released = Some(ms(100) + PROBE);
        let lost = Some(timing.timeout + timing.tick + GRACE + ms(100) + PROBE);
        let none = Bounds::default();
        match self {
            Self::Stop | Self::Opposite => Bounds { gap: released, ..none },
            Self::LinkDown | Self::CarrierLoss => Bounds { gap: Some(ms(150) + PROBE), ..none },
            // The guard.
            Self::KillDaemon => Bounds { gap: lost, gone: Some(ms(50) + SIGHT), ..none },
            // The holder's authority ends that long after its last probe, and what it has with it. A guard that hears
            // nothing of its daemon acts by the same instant.
            Self::PauseDaemon | Self::Partition | Self::CutCoordination => {
                Bounds { gap: lost, gone: Some(timing.term() + ms(50) + SIGHT), ..none }
            }
            // The holder may have been the leader. It keeps the addresses until the next leader stops promising.
            Self::CutZookeeper => {
                let gone = timing.failover() + LEADER_PATIENCE + PROMISE + ms(50) + SIGHT;
                Bounds { gap: Some(PROMISE_INTERVAL + GRACE + ms(100) + PROBE), gone: Some(gone), ..none }
            }
            Self::ZookeeperGone => Bounds { gap: Some(BLACK_HOLE), ..none },
            // From when all servers serve again: a session that is over, the promise that a crashed node assumes, and a grace.
            Self::ZookeeperAndNodeGone => {
                let back = lost.map(|lost| lost + PROMISE);
                Bounds { gap: None, gone: Some(timing.term() + ms(50) + SIGHT), back }
            }
            // The kernel, which looks about once a second; before a taker's grace is over.
            Self::KillAll | Self::PauseAll => Bounds { gap: lost, gone: Some(timing.term() + GRACE), ..none },
            // From the start of the process that finds them.
            Self::Restart => Bounds { gap: lost, gone: Some(ms(100) + SIGHT), ..none },
            // Nobody released it, so that whoever takes it anew waits.
            Self::RemovedWhileDown => {
                Bounds { gap: None, gone: Some(ms(100) + SIGHT), back: Some(GRACE + ms(1_000) + PROBE) }
            }
            // A client that asks in between may lose one question and its answer's time.
            Self::AddressRemoved => {
                Bounds { gap: Some(ms(20) + ms(5) + SIGHT), gone: None, back: Some(ms(20) + SIGHT) }
            }
            // The network is asked once a second.
            Self::Foreign => Bounds { back: Some(ms(1_500) + PROBE), ..none },
        }
    }
}

/// Bounds of a scenario; `None` promises nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Longest time for which a client may hear nothing.
    pub(crate) gap: Option<Duration>,
    /// Longest time until the victim has no addresses any more: from the fault, or from its start if it was started.
    pub(crate) gone: Option<Duration>,
    /// Longest time until a node answers again where none did before the healing, or for which removed addresses are away.
    pub(crate) back: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_are_called_what_the_command_line_calls_them() {
        for scenario in Scenario::value_variants() {
            assert_eq!(scenario.to_possible_value().unwrap().get_name(), scenario.name());
        }
    }

    #[test]
    fn the_promises_are_those_of_the_issue() {
        let s = Duration::from_secs_f64;
        let timing = Timing { timeout: s(4.0), margin: s(2.1), tick: s(2.0) };
        assert_eq!(Scenario::Stop.bounds(timing).gap, Some(s(0.18)));
        assert_eq!(Scenario::LinkDown.bounds(timing).gap, Some(s(0.23)));
        assert_eq!(Scenario::KillAll.bounds(timing).gap, Some(s(8.18)));
        assert_eq!(Scenario::KillAll.bounds(timing).gone, Some(s(3.9)), "before anybody else has them");
    }
}
