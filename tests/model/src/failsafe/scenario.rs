//! The parameters of a search, the situations that it must reach, and the planted bugs.

use std::time::Duration;

use super::event::Event;

/// The size of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Each node has a fixed role, and faults occur on one node.
    Small,
    /// More kinds of events, and faults on all nodes.
    Large,
}

/// A situation that a search must reach, which shows that the checks do not pass vacuously.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The address outlives the lease and the grace, or the attempt its fence and tolerance.
    KeptByPromises,
    /// The same, for a holder that is no longer on the roster.
    KeptWhileUnlisted,
    /// The attempt runs into its tolerance.
    KeptByTolerance,
    /// Another node takes over from a holder that promises had kept.
    TakesOverAfterPromises,
    /// A holder uses responses that arrived in a later tick.
    LateResponse,
    /// A holder adds its address again after another node has taken the service.
    RestoresAfterOtherHolder,
    /// A holder resumes the service in a new session, without a gap.
    Resumes,
    /// A holder obtains a promise from a node that its own copy lacks.
    LearnsOfNode,
    /// A node that was not on the first roster takes over.
    NewNodeTakesOver,
    /// A node admits itself because another one abstains.
    AdmittedByAbstention,
    /// A node admits itself and waits, because an admitted node has withdrawn or was released, or after a restore.
    Succeeds,
    /// A node may not write its entry.
    Rejected,
    /// A renamed node remains admitted.
    KeepsEntryAfterRename,
    /// A node that has stopped gracefully promises again without a session.
    PromisesAfterStop,
    /// A holder obtains promises without asking a node that has left the roster.
    KeptWithoutLeftNode,
    /// A state recovers only after `taskd node release`. A scenario without this goal must always recover unaided.
    RecoversAfterRelease,
}

/// The removal of one rule, which the search must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A holder accepts the promises of a majority.
    Majority,
    /// A restarted node ignores the promises of its previous daemon.
    NoRestartWait,
    /// A restarted node promises while its previous daemon's address remains.
    NoCleanup,
    /// A new holder adds the address as soon as its promise has expired.
    NoGraceAfterPromise,
    /// A holder adds the tolerance to a promise.
    ToleranceAfterPromise,
    /// A holder resumes its service without a promise, before it has read the roster.
    EarlyResume,
    /// A new node admits itself.
    NoSponsor,
    /// A sponsor admits a node before its own promises have expired.
    NoSponsorWait,
    /// A node abstains before its promises have expired.
    EarlyAbstention,
    /// A node that succeeds a withdrawn or released one does not wait for its promises.
    NoSuccessorWait,
    /// A node is forgotten while an earlier holder may still restore its address.
    EarlyForget,
    /// The last sponsor retains its copy when it stops, so new nodes have to wait for it.
    NoWithdrawal,
    /// The last sponsor records its withdrawal, but retains its copy.
    WithdrawalWithCopy,
    /// A renamed node always joins as a new one.
    IgnoredRename,
    /// A node takes over the entry of its disk's previous owner without evidence that the owner has stopped.
    TrustedCopy,
    /// A clone with the name and the advertised address of its original counts as a restart.
    TrustedAddress,
    /// A rebooted node promises with the copy of the roster on its disk.
    TrustedImage,
    /// A rebooted node waits only for the promises that its disk records.
    NoRebootWait,
    /// A node replaces the last admitted one without `taskd node release`.
    ReplacedLastNode,
    /// A node replaces a member that has its name.
    ReplacedMember,
    /// A node replaces an absent one whose address may remain.
    NoVacancyWait,
    /// A node that was replaced retains its dormant tenure when it returns to the roster.
    RetainedTenure,
    /// The first node of a restored cluster does not wait for the earlier nodes to notice.
    NoRestoreDelay,
    /// Only the first node of a restored cluster waits for the attempts of the replaced cluster.
    NoNewcomerWait,
    /// A node keeps promising after it has noticed a restore.
    IgnoredRestore,
    /// A node leaves the roster, but may still take over.
    LeavesAdmitted,
    /// A node leaves the roster while it has taken the service.
    LeavesWithService,
    /// A node leaves the roster although only one sponsor remains.
    LeavesOneSponsor,
    /// A node returns to service while the removal of its entry can still be committed.
    ForgottenRemoval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Service,
    /// An attempt on m1, with a tolerance in ticks.
    Attempt {
        tolerance: u8,
    },
}

/// The bounds of one search.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub(super) name: String,
    pub(super) subject: Subject,
    pub(super) tick: Duration,
    /// The number of nodes that are running and admitted at first. The others may join.
    pub(super) members: usize,
    /// The events that may occur any number of times.
    pub(super) events: Vec<Event>,
    /// The events of which at most `faults_max` occur.
    pub(super) faults: Vec<Event>,
    pub(super) faults_max: u8,
    /// The longest gap after which a holder restores its address, in ticks. A node is forgotten only after a longer absence. Not
    /// set if no node is forgotten.
    pub(super) gap_max: Option<u8>,
    /// The absence after which an admitted node can be replaced, in ticks. Zero allows more than the driver does, with fewer states.
    pub(super) vacancy: u8,
    pub(super) goals: Vec<Goal>,
    pub(super) bug: Option<Bug>,
}

impl Scenario {
    /// Returns the small scenario of this name, with a planted bug.
    pub fn planted(name: &str, bug: Bug) -> Option<Self> {
        let scenario = Self::all(Size::Small).into_iter().find(|scenario| scenario.name == name)?;
        Some(Self { bug: Some(bug), ..scenario })
    }

    /// Replaces the maximum number of faults.
    pub fn with_faults(self, faults_max: u8) -> Self {
        Self { faults_max, ..self }
    }

    pub(super) const fn tolerance(&self) -> u8 {
        match self.subject {
            Subject::Service => 0,
            Subject::Attempt { tolerance } => tolerance,
        }
    }
}
