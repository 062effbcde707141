//! Decodes random bytes into submissions and faults.

use super::*;

impl SimulatedCluster {
    pub(super) fn submit(&mut self, choice: u8) {
        self.submitted += 1;
        let mut spec = TaskSpec::new("noop", vec![]);
        spec.on_lost = match choice % 6 {
            0 => LostPolicy::RequeueNow,
            1 => LostPolicy::Fail,
            _ => LostPolicy::Requeue,
        };
        spec.retries.max = u32::from(choice / 6 % 3);
        (spec.retries.backoff_ms, spec.retries.backoff_ms_max) = (200, 400);
        spec.priority = i32::from(choice % 3);
        spec.rules = self.rules(choice / 18);
        if spec.on_lost != LostPolicy::RequeueNow && self.setup.tolerance_ms.is_some() {
            spec.rules.get_or_insert_default().disconnect_tolerance_ms = self.setup.tolerance_ms;
        }
        spec.owner = Some(feed::OWNER.into());
        let id = TaskId::from_u128(self.submitted << 64);
        let submitted =
            self.core.engine.submit(self.now(), vec![(Submission { id, spec }, None)], &mut 1_000_000);
        assert_eq!(submitted, [Submitted::Accepted { id }]);
        self.write(vec![id], None);
    }

    /// Decodes `choice` into rules: locks, limits, delays, or a dependency on the previous task.
    pub(super) fn rules(&self, choice: u8) -> Option<Box<Rules>> {
        let before = TaskId::from_u128((self.submitted - 1) << 64);
        let known = self.core.db().get(before).is_some();
        let after = |on| if known { vec![Dependency { task: before, on }] } else { Vec::new() };
        let limits = |keys: &[(&str, u32)]| {
            keys.iter().map(|(key, max)| Limit { key: (*key).to_owned(), max: *max }).collect::<Vec<_>>()
        };
        let rules = match choice {
            2 | 3 | 14 => Rules { on_failure: Some("page".to_owned()), ..Rules::default() },
            4 => Rules { limits: limits(&[("lock", 1)]), ..Rules::default() },
            5 | 6 => Rules { limits: limits(&[("pair", 2)]), ..Rules::default() },
            7 => Rules { after: after(Condition::Success), ..Rules::default() },
            8 => Rules { after: after(Condition::Failure), ..Rules::default() },
            9 => Rules { after: after(Condition::Always), ..Rules::default() },
            10 => Rules { delay_ms: Some(120), ..Rules::default() },
            11 => Rules { queue_timeout_ms: Some(300), ..Rules::default() },
            12 => {
                Rules { after: after(Condition::Always), limits: limits(&[("lock", 1)]), ..Rules::default() }
            }
            13 => {
                Rules { limits: limits(&[("pair", 2), ("lock", 1)]), delay_ms: Some(50), ..Rules::default() }
            }
            _ => return None,
        };
        Some(Box::new(rules))
    }

    pub(super) fn step(&mut self, (op, a, b): (u8, u8, u8)) {
        let index = usize::from(a) % NODES;
        match op % 28 {
            0 | 1 => self.submit(b),
            2..=4 => self.turn(b),
            5..=7 => self.commit(),
            8 => self.send_beat(index),
            9 => self.deliver_beat(index, b.is_multiple_of(5)),
            10 => {
                self.send_beat(index);
                self.deliver_beat(index, false);
            }
            11 => self.report(index),
            12 => self.advance(u64::from(b) * 4),
            13 => self.finish_one(index, b),
            14 if b % 4 == 1 => self.break_one_way(index, b / 4),
            14 => self.machines[index].cut = b.is_multiple_of(2),
            15 if b.is_multiple_of(3) => self.crash(index),
            15 => self.restart(
                index,
                [Boot::Wiped, Boot::Ends, Boot::Adopts, Boot::Adopts][usize::from(b / 3 % 4)],
            ),
            16 => self.members(),
            17 if b.is_multiple_of(4) => self.change_leader(usize::from(b / 4) % 4, usize::from(a) % 4),
            17 => {
                let (ms, epoch) = (self.ms, self.epoch);
                let machine = &mut self.machines[index];
                if let Some(batch) = machine.late.pop_front() {
                    let _ = machine.start(batch.grant.0 >> 32, &batch, ms);
                    assert!(batch.grant.0 >> 32 <= epoch);
                }
            }
            18 if self.submitted > 0 && b.is_multiple_of(3) => {
                let id = TaskId::from_u128((u128::from(a) % self.submitted + 1) << 64);
                let _ = self.core.engine.cancel(self.now(), &id.to_string());
                self.write(Vec::new(), None);
            }
            18 if b % 12 == 1 => self.order_bulk(a),
            19 if self.submitted > 0 && b.is_multiple_of(2) => {
                let id = TaskId::from_u128((u128::from(a) % self.submitted + 1) << 64);
                if self.core.retry(self.now(), &id.to_string()).is_ok() {
                    self.retried.insert(id);
                }
                self.write(Vec::new(), None);
            }
            20 => self.add_schedule(b),
            21 => self.advance(u64::from(b) * 8),
            22 if b.is_multiple_of(3) => self.set_wall(a),
            23 if b.is_multiple_of(4) => self.trigger(a),
            25 if b.is_multiple_of(3) => self.drain_at_work(index, a, b),
            25 | 26 => self.operate(index, b),
            27 => self.part(index, b),
            24 if b.is_multiple_of(3) => self.machines[index].leaving = self.machines[index].alive,
            24 => {
                // The node receives work, and restarts quickly enough for that work to continue.
                self.send_beat(index);
                self.deliver_beat(index, false);
                self.deliver_beat(index, false);
                for _ in 0..2 {
                    self.turn(b);
                    while !self.pending.is_empty() {
                        self.commit();
                    }
                }
                self.crash(index);
                self.restart(index, Boot::Adopts);
                self.members();
                self.send_beat(index);
            }
            _ => self.advance(u64::from(b) % 50),
        }
        self.check();
    }
}
