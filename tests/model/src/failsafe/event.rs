//! The steps of the model.

use std::fmt;

/// The number of machines, `m1` to `m3`, and of names, `n1` to `n3`. At first, `m1` runs `n1` and is the holder.
pub(super) const NODES: usize = 3;

/// One step. The numbers are indexes of machines unless stated otherwise, and the first one is the machine that acts.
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
    /// A node in maintenance gives up taking over, and sends the removal of its entry.
    Resign(usize),
    /// ZooKeeper commits that removal.
    Leave(usize),
    Expire(usize),
    Crash(usize),
    Stop(usize),
    Start(usize),
    /// A start under another name, which is the second number.
    StartAs(usize, usize),
    Switch(usize),
    PowerOff(usize),
    Revert(usize),
    Wipe(usize),
    CopyDisk(usize, usize),
    /// The second number is a name.
    Forget(usize, usize),
    /// The number is a name.
    Retire(usize),
    Restore,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (machine, text, other) = match *self {
            Self::Tick => return f.write_str("time passes"),
            Self::Heartbeat => return f.write_str("a leader responds to m1's heartbeat"),
            Self::Retire(name) => return write!(f, "`taskd node release n{}`", name + 1),
            Self::Restore => return f.write_str("the cluster is restored from a backup"),
            Self::Round(machine) => (machine, "obtains promises", None),
            Self::Send(machine) => (machine, "requests promises", None),
            Self::Deliver(holder, machine) => (machine, "promises to m", Some(holder)),
            Self::Conclude(machine) => (machine, "accepts the responses", None),
            Self::Take(machine) => (machine, "takes the service", None),
            Self::Release(machine) => (machine, "releases the service", None),
            Self::Resume(machine) => (machine, "resumes the service in a new session", None),
            Self::Abandon(machine) => (machine, "leads and replaces the attempt on m1", None),
            Self::Sync(machine) => (machine, "reconciles the roster", None),
            Self::Lag(machine) => (machine, "reads the roster and stalls", None),
            Self::Resign(machine) => (machine, "resigns for its maintenance", None),
            Self::Leave(machine) => (machine, "leaves the roster", None),
            Self::Expire(machine) => (machine, "loses its session", None),
            Self::Crash(machine) => (machine, "crashes", None),
            Self::Stop(machine) => (machine, "stops gracefully", None),
            Self::Start(machine) => (machine, "starts", None),
            Self::StartAs(machine, name) => (machine, "starts as n", Some(name)),
            Self::Switch(machine) => (machine, "starts with coordination.failsafe toggled", None),
            Self::PowerOff(machine) => (machine, "loses power", None),
            Self::Revert(machine) => {
                (machine, "loses power and returns to the first image of its disk", None)
            }
            Self::Wipe(machine) => (machine, "crashes and loses its data directory", None),
            Self::CopyDisk(machine, original) => {
                (machine, "receives a copy of the disk of m", Some(original))
            }
            Self::Forget(machine, name) => (machine, "forgets n", Some(name)),
        };
        write!(f, "m{} {text}", machine + 1)?;
        other.map_or(Ok(()), |other| write!(f, "{}", other + 1))
    }
}
