//! Calls of the production `promises` crate on the model's compact state.
//!
//! A [`Ledger`] contains absolute times, so equal situations would be different states. The model instead stores how long ago
//! each call that still has an effect was made, and replays those calls on a new ledger. The results are cached.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::Instant;
use promises::{
    Departure, Entry, Ledger, Owner, Registration, Roster, SERVICE_GRACE, SERVICE_PROMISE, Settings,
    Standing, Succession, conclude,
};
use proto::failsafe::{Denial, Peer, Peers, PromiseRequest, PromiseResponse, Subject};
use proto::vip::ServiceName;
use proto::{AttemptId, ClusterId, Incarnation, NodeId, TaskId};

use super::event::NODES;
use super::hash::Map;
use super::world::Node;

/// The present, on every node's clock.
const NOW: Instant = Instant::from_nanos(1_000_000_000_000);
const FENCE: Duration = Duration::from_secs(4);
const CLUSTER: ClusterId = ClusterId::from_u128(1);
const ATTEMPT: AttemptId = AttemptId { task: TaskId::from_u128(1), number: 1 };

/// The incarnation that started the attempt. Each identity has one incarnation.
const INCARNATION: Incarnation = Incarnation::from_u128(1);

/// The identity of each name in a set, or zero for a name that is not in it.
pub(super) type Identities = [u8; NODES];

/// The empty set. As a copy of the roster, it means that the node has none.
pub(super) const NO_NODES: Identities = [0; NODES];

/// The calls from which a node's ledger is rebuilt.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct History {
    pub(super) copy: Identities,
    pub(super) standing: Standing,
    pub(super) has_claim: bool,
    /// The ticks since the latest promise.
    pub(super) promised: Option<u8>,
    /// The ticks since the latest call of [`Ledger::assume_promises`].
    pub(super) assumed: Option<u8>,
    /// The ticks since the latest call of [`Ledger::assume_restore`].
    pub(super) restored: Option<u8>,
    /// The ticks since the node assumed the promises for services as the first one of a restored cluster.
    pub(super) opened: Option<u8>,
}

impl History {
    /// Returns the history of a daemon that has just started.
    pub(super) const fn new(copy: Identities) -> Self {
        Self {
            copy,
            standing: Standing::Unknown,
            has_claim: false,
            promised: None,
            assumed: None,
            restored: None,
            opened: None,
        }
    }
}

/// A call of a ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Call {
    Promise { asked: Identities, is_own: bool },
    Claim,
    Resign,
    GiveUp,
    BoundFor,
    AdmitsAfter,
}

/// The result of a [`Call`].
#[derive(Clone, Copy)]
pub(super) struct Reply {
    /// The duration of the promise or of the wait. Not set if the call was denied.
    pub(super) ticks: Option<u8>,
    pub(super) unasked: Identities,
}

/// An entry of the roster.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Row {
    pub(super) name: usize,
    pub(super) identity: u8,
    /// The machine whose current membership the entry names. Not set if the node is absent.
    pub(super) member: Option<usize>,
    pub(super) is_admitted: bool,
    pub(super) abstains: bool,
    pub(super) departure: Option<Departure>,
}

impl Row {
    /// Returns the entry of an admitted member.
    pub(super) const fn new(machine: usize, name: usize, identity: u8) -> Self {
        Self { name, identity, member: Some(machine), is_admitted: true, abstains: false, departure: None }
    }
}

/// The roster, oldest entry first.
pub(super) type Table = [Option<Row>; NODES];

/// A change of the roster. Nodes are identified by their names.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Edit {
    Register { own: Row, former: Option<usize>, is_vacant: bool },
    Admit { sponsor: usize, name: usize },
    Depart { name: usize, has_copy: bool, bound_for: u8 },
    Forget { witness: usize, name: usize },
    Release(usize),
    Leave(usize),
}

/// The production rules for one subject and one length of a tick.
pub(super) struct Rules {
    tick: Duration,
    subject: Subject,
    service: ServiceName,
    names: [NodeId; NODES],
    replies: Map<(usize, u8, History, Call), Reply>,
    edits: Map<(Table, Edit), (Table, Registration)>,
    /// [`SERVICE_GRACE`] in ticks. The service's configured takeover grace is the same.
    pub(super) grace: u8,
    /// The fence in ticks.
    pub(super) fence: u8,
    /// The ticks after which a promise has no effect.
    pub(super) horizon: u8,
}

impl Rules {
    pub(super) fn new(tick: Duration, is_service: bool) -> Self {
        let names = ["n1", "n2", "n3"].map(|name| name.parse::<NodeId>().expect("the name is valid"));
        let service: ServiceName = "web".parse().expect("the name is valid");
        let subject = if is_service {
            Subject::Service { name: service.clone(), term: 1, revision: 0 }
        } else {
            Subject::Attempts(names[0].clone())
        };
        Self {
            tick,
            subject,
            service,
            names,
            replies: Map::default(),
            edits: Map::default(),
            grace: ticks(SERVICE_GRACE, tick),
            fence: ticks(FENCE, tick),
            horizon: ticks(FENCE.max(SERVICE_PROMISE + SERVICE_GRACE), tick),
        }
    }

    /// Returns what the node's ledger responds. The caller records the call in the history.
    pub(super) fn call(&mut self, node: &Node, call: Call) -> Reply {
        let key = (node.name, node.identity, node.history, call);
        if let Some(reply) = self.replies.get(&key) {
            return *reply;
        }
        let (mut ledger, mut unasked) = (self.replay(node), NO_NODES);
        let span = match call {
            Call::Promise { asked, is_own } => {
                let respond = if is_own { Ledger::promise_own } else { Ledger::promise };
                let response = respond(&mut ledger, &self.request(asked), NOW);
                for (name, peer) in &response.unasked {
                    unasked[self.index(name)] = peer.identity as u8;
                }
                response.answers[0].as_ref().ok().map(|ms| Duration::from_millis(*ms))
            }
            Call::Claim => ledger.claim(&self.service, NOW).ok().map(|at| at.since(NOW)),
            Call::Resign => ledger.resign().then_some(Duration::ZERO),
            Call::GiveUp => {
                ledger.give_up(&self.names[0], INCARNATION, &[ATTEMPT], NOW).ok().map(|()| Duration::ZERO)
            }
            Call::BoundFor => Some(ledger.bound_until().since(NOW)),
            Call::AdmitsAfter => Some(ledger.admits_at(FENCE).since(NOW)),
        };
        let reply = Reply { ticks: span.map(|span| ticks(span, self.tick)), unasked };
        self.replies.insert(key, reply);
        reply
    }

    /// Returns the changed roster, and the result of [`Roster::register`].
    pub(super) fn edit(&mut self, table: Table, edit: Edit) -> (Table, Registration) {
        if let Some(result) = self.edits.get(&(table, edit)) {
            return *result;
        }
        let (mut roster, mut registration, names) = (self.roster(table), Registration::Listed, &self.names);
        match edit {
            Edit::Register { own, former, is_vacant } => {
                let vacant = is_vacant.then(|| names[own.name].clone()).into_iter().collect();
                registration = roster.register(self.entry(&own), former.map(|it| &names[it]), &vacant);
            }
            Edit::Admit { sponsor, name } => roster.admit(&names[sponsor], &names[name]),
            Edit::Depart { name, has_copy, bound_for } => {
                roster.depart(&names[name], has_copy, self.span(bound_for))
            }
            Edit::Forget { witness, name } => roster.remove(&names[witness], &names[name]),
            Edit::Release(name) => roster.release(&names[name]),
            Edit::Leave(name) => roster.leave(&names[name]),
        }
        let edited = std::array::from_fn(|index| roster.nodes.get(index).map(|entry| self.row(entry)));
        self.edits.insert((table, edit), (edited, registration));
        (edited, registration)
    }

    /// Returns true if a node is admitted, and no other running node is.
    pub(super) fn is_last_sponsor(&self, table: Table, name: usize) -> bool {
        let (roster, name) = (self.roster(table), &self.names[name]);
        roster.is_admitted(name) && !roster.has_other_sponsor(name, &self.absent(table))
    }

    /// Returns true if a node may remove its own entry.
    pub(super) fn may_leave(&self, table: Table, name: usize) -> bool {
        self.roster(table).may_leave(&self.names[name], &self.absent(table))
    }

    /// Returns the names that the status tells the operator to release.
    pub(super) fn awaited(&self, table: Table) -> Vec<usize> {
        self.roster(table).awaited(&self.absent(table)).iter().map(|name| self.index(name)).collect()
    }

    /// Returns how a daemon with this name relates to the previous owner of a machine's disk. A node advertises its name,
    /// so a clone has the address of its original.
    pub(super) fn succession(&self, machine: usize, name: usize, previous: &Node) -> Succession {
        let owner = |machine: usize, name: usize, is_locked_now: bool| Owner {
            node: self.names[name].clone(),
            address: self.names[name].to_string(),
            machine: [machine.to_string()].into(),
            lock: Some(is_locked_now.to_string()),
            has_keeper: false,
        };
        owner(machine, name, true).succession(&owner(
            previous.written_on,
            previous.name,
            previous.has_same_lock,
        ))
    }

    /// Returns the remaining ticks of a round that began `age` ticks ago. Each answer is a duration, or zero if there is none.
    pub(super) fn conclude(&self, age: u8, answers: &[u8], required: usize) -> Option<u8> {
        let response = |answer: &u8| match answer {
            0 => Err(Denial { reason: String::new(), is_superseded: false }),
            _ => Ok(PromiseResponse {
                node: self.names[0].clone(),
                is_serving: false,
                unasked: Peers::new(),
                has_same_roster: false,
                answers: vec![Ok(self.span(*answer).as_millis() as u64)],
            }),
        };
        let responses: Vec<_> = answers.iter().map(response).collect();
        let until = conclude(NOW - self.span(age), 1, &responses, required).pop()?.ok()?;
        Some(ticks(until.since(NOW), self.tick))
    }

    fn replay(&self, node: &Node) -> Ledger {
        let history = node.history;
        let mut ledger = Ledger::new(Settings {
            node: self.names[node.name].clone(),
            incarnation: Incarnation::from_u128(node.identity.into()),
            fence: FENCE,
            drift: Duration::ZERO,
            leader_promise: Duration::MAX,
        });
        if let Some(age) = history.assumed {
            ledger.assume_promises(FENCE, NOW - self.span(age));
        }
        if let Some(age) = history.restored {
            ledger.assume_restore(FENCE, NOW - self.span(age));
        }
        if let Some(age) = history.opened {
            ledger.assume_promises(Duration::ZERO, NOW - self.span(age));
        }
        if let Some(age) = history.promised {
            ledger.set_roster(Some((CLUSTER, self.peers([1; NODES]))));
            ledger.promise(&self.request([1; NODES]), NOW - self.span(age));
        }
        if history.has_claim {
            ledger.claimed(&self.service, 1);
        }
        ledger.set_roster((history.copy != NO_NODES).then(|| (CLUSTER, self.peers(history.copy))));
        ledger.set_standing(history.standing);
        ledger.prune(NOW);
        ledger
    }

    fn request(&self, asked: Identities) -> PromiseRequest {
        let asked = self.peers(asked).into_iter().map(|(name, peer)| (name, peer.identity)).collect();
        PromiseRequest {
            cluster: CLUSTER,
            asked,
            digest: None,
            is_binding: true,
            subjects: vec![self.subject.clone()],
            attempts: Some(vec![ATTEMPT]),
        }
    }

    fn peers(&self, identities: Identities) -> Peers {
        let listed = self.names.iter().zip(identities).filter(|(_, identity)| *identity != 0);
        listed.map(|(name, identity)| (name.clone(), peer(identity))).collect()
    }

    fn roster(&self, table: Table) -> Roster {
        Roster { nodes: table.iter().flatten().map(|row| self.entry(row)).collect() }
    }

    fn absent(&self, table: Table) -> BTreeSet<NodeId> {
        let absent = table.iter().flatten().filter(|row| row.member.is_none());
        absent.map(|row| self.names[row.name].clone()).collect()
    }

    /// All nodes have the same fence, so `promise_ms` never lengthens a wait.
    fn entry(&self, row: &Row) -> Entry {
        Entry {
            node: self.names[row.name].clone(),
            peer: peer(row.identity),
            member: row.member.map(|machine| machine.to_string()).unwrap_or_default(),
            is_admitted: row.is_admitted,
            abstains: row.abstains,
            is_off: row.abstains,
            promise_ms: 0,
            departure: row.departure,
        }
    }

    fn row(&self, entry: &Entry) -> Row {
        Row {
            name: self.index(&entry.node),
            identity: entry.peer.identity as u8,
            member: entry.member.parse().ok(),
            is_admitted: entry.is_admitted,
            abstains: entry.abstains,
            departure: entry.departure,
        }
    }

    fn index(&self, name: &NodeId) -> usize {
        self.names.iter().position(|known| known == name).expect("the rules invent no nodes")
    }

    fn span(&self, ticks: u8) -> Duration {
        self.tick * u32::from(ticks)
    }
}

fn peer(identity: u8) -> Peer {
    Peer { address: String::new(), identity: identity.into() }
}

fn ticks(span: Duration, tick: Duration) -> u8 {
    assert!(span.as_millis().is_multiple_of(tick.as_millis()), "{span:?} is not a multiple of {tick:?}");
    (span.as_millis() / tick.as_millis()) as u8
}
