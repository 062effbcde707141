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
    /// An outgoing leader deletes the znode `leader` before its own work as leader has ended.
    EarlyDelete = "early-delete",
    /// A write to ZooKeeper that is executed after its caller has given up is not undone.
    UndoForgotten = "undo-forgotten",
    /// A ZooKeeper session is closed, so that other nodes take over at once, although processes of this node may still run.
    CloseOnAbandon = "close-on-abandon",
    /// The new holder of a virtual IP service adds the addresses at once, without waiting for the previous holder to lose them.
    NoTakeoverGrace = "no-takeover-grace",
    /// The new holder of a virtual IP service waits for its own configured grace period, instead of the one that the previous
    /// holder recorded.
    OwnGraceOnly = "own-grace-only",
    /// The lifetime of a virtual IP address is extended although no write to ZooKeeper has proved that the node's lease is still
    /// valid.
    RefreshUnproved = "refresh-unproved",
    /// A virtual IP service is released while its addresses are still on the interface.
    ReleaseBeforeRemoval = "release-before-removal",
    /// Virtual IP addresses stay on the interface after the session or the lease has ended.
    KeepOnWithoutSession = "keep-on-without-session",
    /// A cancelled task releases its locks before its processes are gone.
    EarlyUnlock = "early-unlock",
    /// A request is answered before the change that it has caused is committed, so a crash can undo what was confirmed.
    AckUncommitted = "ack-uncommitted",
    /// A new leader processes the latest ticks of a schedule again, and creates tasks with other ids.
    TickTwice = "tick-twice",
    /// An attempt that failed because of a fault of its node uses up one of the task's retries.
    ChargeNodeFaults = "charge-node-faults",
    /// A leader stays in office although another candidate reaches more members.
    IgnoreUnreachable = "ignore-unreachable",
    /// A leader stays in office although its log does not commit and another candidate can use ZooKeeper.
    IgnoreStall = "ignore-stall",
    /// A node is a candidate although the other members deny its certificate, or require TLS that it lacks.
    IgnoreTlsState = "ignore-tls-state",
    /// A start that its node has not confirmed is never revoked.
    KeepUnconfirmedStarts = "keep-unconfirmed-starts",
    /// A node that cannot be given work continues to get tasks.
    NoQuarantine = "no-quarantine",
    /// Each new leader restarts the fence of a silent node.
    RestartFence = "restart-fence",
    /// The status is healthy although commits are stalled or members are unreachable.
    HideStall = "hide-stall",
    /// In failsafe mode, a holder accepts the promises of a majority of the roster instead of all nodes.
    MajorityPromise = "majority-promise",
}

impl Bug {
    /// The first 18 bugs of [`Bug::EVERY`]. This array never grows, because its length is part of its type and existing programs
    /// rely on that. Use `EVERY` to get the newer bugs too.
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
