//! A simulation of the election: several nodes and one ZooKeeper, with sessions, leases and scripted faults.
//!
//! Time is virtual, and every random choice derives from one seed. The simulation checks the invariants after each step (at most
//! one leader per epoch, at most one valid lease, a deadline in every state, no deletion of `leader` while the term's work is
//! running), and finally that the cluster has recovered.

mod faulty;
mod zookeeper;

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use failpoints::{Bug, Failpoints};
use proto::{Epoch, Incarnation, NodeId};

use super::{ms, settings};
use crate::record::{HoldDown, LeaderRecord, Terms};
use crate::{Effect, Election, Event, Generation, Seen, Settings, Standing};

const TIMEOUT: Duration = ms(4_000);
const MARGIN: Duration = ms(2_100);
const TICK_MS: u64 = 2_000;
const HOLD: HoldDown = HoldDown { first: ms(3_000), max: ms(12_000) };

type SessionId = u64;

#[derive(Clone, Debug)]
enum Fault {
    Crash {
        node: usize,
        down_ms: u64,
    },
    Cut {
        node: usize,
        ms: u64,
    },
    CutAll {
        ms: u64,
    },
    /// The next `count` requests are executed, but their responses are lost.
    LoseAnswers {
        node: usize,
        count: u8,
    },
    Unready {
        node: usize,
        ms: u64,
    },
    ClockOff {
        node: usize,
        ms: u64,
    },
    Priority {
        node: usize,
        priority: i32,
    },
    Handover {
        node: usize,
    },
    AskResign {
        node: usize,
    },
}

/// The timing of a node's supervisor.
#[derive(Clone, Copy, Debug)]
struct Manner {
    serves_after_ms: Option<u64>,
    ends_after_ms: u64,
}

#[derive(Debug)]
struct Lease {
    epoch: Epoch,
    session: SessionId,
    valid_until: Instant,
    lapsed: bool,
    dropped: bool,
}

#[derive(Debug)]
struct Node {
    id: NodeId,
    core: Election,
    up: bool,
    incarnation: u64,
    session: SessionId,
    connected: bool,
    lease: Option<Lease>,
    /// The newest term whose work is running.
    effects: Option<Epoch>,
    manner: Manner,
    last: Standing,
    lose_answers: u8,
}

#[derive(Debug)]
enum Action {
    Deliver {
        node: usize,
        incarnation: u64,
        event: Event,
    },
    Execute {
        node: usize,
        incarnation: u64,
        session: SessionId,
        generation: Generation,
        effect: Effect,
    },
    /// Reads the current content of `leader`, as a watch does.
    Watch {
        node: usize,
        incarnation: u64,
    },
    Tick {
        node: usize,
        incarnation: u64,
    },
    Probe {
        node: usize,
        incarnation: u64,
        epoch: Epoch,
    },
    Proof {
        node: usize,
        incarnation: u64,
        epoch: Epoch,
        sent: Instant,
    },
    LeaseEnd {
        node: usize,
        incarnation: u64,
        epoch: Epoch,
    },
    Expire {
        session: SessionId,
        cut_at: Instant,
    },
    Undo {
        node: usize,
        session: SessionId,
        epoch: Epoch,
    },
    Reconnect {
        node: usize,
        incarnation: u64,
    },
    NoticeCut {
        node: usize,
        incarnation: u64,
        session: SessionId,
    },
    Restart {
        node: usize,
    },
    Ready {
        node: usize,
        incarnation: u64,
        ready: bool,
    },
    Inject(Fault),
}

#[derive(Debug, Default)]
struct ZooKeeper {
    epoch: i32,
    target: Option<NodeId>,
    leader: Option<(SessionId, LeaderRecord)>,
    candidates: BTreeMap<SessionId, (NodeId, Incarnation, u64, bool)>,
    priorities: BTreeMap<NodeId, i32>,
    terms: Terms,
    /// Live sessions, each with the time at which it was disconnected, if it is.
    sessions: BTreeMap<SessionId, Option<Instant>>,
    sequence: u64,
}

#[derive(Debug)]
struct Simulation {
    failpoints: Failpoints,
    now: Instant,
    queue: BTreeMap<(Instant, u64), Action>,
    serial: u64,
    random: u64,
    zk: ZooKeeper,
    nodes: Vec<Node>,
    epochs: BTreeMap<Epoch, usize>,
    sessions_made: u64,
}

impl Simulation {
    fn new(manners: &[Manner], seed: u64) -> Self {
        Self::with_failpoints(manners, seed, Failpoints::none())
    }

    fn with_failpoints(manners: &[Manner], seed: u64, failpoints: Failpoints) -> Self {
        let mut simulation = Self {
            failpoints,
            now: Instant::from_nanos(1_000_000_000),
            queue: BTreeMap::new(),
            serial: 0,
            random: seed | 1,
            zk: ZooKeeper::default(),
            nodes: Vec::new(),
            epochs: BTreeMap::new(),
            sessions_made: 0,
        };
        for (index, manner) in manners.iter().enumerate() {
            let id: NodeId = format!("n{index}").parse().unwrap();
            let core = Election::new(simulation.settings(&id), Generation(1), 0, simulation.now);
            simulation.nodes.push(Node {
                id,
                core,
                up: false,
                incarnation: 0,
                session: 0,
                connected: false,
                lease: None,
                effects: None,
                manner: *manner,
                last: Standing::Follower,
                lose_answers: 0,
            });
            simulation.after(0, Action::Restart { node: index });
        }
        simulation
    }

    fn settings(&self, id: &NodeId) -> Settings {
        Settings { failpoints: self.failpoints.clone(), ..settings(id.as_str()) }
    }

    fn pick(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        range.start + self.random % (range.end - range.start)
    }

    fn after(&mut self, delay_ms: u64, action: Action) {
        self.at(self.now + ms(delay_ms), action);
    }

    fn at(&mut self, when: Instant, action: Action) {
        self.serial += 1;
        self.queue.insert((when, self.serial), action);
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((when, _), action) = entry.remove_entry();
            self.now = self.now.max(when);
            self.act(action);
            self.check();
        }
        self.now = end;
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Deliver { node, incarnation, event } => self.step(node, incarnation, event),
            Action::Tick { node, incarnation } => {
                let due = self.nodes[node].core.deadline().is_some_and(|due| due <= self.now);
                if due {
                    self.step(node, incarnation, Event::Tick);
                }
            }
            Action::Execute { node, incarnation, session, generation, effect } => {
                self.execute(node, incarnation, session, generation, effect);
            }
            Action::Watch { node, incarnation } => {
                if self.nodes[node].connected {
                    let leader = self.leader_seen(self.nodes[node].session);
                    self.seen(node, incarnation, Seen::Leader(leader));
                }
            }
            Action::Probe { node, incarnation, epoch } => self.probe(node, incarnation, epoch),
            Action::Proof { node, incarnation, epoch, sent } => {
                let Some(lease) = self.lease_of(node, incarnation, epoch) else { return };
                lease.valid_until = lease.valid_until.max(sent + (TIMEOUT - MARGIN));
                let (until, lapsed) = (lease.valid_until, std::mem::take(&mut lease.lapsed));
                self.at(until, Action::LeaseEnd { node, incarnation, epoch });
                if lapsed && until > self.now {
                    self.seen(node, incarnation, Seen::LeaseHeld { epoch });
                }
            }
            Action::LeaseEnd { node, incarnation, epoch } => {
                let now = self.now;
                let Some(lease) = self.lease_of(node, incarnation, epoch) else { return };
                if lease.valid_until <= now && !std::mem::replace(&mut lease.lapsed, true) {
                    self.seen(node, incarnation, Seen::LeaseLapsed { epoch });
                }
            }
            Action::Expire { session, cut_at } => {
                if self.zk.sessions.get(&session) == Some(&Some(cut_at)) {
                    self.end_session(session);
                }
            }
            Action::Undo { node, session, epoch } => {
                let ours = self
                    .zk
                    .leader
                    .as_ref()
                    .is_some_and(|(owner, leader)| *owner == session && leader.epoch == epoch);
                if ours && self.nodes[node].connected && self.nodes[node].session == session {
                    self.set_leader(None);
                } else if ours {
                    self.after(100, Action::Undo { node, session, epoch });
                }
            }
            Action::Reconnect { node, incarnation } => self.reconnect(node, incarnation),
            Action::NoticeCut { node, incarnation, session } => {
                if !self.nodes[node].connected && self.nodes[node].session == session {
                    self.seen(node, incarnation, Seen::Disconnected);
                }
            }
            Action::Restart { node } => self.restart(node),
            Action::Ready { node, incarnation, ready } => self.step(node, incarnation, Event::Ready(ready)),
            Action::Inject(fault) => self.inject(fault),
        }
    }

    fn lease_of(&mut self, node: usize, incarnation: u64, epoch: Epoch) -> Option<&mut Lease> {
        let node = &mut self.nodes[node];
        let live = node.up && node.incarnation == incarnation;
        node.lease.as_mut().filter(|lease| live && lease.epoch == epoch && !lease.dropped)
    }

    fn seen(&mut self, node: usize, incarnation: u64, seen: Seen) {
        let generation = self.nodes[node].core.generation();
        self.step(node, incarnation, Event::Seen(generation, seen));
    }

    fn step(&mut self, index: usize, incarnation: u64, event: Event) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if !node.up || node.incarnation != incarnation {
            return;
        }
        let effects = node.core.step(event, now);
        let due = node.core.deadline().expect("a state without a deadline (invariant 4)");
        self.at(due.max(now + Duration::from_micros(100)), Action::Tick { node: index, incarnation });
        for effect in effects {
            self.perform(index, incarnation, effect);
        }
        self.supervise(index, incarnation);
    }

    /// Simulates the supervisor's reaction to a change of role.
    fn supervise(&mut self, index: usize, incarnation: u64) {
        let standing = self.nodes[index].core.standing();
        if standing == self.nodes[index].last {
            return;
        }
        let before = std::mem::replace(&mut self.nodes[index].last, standing);
        let manner = self.nodes[index].manner;
        match standing {
            Standing::Elected(epoch) => {
                let other = self.epochs.insert(epoch, index);
                assert!(
                    other.is_none_or(|other| other == index),
                    "two leaders in epoch {epoch} (invariant 1)"
                );
                self.nodes[index].effects = Some(epoch);
                if let (Some(after), Standing::Follower) = (manner.serves_after_ms, before) {
                    self.after(
                        after,
                        Action::Deliver { node: index, incarnation, event: Event::Serving(epoch) },
                    );
                }
            }
            Standing::Resigning(epoch) => {
                let event = Event::EffectsEnded(epoch);
                self.after(manner.ends_after_ms, Action::Deliver { node: index, incarnation, event });
            }
            Standing::Follower => self.nodes[index].effects = None,
            Standing::Suspended(_) => {}
        }
    }

    fn perform(&mut self, index: usize, incarnation: u64, effect: Effect) {
        let (session, generation) = (self.nodes[index].session, self.nodes[index].core.generation());
        match effect {
            Effect::StartLease { epoch } => {
                // The claim was sent at most one round trip ago.
                let valid_until = self.now + (TIMEOUT - MARGIN) - ms(40);
                self.nodes[index].lease =
                    Some(Lease { epoch, session, valid_until, lapsed: false, dropped: false });
                self.at(valid_until, Action::LeaseEnd { node: index, incarnation, epoch });
                self.after(100, Action::Probe { node: index, incarnation, epoch });
            }
            Effect::DropLease { epoch } => {
                if let Some(lease) = self.nodes[index].lease.as_mut().filter(|lease| lease.epoch == epoch) {
                    lease.dropped = true;
                }
            }
            Effect::Join { generation } => {
                let node = &mut self.nodes[index];
                node.connected = false;
                let delay = self.pick(20..200);
                self.after(delay, Action::Execute { node: index, incarnation, session, generation, effect });
            }
            Effect::HandoverDone { .. } => {}
            Effect::Leave => panic!("nobody was asked to stop"),
            effect => {
                let delay = self.pick(1..20);
                self.after(delay, Action::Execute { node: index, incarnation, session, generation, effect });
            }
        }
    }

    fn probe(&mut self, node: usize, incarnation: u64, epoch: Epoch) {
        let now = self.now;
        let authority = self.zk.leader.as_ref().map(|(owner, leader)| (*owner, leader.epoch));
        let version = Epoch(self.zk.epoch.unsigned_abs().into());
        let connected = self.nodes[node].connected;
        let Some(lease) = self.lease_of(node, incarnation, epoch) else { return };
        if connected && (authority != Some((lease.session, epoch)) || version != epoch) {
            lease.dropped = true;
            return self.seen(node, incarnation, Seen::LeaseLost { epoch, reason: "deposed".into() });
        }
        if connected {
            let delay = self.pick(1..20);
            self.after(delay, Action::Proof { node, incarnation, epoch, sent: now });
        }
        self.after(660, Action::Probe { node, incarnation, epoch });
    }

    fn cut(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if !std::mem::replace(&mut node.connected, false) {
            return;
        }
        let (session, incarnation, cut_at) = (node.session, node.incarnation, self.now);
        if let Some(touch) = self.zk.sessions.get_mut(&session) {
            *touch = Some(cut_at);
            let over = self.pick(0..TICK_MS);
            self.at(cut_at + TIMEOUT + ms(over), Action::Expire { session, cut_at });
        }
        let late = self.pick(0..1_500);
        self.after(late, Action::NoticeCut { node: index, incarnation, session });
    }

    fn reconnect(&mut self, index: usize, incarnation: u64) {
        let node = &self.nodes[index];
        if !node.up || node.incarnation != incarnation || node.connected {
            return;
        }
        let session = node.session;
        if !self.zk.sessions.contains_key(&session) {
            return self.seen(index, incarnation, Seen::Ended);
        }
        self.zk.sessions.insert(session, None);
        self.nodes[index].connected = true;
        // The client may report the disconnection only now, together with the reconnection.
        self.seen(index, incarnation, Seen::Disconnected);
        self.seen(index, incarnation, Seen::Connected);
        self.after(5, Action::Watch { node: index, incarnation });
    }

    fn restart(&mut self, index: usize) {
        if self.nodes[index].up {
            return;
        }
        let old = self.nodes[index].session;
        self.end_session(old);
        let sequence = self.open_session(index);
        let now = self.now;
        let settings = self.settings(&self.nodes[index].id);
        let node = &mut self.nodes[index];
        node.incarnation += 1;
        node.up = true;
        node.last = Standing::Follower;
        (node.lease, node.effects, node.lose_answers) = (None, None, 0);
        node.core = Election::new(settings, Generation(1), sequence, now);
        let incarnation = node.incarnation;
        self.after(2, Action::Watch { node: index, incarnation });
        self.after(30, Action::Ready { node: index, incarnation, ready: true });
    }

    fn inject(&mut self, fault: Fault) {
        let count = self.nodes.len();
        match fault {
            Fault::Crash { node, down_ms } => {
                let node = node % count;
                self.cut(node);
                self.nodes[node].up = false;
                self.nodes[node].last = Standing::Follower;
                self.after(down_ms, Action::Restart { node });
            }
            Fault::Cut { node, ms } => {
                let node = node % count;
                self.cut(node);
                let incarnation = self.nodes[node].incarnation;
                self.after(ms, Action::Reconnect { node, incarnation });
            }
            Fault::CutAll { ms } => {
                for node in 0..count {
                    self.inject(Fault::Cut { node, ms });
                }
            }
            Fault::LoseAnswers { node, count: lost } => self.nodes[node % count].lose_answers = lost,
            Fault::Unready { node, ms } => {
                let (node, incarnation) = (node % count, self.nodes[node % count].incarnation);
                self.after(0, Action::Ready { node, incarnation, ready: false });
                self.after(ms, Action::Ready { node, incarnation, ready: true });
            }
            Fault::ClockOff { node, ms } => {
                let (node, incarnation) = (node % count, self.nodes[node % count].incarnation);
                self.after(0, Action::Deliver { node, incarnation, event: Event::ClockOff(true) });
                self.after(ms, Action::Deliver { node, incarnation, event: Event::ClockOff(false) });
            }
            Fault::Priority { node, priority } => {
                let id = self.nodes[node % count].id.clone();
                self.zk.priorities.insert(id, priority);
                self.stir();
            }
            Fault::Handover { node } => {
                let (node, incarnation) = (node % count, self.nodes[node % count].incarnation);
                self.step(node, incarnation, Event::Handover { ticket: 1, to: None });
            }
            Fault::AskResign { node } => {
                let (node, incarnation) = (node % count, self.nodes[node % count].incarnation);
                self.step(node, incarnation, Event::Resign { reason: "test".into() });
            }
        }
    }

    /// Checks that at most one leader has a valid lease (invariant 2).
    fn check(&self) {
        let active: Vec<&NodeId> = self
            .nodes
            .iter()
            .filter(|node| node.up && matches!(node.core.standing(), Standing::Elected(_)))
            .filter(|node| {
                node.lease.as_ref().is_some_and(|lease| !lease.dropped && lease.valid_until > self.now)
            })
            .map(|node| &node.id)
            .collect();
        assert!(active.len() <= 1, "{active:?} all lead inside their leases at {:?} (invariant 2)", self.now);
    }

    /// Returns the index of the serving leader, if any.
    fn serving(&self) -> Option<usize> {
        let leading = |node: &Node| matches!(node.core.standing(), Standing::Elected(_));
        let found = self.nodes.iter().position(|node| node.up && leading(node))?;
        self.nodes[found].core.leader_serves().then_some(found)
    }
}
