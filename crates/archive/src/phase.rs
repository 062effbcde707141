//! The phases of an archive.

pub use machine::{Archive, EDGES, Edge, MERMAID, Phase, PhaseId, Ready, Running, Stopped};

/// The phases of an archive and the transitions between them.
#[typestate_derive::typestate]
mod machine {
    use std::time::Duration;

    use crate::driver::Driver;
    use crate::handle::Handle;
    use crate::options::Options;

    /// The component that writes and queries the archive on a node. The type parameter is its phase.
    #[machine(initial = Ready, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Archive<P> {
        phase: P,
    }

    /// The initial phase, in which nothing runs.
    #[phase]
    #[derive(Debug)]
    pub struct Ready {
        options: Options,
    }

    /// The phase in which data is uploaded and queries are served. Dropping the archive aborts its work.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        handle: Handle,
        driver: Driver,
    }

    /// The final phase, in which calls fail.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped;

    impl Archive<Ready> {
        /// Creates an archive without accessing its storage.
        pub fn new(options: Options) -> Self {
            Self { phase: Ready { options } }
        }

        /// Starts the archive's thread. Storage that is unavailable is retried, and reported in the status.
        #[edge(to = Running)]
        pub fn start(self) -> Archive<Running> {
            let (driver, handle) = Driver::start(self.phase.options);
            Archive { phase: Running { handle, driver } }
        }
    }

    impl Archive<Running> {
        /// Returns a handle for queries and for the status.
        pub fn handle(&self) -> Handle {
            self.phase.handle.clone()
        }

        /// Makes one attempt to upload the pending output and audit entries, and stops the thread. Returns after at most
        /// `within`.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Archive<Stopped> {
            self.phase.driver.stop(within).await;
            Archive { phase: Stopped }
        }
    }
}
