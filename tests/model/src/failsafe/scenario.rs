//! The bounds of each search, the situations that it must reach, and the planted bugs.

use std::time::Duration;

use super::event::Event::{self, *};
use super::event::NODES;

/// The size of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Each node has a fixed role, and faults occur on one node.
    Small,
    /// More kinds of events, and faults on all nodes.
    Large,
}

/// A situation that a search must reach, which shows that the invariants do not hold vacuously.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The address outlives the lease and the grace, or the attempt its fence and tolerance.
    KeptByPromises,
    /// The same, for a holder that is no longer on the roster.
    KeptWhileForgotten,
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
    /// A node admits itself because no admitted node remains.
    AdmittedAsLast,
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
    /// A new node admits itself.
    NoSponsor,
    /// A sponsor admits a node before its own promises have expired.
    NoSponsorWait,
    /// A node abstains before its promises have expired.
    EarlyAbstention,
    /// The last remaining node admits itself without a wait.
    NoOrphanWait,
    /// A node is forgotten while an earlier holder may still restore its address.
    EarlyForget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Service,
    /// An attempt on n1, with a tolerance in ticks.
    Attempt {
        tolerance: u8,
    },
}

/// The bounds of one search.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub(super) name: &'static str,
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
    pub(super) goals: Vec<Goal>,
    pub(super) bug: Option<Bug>,
}

impl Scenario {
    /// Returns all scenarios of a size.
    pub fn all(size: Size) -> Vec<Self> {
        let (service, attempt) = (Subject::Service, Subject::Attempt { tolerance: 0 });
        vec![
            messages("service/messages", service, size),
            messages("attempt/messages", attempt, size),
            messages("tolerance/messages", Subject::Attempt { tolerance: 1 }, size),
            restarts("service/restarts", service, size),
            restarts("attempt/restarts", attempt, size),
            joining("service/joining", service, size),
            joining("attempt/joining", attempt, size),
            abstaining("service/abstaining", service, size),
            abstaining("attempt/abstaining", attempt, size),
            forgetting("service/forgetting", service, size),
            forgetting("attempt/forgetting", attempt, size),
            growing("service/growing", service, size),
            growing("attempt/growing", attempt, size),
        ]
    }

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

    /// Returns a scenario in which n1 may lose its session, and in which `takers` may take over.
    fn new(name: &'static str, subject: Subject, members: usize, takers: &[usize]) -> Self {
        let events = match subject {
            Subject::Service => [vec![Tick, Expire(0)], on(takers, &[Take])].concat(),
            Subject::Attempt { .. } => [vec![Tick, Heartbeat], on(takers, &[Abandon])].concat(),
        };
        let (tick, goals) = (Duration::from_secs(2), vec![Goal::KeptByPromises]);
        Self {
            name,
            subject,
            tick,
            members,
            events,
            faults: vec![],
            faults_max: 0,
            gap_max: None,
            goals,
            bug: None,
        }
    }

    fn events(mut self, nodes: &[usize], kinds: &[fn(usize) -> Event]) -> Self {
        for event in on(nodes, kinds) {
            if !self.events.contains(&event) {
                self.events.push(event);
            }
        }
        self
    }

    fn faults(mut self, faults_max: u8, nodes: &[usize], kinds: &[fn(usize) -> Event]) -> Self {
        self.faults.extend(on(nodes, kinds).into_iter().filter(|event| !self.events.contains(event)));
        Self { faults_max, ..self }
    }

    fn goals(mut self, goals: &[Goal]) -> Self {
        self.goals.extend(goals);
        self
    }

    /// Applies `change` if the subject is the service.
    fn for_service(self, change: impl FnOnce(Self) -> Self) -> Self {
        if self.subject == Subject::Service { change(self) } else { self }
    }

    /// Lets `holders` run rounds whose messages are delayed or lost.
    fn with_delays(mut self, holders: &[usize]) -> Self {
        self.events.extend(pairs(holders, ALL, Deliver));
        self.events(holders, &[Send, Conclude])
    }
}

const ALL: &[usize] = &[0, 1, 2];

fn on(nodes: &[usize], kinds: &[fn(usize) -> Event]) -> Vec<Event> {
    kinds.iter().flat_map(|kind| nodes.iter().map(|node| kind(*node))).collect()
}

fn pairs(actors: &[usize], others: &[usize], kind: fn(usize, usize) -> Event) -> Vec<Event> {
    let pairs = actors.iter().flat_map(|actor| others.iter().map(move |other| (*actor, *other)));
    pairs.filter(|(actor, other)| actor != other).map(|(actor, other)| kind(actor, other)).collect()
}

/// Delayed and lost messages on a fixed roster, while the service moves between nodes.
fn messages(name: &'static str, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, NODES, &[1, 2])
        .with_delays(&[0])
        .goals(&[Goal::TakesOverAfterPromises])
        .for_service(|it| {
            let goals = [Goal::RestoresAfterOtherHolder, Goal::Resumes];
            it.events(&[1, 2], &[Release]).events(&[0], &[Resume]).goals(&goals)
        });
    let scenario = match size {
        Size::Small if subject == Subject::Service => return scenario,
        Size::Small => scenario,
        Size::Large => Scenario { tick: Duration::from_secs(1), ..scenario }
            .for_service(|it| it.with_delays(&[1, 2]).events(&[0], &[Take, Release])),
    };
    let goals = if scenario.tolerance() > 0 { &[Goal::KeptByTolerance][..] } else { &[] };
    scenario.goals(&[Goal::LateResponse]).goals(goals)
}

/// Crashes and graceful stops on a fixed roster.
fn restarts(name: &'static str, subject: Subject, size: Size) -> Scenario {
    match size {
        Size::Small => Scenario::new(name, subject, NODES, &[1])
            .events(&[0], &[Round])
            .events(&[1], &[Crash, Stop, Expire, Start, Sync]),
        Size::Large => Scenario::new(name, subject, NODES, ALL)
            .with_delays(&[0])
            .events(ALL, &[Round, Start, Sync, Expire])
            .for_service(|it| it.events(ALL, &[Release, Resume]))
            .faults(2, ALL, &[Crash, Stop]),
    }
}

/// A third node joins and needs a sponsor.
fn joining(name: &'static str, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round])
        .events(&[2], &[Start])
        .events(ALL, &[Sync])
        .goals(&[Goal::LearnsOfNode, Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario.events(&[1], &[Start]).faults(1, &[1], &[Crash, Lag, Wipe]),
        Size::Large => scenario
            .with_delays(&[0])
            .events(ALL, &[Start])
            .for_service(|it| it.events(&[2], &[Release, Round]).events(&[0], &[Resume]))
            .faults(1, ALL, &[Crash, Lag, Expire, Wipe]),
    }
}

/// A third node joins while another one stops or is switched off.
fn abstaining(name: &'static str, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round])
        .events(&[1, 2], &[Start, Sync])
        .goals(&[Goal::AdmittedByAbstention, Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario.faults(2, &[1], &[Stop, Switch]),
        Size::Large => scenario.events(&[0], &[Start, Sync]).faults(2, ALL, &[Stop, Switch, Crash, Wipe]),
    }
}

/// A third node joins while nodes are forgotten, released or replaced.
fn forgetting(name: &'static str, subject: Subject, size: Size) -> Scenario {
    let mut scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round, Expire])
        .events(&[2], &[Start])
        .events(&[1, 2], &[Sync])
        .goals(&[Goal::KeptWhileForgotten, Goal::NewNodeTakesOver]);
    scenario.gap_max = Some(1);
    match (size, subject) {
        (Size::Small, Subject::Service) => {
            scenario.events.extend(pairs(&[1], ALL, Forget));
            scenario.faults(1, &[2], &[Expire])
        }
        (Size::Small, Subject::Attempt { .. }) => {
            scenario.events.extend([Forget(1, 0), Retire(2, 1)]);
            scenario.faults(1, &[1], &[Crash]).goals(&[Goal::AdmittedAsLast])
        }
        (Size::Large, _) => {
            scenario.events.extend([pairs(ALL, ALL, Forget), pairs(ALL, ALL, Retire)].concat());
            scenario
                .events(ALL, &[Start])
                .for_service(|it| it.events(&[2], &[Round, Release]).events(&[0, 2], &[Resume]))
                .faults(2, &[0], &[Sync])
                .faults(2, ALL, &[Expire, Crash, Wipe])
                .goals(&[Goal::AdmittedAsLast])
        }
    }
}

/// Two nodes join a single one, so that one of them may sponsor the other.
fn growing(name: &'static str, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 1, &[2])
        .events(&[0], &[Round])
        .events(ALL, &[Start, Sync])
        .goals(&[Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario,
        Size::Large => scenario
            .for_service(|it| it.events(&[2], &[Round, Release]).events(&[0], &[Resume]))
            .faults(1, ALL, &[Crash, Stop, Wipe, Lag, Expire]),
    }
}
