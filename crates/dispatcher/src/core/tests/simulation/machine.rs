//! A simulated machine: its daemon, the attempts that run under shims and in the daemon, and their deadlines.

use super::*;

/// A process, with the deadlines until which its machine lets it run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    /// The last deadline that a leader has granted.
    pub(super) until: u64,
    tolerance_ms: u64,
    pub(super) promised_until: u64,
}

impl Process {
    fn may_run(&self, ms: u64) -> bool {
        ms < self.promised_until.max(self.until + self.tolerance_ms)
    }
}

/// A machine with one daemon on it.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) node: NodeId,
    pub(super) incarnation: u128,
    pub(super) alive: bool,
    pub(super) cut: bool,
    /// State of the link that carries the leader's calls. Heartbeats and reports do not depend on it.
    pub(super) inbound: Inbound,
    /// Every attempt that was ever started here.
    pub(super) ran: BTreeSet<AttemptId>,
    pub(super) floor: u64,
    pub(super) grant: Option<Grant>,
    pub(super) right_until: u64,
    /// True if the runner is of release 0.2.0, which neither shortens nor reports its deadline, and lists no finished attempts.
    pub(super) old: bool,
    /// True if the daemon is about to be restarted, and requests a fence extension.
    pub(super) leaving: bool,
    /// True while the daemon is stopping gracefully, and so starts no further attempts.
    pub(super) parting: bool,
    /// True once a leader has recorded the shutdown announcement.
    pub(super) parted: bool,
    /// The running attempts. A process under a shim outlives the daemon, but not its right to run.
    pub(super) processes: BTreeMap<AttemptId, Process>,
    /// Processes of a daemon whose disk was lost. No daemon tracks them, and they run until their rights expire.
    pub(super) orphans: BTreeMap<AttemptId, Process>,
    /// The unacknowledged outcomes, which are stored on disk.
    pub(super) spool: BTreeMap<AttemptId, Outcome>,
    pub(super) refused: BTreeSet<AttemptId>,
    pub(super) ended_lives: Vec<Incarnation>,
    pub(super) beat: Option<(u64, Heartbeat)>,
    pub(super) late: VecDeque<Batch>,
}

/// The treatment of earlier attempts when a daemon starts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Boot {
    /// The disk was replaced, so the daemon has no record of them.
    Wiped,
    /// The daemon terminates them.
    Ends,
    /// The daemon adopts them.
    Adopts,
}

/// Returns true if an attempt is a process under a shim. Other attempts terminate with the daemon and leave no outcome.
pub(super) fn under_shim(attempt: AttemptId) -> bool {
    !(attempt.task.as_u128() >> 64).is_multiple_of(4)
}

impl Machine {
    pub(super) fn new(index: usize) -> Self {
        Self {
            node: format!("n{index}").parse().expect("valid"),
            incarnation: (index as u128 + 1) << 64,
            alive: true,
            cut: false,
            inbound: Inbound::Open,
            old: index == NODES - 1,
            ran: BTreeSet::new(),
            floor: 0,
            grant: None,
            right_until: 0,
            leaving: false,
            parting: false,
            parted: false,
            processes: BTreeMap::new(),
            orphans: BTreeMap::new(),
            spool: BTreeMap::new(),
            refused: BTreeSet::new(),
            ended_lives: Vec::new(),
            beat: None,
            late: VecDeque::new(),
        }
    }

    pub(super) fn member(&self) -> MemberInfo {
        MemberInfo {
            node: self.node.clone(),
            address: self.node.to_string(),
            incarnation: self.incarnation(),
            labels: BTreeMap::new(),
        }
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            node: self.node.clone(),
            address: self.node.to_string(),
            incarnation: self.incarnation(),
            ended_incarnations: self.ended_lives.clone(),
            grant: self.grant,
            capacity: self.capacity(),
            running: self.processes.keys().copied().collect(),
            deadline_in_ms: None,
            leave_ms: self.leaving.then_some(LEAVE_MS),
            reports: self.finished(),
            farewell: self.parting.then(|| self.spool.keys().copied().collect()),
            workspaces: Vec::new(),
        }
    }

    pub(super) fn deadline_in_ms(&self, ms: u64) -> Option<u64> {
        let latest = self.processes.values().map(|process| process.until).fold(self.right_until, u64::max);
        (!self.old).then_some(latest.saturating_sub(ms))
    }

    /// Responds to a query from the leader of this epoch.
    pub(super) fn answer(&mut self, ask: &Query, epoch: u64, ms: u64) -> QueryResponse {
        self.floor = self.floor.max(epoch);
        for attempt in &ask.cancel {
            self.end(*attempt, AttemptEnd::Cancelled, ms);
        }
        let asked = ask.cancel.iter().chain(&ask.confirm);
        let presences = asked.map(|attempt| (*attempt, self.presence(*attempt))).collect();
        let inventory = Inventory {
            node: self.node.clone(),
            incarnation: self.incarnation(),
            ended_incarnations: self.ended_lives.clone(),
            capacity: self.capacity(),
            running: self.processes.keys().copied().collect(),
            outcomes: self.spool.values().cloned().collect(),
        };
        QueryResponse { presences, inventory }
    }

    /// Stops accepting starts, and terminates all attempts, or without `kill` only those that cannot outlive the daemon.
    pub(super) fn close(&mut self, kill: bool, ms: u64) {
        self.parting = true;
        let ends = self.processes.keys().filter(|attempt| kill || !under_shim(**attempt));
        for attempt in ends.copied().collect::<Vec<_>>() {
            self.end(attempt, AttemptEnd::Lost { reason: NODE_STOPPED.to_owned() }, ms);
        }
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation::from_u128(self.incarnation)
    }

    pub(super) fn reachable(&self) -> bool {
        self.alive && !self.cut
    }

    pub(super) fn capacity(&self) -> Capacity {
        Capacity {
            slots: SLOTS,
            free: SLOTS.saturating_sub(self.processes.len() as u32),
            labels: BTreeMap::new(),
            kinds: ["noop", "exec"].map(str::to_owned).to_vec(),
            draining: self.leaving || self.parting,
            ..Capacity::default()
        }
    }

    pub(super) fn end(&mut self, attempt: AttemptId, end: AttemptEnd, ms: u64) {
        if self.processes.remove(&attempt).is_some() && (self.alive || under_shim(attempt)) {
            let outcome = Outcome {
                attempt,
                end,
                started_ms: Some(ms),
                ended_ms: ms,
                output_bytes: 0,
                checkpoint: None,
                node_failed: false,
                leftovers: None,
                usage: None,
                result: None,
                tail: None,
                output_line: None,
            };
            self.spool.insert(attempt, outcome);
        }
    }

    /// Terminates the attempts whose right to run has expired.
    pub(super) fn enforce(&mut self, ms: u64) {
        let over: Vec<_> =
            self.processes.iter().filter(|(_, process)| !process.may_run(ms)).map(|(id, _)| *id).collect();
        for attempt in over {
            self.end(attempt, AttemptEnd::Lost { reason: "the right to run had lapsed".to_owned() }, ms);
        }
        self.orphans.retain(|_, process| process.may_run(ms));
        if self.right_until <= ms {
            self.grant = None;
        }
    }

    pub(super) fn acknowledged(&mut self, sent: u64, reply: &HeartbeatReply, ms: u64) {
        if reply.token.epoch.0 < self.floor || Some(reply.grant) < self.grant {
            return;
        }
        self.floor = reply.token.epoch.0;
        if !self.old && self.grant < Some(Grant::new(reply.token.epoch, 0)) {
            self.right_until = 0;
        }
        self.grant = Some(reply.grant);
        self.right_until = self.right_until.max(sent + reply.fence_after_ms);
        for process in self.processes.values_mut() {
            process.until = process.until.max(self.right_until);
        }
        self.leaving &= reply.fence_after_ms <= FENCE_MS;
        self.enforce(ms);
        for attempt in &reply.end {
            self.end(*attempt, AttemptEnd::Cancelled, ms);
        }
    }

    pub(super) fn start(
        &mut self,
        epoch: u64,
        batch: &Batch,
        ms: u64,
    ) -> Result<Vec<StartReply>, RunnerError> {
        if epoch < self.floor {
            return Err(RunnerError::StaleToken { seen: Epoch(self.floor) });
        }
        if self.leaving || self.parting {
            return Err(RunnerError::Draining);
        }
        if batch.incarnation != self.incarnation() {
            return Err(RunnerError::WrongIncarnation { current: self.incarnation() });
        }
        if self.grant != Some(batch.grant) || self.right_until <= ms {
            return Err(RunnerError::WrongGrant { current: self.grant });
        }
        let mut replies = Vec::new();
        for (start, _) in &batch.starts {
            let attempt = start.attempt;
            replies.push(if self.processes.contains_key(&attempt) || self.spool.contains_key(&attempt) {
                StartReply::Accepted
            } else if self.refused.contains(&attempt) {
                StartReply::Refused { reason: "given up before".to_owned() }
            } else if self.processes.len() as u32 >= SLOTS {
                StartReply::Busy
            } else {
                let tolerance_ms = start.spec.rules().disconnect_tolerance_ms.unwrap_or(0);
                self.processes
                    .insert(attempt, Process { until: self.right_until, tolerance_ms, promised_until: 0 });
                self.ran.insert(attempt);
                StartReply::Accepted
            });
        }
        Ok(replies)
    }

    /// Returns the attempts that are running or have a spooled outcome.
    pub(super) fn has(&self) -> BTreeSet<AttemptId> {
        self.processes.keys().chain(self.spool.keys()).copied().collect()
    }

    pub(super) fn presence(&mut self, attempt: AttemptId) -> Presence {
        if self.processes.contains_key(&attempt) {
            Presence::Running
        } else if let Some(outcome) = self.spool.get(&attempt) {
            Presence::Ended(outcome.clone())
        } else {
            self.refused.insert(attempt);
            Presence::Unknown
        }
    }
}
