//! The phases of a notifier.

pub use machine::{EDGES, Edge, MERMAID, Notifier, Phase, PhaseId, Ready, Running, Stopped};

/// The phases of a notifier and the transitions between them.
#[typestate_derive::typestate]
mod machine {
    use std::sync::Arc;
    use std::time::Duration;

    use lifecycle::OwnerLoop;
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;

    use crate::driver::Driver;
    use crate::handle::Handle;
    use crate::options::Options;

    /// Delivers notifications during one term of leadership. The type parameter is its phase.
    #[machine(initial = Ready, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Notifier<P> {
        phase: P,
    }

    /// The initial phase, in which nothing runs.
    #[phase]
    #[derive(Debug)]
    pub struct Ready {
        options: Options,
    }

    /// The phase in which notices are delivered. Dropping the notifier aborts its tasks.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        handle: Handle,
        stop: CancellationToken,
        owner: OwnerLoop<()>,
    }

    /// The final phase, in which no message is being sent.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped;

    impl Notifier<Ready> {
        /// Creates a notifier without starting it.
        pub fn new(options: Options) -> Self {
            Self { phase: Ready { options } }
        }

        /// Starts delivering notices.
        #[edge(to = Running)]
        pub fn start(self) -> Notifier<Running> {
            let options = self.phase.options;
            let (stalls, clock) = (options.stalls.clone(), Arc::clone(&options.clock));
            let (driver, handle) = Driver::new(options);
            let stop = CancellationToken::new();
            stalls.phase(PhaseId::Running.as_str(), clock.now());
            let owner = OwnerLoop::start(stalls, clock, driver.run(stop.clone()));
            Notifier { phase: Running { handle, stop, owner } }
        }
    }

    impl Notifier<Running> {
        /// Returns a handle for listing and testing the targets.
        pub fn handle(&self) -> Handle {
            self.phase.handle.clone()
        }

        /// Cancels the deliveries in progress, which the next leader repeats. Returns after at most `within`.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Notifier<Stopped> {
            let Running { stop, mut owner, .. } = self.phase;
            stop.cancel();
            owner.end(Instant::now() + within).await.reported("notifier");
            Notifier { phase: Stopped }
        }
    }
}
