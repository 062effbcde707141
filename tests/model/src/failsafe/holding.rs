//! The events of the service, the attempt and the rounds of promises.

use promises::{Departure, Standing};

use super::event::NODES;
use super::rules::{Call, NO_NODES};
use super::scenario::{Bug, Goal};
use super::world::{Cluster, Round, Stepper, Tenure};

/// The number of trials in `failsafe::requests`.
const TRIALS_MAX: usize = 3;

impl Stepper<'_> {
    /// Returns true if the node has something to request promises for. An attempt whose deadline has passed is never extended.
    pub(super) fn has_subject(&self, node: usize) -> bool {
        let holder = &self.world.nodes[node];
        holder.is_up && (holder.tenure.is_some() || holder.owns_attempt() && self.world.attempt > 0)
    }

    pub(super) fn round(&mut self, holder: usize) -> Option<()> {
        self.send(holder)?;
        for node in 0..NODES {
            self.deliver(holder, node);
        }
        self.conclude(holder)
    }

    /// Learns further nodes from trials, and sends the binding request. The trials' answers are ignored, because they could have
    /// been given at any earlier time.
    pub(super) fn send(&mut self, holder: usize) -> Option<()> {
        let mut asked = self.world.nodes[holder].history.copy;
        (self.has_subject(holder) && asked != NO_NODES).then_some(())?;
        for _ in 0..TRIALS_MAX {
            let trial = asked;
            for (index, node) in self.world.nodes.iter().enumerate() {
                if node.is_up && trial[node.name] == node.identity {
                    let call = Call::Promise { asked: trial, is_own: index == holder };
                    let unasked = self.rules.call(node, call).unasked;
                    asked = std::array::from_fn(|it| if unasked[it] == 0 { asked[it] } else { unasked[it] });
                }
            }
            if asked == trial {
                break;
            }
        }
        self.world.nodes[holder].round = Some(Round { asked, age: 0, answers: [0; NODES] });
        self.deliver(holder, holder)
    }

    /// Delivers a request. A denial has the same effect as a lost message, so it is no event.
    pub(super) fn deliver(&mut self, holder: usize, node: usize) -> Option<()> {
        let mut round = self.world.nodes[holder].round?;
        let name = self.world.nodes[node].name;
        // Any machine with the name may respond, because it may have taken over the address.
        (self.world.nodes[node].is_up && round.asked[name] != 0 && round.answers[name] == 0).then_some(())?;
        round.answers[name] =
            self.call(node, Call::Promise { asked: round.asked, is_own: node == holder })?;
        self.world.nodes[node].history.promised = Some(0);
        self.world.nodes[holder].round = Some(round);
        Some(())
    }

    pub(super) fn conclude(&mut self, holder: usize) -> Option<()> {
        let round = self.world.nodes[holder].round.take()?;
        self.has_subject(holder).then_some(())?;
        let asked = (0..NODES).filter(|name| round.asked[*name] != 0);
        let answers: Vec<u8> = asked.map(|name| round.answers[name]).collect();
        let required = if self.has(Bug::Majority) { answers.len() / 2 + 1 } else { answers.len() };
        let left = self.rules.conclude(round.age, &answers, required)?;
        self.reach_if(round.age > 0, Goal::LateResponse);
        self.reach_if(round.asked != self.world.nodes[holder].history.copy, Goal::LearnsOfNode);
        let omits_running_node =
            self.world.nodes.iter().any(|node| node.is_up && round.asked[node.name] == 0);
        self.reach_if(omits_running_node && self.scenario.members == NODES, Goal::KeptWithoutLeftNode);
        let has_stopped =
            self.world.roster.iter().flatten().any(|row| row.departure == Some(Departure::Stopped));
        self.reach_if(has_stopped, Goal::PromisesAfterStop);

        let node = &mut self.world.nodes[holder];
        if let Some(tenure) = &mut node.tenure {
            (tenure.promised, tenure.gap) = (tenure.promised.max(left), 0);
            let is_restored = node.address == 0 && tenure.wait == 0 && !tenure.is_latest;
            self.reach_if(is_restored, Goal::RestoresAfterOtherHolder);
        } else {
            let extra = if self.has(Bug::ToleranceAfterPromise) { self.scenario.tolerance() } else { 0 };
            self.world.attempt = self.world.attempt.max(left + extra);
        }
        Some(())
    }

    /// Claims the service and takes it in ZooKeeper. A claim whose take fails would only cause denials.
    pub(super) fn take(&mut self, node: usize) -> Option<()> {
        let taker = &self.world.nodes[node];
        (self.world.holder.is_none() && taker.has_session && taker.tenure.is_none()).then_some(())?;
        let promised = self.call(node, Call::Claim)?;
        let promised = if self.has(Bug::NoGraceAfterPromise) { 0 } else { promised };
        let wait = promised.max(if self.world.is_held { self.rules.grace } else { 0 });
        for tenure in self.world.nodes.iter_mut().filter_map(|other| other.tenure.as_mut()) {
            tenure.is_latest = false;
        }
        (self.world.holder, self.world.is_held) = (Some(node), true);
        self.world.nodes[node].history.has_claim = true;
        self.world.nodes[node].tenure = Some(Tenure { is_latest: true, wait, promised: 0, gap: 0 });
        self.took_over(node);
        Some(())
    }

    /// Removes the address and ends the claim. Only a holder that has finished its own wait spares the next one the grace.
    pub(super) fn release(&mut self, index: usize) -> Option<()> {
        let node = &mut self.world.nodes[index];
        let tenure = node.tenure.take()?;
        (node.address, node.round, node.history.has_claim) = (0, None, false);
        if self.world.holder == Some(index) {
            (self.world.holder, self.world.is_held) = (None, tenure.wait > 0);
        }
        Some(())
    }

    /// Creates `holder` again if the term is unchanged, and the node has a promise or was admitted in its new session.
    pub(super) fn resume(&mut self, index: usize) -> Option<()> {
        let is_admitted =
            self.world.nodes[index].history.standing == Standing::Admitted || self.has(Bug::EarlyResume);
        let node = &mut self.world.nodes[index];
        let tenure = node.tenure.as_mut().filter(|it| it.is_latest && self.world.holder.is_none())?;
        (is_admitted || tenure.promised > 0).then_some(())?;
        (tenure.gap, node.has_session, self.world.holder) = (0, true, Some(index));
        let is_seamless = tenure.promised > 0 && node.address > 0;
        self.reach_if(is_seamless, Goal::Resumes);
        Some(())
    }

    /// Gives each entitled node the longest lifetime that its lease or its promises allow.
    pub(super) fn renew_addresses(&mut self) {
        for (index, node) in self.world.nodes.iter_mut().enumerate() {
            if let Some(Tenure { wait: 0, promised, .. }) = node.tenure
                && (promised > 0 || self.world.holder == Some(index))
            {
                node.address = node.address.max(promised + self.rules.grace);
            }
        }
    }

    pub(super) fn heartbeat(&mut self) -> Option<()> {
        let is_current = self.world.nodes[0].cluster == Cluster::Current;
        (self.has_subject(0) && is_current && self.world.nodes.iter().any(|node| node.has_session))
            .then_some(())?;
        self.world.countdown = self.rules.fence + self.scenario.tolerance();
        self.world.attempt = self.world.attempt.max(self.world.countdown);
        Some(())
    }

    pub(super) fn abandon(&mut self, leader: usize) -> Option<()> {
        (self.world.countdown == 0 && self.world.nodes[leader].has_session).then_some(())?;
        self.call(leader, Call::GiveUp)?;
        self.world.is_replaced = true;
        self.took_over(leader);
        Some(())
    }

    fn took_over(&mut self, node: usize) {
        self.reach_if(node != 0 && self.world.was_kept, Goal::TakesOverAfterPromises);
        let is_new = usize::from(self.world.nodes[node].identity) > self.scenario.members;
        self.reach_if(is_new, Goal::NewNodeTakesOver);
    }
}
