//! The phases of a quorum and the transitions between them.

#[typestate_derive::typestate]
pub(crate) mod machine {
    //! The typestate machine. [`PhaseId`] names its phases at run time.

    use std::time::Duration;

    use coord::Session;
    use lifecycle::OwnerLoop;
    use tokio::sync::oneshot;
    use tokio_util::sync::CancellationToken;

    use crate::base::Base;
    use crate::config::Options;
    use crate::error::{ConnectFailure, JoinFailure};
    use crate::handle::Handle;
    use crate::join::Membership;
    use crate::leave::Report;

    /// A node's membership in the cluster and its part in the election.
    ///
    /// ```no_run
    /// # async fn example(options: quorum::Options) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use quorum::{Quorum, Readiness, Role};
    /// use tokio_util::sync::CancellationToken;
    ///
    /// let cancel = CancellationToken::new();
    /// let quorum = Quorum::new(options);
    /// let handle = quorum.handle();
    /// let quorum = quorum.connect(cancel.clone()).await?.join(cancel).await?.run();
    /// handle.set_ready(Readiness::Ready);
    /// let mut view = handle.view();
    /// let elected = view.wait_for(|view| view.term_recorded).await?.clone();
    /// if let Role::Elected(term) = &elected.role {
    ///     handle.serving(term.token.epoch);
    ///     // .. and when all that it started under this term has ended:
    ///     handle.effects_ended(term.token.epoch);
    /// }
    /// let report = quorum.stop(Duration::from_secs(5)).await.into_report();
    /// assert!(report.is_clean());
    /// # Ok(())
    /// # }
    /// ```
    #[machine(initial = Initializing, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Quorum<P> {
        base: Base,
        phase: P,
    }

    /// First phase: nothing has been started.
    #[phase]
    #[derive(Debug)]
    pub struct Initializing;

    /// Second phase: the ZooKeeper session is open, but the node is not yet a member of the cluster.
    #[phase]
    #[derive(Debug)]
    pub struct Connected {
        session: Session,
    }

    /// Third phase: the node is a member, but does not yet take part in the election.
    #[phase]
    #[derive(Debug)]
    pub struct Joined {
        membership: Membership,
    }

    /// Fourth phase: the node takes part in the election and may lead.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        driver: Option<OwnerLoop<Report>>,
        stop: oneshot::Sender<Duration>,
    }

    /// Last phase: the node no longer takes part in the cluster.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped {
        report: Report,
    }

    impl<P: Phase> Quorum<P> {
        /// Returns a handle for reading the state of the cluster and making requests. It can be used in every phase.
        pub fn handle(&self) -> Handle {
            self.base.handle.clone()
        }
    }

    impl Quorum<Initializing> {
        /// Creates a quorum in its first phase, without starting anything.
        pub fn new(options: Options) -> Self {
            Self { base: Base::new(options), phase: Initializing }
        }

        /// Opens the ZooKeeper session. Repeats failed attempts until [`Options::join_deadline`] has passed.
        ///
        /// # Errors
        ///
        /// Fails if the deadline has passed, the options or credentials are wrong, or `cancel` was cancelled. No
        /// session stays open.
        ///
        /// # Cancel safety
        ///
        /// Safe.
        #[edge(to = Connected, fails = ConnectFailure)]
        pub async fn connect(self, cancel: CancellationToken) -> Result<Quorum<Connected>, ConnectFailure> {
            let (base, session) = self.base.connect(cancel).await?;
            Ok(Quorum { base, phase: Connected { session } })
        }

        /// Stops immediately, because nothing was started.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Quorum<Stopped> {
            let _ = within;
            Quorum { base: self.base.stopped(), phase: Stopped { report: Report::NoSession } }
        }
    }

    impl Quorum<Connected> {
        /// Joins the cluster, or creates it if this node is the first. Deletes the znodes of this node's earlier incarnations.
        ///
        /// *All work of the earlier incarnation must already have stopped*, including its processes and virtual IPs, because
        /// other nodes may then take it over. The caller must hold the lock of the data directory, which proves that no earlier
        /// incarnation is still running.
        ///
        /// # Errors
        ///
        /// Fails if the deadline has passed, the ZooKeeper servers contain an unexpected cluster, or `cancel` was cancelled. The
        /// session is closed.
        ///
        /// # Cancel safety
        ///
        /// Not safe: use `cancel` instead. Dropping the future leaves the session open until the process exits.
        #[edge(to = Joined, fails = JoinFailure)]
        pub async fn join(self, cancel: CancellationToken) -> Result<Quorum<Joined>, JoinFailure> {
            let (base, membership) = self.base.join(self.phase.session, cancel).await?;
            Ok(Quorum { base, phase: Joined { membership } })
        }

        /// Closes the ZooKeeper session.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Quorum<Stopped> {
            let (base, report) = self.base.close(self.phase.session, within).await;
            Quorum { base, phase: Stopped { report } }
        }
    }

    impl Quorum<Joined> {
        /// Starts to take part in the election, in a background task.
        #[edge(to = Running)]
        pub fn run(self) -> Quorum<Running> {
            let (base, driver, stop) = self.base.run(self.phase.membership);
            Quorum { base, phase: Running { driver, stop } }
        }

        /// Leaves the cluster by closing the ZooKeeper session.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Quorum<Stopped> {
            let (base, report) = self.base.close(self.phase.membership.session, within).await;
            Quorum { base, phase: Stopped { report } }
        }
    }

    impl Quorum<Running> {
        /// Leaves the cluster gracefully. If this node leads, it first waits until all of its work as the leader has stopped.
        ///
        /// The wait is aborted after 60% of the time. If work is still running that must not run on two nodes concurrently, the
        /// session stays open until the process exits. See the [report](Quorum::report) for the outcome.
        ///
        /// # Cancel safety
        ///
        /// Not safe: dropping the future leaves the session open until the process exits.
        #[edge(to = Stopped)]
        pub async fn stop(self, within: Duration) -> Quorum<Stopped> {
            let Running { driver, stop } = self.phase;
            let (base, report) = self.base.stop(driver, stop, within).await;
            Quorum { base, phase: Stopped { report } }
        }
    }

    impl Quorum<Stopped> {
        /// Returns the outcome of leaving the cluster.
        pub fn report(&self) -> &Report {
            &self.phase.report
        }

        /// Consumes the quorum and returns the outcome of leaving the cluster.
        pub fn into_report(self) -> Report {
            self.phase.report
        }
    }
}

pub use machine::{
    Connected, EDGES, Edge, Initializing, Joined, MERMAID, Phase, PhaseId, Quorum, Running, Stopped,
};
