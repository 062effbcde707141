//! Graceful shutdowns: no start has to wait for the fence, regardless of the messages in flight.

use rand::RngExt;

use super::*;

impl SimulatedCluster {
    /// Advances a graceful shutdown: the daemon begins to stop, announces the shutdown, or exits and restarts once a leader has
    /// recorded the announcement.
    pub(super) fn part(&mut self, index: usize, choice: u8) {
        let machine = &mut self.machines[index];
        if !machine.parting {
            if machine.alive && choice.is_multiple_of(4) {
                machine.close(choice.is_multiple_of(8), self.ms);
            }
            return;
        }
        self.send_beat(index);
        self.deliver_beat(index, choice.is_multiple_of(5));
        let machine = &self.machines[index];
        if machine.parted {
            // A machine that lost power after its shutdown announcement no longer has its list of attempts.
            if machine.alive {
                self.parted.push((machine.node.clone(), machine.incarnation(), machine.has()));
            }
            self.crash(index);
            self.restart(index, Boot::Adopts);
        }
    }

    /// Checks that a leader waits only for attempts that a daemon had when it stopped gracefully.
    pub(super) fn check_parted(&self) {
        for (node, incarnation, had) in &self.parted {
            let mut open = self.core.engine.attempts().on(node, *incarnation);
            open.retain(|attempt| !had.contains(attempt));
            assert!(open.is_empty(), "{node} never had {open:?}, which wait for its fence at {} ms", self.ms);
        }
    }
}

/// A call that carries the start to the node that stops.
struct Call {
    epoch: u64,
    batch: Batch,
    /// The node's response, once the call has arrived.
    answer: Option<Result<Vec<StartReply>, RunnerError>>,
    /// True once the leader has received the response or has timed out.
    returned: bool,
}

/// A heartbeat of the node that stops.
struct Beat {
    /// `None` once the heartbeat has arrived at the leader.
    sent: Option<Heartbeat>,
    parting: bool,
    /// The leader's reply, with the number of commits after which it is released.
    reply: Option<(HeartbeatReply, usize)>,
}

/// A leader with one task; `node`, which is assigned the task while it shuts down; and `other`, which keeps running. No time
/// passes.
struct Stop {
    core: Core,
    epoch: u64,
    log: BTreeMap<u128, (u64, Option<bytes::Bytes>)>,
    pending: VecDeque<(Vec<Change>, Vec<Effect>)>,
    commits: usize,
    node: Machine,
    other: Machine,
    calls: Vec<Call>,
    beats: Vec<Beat>,
    /// The leader's queries that are in flight.
    asks: Vec<Query>,
    /// The node has started the task.
    ran: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Commit,
    /// The node responds to the leader's queries.
    QueryResponse,
    /// A call arrives at the node.
    Arrive(usize),
    /// The response to a start arrives at the leader.
    Return(usize),
    /// The leader times out, although the call or its response may still be in flight.
    Lose(usize),
    Close,
    Beat,
    /// A heartbeat arrives at the leader.
    Hear(usize),
    /// The reply to a heartbeat arrives at the node.
    Reply(usize),
    Report,
    /// The node exits, which it may do once its shutdown announcement is acknowledged.
    End,
    /// Another node becomes the leader, and this number of pending commits survives.
    Lead(usize),
}

const TASK: TaskId = TaskId::from_u128(1 << 64);
const NOW: Now = Now { at: Instant::from_nanos(1_000_000_000), wall_ms: 1_000 };
const STEPS_MAX: usize = 60;
/// The numbers of regular heartbeats and of shutdown announcements.
const BEATS: [usize; 2] = [1, 2];

impl Stop {
    fn new() -> Self {
        let (log, [node, other]) = (BTreeMap::new(), [0, 1].map(Machine::new));
        let core = lead(&log, 1, NOW, Setup::default());
        let mut stop = Self {
            core,
            epoch: 1,
            log,
            pending: VecDeque::new(),
            commits: 0,
            node,
            other,
            calls: Vec::new(),
            beats: Vec::new(),
            asks: Vec::new(),
            ran: false,
        };
        stop.members();
        stop.greet();
        for _ in 0..2 {
            stop.take(Step::Beat);
            stop.take(Step::Hear(0));
            stop.take(Step::Reply(0));
            stop.beats.clear();
        }
        let mut spec = TaskSpec::new("noop", vec![]);
        // This policy reveals whether a start that never began counts as a loss.
        spec.on_lost = LostPolicy::Fail;
        let submitted =
            stop.core.engine.submit(NOW, vec![(Submission { id: TASK, spec }, None)], &mut 1_000_000);
        assert_eq!(submitted, [Submitted::Accepted { id: TASK }]);
        stop.write();
        stop.commit_all();
        stop
    }

    fn members(&mut self) {
        let present = [&self.node, &self.other].into_iter().filter(|machine| machine.alive);
        let members: Vec<_> = present.map(Machine::member).collect();
        self.core.engine.members(NOW, &members, Default::default());
    }

    /// Runs the leader's turn after each event: assigns waiting tasks, sends starts and queries, and writes the changes.
    fn turn(&mut self) {
        self.core.dispatch(NOW);
        for batch in self.core.next_batches(NOW) {
            if batch.node == self.node.node {
                self.calls.push(Call { epoch: self.epoch, batch, answer: None, returned: false });
            } else {
                let replies = self.other.start(self.epoch, &batch, 1_000).expect("it takes starts");
                self.started(&batch, StartResult::Replies(replies));
            }
        }
        self.asks.extend(self.core.engine.next_queries(NOW));
        self.write();
    }

    fn write(&mut self) {
        let (changes, effects) = (self.core.engine.internals().db.take_changes(), self.core.take_effects());
        if !changes.is_empty() || !effects.is_empty() {
            self.pending.push_back((changes, effects));
        }
    }

    fn persist(&mut self, changes: Vec<Change>) {
        self.log.extend(changes.into_iter().map(|change| (change.key, (change.revision, change.body))));
    }

    fn commit_all(&mut self) {
        while !self.pending.is_empty() {
            self.take(Step::Commit);
        }
    }

    /// Exchanges heartbeats with the other node, so that it can receive tasks.
    fn greet(&mut self) {
        for _ in 0..2 {
            if let Some(reply) = self.core.engine.heartbeat(NOW, self.other.heartbeat()) {
                self.core.engine.acknowledged(NOW, &self.other.node, self.other.incarnation());
                self.other.acknowledged(1_000, &reply, 1_000);
            }
        }
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        steps.extend((!self.pending.is_empty()).then_some(Step::Commit));
        steps.extend((!self.asks.is_empty()).then_some(Step::QueryResponse));
        for (number, call) in self.calls.iter().enumerate() {
            steps.extend(call.answer.is_none().then_some(Step::Arrive(number)));
            steps.extend((!call.returned && call.answer.is_some()).then_some(Step::Return(number)));
            steps.extend((!call.returned).then_some(Step::Lose(number)));
        }
        for (number, beat) in self.beats.iter().enumerate() {
            steps.extend(beat.sent.is_some().then_some(Step::Hear(number)));
            let released = beat.reply.as_ref().is_some_and(|(_, commits)| *commits <= self.commits);
            steps.extend(released.then_some(Step::Reply(number)));
        }
        let sent = self.beats.iter().filter(|beat| beat.parting == self.node.parting).count();
        steps.extend(
            (sent < BEATS[usize::from(self.node.parting)] && !self.node.parted).then_some(Step::Beat),
        );
        steps.push(if self.node.parting { Step::Report } else { Step::Close });
        steps.extend((self.node.parted && self.node.has().is_empty()).then_some(Step::End));
        if self.epoch == 1 {
            steps.extend([Step::Lead(0), Step::Lead(usize::MAX)]);
        }
        steps
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Commit => {
                let Some((changes, effects)) = self.pending.pop_front() else { return };
                self.persist(changes);
                self.commits += 1;
                for effect in effects {
                    match effect {
                        Effect::Start(attempt) => self.core.engine.may_send(attempt),
                        Effect::Cancel(attempt) => self.core.engine.request_cancel(NOW, attempt),
                        _ => {}
                    }
                }
            }
            Step::QueryResponse => {
                for ask in std::mem::take(&mut self.asks) {
                    let machine = if ask.node == self.node.node { &mut self.node } else { &mut self.other };
                    let answer = machine.alive.then(|| machine.answer(&ask, self.epoch, 1_000));
                    let answer =
                        answer.ok_or_else(|| placement::QueryError::Transport("unreachable".to_owned()));
                    self.core.engine.query_finished(NOW, ask, answer);
                }
            }
            Step::Arrive(number) => {
                let call = &mut self.calls[number];
                let answer = self.node.start(call.epoch, &call.batch, 1_000);
                self.ran |= matches!(answer.as_deref(), Ok([StartReply::Accepted]));
                call.answer = Some(answer);
            }
            Step::Return(number) | Step::Lose(number) => {
                let call = &mut self.calls[number];
                call.returned = true;
                let answer = call.answer.clone().filter(|_| step == Step::Return(number));
                let result = match answer {
                    Some(Ok(replies)) => StartResult::Replies(replies),
                    Some(Err(refusal)) => StartResult::Rejected(refusal),
                    None => StartResult::Uncertain("no answer".to_owned()),
                };
                let attempts = call.batch.starts.iter().map(|(start, _)| start.attempt).collect();
                assert_eq!(self.core.engine.started(NOW, &self.node.node, attempts, result), Ok(()));
            }
            Step::Close => self.node.close(true, 1_000),
            Step::Beat => {
                let (sent, parting) = (Some(self.node.heartbeat()), self.node.parting);
                self.beats.push(Beat { sent, parting, reply: None });
            }
            Step::Hear(number) => {
                let beat = &mut self.beats[number];
                let Some(sent) = beat.sent.take() else { return };
                let reply = self.core.engine.heartbeat(NOW, sent);
                if reply.is_some() {
                    self.core.engine.acknowledged(NOW, &self.node.node, self.node.incarnation());
                }
                self.turn();
                let beat = &mut self.beats[number];
                let held = if beat.parting { self.pending.len() } else { 0 };
                beat.reply = reply.map(|reply| (reply, self.commits + held));
            }
            Step::Reply(number) => {
                let beat = &mut self.beats[number];
                let Some((reply, _)) = beat.reply.take() else { return };
                self.node.parted |= beat.parting && reply.token.epoch.0 >= self.node.floor;
                self.node.acknowledged(1_000, &reply, 1_000);
            }
            Step::Report => {
                let outcomes = self.node.spool.values().cloned().collect();
                let (node, incarnation) = (self.node.node.clone(), self.node.incarnation());
                let acknowledged =
                    self.core.engine.outcomes(NOW, OutcomeReport { node, incarnation, outcomes });
                self.turn();
                self.commit_all();
                self.node.spool.retain(|attempt, _| !acknowledged.contains(attempt));
                self.node.refused.extend(acknowledged);
            }
            Step::End => {
                self.node.alive = false;
                self.members();
            }
            Step::Lead(survive) => {
                for (changes, _) in std::mem::take(&mut self.pending).into_iter().take(survive) {
                    self.persist(changes);
                }
                self.epoch += 1;
                self.core = lead(&self.log, self.epoch, NOW, Setup::default());
                self.members();
                // The former leader's calls may still arrive, but their responses and its commits are ignored.
                self.calls.iter_mut().for_each(|call| call.returned = true);
                self.asks.clear();
                for beat in &mut self.beats {
                    beat.reply.take_if(|(_, commits)| *commits > self.commits);
                }
                self.greet();
            }
        }
        self.turn();
    }

    fn started(&mut self, batch: &Batch, result: StartResult) {
        let attempts = batch.starts.iter().map(|(start, _)| start.attempt).collect();
        assert_eq!(self.core.engine.started(NOW, &batch.node, attempts, result), Ok(()));
    }

    /// Checks that the task continues immediately after the node has exited, and is lost only if it had started there.
    fn goes_on(mut self, steps: &[Step]) {
        for number in 0..self.calls.len() {
            if !self.calls[number].returned {
                self.take(Step::Lose(number));
            }
        }
        for _ in 0..3 {
            self.take(Step::QueryResponse);
            self.commit_all();
        }
        let task = self.core.db().get(TASK).expect("accepted");
        let expected = if self.ran { (TaskState::Lost, 0) } else { (TaskState::Running, 1) };
        assert_eq!((task.state(), self.other.processes.len()), expected, "after {steps:?}: {task:?}");
    }
}

/// Interleaves a start, its response, heartbeats, queries, the node's shutdown and a leader change in random order.
#[test]
fn a_node_that_stops_in_order_leaves_no_start_to_the_fence() {
    let (mut rng, mut ended) = (StdRng::seed_from_u64(1), [0_usize; 2]);
    let stops = sized(300, 2_000);
    for _ in 0..stops {
        let (mut stop, mut steps) = (Stop::new(), Vec::new());
        while stop.node.alive && steps.len() < STEPS_MAX {
            let next = stop.steps();
            let step = next[rng.random_range(0..next.len())];
            steps.push(step);
            stop.take(step);
        }
        if stop.node.alive {
            continue;
        }
        ended[usize::from(stop.ran)] += 1;
        // The next leader cannot query the node, which has exited.
        let lead = rng.random_range(0..3);
        if let Some(step) = [Step::Lead(0), Step::Lead(usize::MAX)].get(lead) {
            steps.push(*step);
            stop.take(*step);
        }
        stop.goes_on(&steps);
    }
    assert!(ended.iter().all(|count| *count > stops / 10), "{ended:?}");
}
