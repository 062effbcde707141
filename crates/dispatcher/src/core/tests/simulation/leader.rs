//! The simulated leader: its log, its calls to runners, and its replacement.

use super::*;

impl SimulatedCluster {
    /// Completes a turn of the leader: its changes are appended to the log, and their effects wait for the commit.
    pub(super) fn write(&mut self, submitted: Vec<TaskId>, acks: Option<(usize, Vec<AttemptId>)>) {
        self.read_feed();
        let changes = self.core.engine.internals().db.take_changes();
        let (effects, failures) = (self.core.take_effects(), self.core.take_failures());
        let has_effects = !effects.is_empty() || !failures.is_empty();
        if !changes.is_empty() || has_effects || !submitted.is_empty() || acks.is_some() {
            let set = self.set_now();
            self.pending.push_back(Group {
                changes,
                effects,
                failures,
                submitted,
                scheduled: Vec::new(),
                acks,
                set,
            });
        }
    }

    pub(super) fn persist(&mut self, changes: Vec<Change>) {
        for change in changes {
            let newer = self.log.get(&change.key).is_none_or(|(revision, _)| change.revision > *revision);
            assert!(newer, "revisions grow");
            self.log.insert(change.key, (change.revision, change.body));
        }
    }

    pub(super) fn commit(&mut self) {
        let Some(group) = self.pending.pop_front() else { return };
        self.set = group.set;
        self.persist(group.changes);
        self.accepted.extend(group.submitted);
        self.scheduled.extend(group.scheduled);
        if let Some((index, acks)) = group.acks {
            let machine = &mut self.machines[index];
            for attempt in acks {
                if let Some(outcome) = machine.spool.get(&attempt) {
                    if outcome.end.is_success() {
                        self.done.insert(attempt.task);
                    }
                    // If the reply is lost, the outcome is reported again.
                    if !machine.cut {
                        machine.spool.remove(&attempt);
                        machine.refused.insert(attempt);
                    }
                }
            }
        }
        let now = self.now();
        self.told.extend(group.failures);
        for effect in group.effects {
            match effect {
                Effect::Start(attempt) => self.core.engine.may_send(attempt),
                Effect::Cancel(attempt) => self.core.engine.request_cancel(now, attempt),
                Effect::Withdrawn(node) => self.core.engine.withdrawal_committed(&node),
                Effect::DeleteOutputs(outputs) => self.core.engine.delete_outputs(outputs),
                Effect::DeleteBody(_) => {}
            }
        }
    }

    /// Runs a turn of the leader. `fate` selects the faults of its calls.
    pub(super) fn turn(&mut self, fate: u8) {
        self.advance_bulk();
        let now = self.now();
        self.core.schedules.advance(&mut self.core.engine.control(), now, &mut 1_000_000);
        self.core.hooks.advance(&mut self.core.engine.control(), now, &mut 1_000_000);
        let before = self.bounds();
        self.core.schedules.fire_timers(now);
        placement_model::dispatch(&mut self.core.engine, now);
        self.check_assigned(&before);
        let batches = self.core.next_batches(now);
        for (number, batch) in batches.into_iter().enumerate() {
            self.start(batch, fate.wrapping_add(number as u8));
        }
        let asks = self.core.engine.next_queries(now);
        for ask in asks {
            self.ask(ask);
        }
        self.write(Vec::new(), None);
    }

    pub(super) fn start(&mut self, batch: Batch, fate: u8) {
        let (now, epoch) = (self.now(), self.epoch);
        let node = batch.node.clone();
        let attempts: Vec<_> = batch.starts.iter().map(|(start, _)| start.attempt).collect();
        for attempt in &attempts {
            assert!(
                !self.done.contains(&attempt.task),
                "{attempt} is started after its task's success was acknowledged"
            );
            let durable = self.log.contains_key(&attempt.task.as_u128());
            assert!(durable, "{attempt} is started before it is durable");
        }
        self.starts += attempts.len() as u64;
        let machine = self.machines.iter_mut().find(|machine| machine.node == node).expect("known");
        let result = if !machine.reachable() || machine.inbound == Inbound::Rejected {
            StartResult::Unreachable("unreachable".to_owned())
        } else if machine.inbound != Inbound::Open {
            machine.late.push_back(batch);
            StartResult::Uncertain("the call has stalled".to_owned())
        } else {
            match fate % 8 {
                0 => StartResult::Uncertain("the call was lost".to_owned()),
                1 => {
                    machine.late.push_back(batch);
                    StartResult::Uncertain("the call is late".to_owned())
                }
                2 => {
                    let _ = machine.start(epoch, &batch, self.ms);
                    StartResult::Uncertain("the answer was lost".to_owned())
                }
                _ => match machine.start(epoch, &batch, self.ms) {
                    Ok(replies) => StartResult::Replies(replies),
                    Err(refusal) => StartResult::Rejected(refusal),
                },
            }
        };
        assert_eq!(
            self.core.engine.started(now, &node, attempts, result),
            Ok(()),
            "nobody has seen a newer leader"
        );
    }

    pub(super) fn ask(&mut self, ask: Query) {
        let (now, ms, epoch) = (self.now(), self.ms, self.epoch);
        let machine = self.machines.iter_mut().find(|machine| machine.node == ask.node).expect("known");
        let answer = if machine.reachable() && machine.inbound.passes(&ask) {
            Ok(machine.answer(&ask, epoch, ms))
        } else {
            Err(placement::QueryError::Transport("unreachable".to_owned()))
        };
        self.core.engine.query_finished(now, ask, answer);
    }

    /// Crashes the leader. A prefix of its appends survives: `survive` whole groups, and `part` changes of the next group, which
    /// did not fit into one segment.
    pub(super) fn change_leader(&mut self, survive: usize, part: usize) {
        let mut groups = std::mem::take(&mut self.pending).into_iter();
        for group in groups.by_ref().take(survive).collect::<Vec<_>>() {
            self.set = group.set;
            self.persist(group.changes);
        }
        let mut sets = vec![self.set.clone()];
        if let Some(group) = groups.next() {
            sets.push(group.set);
            self.persist(group.changes.into_iter().take(part).collect());
        }
        self.ms += SESSION_MS;
        self.enforce();
        self.epoch += 1;
        self.check_known();
        self.commit_longer_fence();
        self.core = lead(&self.log, self.epoch, self.now(), self.setup);
        self.read_lists();
        self.set = self.set_now();
        assert!(sets.contains(&self.set), "the next leader has {:?} of {sets:?}", self.set);
        self.members();
    }
}
