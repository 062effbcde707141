/// A bug that a test injects by disabling one protection, to verify that the test suite detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Bug {
    /// The leader's lease never expires, so a leader that has lost its connection continues to act.
    NoLease,
    /// A lease is renewed after a read from ZooKeeper, although only a committed write proves that the session is still valid.
    ReadProbe,
    /// A runner accepts calls of former leaders, whose tokens are outdated.
    NoTokenCheck,
    /// The first candidate in the order of succession acts as leader without having claimed the leadership in ZooKeeper.
    ImpliedLeadership,
    /// The supervisor's loop itself waits for a component to stop, and blocks meanwhile.
    InlineStop,
    /// A ZooKeeper watch is not set again after it has fired.
    WatchNotRearmed,
    /// A segment of the task log is written without a check that the segment before it exists.
    NoChainCheck,
    /// An outgoing leader deletes the znode `leader` before its own work as leader has ended.
    EarlyDelete,
    /// A write to ZooKeeper that is executed after its caller has given up is not undone.
    UndoForgotten,
    /// A ZooKeeper session is closed, so that other nodes take over at once, although processes of this node may still run.
    CloseOnAbandon,
    /// The new holder of a virtual IP service adds the addresses at once, without waiting for the previous holder to lose them.
    NoTakeoverGrace,
    /// The new holder of a virtual IP service waits for its own configured grace period, instead of the one that the previous
    /// holder recorded.
    OwnGraceOnly,
    /// The lifetime of a virtual IP address is extended although no write to ZooKeeper has proved that the node's lease is still
    /// valid.
    RefreshUnproved,
    /// A virtual IP service is released while its addresses are still on the interface.
    ReleaseBeforeRemoval,
    /// Virtual IP addresses stay on the interface after the session or the lease has ended.
    KeepOnWithoutSession,
    /// A cancelled task releases its locks before its processes are gone.
    EarlyUnlock,
    /// A request is answered before the change that it has caused is committed, so a crash can undo what was confirmed.
    AckUncommitted,
    /// A new leader processes the latest ticks of a schedule again, and creates tasks with other ids.
    TickTwice,
    /// An attempt that failed because of a fault of its node uses up one of the task's retries.
    ChargeNodeFaults,
    /// A leader stays in office although another candidate reaches more members.
    IgnoreUnreachable,
    /// A leader stays in office although its log does not commit and another candidate can use ZooKeeper.
    IgnoreStall,
    /// A node is a candidate although the other members deny its certificate, or require TLS that it lacks.
    IgnoreTlsState,
    /// A start that its node has not confirmed is never revoked.
    KeepUnconfirmedStarts,
    /// A node that cannot be given work continues to get tasks.
    NoQuarantine,
    /// Each new leader restarts the fence of a silent node.
    RestartFence,
    /// The status is healthy although commits are stalled or members are unreachable.
    HideStall,
    /// In failsafe mode, a holder accepts the promises of a majority of the roster instead of all nodes.
    MajorityPromise,
}

impl Bug {
    /// All bugs, in the order in which they were added.
    pub const EVERY: &'static [Self] = &[
        Self::NoLease,
        Self::ReadProbe,
        Self::NoTokenCheck,
        Self::ImpliedLeadership,
        Self::InlineStop,
        Self::WatchNotRearmed,
        Self::NoChainCheck,
        Self::EarlyDelete,
        Self::UndoForgotten,
        Self::CloseOnAbandon,
        Self::NoTakeoverGrace,
        Self::OwnGraceOnly,
        Self::RefreshUnproved,
        Self::ReleaseBeforeRemoval,
        Self::KeepOnWithoutSession,
        Self::EarlyUnlock,
        Self::AckUncommitted,
        Self::TickTwice,
        Self::ChargeNodeFaults,
        Self::IgnoreUnreachable,
        Self::IgnoreStall,
        Self::IgnoreTlsState,
        Self::KeepUnconfirmedStarts,
        Self::NoQuarantine,
        Self::RestartFence,
        Self::HideStall,
        Self::MajorityPromise,
    ];

    /// The first 18 bugs of [`Bug::EVERY`]. This array never grows, because its length is part of its type and existing programs
    /// rely on that. Use `EVERY` to get the newer bugs too.
    pub const ALL: [Self; 18] = match Self::EVERY.first_chunk() {
        Some(first) => *first,
        None => panic!("`EVERY` only grows"),
    };

    /// Returns the name that a specification uses for the bug, for example `no-lease`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoLease => "no-lease",
            Self::ReadProbe => "read-probe",
            Self::NoTokenCheck => "no-token-check",
            Self::ImpliedLeadership => "implied-leadership",
            Self::InlineStop => "inline-stop",
            Self::WatchNotRearmed => "watch-not-rearmed",
            Self::NoChainCheck => "no-chain-check",
            Self::EarlyDelete => "early-delete",
            Self::UndoForgotten => "undo-forgotten",
            Self::CloseOnAbandon => "close-on-abandon",
            Self::NoTakeoverGrace => "no-takeover-grace",
            Self::OwnGraceOnly => "own-grace-only",
            Self::RefreshUnproved => "refresh-unproved",
            Self::ReleaseBeforeRemoval => "release-before-removal",
            Self::KeepOnWithoutSession => "keep-on-without-session",
            Self::EarlyUnlock => "early-unlock",
            Self::AckUncommitted => "ack-uncommitted",
            Self::TickTwice => "tick-twice",
            Self::ChargeNodeFaults => "charge-node-faults",
            Self::IgnoreUnreachable => "ignore-unreachable",
            Self::IgnoreStall => "ignore-stall",
            Self::IgnoreTlsState => "ignore-tls-state",
            Self::KeepUnconfirmedStarts => "keep-unconfirmed-starts",
            Self::NoQuarantine => "no-quarantine",
            Self::RestartFence => "restart-fence",
            Self::HideStall => "hide-stall",
            Self::MajorityPromise => "majority-promise",
        }
    }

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
