//! The scenarios and their bounds.

use std::time::Duration;

use super::event::Event::{self, *};
use super::event::NODES;
use super::scenario::{Goal, Scenario, Size, Subject};

impl Scenario {
    /// Returns all scenarios of a size.
    pub fn all(size: Size) -> Vec<Self> {
        let (service, attempt) = (Subject::Service, Subject::Attempt { tolerance: 0 });
        let kinds: [(&str, Bounds); 14] = [
            ("messages", messages),
            ("restarts", restarts),
            ("joining", joining),
            ("abstaining", abstaining),
            ("forgetting", forgetting),
            ("growing", growing),
            ("stopping", stopping),
            ("leaving", leaving),
            ("renaming", renaming),
            ("cloning", cloning),
            ("reverting", reverting),
            ("replacing", replacing),
            ("returning", returning),
            ("restoring", restoring),
        ];
        let mut all = vec![
            messages("tolerance/messages".to_owned(), Subject::Attempt { tolerance: 1 }, size),
            succeeding("attempt/succeeding".to_owned(), attempt),
        ];
        for (kind, bounds) in kinds {
            all.push(bounds(format!("service/{kind}"), service, size));
            all.push(bounds(format!("attempt/{kind}"), attempt, size));
        }
        all
    }

    /// Returns a scenario in which m1 may lose its session, and in which `takers` may take over.
    fn new(name: String, subject: Subject, members: usize, takers: &[usize]) -> Self {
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
            vacancy: 0,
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

    /// Lets `machines` start under any name, as a fault, and lets the operator release nodes.
    fn with_replacements(mut self, machines: &[usize]) -> Self {
        self.faults.extend(machines.iter().flat_map(|it| ALL.iter().map(|name| StartAs(*it, *name))));
        self.events(ALL, &[Retire])
            .goals(&[Goal::RecoversAfterRelease])
            .for_service(|it| Self { vacancy: 2, ..it })
    }

    /// Lets `holders` run rounds whose messages are delayed or lost.
    fn with_delays(mut self, holders: &[usize]) -> Self {
        self.events.extend(pairs(holders, ALL, Deliver));
        self.events(holders, &[Send, Conclude])
    }
}

type Bounds = fn(String, Subject, Size) -> Scenario;

const ALL: &[usize] = &[0, 1, 2];

fn on(nodes: &[usize], kinds: &[fn(usize) -> Event]) -> Vec<Event> {
    kinds.iter().flat_map(|kind| nodes.iter().map(|node| kind(*node))).collect()
}

fn pairs(actors: &[usize], others: &[usize], kind: fn(usize, usize) -> Event) -> Vec<Event> {
    let pairs = actors.iter().flat_map(|actor| others.iter().map(move |other| (*actor, *other)));
    pairs.filter(|(actor, other)| actor != other).map(|(actor, other)| kind(actor, other)).collect()
}

/// Delayed and lost messages on a fixed roster, while the service moves between nodes.
fn messages(name: String, subject: Subject, size: Size) -> Scenario {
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
fn restarts(name: String, subject: Subject, size: Size) -> Scenario {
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
fn joining(name: String, subject: Subject, size: Size) -> Scenario {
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
fn abstaining(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round])
        .events(&[1, 2], &[Start, Sync])
        .goals(&[Goal::AdmittedByAbstention, Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario.faults(2, &[1], &[Stop, Switch]),
        Size::Large => scenario
            .events(&[0], &[Start, Sync])
            .faults(2, ALL, &[Stop, Switch, Crash, Wipe])
            .goals(&[Goal::RecoversAfterRelease]),
    }
}

/// A third node joins while nodes are forgotten, released or replaced.
fn forgetting(name: String, subject: Subject, size: Size) -> Scenario {
    let mut scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round, Expire])
        .events(&[2], &[Start])
        .events(&[1, 2], &[Sync])
        .goals(&[Goal::KeptWhileUnlisted, Goal::NewNodeTakesOver]);
    scenario.gap_max = Some(1);
    match (size, subject) {
        (Size::Small, Subject::Service) => {
            scenario.events.extend(pairs(&[1], ALL, Forget));
            scenario.faults(1, &[2], &[Expire])
        }
        (Size::Small, Subject::Attempt { .. }) => {
            scenario.events.extend([Forget(1, 0), Retire(1)]);
            scenario.faults(1, &[1], &[Crash]).goals(&[Goal::Succeeds, Goal::RecoversAfterRelease])
        }
        (Size::Large, _) => {
            scenario.events.extend([pairs(ALL, ALL, Forget), on(ALL, &[Retire])].concat());
            scenario
                .events(ALL, &[Start])
                .for_service(|it| it.events(&[2], &[Round, Release]).events(&[0, 2], &[Resume]))
                .faults(2, &[0], &[Sync])
                .faults(2, ALL, &[Expire, Crash, Wipe])
                .goals(&[Goal::Succeeds, Goal::RecoversAfterRelease])
        }
    }
}

/// Two nodes join a single one, so that one of them may sponsor the other.
fn growing(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 1, &[2])
        .events(&[0], &[Round])
        .events(ALL, &[Start, Sync])
        .goals(&[Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario,
        Size::Large => scenario
            .for_service(|it| it.events(&[2], &[Round, Release]).events(&[0], &[Resume]))
            .faults(1, ALL, &[Crash, Stop, Wipe, Lag, Expire])
            .goals(&[Goal::RecoversAfterRelease]),
    }
}

/// Nodes stop gracefully and may restart during an outage, while a new node joins.
fn stopping(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[2])
        .events(&[0], &[Round, Expire])
        .events(&[1, 2], &[Start, Sync])
        .goals(&[Goal::Succeeds, Goal::PromisesAfterStop, Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario.faults(1, &[1], &[Stop]),
        Size::Large => {
            scenario.events(&[0], &[Start, Sync]).faults(3, ALL, &[Stop]).goals(&[Goal::RecoversAfterRelease])
        }
    }
}

/// Nodes leave the roster for their maintenance, and return.
fn leaving(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, NODES, &[2])
        .events(&[0], &[Round, Sync])
        .events(&[1, 2], &[Sync, Leave])
        .goals(&[Goal::KeptWithoutLeftNode]);
    match size {
        Size::Small => scenario.faults(2, &[1, 2], &[Resign]).faults(3, &[0], &[PowerOff]),
        Size::Large => scenario
            .events(ALL, &[Leave, Start])
            .for_service(|it| {
                it.events(&[1], &[Take]).events(&[2], &[Release, Round]).events(&[0], &[Resume])
            })
            .faults(2, ALL, &[Resign, Crash, Stop, Expire, Lag, PowerOff]),
    }
}

/// The only node stops gracefully, and another one succeeds it without an operator, under any name.
fn succeeding(name: String, subject: Subject) -> Scenario {
    Scenario::new(name, subject, 1, &[0, 1])
        .events(&[0], &[Round, Start, |it| StartAs(it, 2)])
        .events(&[1], &[Start, |it| StartAs(it, 0)])
        .events(&[0, 1], &[Sync])
        .faults(1, &[0], &[Stop])
        .goals(&[Goal::Succeeds, Goal::NewNodeTakesOver])
}

/// A node restarts under another name. It needs no operator unless its machine has rebooted.
fn renaming(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[1])
        .events(&[0], &[Round, Expire])
        .events(&[0, 1], &[Sync])
        .goals(&[Goal::KeepsEntryAfterRename]);
    match size {
        Size::Small => scenario.faults(3, &[0, 1], &[Crash]).faults(3, &[1], &[|it| StartAs(it, 2)]),
        Size::Large => scenario.with_replacements(&[0, 1]).events(&[0, 1], &[Start]).faults(
            4,
            &[0, 1],
            &[Crash, Stop, PowerOff],
        ),
    }
}

/// A copy of a running node's disk starts on another machine, under the same name or another one.
fn cloning(name: String, subject: Subject, size: Size) -> Scenario {
    match size {
        Size::Small => Scenario::new(name, subject, 1, &[2])
            .events(&[0], &[Round, Expire, Sync])
            .events(&[2], &[Sync])
            .faults(2, &[2], &[|it| CopyDisk(it, 0), Start, |it| StartAs(it, 2)])
            .goals(&[Goal::Rejected, Goal::NewNodeTakesOver]),
        Size::Large => Scenario::new(name, subject, 2, ALL)
            .events(ALL, &[Round, Sync])
            .events(&[2], &[|it| CopyDisk(it, 0), |it| CopyDisk(it, 1)])
            .with_replacements(&[2])
            .faults(3, ALL, &[Expire, Crash, Stop, Start])
            .goals(&[Goal::Rejected, Goal::NewNodeTakesOver]),
    }
}

/// A machine boots from an image of its disk that predates its promises and the admission of a third node.
fn reverting(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[1, 2])
        .events(&[0], &[Round])
        .events(&[1, 2], &[Start, Sync])
        .goals(&[Goal::NewNodeTakesOver]);
    match size {
        Size::Small => scenario.faults(1, &[1], &[Revert]),
        // Two faults can power off both admitted nodes.
        Size::Large => scenario
            .events(&[0], &[Start, Sync])
            .faults(2, &[0, 1], &[Revert, Crash, Expire])
            .goals(&[Goal::RecoversAfterRelease]),
    }
}

/// The only node is replaced while it may still run in a partition, or returns with an empty disk or under another name.
fn replacing(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 1, &[1, 2])
        .events(&[0], &[Round, Expire])
        .events(ALL, &[Sync])
        .goals(&[Goal::Rejected, Goal::Succeeds, Goal::NewNodeTakesOver, Goal::RecoversAfterRelease]);
    match size {
        Size::Small => scenario
            .events(&[1], &[|it| StartAs(it, 0)])
            .events(&[0], &[Retire, Start, |it| StartAs(it, 2)])
            .faults(1, &[0], &[PowerOff, Wipe]),
        Size::Large => scenario.with_replacements(ALL).faults(3, ALL, &[Expire, PowerOff, Wipe, Stop]),
    }
}

/// A machine takes the name of one of two nodes, which may return. Earlier holders may restore the address or resume the service.
fn returning(name: String, subject: Subject, size: Size) -> Scenario {
    let scenario = Scenario::new(name, subject, 2, &[1, 2])
        .events(&[0], &[Round, Expire])
        .events(ALL, &[Sync])
        .events(&[2], &[|it| StartAs(it, 0), |it| StartAs(it, 1)])
        .goals(&[Goal::Rejected, Goal::NewNodeTakesOver])
        .for_service(|it| Scenario { vacancy: 2, ..it }.events(&[2], &[Round]).events(&[1], &[Resume]));
    match size {
        Size::Small => scenario.faults(1, &[1, 2], &[Expire]),
        Size::Large => scenario
            .events(ALL, &[Round, Expire])
            .for_service(|it| it.events(&[0], &[Take]).events(&[0, 2], &[Resume]))
            .faults(1, ALL, &[Lag]),
    }
}

/// The cluster is restored from a backup while its nodes run.
fn restoring(name: String, subject: Subject, size: Size) -> Scenario {
    let (members, takers) = if size == Size::Small { (1, &[1, 2][..]) } else { (2, ALL) };
    let mut scenario = Scenario::new(name, subject, members, takers)
        .events(&[0], &[Round, Sync])
        .events(takers, &[Start, Sync])
        .goals(&[Goal::Succeeds, Goal::NewNodeTakesOver]);
    scenario.events.push(Restore);
    match size {
        Size::Small => scenario,
        Size::Large => scenario.with_replacements(&[2]).faults(1, ALL, &[Crash, Stop, Wipe]),
    }
}
