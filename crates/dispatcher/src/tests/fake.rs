//! A runner in memory, behind a real tarpc client and server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use proto::leader::{Heartbeat, OutcomeReport};
use proto::progress::{AttemptReport, Progress};
use proto::runner::{
    Capacity, Inventory, NodeFault, Outcome, OutputChunk, Presence, RunnerError, RunnerRpc, RunnerRpcClient,
    StartBatch, StartReply,
};
use proto::task::{AttemptEnd, TaskSpec};
use proto::{AttemptId, Epoch, FencingToken, Grant, Incarnation, NodeId};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tokio::task::JoinSet;

use crate::clients::{ConnectError, Runners};
use crate::handle::Handle;

#[derive(Debug, Default)]
pub(super) struct State {
    floor: Epoch,
    pub(super) grant: Option<Grant>,
    pub(super) running: BTreeMap<AttemptId, TaskSpec>,
    pub(super) spool: BTreeMap<AttemptId, Outcome>,
    /// Outcomes of earlier tasks, which a leader has acknowledged. As in release 0.2.0, their starts are accepted and not run.
    pub(super) acknowledged: BTreeMap<AttemptId, Outcome>,
    pub(super) refused: BTreeSet<AttemptId>,
    /// Every start that was accepted, in order.
    pub(super) started: Vec<AttemptId>,
    /// If true, starts are accepted but get no response.
    pub(super) mute: bool,
    pub(super) unreachable: bool,
    /// Starts with a larger payload never arrive.
    pub(super) payload_bytes_max: Option<usize>,
    /// If true, the disk is full and the runner has not detected it yet: it accepts starts and loses them.
    pub(super) full: bool,
    /// A fault that the runner reports, such as a full disk.
    pub(super) fault: Option<NodeFault>,
    /// The users as which commands may run. If set, the node runs the kind `exec`.
    pub(super) users: Option<Vec<String>>,
    /// The capabilities that commands may request, each with the reason if it is unavailable.
    pub(super) abilities: BTreeMap<String, String>,
    /// Processes that the runner lacks permission to terminate.
    pub(super) left: BTreeMap<AttemptId, String>,
}

fn report(attempt: AttemptId, left: &str) -> AttemptReport {
    AttemptReport { attempt, progress: Progress::default(), checkpoint: None, left: Some(left.to_owned()) }
}

/// A runner on which `noop` attempts finish immediately, and all others when the test finishes them.
#[derive(Clone, Debug)]
pub(super) struct FakeRunner {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    slots: u32,
    labels: BTreeMap<String, String>,
    state: Arc<Mutex<State>>,
}

impl FakeRunner {
    pub(super) fn new(name: &str, slots: u32) -> Self {
        let node = name.parse().expect("valid");
        let incarnation = Incarnation::from_u128(u128::from(name.as_bytes()[1]));
        Self { node, incarnation, slots, labels: BTreeMap::new(), state: Arc::default() }
    }

    /// Adds a label.
    pub(super) fn with(mut self, key: &str, value: &str) -> Self {
        self.labels.insert(key.to_owned(), value.to_owned());
        self
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test panics while it holds this")
    }

    fn capacity(&self) -> Capacity {
        let state = self.state();
        let kinds = if state.users.is_some() { vec!["exec", "wait"] } else { vec!["noop", "wait"] };
        Capacity {
            slots: self.slots,
            free: self.slots.saturating_sub(state.running.len() as u32),
            labels: self.labels.clone(),
            kinds: kinds.into_iter().map(str::to_owned).collect(),
            draining: state.fault.is_some(),
            fault: state.fault.clone(),
            users: state.users.clone(),
            abilities: state.abilities.clone(),
            boot: None,
        }
    }

    /// Finishes an attempt.
    pub(super) fn end(&self, attempt: AttemptId, end: AttemptEnd) {
        let mut state = self.state();
        if state.running.remove(&attempt).is_some() {
            let outcome = Outcome {
                attempt,
                end,
                started_ms: Some(1),
                ended_ms: 2,
                output_bytes: 0,
                checkpoint: None,
                node_failed: false,
                leftovers: None,
                usage: None,
                result: None,
                tail: None,
                output_line: None,
            };
            state.spool.insert(attempt, outcome);
        }
    }

    /// Sends a heartbeat, and another if it returns a new grant. Returns true if they were acknowledged.
    pub(super) async fn beat(&self, leader: &Handle) -> bool {
        let held = self.state().grant;
        self.beat_once(leader).await && (self.state().grant == held || self.beat_once(leader).await)
    }

    async fn beat_once(&self, leader: &Handle) -> bool {
        let capacity = self.capacity();
        let (grant, running) = {
            let state = self.state();
            (state.grant, state.running.keys().copied().collect())
        };
        let beat = Heartbeat {
            node: self.node.clone(),
            address: self.node.to_string(),
            incarnation: self.incarnation,
            ended_incarnations: vec![],
            grant,
            capacity,
            running,
            deadline_in_ms: None,
            leave_ms: None,
            reports: self.state().left.iter().map(|(attempt, left)| report(*attempt, left)).collect(),
            farewell: None,
            workspaces: Vec::new(),
        };
        let Ok(reply) = leader.heartbeat(beat).await else { return false };
        let mut state = self.state();
        state.floor = state.floor.max(reply.token.epoch);
        state.grant = Some(reply.grant);
        drop(state);
        for attempt in reply.end {
            self.end(attempt, AttemptEnd::Cancelled);
        }
        true
    }

    /// Reports the spooled outcomes. Returns the number that the leader acknowledged.
    pub(super) async fn report(&self, leader: &Handle) -> usize {
        let outcomes: Vec<_> = self.state().spool.values().cloned().collect();
        if outcomes.is_empty() {
            return 0;
        }
        let report = OutcomeReport { node: self.node.clone(), incarnation: self.incarnation, outcomes };
        let Ok(acknowledged) = leader.outcomes(report).await else { return 0 };
        let mut state = self.state();
        for attempt in &acknowledged {
            state.spool.remove(attempt);
        }
        acknowledged.len()
    }

    fn floor(&self, token: FencingToken) -> Result<(), RunnerError> {
        let mut state = self.state();
        if token.epoch < state.floor {
            return Err(RunnerError::StaleToken { seen: state.floor });
        }
        state.floor = token.epoch;
        Ok(())
    }

    fn presence(&self, attempt: AttemptId) -> Presence {
        let mut state = self.state();
        if state.running.contains_key(&attempt) {
            Presence::Running
        } else if let Some(outcome) = state.spool.get(&attempt).or(state.acknowledged.get(&attempt)) {
            Presence::Ended(outcome.clone())
        } else {
            state.refused.insert(attempt);
            Presence::Unknown
        }
    }
}

impl RunnerRpc for FakeRunner {
    async fn start(self, _: Context, request: StartBatch) -> Result<Vec<StartReply>, RunnerError> {
        let max = self.state().payload_bytes_max.unwrap_or(usize::MAX);
        if request.starts.iter().any(|start| start.spec.payload.len() > max) {
            std::future::pending::<()>().await;
        }
        self.floor(request.token)?;
        if request.incarnation != self.incarnation {
            return Err(RunnerError::WrongIncarnation { current: self.incarnation });
        }
        let mut replies = Vec::new();
        let mute = {
            let mut state = self.state();
            if state.grant != Some(request.grant) {
                return Err(RunnerError::WrongGrant { current: state.grant });
            }
            for start in request.starts {
                if state.refused.contains(&start.attempt) {
                    replies.push(StartReply::Refused { reason: proto::runner::GIVEN_UP.to_owned() });
                    continue;
                }
                if state.acknowledged.contains_key(&start.attempt) {
                    replies.push(StartReply::Accepted);
                    continue;
                }
                if state.running.len() as u32 >= self.slots {
                    replies.push(StartReply::Busy);
                    continue;
                }
                state.started.push(start.attempt);
                if state.full {
                    let reason = "its node cannot write below /d/runner: No space left on device".to_owned();
                    let outcome = Outcome {
                        attempt: start.attempt,
                        end: AttemptEnd::Lost { reason },
                        started_ms: None,
                        ended_ms: 1,
                        output_bytes: 0,
                        checkpoint: None,
                        node_failed: true,
                        leftovers: None,
                        usage: None,
                        result: None,
                        tail: None,
                        output_line: None,
                    };
                    state.spool.insert(start.attempt, outcome);
                } else if start.spec.kind == "noop" {
                    let (attempt, end) = (start.attempt, AttemptEnd::Exited { code: 0 });
                    let outcome = Outcome {
                        attempt,
                        end,
                        started_ms: Some(1),
                        ended_ms: 1,
                        output_bytes: 0,
                        checkpoint: None,
                        node_failed: false,
                        leftovers: None,
                        usage: None,
                        result: None,
                        tail: None,
                        output_line: None,
                    };
                    state.spool.insert(attempt, outcome);
                } else {
                    state.running.insert(start.attempt, start.spec);
                }
                replies.push(StartReply::Accepted);
            }
            state.mute
        };
        if mute {
            std::future::pending::<()>().await;
        }
        Ok(replies)
    }

    async fn cancel(
        self,
        _: Context,
        token: FencingToken,
        attempts: Vec<AttemptId>,
    ) -> Result<Vec<Presence>, RunnerError> {
        self.floor(token)?;
        if self.state().unreachable {
            std::future::pending::<()>().await;
        }
        for attempt in &attempts {
            self.end(*attempt, AttemptEnd::Cancelled);
        }
        Ok(attempts.into_iter().map(|attempt| self.presence(attempt)).collect())
    }

    async fn inventory(self, _: Context, token: FencingToken) -> Result<Inventory, RunnerError> {
        self.floor(token)?;
        let capacity = self.capacity();
        let state = self.state();
        Ok(Inventory {
            node: self.node.clone(),
            incarnation: self.incarnation,
            ended_incarnations: vec![],
            capacity,
            running: state.running.keys().copied().collect(),
            outcomes: state.spool.values().cloned().collect(),
        })
    }

    async fn confirm(
        self,
        _: Context,
        token: FencingToken,
        attempts: Vec<AttemptId>,
    ) -> Result<Vec<Presence>, RunnerError> {
        self.floor(token)?;
        Ok(attempts.into_iter().map(|attempt| self.presence(attempt)).collect())
    }

    async fn output(
        self,
        _: Context,
        attempt: AttemptId,
        offset: u64,
        _: u32,
    ) -> Result<OutputChunk, RunnerError> {
        let state = self.state();
        if state.started.contains(&attempt) || state.acknowledged.contains_key(&attempt) {
            Ok(OutputChunk { offset, bytes: b"hello".to_vec(), complete: true })
        } else {
            Err(RunnerError::NoSuchAttempt)
        }
    }
}

/// Connects to fake runners by their names.
#[derive(Debug, Default)]
pub(super) struct Network {
    pub(super) runners: Vec<FakeRunner>,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl Network {
    pub(super) fn of(runners: &[FakeRunner]) -> Arc<Self> {
        Arc::new(Self { runners: runners.to_vec(), tasks: Arc::default() })
    }
}

impl Runners for Network {
    fn connect(&self, node: &NodeId, _: &str) -> BoxFuture<'static, Result<RunnerRpcClient, ConnectError>> {
        let runner = self.runners.iter().find(|runner| runner.node == *node).cloned();
        let tasks = Arc::clone(&self.tasks);
        async move {
            let runner = runner.filter(|runner| !runner.state().unreachable);
            let runner = runner.ok_or_else(|| ConnectError("connection refused".to_owned()))?;
            let (near, far) = tarpc::transport::channel::unbounded();
            let client = RunnerRpcClient::new(tarpc::client::Config::default(), near);
            let mut tasks = tasks.lock().expect("no test panics while it holds this");
            let serve = BaseChannel::with_defaults(far).execute(runner.serve());
            tasks.spawn(serve.for_each_concurrent(None, |call| call));
            tasks.spawn(client.dispatch.map(|_| ()));
            Ok(client.client)
        }
        .boxed()
    }
}
