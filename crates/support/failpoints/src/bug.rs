/// Declares [`Bug`] from its variants and their names.
macro_rules! bugs {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)+) => {
        /// A bug that a test injects by disabling one protection, to verify that the test suite detects it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Bug {
            $($(#[$doc])* $variant,)+
        }

        impl Bug {
            /// All bugs, in the order in which they were added.
            pub const EVERY: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the name that a specification uses for the bug, for example `no-lease`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

bugs! {
    /// The leader's lease never expires, so a leader that has lost its connection continues to act.
    NoLease = "no-lease",
    /// A lease is renewed after a read from ZooKeeper, although only a committed write proves that the session is still valid.
    ReadProbe = "read-probe",
    /// A runner accepts calls of former leaders, whose tokens are outdated.
    NoTokenCheck = "no-token-check",
    /// The first candidate in the order of succession acts as leader without having claimed the leadership in ZooKeeper.
    ImpliedLeadership = "implied-leadership",
    /// The supervisor's loop itself waits for a component to stop, and blocks meanwhile.
    InlineStop = "inline-stop",
    /// A ZooKeeper watch is not set again after it has fired.
    WatchNotRearmed = "watch-not-rearmed",
    /// A segment of the task log is written without a check that the segment before it exists.
    NoChainCheck = "no-chain-check",
    /// An outgoing leader deletes the znode `leader` before it has stopped acting as leader.
    EarlyDelete = "early-delete",
    /// A write to ZooKeeper that is executed after its caller has abandoned it is not undone.
    UndoForgotten = "undo-forgotten",
    /// A ZooKeeper session is closed, so that other nodes take over immediately, although processes of this node may still run.
    CloseOnAbandon = "close-on-abandon",
    /// The new holder of a virtual IP service adds the addresses immediately, without waiting for the previous holder to lose
    /// them.
    NoTakeoverGrace = "no-takeover-grace",
    /// The new holder of a virtual IP service waits for its own configured grace period, instead of the one that the previous
    /// holder recorded.
    OwnGraceOnly = "own-grace-only",
    /// The lifetime of a virtual IP address is extended although no write to ZooKeeper has proved that the node's lease is still
    /// valid.
    RefreshUnproved = "refresh-unproved",
    /// A virtual IP service is released while its addresses are still on the interface.
    ReleaseBeforeRemoval = "release-before-removal",
    /// Virtual IP addresses stay on the interface after the session or the lease has expired.
    KeepOnWithoutSession = "keep-on-without-session",
    /// A canceled task releases its locks before its processes have exited.
    EarlyUnlock = "early-unlock",
    /// A request is acknowledged before its change is committed, so a crash can undo a confirmed change.
    AckUncommitted = "ack-uncommitted",
    /// A new leader processes the latest ticks of a schedule again, and creates tasks with different IDs.
    TickTwice = "tick-twice",
    /// An attempt that failed because of a fault of its node uses up one of the task's retries.
    ChargeNodeFaults = "charge-node-faults",
    /// A leader does not step down although another candidate reaches more members.
    IgnoreUnreachable = "ignore-unreachable",
    /// A leader does not step down although its log does not commit and another candidate can use ZooKeeper.
    IgnoreStall = "ignore-stall",
    /// A node is a candidate although the other members deny its certificate, or require TLS that it lacks.
    IgnoreTlsState = "ignore-tls-state",
    /// A start that its node has not confirmed is never revoked.
    KeepUnconfirmedStarts = "keep-unconfirmed-starts",
    /// A node that cannot be given work continues to get tasks.
    NoQuarantine = "no-quarantine",
    /// Each new leader restarts the fence of an unresponsive node.
    RestartFence = "restart-fence",
    /// The status is healthy although commits are stalled or members are unreachable.
    HideStall = "hide-stall",
    /// In failsafe mode, a holder accepts the promises of a majority of the roster instead of all nodes.
    MajorityPromise = "majority-promise",
    /// A deposed leader deletes large values that were uploaded in a later term.
    SweepLaterEpochs = "sweep-later-epochs",
    /// A leader accepts a reference to a large value that no task names any longer.
    AcceptReleasedValue = "accept-released-value",
}

impl Bug {
    /// The first 18 bugs of [`Bug::EVERY`]. This array never grows, because its length is part of its type and existing code
    /// relies on it. Use `EVERY` to get the newer bugs too.
    pub const ALL: [Self; 18] = match Self::EVERY.first_chunk() {
        Some(first) => *first,
        None => panic!("`EVERY` only grows"),
    };

    /// Returns failpoints that inject only this bug.
    ///
    /// # Panics
    /// Panics in a build without the feature `enabled`, since the test would prove nothing.
    #[must_use]
    pub fn planted(self) -> crate::Failpoints {
        match crate::Failpoints::parse(&format!("plant:{}", self.name())) {
            Ok(failpoints) => failpoints,
            Err(error) => panic!("{error}"),
        }
    }
}
