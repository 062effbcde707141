//! The dispatcher's phases, with the state of each and the transitions between them.

#[typestate_derive::typestate]
pub(crate) mod machine {
    use std::sync::Arc;
    use std::time::Duration;

    use coord::Term;
    use lifecycle::Progress;
    use proto::FencingToken;
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    use crate::clients::Runners;
    use crate::config::{Config, Options};
    use crate::fenced_log::FencedLog;
    use crate::handle::Handle;
    use crate::lifecycle::{Inputs, Loop, RecoverFailure, Report, recover, stop, unwind};
    use crate::standby::Standby;
    use crate::storage::{Authority, Storage};
    use placement::MemberInfo;

    /// The part of the leader that assigns tasks to nodes, for one term of leadership. `P` is its phase.
    #[machine(initial = Recovering, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Dispatcher<P> {
        phase: P,
    }

    /// The dispatcher reads the log, and the runners report their running attempts. No task is assigned yet.
    #[phase]
    #[derive(Debug)]
    pub struct Recovering {
        config: Config,
        storage: Box<dyn Storage>,
        inputs: Inputs,
    }

    /// Tasks are accepted and assigned.
    #[phase]
    #[derive(Debug)]
    pub struct Dispatching {
        storage: Box<dyn Storage>,
        work: Loop,
    }

    /// The dispatcher accepts and assigns no further tasks. It still records the outcomes of running attempts.
    #[phase]
    #[derive(Debug)]
    pub struct Draining {
        storage: Box<dyn Storage>,
        work: Loop,
    }

    /// The dispatcher has stopped, and its storage is closed.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped {
        report: Report,
    }

    impl Dispatcher<Recovering> {
        /// Creates the dispatcher for a term of leadership that this node has just won. The start is faster with a `standby`,
        /// which has already read the log.
        pub fn new(
            options: Options,
            term: Term,
            members: watch::Receiver<Arc<Vec<MemberInfo>>>,
            runners: Arc<dyn Runners>,
            standby: Option<Standby>,
        ) -> Self {
            let (token, lease) = (term.token, Arc::new(term.lease.clone()));
            let progress = Progress::default();
            let storage = Box::new(FencedLog::new(&options, term, standby, progress.clone()));
            let mut recovering = Self::assemble(options.config(), token, lease, storage, members, runners);
            recovering.phase.inputs.progress = progress;
            recovering
        }

        /// Creates a dispatcher with any storage, for simulations and measurements. The term of leadership counts from this call.
        pub fn assemble(
            config: Config,
            token: FencingToken,
            lease: Arc<dyn Authority>,
            storage: Box<dyn Storage>,
            members: watch::Receiver<Arc<Vec<MemberInfo>>>,
            runners: Arc<dyn Runners>,
        ) -> Self {
            let claimed = config.clock.now();
            let progress = Progress::default();
            let inputs = Inputs { token, lease, claimed, members, runners, progress };
            Self { phase: Recovering { config, storage, inputs } }
        }

        /// Returns a counter of the items that [`recover`](Self::recover) has read and restored so far, which distinguishes a
        /// slow recovery from a hung one.
        pub fn progress(&self) -> Progress {
            self.phase.inputs.progress.clone()
        }

        /// Reads the log, commits the first record of the new term, and queries all members for their running attempts. If
        /// ZooKeeper is unreachable, this retries until `cancel` is cancelled.
        ///
        /// # Errors
        /// See [`RecoverFailure`]. Everything that had been opened is closed again.
        ///
        /// # Cancel safety
        /// Use `cancel` to stop waiting. Dropping the future instead leaves the ZooKeeper session open until it expires.
        #[edge(to = Dispatching, fails = RecoverFailure)]
        pub async fn recover(
            self,
            cancel: CancellationToken,
        ) -> Result<Dispatcher<Dispatching>, RecoverFailure> {
            let Recovering { config, mut storage, inputs } = self.phase;
            config.report_phase(PhaseId::Recovering.as_str());
            match recover(&config, &mut *storage, inputs, cancel).await {
                Ok(work) => {
                    config.report_phase(PhaseId::Dispatching.as_str());
                    Ok(Dispatcher { phase: Dispatching { storage, work } })
                }
                Err(failure) => {
                    unwind(storage).await;
                    Err(failure)
                }
            }
        }
    }

    impl Dispatcher<Dispatching> {
        /// Returns a handle that sends requests to the dispatcher.
        pub fn handle(&self) -> Handle {
            self.phase.work.handle.clone()
        }

        /// Stops accepting and assigning tasks. Running attempts continue.
        #[edge(to = Draining)]
        pub fn drain(self) -> Dispatcher<Draining> {
            let Dispatching { storage, work } = self.phase;
            work.config.report_phase(PhaseId::Draining.as_str());
            work.drain.cancel();
            Dispatcher { phase: Draining { storage, work } }
        }
    }

    impl Dispatcher<Draining> {
        /// Writes the last changes and closes the storage. Any work that has not finished after `within` is abandoned.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Dispatcher<Stopped> {
            let Draining { storage, work } = self.phase;
            let config = work.config.clone();
            let report = stop(work, storage, within).await;
            config.report_phase(PhaseId::Stopped.as_str());
            Dispatcher { phase: Stopped { report } }
        }
    }

    impl Dispatcher<Stopped> {
        /// Returns the problems that occurred while the dispatcher was stopping.
        pub fn report(&self) -> &Report {
            &self.phase.report
        }
    }
}
