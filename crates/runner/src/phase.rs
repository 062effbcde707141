//! The runner's phases. Each phase owns the resources that exist only in that phase.

use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use failpoints::Failpoints;
use lifecycle::OwnerLoop;
use tokio::sync::watch;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::boot;
use crate::driver::{Driver, Mode};
use crate::error::BootFailure;
use crate::handle::Handle;
use crate::options::Options;
use proto::{AttemptId, Incarnation};

pub use machine::{Booting, Draining, EDGES, Edge, MERMAID, Phase, PhaseId, Runner, Running, Stopped};

/// The running owner loop, with the only handle that can stop it.
#[derive(Debug)]
struct Core {
    incarnation: Incarnation,
    handle: Handle,
    mode: watch::Sender<Mode>,
    /// Handle of the loop. Dropping it aborts the loop; the shims then terminate their process trees at their deadlines.
    owner: OwnerLoop<Report>,
    clock: SharedClock,
    failpoints: Failpoints,
}

impl Core {
    fn enter(&self, phase: PhaseId) {
        self.owner.enter(phase.as_str());
    }
}

/// The work that was unfinished when a runner stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of outcomes that no leader has acknowledged. The outcomes of commands are on disk, and are reported after the next start.
    pub undelivered: usize,
    /// Attempts that could not be terminated in time. Their shims enforce their deadlines, and the next boot handles them first.
    pub abandoned: Vec<AttemptId>,
    /// Attempts that continue, as requested, until the next incarnation adopts them.
    pub left: Vec<AttemptId>,
    /// True if the owner loop crashed or could not be stopped, so that its attempts may still run.
    pub aborted: bool,
}

impl Report {
    /// Returns true if no attempts are running except those that were deliberately left.
    pub fn is_clean(&self) -> bool {
        !self.aborted && self.abandoned.is_empty()
    }
}

async fn start(options: Options, cancel: CancellationToken) -> Result<Core, BootFailure> {
    options.pulse.phase(PhaseId::Booting.as_str(), options.clock.now());
    let booted = boot::prepare(&options, &cancel).await?;
    let (stalls, clock, failpoints) =
        (options.pulse.clone(), Arc::clone(&options.clock), options.drill.clone());
    stalls.phase(PhaseId::Running.as_str(), clock.now());
    failpoints.record(clock.now(), || format!("open runner id={}", options.incarnation));
    let incarnation = options.incarnation;
    let (mode, mode_seen) = watch::channel(Mode::Running);
    let (driver, handle) = Driver::new(options, booted, mode_seen);
    let owner = OwnerLoop::start(stalls, Arc::clone(&clock), driver.run());
    Ok(Core { incarnation, handle, mode, owner, clock, failpoints })
}

async fn finish(mut core: Core, within: Duration, leave: bool) -> Report {
    let deadline = time::Instant::now() + within;
    core.enter(PhaseId::Draining);
    core.failpoints.hold("runner.stop").await;
    core.mode.send_replace(Mode::Stopping { deadline, leave });
    let report = core.owner.end(deadline).await.reported("runner");
    let report = report.unwrap_or_else(|| Report { aborted: true, ..Report::default() });
    core.enter(PhaseId::Stopped);
    core.failpoints.record(core.clock.now(), || format!("close runner id={}", core.incarnation));
    report
}

/// The phases of a [`Runner`], each a type of its own, and the methods that each phase allows.
#[typestate_derive::typestate]
mod machine {
    use std::time::Duration;

    use tokio_util::sync::CancellationToken;

    use super::{BootFailure, Core, Handle, Mode, Options, Report, finish, start};

    /// The runner of one node, in phase `P`.
    #[machine(initial = Booting, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Runner<P> {
        phase: P,
    }

    /// The runner has not started anything.
    #[phase]
    #[derive(Debug)]
    pub struct Booting {
        options: Options,
    }

    /// The owner loop runs and accepts work.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        core: Core,
    }

    /// The runner accepts no more work; running attempts continue.
    #[phase]
    #[derive(Debug)]
    pub struct Draining {
        core: Core,
    }

    /// The runner has stopped; only its directory is left.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped {
        report: Report,
    }

    impl Runner<Booting> {
        /// Creates a runner that has not started anything.
        pub fn new(options: Options) -> Self {
            Self { phase: Booting { options } }
        }

        /// Takes over the runner's directory, terminates or adopts the attempts of an earlier daemon, and starts to serve.
        ///
        /// # Errors
        /// Fails if the directory cannot be taken over, or if the boot is canceled. Everything that it started is undone by then.
        ///
        /// # Cancel safety
        /// Cancel the boot through `cancel`. Dropping the future leaves nothing running, but the directory is unlocked only after
        /// the last disk access.
        #[edge(to = Running, fails = BootFailure)]
        pub async fn boot(self, cancel: CancellationToken) -> Result<Runner<Running>, BootFailure> {
            let core = start(self.phase.options, cancel).await?;
            Ok(Runner { phase: Running { core } })
        }
    }

    impl Runner<Running> {
        /// Returns a handle to serve leaders and to read the runner's status.
        pub fn handle(&self) -> Handle {
            self.phase.core.handle.clone()
        }

        /// Makes the runner accept no more work.
        #[edge(to = Draining)]
        pub fn drain(self) -> Runner<Draining> {
            let core = self.phase.core;
            core.enter(PhaseId::Draining);
            core.mode.send_replace(Mode::Draining);
            Runner { phase: Draining { core } }
        }
    }

    impl Runner<Draining> {
        /// Terminates every attempt with SIGTERM, a grace period and SIGKILL, reports the outcomes if a leader responds, and
        /// stops the runner, all `within` the given time.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Runner<Stopped> {
            let report = finish(self.phase.core, within, false).await;
            Runner { phase: Stopped { report } }
        }

        /// Stops the runner `within` the given time, but lets process tasks continue under their shims, which the next boot
        /// adopts. Work inside the daemon is terminated. The processes may run until the deadline from the last acknowledged
        /// heartbeat; [`Handle::prepare_to_leave`] requests a later one.
        #[edge(to = Stopped)]
        pub async fn leave(self, within: Duration) -> Runner<Stopped> {
            let report = finish(self.phase.core, within, true).await;
            Runner { phase: Stopped { report } }
        }
    }

    impl Runner<Stopped> {
        /// Returns the work that was unfinished when the runner stopped.
        pub fn report(&self) -> &Report {
            &self.phase.report
        }
    }
}
