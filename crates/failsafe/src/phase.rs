//! The phases of failsafe mode.

pub use machine::{EDGES, Edge, Failsafe, MERMAID, Phase, PhaseId, Ready, Running, Stopped};

/// The phases of failsafe mode and the transitions between them.
#[typestate_derive::typestate]
mod machine {
    use std::sync::Arc;
    use std::time::Duration;

    use lifecycle::{Ended, OwnerLoop};
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    use crate::handle::Handle;
    use crate::options::Options;

    /// A node's part in failsafe mode. The type parameter is its phase.
    #[machine(initial = Ready, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Failsafe<P> {
        phase: P,
    }

    /// The initial phase, in which the node promises nothing and may take nothing.
    #[phase]
    #[derive(Debug)]
    pub struct Ready {
        handle: Handle,
    }

    /// The phase in which the node follows the roster. Dropping the value aborts that.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        handle: Handle,
        stop: CancellationToken,
        owner: OwnerLoop<()>,
    }

    /// The final phase, in which the node makes no further promise.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped;

    impl Failsafe<Ready> {
        /// Creates the component without starting it.
        pub fn new(options: Options) -> Self {
            Self { phase: Ready { handle: Handle::new(options) } }
        }

        /// Returns the handle for the node's other components.
        pub fn handle(&self) -> Handle {
            self.phase.handle.clone()
        }

        /// Reads the stored roster and begins to follow the one in ZooKeeper.
        #[edge(to = Running)]
        pub fn start(self) -> Failsafe<Running> {
            let handle = self.phase.handle;
            let (stalls, clock) = (handle.options().stalls.clone(), Arc::clone(&handle.options().clock));
            let stop = CancellationToken::new();
            stalls.phase(PhaseId::Running.as_str(), clock.now());
            let owner = OwnerLoop::start(stalls, clock, crate::driver::run(handle.clone(), stop.clone()));
            Failsafe { phase: Running { handle, stop, owner } }
        }
    }

    impl Failsafe<Running> {
        /// Returns true if the main loop has exited unexpectedly.
        pub fn has_ended(&mut self) -> bool {
            self.phase.owner.has_ended()
        }

        /// Stops promising and, if possible, records the stop for the next daemon and for new nodes. Returns after at most
        /// `within`. Call this before the session is closed.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Failsafe<Stopped> {
            let Running { handle, stop, mut owner } = self.phase;
            stop.cancel();
            // A stop that is cut short is safe: the other nodes treat it as a crash.
            if owner.end(Instant::now() + within).await != Ended::Reported(()) {
                tracing::warn!(
                    "failsafe mode did not stop in time; the next daemon may wait for its promises"
                );
            }
            handle.set_copy(None);
            Failsafe { phase: Stopped }
        }
    }
}
