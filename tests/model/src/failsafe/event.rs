//! The steps of the model.

use std::fmt;

/// The number of nodes. They are named `n1` to `n3`, and `n1` is the first holder.
pub(super) const NODES: usize = 3;

/// One step. The numbers are indexes of nodes, and the first one is the node that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Tick,
    /// A whole round of promises, without delay.
    Round(usize),
    /// The start of a round whose messages may be delayed or lost.
    Send(usize),
    Deliver(usize, usize),
    Conclude(usize),
    Take(usize),
    Release(usize),
    Resume(usize),
    Heartbeat,
    Abandon(usize),
    /// One pass of the driver, in a new session if necessary.
    Sync(usize),
    /// A read of the roster that the next pass uses, however old it is by then. That pass's write fails.
    Lag(usize),
    Expire(usize),
    Crash(usize),
    Stop(usize),
    Start(usize),
    Switch(usize),
    Wipe(usize),
    Forget(usize, usize),
    Retire(usize, usize),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, text, other) = match *self {
            Self::Tick => return f.write_str("time passes"),
            Self::Heartbeat => return f.write_str("a leader responds to n1's heartbeat"),
            Self::Round(node) => (node, "obtains promises", None),
            Self::Send(node) => (node, "requests promises", None),
            Self::Deliver(holder, node) => (node, "promises to", Some(holder)),
            Self::Conclude(node) => (node, "accepts the responses", None),
            Self::Take(node) => (node, "takes the service", None),
            Self::Release(node) => (node, "releases the service", None),
            Self::Resume(node) => (node, "resumes the service in a new session", None),
            Self::Abandon(node) => (node, "leads and replaces the attempt of", Some(0)),
            Self::Sync(node) => (node, "reconciles the roster", None),
            Self::Lag(node) => (node, "reads the roster and stalls", None),
            Self::Expire(node) => (node, "loses its session", None),
            Self::Crash(node) => (node, "crashes", None),
            Self::Stop(node) => (node, "stops gracefully", None),
            Self::Start(node) => (node, "starts", None),
            Self::Switch(node) => (node, "starts with coordination.failsafe toggled", None),
            Self::Wipe(node) => (node, "crashes and loses its data directory", None),
            Self::Forget(node, other) => (node, "forgets", Some(other)),
            Self::Retire(node, other) => (node, "runs `taskd node release` for", Some(other)),
        };
        write!(f, "n{} {text}", node + 1)?;
        other.map_or(Ok(()), |other| write!(f, " n{}", other + 1))
    }
}
