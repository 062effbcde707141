//! The cause of a hang, and the policy that handles it.

use std::fmt::{self, Debug};
use std::time::Duration;

/// The reason why a node is considered hung and its process must be terminated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wedge {
    /// A component of the node is blocking a thread.
    Component {
        /// The component's name.
        component: &'static str,
        /// The component's lifecycle phase, such as `Running`.
        phase: &'static str,
        /// Time since the component entered its phase.
        phase_for: Duration,
        /// The part of the component that is blocking the thread, for example "its loop".
        what: &'static str,
        /// How long the thread has been blocked.
        blocked_for: Duration,
    },
    /// The node's main loop is not making progress.
    Loop {
        /// The step that the loop was executing.
        at: String,
        /// How long the loop has been stalled.
        silent: Duration,
    },
    /// The node's shutdown has exceeded its deadline.
    Stop {
        /// The last shutdown step.
        at: String,
        /// Time since the shutdown began.
        took: Duration,
    },
    /// A handler or a leader service has not stopped, and is about to run on another node.
    Overrun {
        /// A description of the code.
        what: String,
    },
}

impl fmt::Display for Wedge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Component { component, phase, phase_for, what, blocked_for } => write!(
                f,
                "the {component} is hung: {what} has blocked a thread for {:.1} s in phase {phase} \
                 (entered {:.1} s ago)",
                blocked_for.as_secs_f64(),
                phase_for.as_secs_f64()
            ),
            Self::Loop { at, silent } => {
                write!(f, "the node is hung in \"{at}\": no progress for {:.1} s", silent.as_secs_f64())
            }
            Self::Stop { at, took } => {
                write!(f, "shutdown is hung in \"{at}\" after {:.1} s", took.as_secs_f64())
            }
            Self::Overrun { what } => {
                write!(f, "application code is still running at the end of its lease: {what}")
            }
        }
    }
}

/// Determines what happens to the process when a node hangs. The embedding application supplies the policy, because a library
/// must not terminate the process on its own.
pub trait HangPolicy: Debug + Send + Sync {
    /// Must immediately terminate the process, or at least everything that the node runs, because other nodes will take over its
    /// tasks and addresses. Called from a thread outside the async runtime. For code that a stop has
    /// left running, it is called even after the stop has returned.
    fn abandon(&self, wedge: &Wedge);

    /// Called about once a second while the node is not hung, for example to notify a service manager's watchdog. Must not
    /// block: the node is not monitored during the call.
    fn alive(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts() {
        let ms = Duration::from_millis;
        let rows = [
            (
                Wedge::Component {
                    component: "runner",
                    phase: "Running",
                    phase_for: ms(12_340),
                    what: "its loop",
                    blocked_for: ms(4_210),
                },
                "the runner is hung: its loop has blocked a thread for 4.2 s in phase Running (entered 12.3 s ago)",
            ),
            (
                Wedge::Loop { at: "joining the cluster".to_owned(), silent: ms(4_049) },
                "the node is hung in \"joining the cluster\": no progress for 4.0 s",
            ),
            (
                Wedge::Stop { at: "stopping: draining the runner".to_owned(), took: ms(4_951) },
                "shutdown is hung in \"stopping: draining the runner\" after 5.0 s",
            ),
            (
                Wedge::Overrun { what: "2 attempts".to_owned() },
                "application code is still running at the end of its lease: 2 attempts",
            ),
        ];
        for (wedge, expected) in rows {
            assert_eq!(wedge.to_string(), expected);
        }
    }
}
