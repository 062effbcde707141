//! The actions of simulated runners: heartbeats, reports, crashes and restarts.

use super::*;

impl SimulatedCluster {
    pub(super) fn send_beat(&mut self, index: usize) {
        let ms = self.ms;
        let machine = &mut self.machines[index];
        if machine.alive && machine.beat.is_none() {
            let deadline_in_ms = machine.deadline_in_ms(ms);
            machine.beat = Some((ms, Heartbeat { deadline_in_ms, ..machine.heartbeat() }));
        }
    }

    pub(super) fn deliver_beat(&mut self, index: usize, answer_lost: bool) {
        let Some((sent, beat)) = self.machines[index].beat.take() else { return };
        if self.machines[index].cut {
            return;
        }
        let now = self.now();
        let (incarnation, parting) = (beat.incarnation, beat.farewell.is_some());
        if let Some(reply) = self.core.engine.heartbeat(now, beat) {
            let node = self.machines[index].node.clone();
            let extended = self.core.engine.fences().is_extended(reply.fence_after_ms);
            if extended || parting || self.core.engine.fences().is_withdrawing(&node) {
                // Such a response waits for the commit of its cause, so a leader that crashes earlier never sends it.
                self.write(Vec::new(), None);
                if answer_lost {
                    return;
                }
                while !self.pending.is_empty() {
                    self.commit();
                }
                self.extended += u64::from(extended);
            }
            self.core.engine.acknowledged(now, &node, incarnation);
            let machine = &mut self.machines[index];
            if !answer_lost && machine.alive && machine.incarnation() == incarnation {
                let held = machine.grant;
                machine.acknowledged(sent, &reply, self.ms);
                machine.parted |= parting;
                if machine.grant != held {
                    self.send_beat(index);
                }
            }
        }
        self.write(Vec::new(), None);
    }

    pub(super) fn report(&mut self, index: usize) {
        let machine = &self.machines[index];
        if !machine.reachable() || machine.spool.is_empty() {
            return;
        }
        let report = OutcomeReport {
            node: machine.node.clone(),
            incarnation: machine.incarnation(),
            outcomes: machine.spool.values().cloned().collect(),
        };
        let acks = self.core.engine.outcomes(self.now(), report);
        self.write(Vec::new(), Some((index, acks)));
    }

    pub(super) fn crash(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.alive = false;
        machine.beat = None;
        machine.late.clear();
        machine.processes.retain(|attempt, _| under_shim(*attempt));
    }

    pub(super) fn restart(&mut self, index: usize, boot: Boot) {
        let machine = &mut self.machines[index];
        if machine.alive {
            return;
        }
        let old = machine.incarnation();
        machine.incarnation += 1;
        machine.alive = true;
        machine.grant = None;
        machine.right_until = 0;
        machine.leaving = false;
        machine.parting = false;
        machine.parted = false;
        if boot == Boot::Wiped {
            // The new disk has no records, and the predecessor's processes run until their rights expire.
            machine.orphans.append(&mut machine.processes);
            machine.ended_lives.clear();
            machine.spool.clear();
            machine.refused.clear();
        } else {
            if boot == Boot::Ends {
                machine.processes.clear();
            }
            self.adopted += machine.processes.len() as u64;
            machine.ended_lives.push(old);
        }
    }

    pub(super) fn enforce(&mut self) {
        for machine in &mut self.machines {
            machine.enforce(self.ms);
        }
    }

    pub(super) fn finish_one(&mut self, index: usize, choice: u8) {
        let ms = self.ms;
        let machine = &mut self.machines[index];
        if !machine.alive {
            return;
        }
        let count = machine.processes.len().max(1);
        if let Some(attempt) = machine.processes.keys().nth(usize::from(choice) % count).copied() {
            let code = i32::from(choice.is_multiple_of(3));
            machine.end(attempt, AttemptEnd::Exited { code }, ms);
        }
    }
}
