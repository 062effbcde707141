//! Failsafe mode in the simulation: real ledgers, requests for promises, outages and partitions between nodes.

use std::time::Duration;

use failpoints::Bug;
use promises::{Ledger, Settings, SharedLedger, Standing, conclude};
use proto::failsafe::{Denial, Peer, PromiseRequest, PromiseResponse, Subject};
use proto::vip::ServiceName;
use proto::{ClusterId, Incarnation};
use rand::RngExt;

use super::simulation::*;
use crate::holder::{Event, PROMISE_REQUEST_INTERVAL, ServiceLedger, Ticket};

pub(super) const PATIENCE_MS: u64 = 15_000;
const ROUND_TIMEOUT_MS: u64 = 900;
const CLUSTER: ClusterId = ClusterId::from_u128(1);

/// One request to all nodes.
#[derive(Debug)]
pub(super) struct Round {
    n: usize,
    process: u64,
    tenure: Ticket,
    request: PromiseRequest,
    sent: u64,
    responses: Vec<Result<PromiseResponse, Denial>>,
}

/// A scheduled event of failsafe mode.
#[derive(Clone, Debug)]
pub(super) enum FailsafeEvent {
    AskDue { n: usize, process: u64 },
    Request { round: u64, peer: usize, request: PromiseRequest },
    Response { round: u64, response: PromiseResponse },
    RoundTimeout { round: u64 },
    Admit { n: usize, session: u64 },
    Connect { n: usize, process: u64 },
}

fn service() -> ServiceName {
    "web".parse().expect("a valid name")
}

impl Simulation {
    /// Creates the ledger of a new process, which cannot know what the previous one has promised.
    pub(super) fn start_ledger(&mut self, n: usize) -> Option<ServiceLedger> {
        if !self.setup.failsafe {
            return None;
        }
        let mut ledger = Ledger::new(Settings {
            node: self.nodes[n].name.clone(),
            incarnation: Incarnation::from_u128(1),
            fence: Duration::from_secs(30),
            drift: Duration::ZERO,
            leader_promise: Duration::from_millis(PATIENCE_MS),
        });
        let peer = Peer { address: String::new(), identity: 0 };
        let peers = self.nodes.iter().map(|node| (node.name.clone(), peer.clone())).collect();
        ledger.set_roster(Some((CLUSTER, peers)));
        ledger.assume_promises(Duration::ZERO, instant(self.now));
        let ledger = SharedLedger::new(ledger);
        (self.nodes[n].ledger, self.nodes[n].is_asking) = (Some(ledger.clone()), false);
        Some(ServiceLedger::new(ledger, service()))
    }

    /// Resets the node's standing after its session has changed.
    pub(super) fn register(&mut self, n: usize) {
        let Some(ledger) = &self.nodes[n].ledger else { return };
        ledger.lock().set_standing(Standing::Unknown);
        if let Some(session) = self.nodes[n].session {
            self.after_latency(FailsafeEvent::Admit { n, session });
        }
    }

    /// Makes the node detect that its connection was lost or restored, and abandon its session if the loss persists.
    pub(super) fn notice_connection(&mut self, n: usize) {
        let process = self.nodes[n].process;
        let wait = self.rng.random_range(1..self.setup.timeout / 2);
        let wait = if self.nodes[n].cut { wait } else { 1 };
        self.after(wait, Happens::ToNode { n, process, say: Say::Connection });
        if let Some(session) = self.nodes[n].session {
            let say = Say::GiveUp(session);
            self.after(wait + self.setup.timeout * 85 / 100, Happens::ToNode { n, process, say });
        }
    }

    /// Disconnects all nodes. Sessions expire meanwhile unless the servers are `stopped`.
    pub(super) fn begin_outage(&mut self, stopped: bool) {
        (0..NODES).for_each(|n| self.cut(n, true));
        self.is_stopped |= stopped;
    }

    /// Starts stopped servers, which give every session a full timeout.
    pub(super) fn start_servers(&mut self) {
        if std::mem::take(&mut self.is_stopped) {
            let alive = self.service.sessions.iter().filter(|(_, session)| session.alive);
            for session in alive.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.hear(session);
            }
        }
    }

    pub(super) fn inject_failsafe_fault(&mut self) {
        match self.rng.random_range(0..10) {
            0..=3 => {
                let stopped = self.rng.random_bool(0.5);
                self.begin_outage(stopped);
            }
            4..=7 => (0..NODES).for_each(|n| self.cut(n, false)),
            _ if self.partition.is_some() => self.partition = None,
            _ => self.partition = Some([(); 2].map(|()| self.rng.random_range(0..NODES))),
        }
    }

    /// Starts the requests for promises if the node's core needs them.
    pub(super) fn ask_if_wanted(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        if node.core.as_ref().is_some_and(|core| core.wanted_promise().is_some()) && !node.is_asking {
            node.is_asking = true;
            let process = node.process;
            self.after(0, Happens::Failsafe(FailsafeEvent::AskDue { n, process }));
        }
    }

    pub(super) fn failsafe_event(&mut self, event: FailsafeEvent) {
        match event {
            FailsafeEvent::AskDue { n, process } | FailsafeEvent::Connect { n, process }
                if self.nodes[n].process != process => {}
            FailsafeEvent::AskDue { n, .. } if self.is_paused(n) => self.after(100, Happens::Failsafe(event)),
            FailsafeEvent::AskDue { n, process } => {
                let wanted = self.nodes[n].core.as_ref().and_then(|core| core.wanted_promise());
                self.nodes[n].is_asking = wanted.is_some();
                let Some(wanted) = wanted else { return };
                self.counts.asks += 1;
                let request = PromiseRequest {
                    cluster: CLUSTER,
                    asked: self.nodes.iter().map(|node| (node.name.clone(), 0)).collect(),
                    digest: None,
                    is_binding: false,
                    attempts: None,
                    subjects: vec![Subject::Service {
                        name: service(),
                        term: wanted.term_version,
                        revision: 0,
                    }],
                };
                let (tenure, sent) = (wanted.tenure, self.now);
                self.send(Round { n, process, tenure, request, sent, responses: Vec::new() });
                self.after(
                    u64::try_from(PROMISE_REQUEST_INTERVAL.as_millis()).unwrap(),
                    Happens::Failsafe(event),
                );
            }
            FailsafeEvent::Request { peer, .. } if self.nodes[peer].run == Run::Down => {}
            FailsafeEvent::Request { peer, .. } if self.is_paused(peer) => {
                let wait = self.nodes[peer].paused_until.saturating_sub(self.now).max(1);
                self.after(wait, Happens::Failsafe(event));
            }
            FailsafeEvent::Request { round, peer, request } => {
                let response = self.respond(peer, &request, false);
                self.after_latency(FailsafeEvent::Response { round, response });
            }
            FailsafeEvent::Response { round, response } => {
                let Some(known) = self.rounds.get_mut(&round) else { return };
                known.responses.push(Ok(response));
                if known.responses.len() == NODES {
                    self.finish_round(round);
                }
            }
            FailsafeEvent::RoundTimeout { round } => self.finish_round(round),
            FailsafeEvent::Admit { n, session } => match &self.nodes[n].ledger {
                _ if self.nodes[n].session != Some(session) => {}
                Some(ledger) if !self.nodes[n].cut => ledger.lock().set_standing(Standing::Admitted),
                _ => self.after(200, Happens::Failsafe(event)),
            },
            FailsafeEvent::Connect { n, .. } => self.connect(n),
        }
    }

    fn after_latency(&mut self, event: FailsafeEvent) {
        let wait = self.latency();
        self.after(wait, Happens::Failsafe(event));
    }

    fn respond(&self, n: usize, request: &PromiseRequest, is_own: bool) -> PromiseResponse {
        let leader = self.nodes.iter().position(|node| node.run == Run::Up && !node.cut);
        let mut ledger = self.nodes[n].ledger.as_ref().expect("the node has started").lock();
        let now = instant(self.now);
        ledger.set_serving(leader == Some(n), now);
        if is_own { ledger.promise_own(request, now) } else { ledger.promise(request, now) }
    }

    fn send(&mut self, mut round: Round) {
        let (id, n) = (self.id(), round.n);
        round.responses = vec![Ok(self.respond(n, &round.request, true))];
        for peer in (0..NODES).filter(|peer| *peer != n) {
            if self.partition.is_none_or(|pair| pair != [n, peer] && pair != [peer, n]) {
                self.after_latency(FailsafeEvent::Request {
                    round: id,
                    peer,
                    request: round.request.clone(),
                });
            }
        }
        let timeout = if self.failpoints.injects(Bug::MajorityPromise) { 100 } else { ROUND_TIMEOUT_MS };
        self.after(timeout, Happens::Failsafe(FailsafeEvent::RoundTimeout { round: id }));
        self.rounds.insert(id, round);
    }

    fn finish_round(&mut self, id: u64) {
        let Some(mut round) = self.rounds.remove(&id) else { return };
        let Round { n, process, tenure, .. } = round;
        if self.nodes[n].process != process {
            return;
        }
        round.responses.resize(NODES, Err(Denial { reason: "timed out".to_owned(), is_superseded: false }));
        let required = if self.failpoints.injects(Bug::MajorityPromise) { NODES / 2 + 1 } else { NODES };
        let answer = conclude(instant(round.sent), 1, &round.responses, required).remove(0);
        if answer.is_ok() && !round.request.is_binding {
            (round.request.is_binding, round.sent) = (true, self.now);
            return self.send(round);
        }
        if let Ok(until) = &answer {
            self.counts.promises += 1;
            self.nodes[n].promised = self.nodes[n].promised.max(until.as_nanos() / 1_000_000);
        }
        self.after(0, Happens::ToNode { n, process, say: Say::Core(Event::Promised(tenure, answer)) });
    }
}
