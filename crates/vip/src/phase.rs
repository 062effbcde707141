//! Phases of a node's virtual IPs. Each phase owns the resources that exist only during it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lifecycle::OwnerLoop;
use tokio::sync::watch;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::driver::{Driver, Mode};
use crate::error::CleanFailure;
use crate::handle::Handle;
use crate::options::Options;

pub use machine::{Cleaning, EDGES, Edge, MERMAID, Phase, PhaseId, Releasing, Serving, Stopped, Vip};

/// Time that is reserved at the end of a stop, so that the loop's task can return before the stop's deadline.
const JOIN_RESERVE: Duration = Duration::from_millis(200);

/// Time that a cancelled cleanup has to finish. Dropping it would not stop a write of the database, which
/// must not continue after the node has unlocked its data directory.
const CANCEL_GRACE: Duration = Duration::from_secs(1);

/// The running loop that manages a node's virtual IPs, with the channel that stops it.
#[derive(Debug)]
struct Core {
    handle: Handle,
    mode: watch::Sender<Mode>,
    /// Task that runs the loop. Dropping it aborts the loop; the guard process and the kernel's timers then remove the addresses.
    owner: OwnerLoop<Report>,
}

/// Result of stopping a node's virtual IPs: what could not be cleaned up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Addresses that could not be removed. The guard process keeps trying, and the kernel removes them at the end of their
    /// lifetimes.
    pub abandoned: Vec<String>,
    /// True if the loop crashed or missed the stop's deadline. The guard process and the kernel's timers then remove the
    /// addresses.
    pub aborted: bool,
}

impl Report {
    /// Returns whether the stop succeeded: the loop exited in time, and all addresses are removed.
    pub fn is_clean(&self) -> bool {
        !self.aborted && self.abandoned.is_empty()
    }
}

async fn start(options: Options, cancel: CancellationToken) -> Result<Core, CleanFailure> {
    let (stalls, clock) = (options.pulse.clone(), Arc::clone(&options.clock));
    stalls.phase(PhaseId::Cleaning.as_str(), clock.now());
    if cancel.is_cancelled() {
        return Err(CleanFailure::Cancelled);
    }
    let mut preparing = pin!(Driver::prepare(options));
    let prepared = tokio::select! {
        biased;
        () = cancel.cancelled() => {
            let _ = time::timeout(CANCEL_GRACE, &mut preparing).await;
            Err(CleanFailure::Cancelled)
        }
        prepared = &mut preparing => prepared,
    };
    let (mode, mode_seen) = watch::channel(Mode::Serving);
    let (driver, handle) = prepared?.into_driver(mode_seen);
    stalls.phase(PhaseId::Serving.as_str(), clock.now());
    let owner = OwnerLoop::start(stalls, clock, driver.run());
    Ok(Core { handle, mode, owner })
}

async fn finish(mut core: Core, deadline: time::Instant) -> Report {
    let report = core.owner.end(deadline).await.reported("virtual IP manager");
    core.owner.enter(PhaseId::Stopped.as_str());
    report.unwrap_or_else(|| Report { aborted: true, ..Report::default() })
}

/// Phases of a node's virtual IPs, and the transitions between them.
#[typestate_derive::typestate]
mod machine {
    use std::time::Duration;

    use tokio::time;
    use tokio_util::sync::CancellationToken;

    use super::{CleanFailure, Core, Handle, JOIN_RESERVE, Mode, Options, Report, finish, start};

    /// A node's virtual IPs. The type parameter is their phase, so that each operation exists only in the phase that allows it.
    #[machine(initial = Cleaning, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Vip<P> {
        phase: P,
    }

    /// Initial phase: nothing is started, and addresses that an earlier run of the daemon left may be present.
    #[phase]
    #[derive(Debug)]
    pub struct Cleaning {
        options: Options,
    }

    /// Phase of normal work: the node takes and holds services while it has a session with the coordination service.
    #[phase]
    #[derive(Debug)]
    pub struct Serving {
        core: Core,
    }

    /// Phase of a stop: the node takes no more services, and releases those that it holds.
    #[phase]
    #[derive(Debug)]
    pub struct Releasing {
        core: Core,
        deadline: time::Instant,
    }

    /// Final phase: nothing runs any more, and only the files in the data directory are left.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped {
        report: Report,
    }

    impl Vip<Cleaning> {
        /// Creates a node's virtual IPs in their initial phase. Nothing is started yet.
        pub fn new(options: Options) -> Self {
            Self { phase: Cleaning { options } }
        }

        /// Removes the addresses that an earlier run of the daemon left, and starts the loop that manages virtual IPs. Call it
        /// before the node joins its cluster. The node takes services once [`Handle::control`] was called with a session.
        ///
        /// # Errors
        /// The old addresses could not be removed, or the call was cancelled; nothing was started.
        ///
        /// # Cancel safety
        /// Cancel it through `cancel`, or drop it: addresses that were removed stay removed.
        #[edge(to = Serving, fails = CleanFailure)]
        pub async fn clean(self, cancel: CancellationToken) -> Result<Vip<Serving>, CleanFailure> {
            let core = start(self.phase.options, cancel).await?;
            Ok(Vip { phase: Serving { core } })
        }
    }

    impl Vip<Serving> {
        /// Returns a handle, which passes sessions and operator commands to the loop and reads its state.
        pub fn handle(&self) -> Handle {
            self.phase.core.handle.clone()
        }

        /// Stops taking services, and starts to release all held services in parallel. [`finish`](Vip::finish) waits for
        /// completion, until `within` has passed.
        #[edge(to = Releasing)]
        pub fn release(self, within: Duration) -> Vip<Releasing> {
            let core = self.phase.core;
            let deadline = time::Instant::now() + within;
            core.owner.enter(PhaseId::Releasing.as_str());
            core.mode.send_replace(Mode::Stopping { deadline: deadline - JOIN_RESERVE.min(within / 4) });
            Vip { phase: Releasing { core, deadline } }
        }
    }

    impl Vip<Releasing> {
        /// Waits until the loop has exited, at most until the deadline set by [`release`](Vip::release).
        #[edge(to = Stopped)]
        pub async fn finish(self) -> Vip<Stopped> {
            let Releasing { core, deadline } = self.phase;
            let report = finish(core, deadline).await;
            Vip { phase: Stopped { report } }
        }
    }

    impl Vip<Stopped> {
        /// Returns what the stop could not clean up, such as addresses that could not be removed.
        pub fn report(&self) -> &Report {
            &self.phase.report
        }
    }
}
