//! Decides when a node takes a service, which depends on its position in the assignment.

use std::time::Duration;

use clock::{Backoff, Instant};
use proto::NodeId;

use super::tenure::Tenure;
use super::{Core, Disk, HolderSeen, State};
use crate::holder::{Effect, Taken, Ticket, WriteFailure};
use crate::store::Term;

/// Each node in the list of a service's successors waits this much longer than the one before it, so that the best node that can
/// take the service gets it.
const TURN: Duration = Duration::from_millis(300);

/// Delays before a node requests a service again after a rejection. They need no jitter, because [`TURN`] spreads the nodes.
pub(super) const TAKE_AGAIN: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Time for which a node with a new session leaves a service to better nodes that are still absent. After an outage of the
/// coordination service all nodes return at about the same time, and the first one would otherwise take everything.
const RETURN: Duration = Duration::from_secs(2);

/// Time for which a node that has released a service leaves it to better nodes, before it may take the service again.
const YIELD: Duration = Duration::from_secs(2);

/// Time after which a request for a service counts as failed. That only happens if the response is lost, because the request has
/// a shorter deadline of its own.
pub(super) const TAKE_MAX: Duration = Duration::from_secs(30);

/// Time after which a node releases a service that it holds by mistake: the coordination service names it as the holder, but the
/// node knows of no successful request. Requests that could explain this have completed by then.
const ORPHAN: Duration = Duration::from_secs(3);

/// Time for which a node that released the service counts as unable to take it, because its own report may not show that yet.
const JUST_LEFT: Duration = Duration::from_secs(2);

impl Core {
    pub(super) fn taken(&mut self, ticket: Ticket, result: Result<Taken, WriteFailure>, now: Instant) {
        if !self.awaits(ticket) {
            return;
        }
        let State::Taking { mark, earliest, .. } = self.state else { return self.resumed(result, now) };
        match result {
            Ok(taken) => {
                self.take_again.reset();
                self.claimed(taken.term_version);
                let tenure =
                    Tenure::new(ticket, &taken, mark, earliest, &self.settings.failpoints, self.grace);
                self.effects.push_back(Effect::Note(tenure.taken_message(&taken)));
                self.effects.push_back(Effect::KeepLease(taken));
                self.state = State::Taken(Box::new(tenure));
            }
            Err(_) if self.assigned.iter().flatten().any(|assigned| assigned.mark > mark) => {
                // The new assignment arrived before the rejection, so retry immediately.
                self.state = State::Idle;
            }
            Err(_) => self.take_later(now),
        }
    }

    pub(super) fn take_later(&mut self, now: Instant) {
        self.state = State::Idle;
        self.take_not_before = now + self.take_again.next_delay();
    }

    /// Finishes the tenure of a service that this node has released. For [`YIELD`], better nodes can take the service first.
    pub(super) fn yielded(&mut self, now: Instant) {
        self.end_tenure();
        self.yielded = self.assigned.iter().flatten().map(|assigned| (assigned.mark, now + YIELD)).next();
    }

    /// Takes the service if it has no holder and it is this node's turn.
    pub(super) fn take_if_due(&mut self, now: Instant) {
        self.release_orphan(now);
        let was_promised = std::mem::take(&mut self.is_promised);
        if self.session.is_none()
            || self.stopping
            || self.drained
            || self.unhealthy().is_some()
            || self.in_kernel.is_some()
            || !matches!(self.disk, Disk::Clear)
        {
            return;
        }
        let (HolderSeen::Vacant(gone), Some(Some(assigned))) = (&self.holder, &self.assigned) else { return };
        // A successor that has just restarted would take the service, and then wait for its earlier promises.
        let (mut order, starting): (Vec<_>, Vec<_>) = assigned
            .order
            .iter()
            .partition(|node| assigned.order.first() == Some(node) || !self.starting.contains(*node));
        order.extend(starting);
        let Some(place) = order.iter().position(|node| **node == self.settings.me) else { return };
        // A node that has just released the service will not take it back, although its report may not show that yet. This
        // applies for a short time, and only under the same assignment, because a newer one may assign the service to that node.
        let lately = |left: Instant| left >= self.assigned_since && now < left + JUST_LEFT;
        let gave_it_up = match &self.term {
            Some((_, Term::Free { node, .. })) if self.vacated.is_some_and(lately) => node.as_ref(),
            _ => None,
        };
        let is_able = |node: &NodeId| {
            gave_it_up != Some(node) && self.able.as_ref().is_none_or(|able| able.contains(node))
        };
        let overtakes = order.iter().copied().take(place).any(is_able);
        let mut due = self.take_not_before.max(*gone);
        let turn = TURN * u32::try_from(place).unwrap_or(u32::MAX);
        let may_return = |node: &NodeId| gave_it_up != Some(node) && !self.present.contains(node);
        if order.iter().copied().take(place).any(may_return) {
            due = due.max(self.session_since + RETURN + turn);
        }
        if overtakes {
            due = due.max(self.assigned_since.max(*gone) + turn);
            if let Some((mark, until)) = self.yielded
                && mark == assigned.mark
            {
                due = due.max(until);
            }
        }
        if now < due {
            self.is_promised = was_promised;
            self.wake_at(due);
            return;
        }
        let (version, mark, grace) = (assigned.version, assigned.mark, self.grace);
        let Some(earliest) = self.claim(if overtakes { turn } else { Duration::ZERO }, now) else { return };
        let ticket = self.ticket();
        self.state = State::Taking { ticket, since: now, mark, earliest };
        self.wake_at(now + TAKE_MAX);
        self.effects.push_back(Effect::Take { ticket, version, grace });
    }

    /// Replaces an inherited grace with the configured one, so that later takeovers do not inherit it in turn. If that fails, the
    /// service is [released](Self::release_orphan).
    pub(super) fn retake(&mut self, term_version: i32, mark: i64, now: Instant) {
        let (ticket, grace) = (self.ticket(), self.grace);
        self.state = State::Taking { ticket, since: now, mark, earliest: now };
        self.wake_at(now + TAKE_MAX);
        // The lease is dropped first, because its probes check the version that the write replaces.
        self.effects.extend([Effect::DropLease, Effect::Retake { ticket, term_version, grace }]);
    }

    /// Releases a service that this node holds by mistake: the coordination service names it as the holder, but the response to
    /// its request was lost. No other node could take the service until the session expires.
    fn release_orphan(&mut self, now: Instant) {
        let HolderSeen::Held { ours: true, since } = self.holder else { return };
        if self.in_kernel.is_some() {
            return; // The znode protects the addresses that are not removed yet.
        }
        // A holder that was just released may still be visible.
        let due = since.max(self.busy_until) + ORPHAN;
        if now < due {
            self.wake_at(due);
            return;
        }
        // The session proves the ownership; the term's content may have been edited. The term stays held, so that the next holder
        // waits for the recorded grace.
        let term_version = self.term.as_ref().map_or(-1, |(version, _)| *version);
        let ticket = self.ticket();
        self.holder = HolderSeen::Held { ours: true, since: now };
        self.wake_at(now + ORPHAN);
        self.effects.push_back(Effect::Note("releasing an orphaned holder record".to_owned()));
        self.effects.push_back(Effect::Release { ticket, term_version, free: false });
    }
}

#[cfg(test)]
mod tests {
    use failpoints::Failpoints;

    use super::*;
    use crate::holder::{Assigned, Event, Settings, Tickets};

    fn node(name: &str) -> NodeId {
        name.parse().expect("a node's name")
    }

    const fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    /// Returns the core of n2, which is second after n1 in the assignment. Its session began at time 0.
    fn second_in_line(present: &[&str], able: &[&str]) -> Core {
        let settings = Settings {
            me: node("n2"),
            probe_takes: Duration::from_millis(80),
            tickets: Tickets::default(),
            failpoints: Failpoints::none(),
            ledger: None,
        };
        let mut core = Core::new(settings, Duration::from_secs(2));
        let order = vec![node("n1"), node("n2")];
        let [present, able] = [present, able].map(|names| names.iter().map(|name| node(name)).collect());
        for event in [
            Event::Session(Some(1)),
            Event::Assigned(Some(Assigned { version: 0, mark: 7, order })),
            Event::Peers { present, able, drained: false },
            Event::Health(None),
        ] {
            assert_eq!(core.step(event, at(0)), []);
        }
        core
    }

    /// Returns the time at which the core takes a service that is vacant from `gone`.
    fn takes(mut core: Core, gone: u64) -> u64 {
        let mut effects = core.step(Event::Holder(None), at(gone));
        let mut now = gone;
        while effects.is_empty() {
            now = core.wake().expect("it waits for its time").as_nanos() / 1_000_000;
            assert!(now < 60_000, "it never takes it");
            effects = core.step(Event::Tick, at(now));
        }
        assert!(matches!(effects[..], [Effect::Take { version: 0, .. }]), "{effects:?}");
        now
    }

    #[test]
    fn whoever_is_gone_is_followed_at_once_but_not_by_one_that_has_just_come() {
        let (both, alone) = (["n1", "n2"], ["n2"]);
        assert_eq!(takes(second_in_line(&alone, &alone), 5_000), 5_000, "n1 is gone");
        assert_eq!(takes(second_in_line(&both, &both), 5_000), 5_300, "n1 has its turn first");
        assert_eq!(takes(second_in_line(&alone, &alone), 100), 2_300, "n1 may be about to come back too");
        assert_eq!(takes(second_in_line(&both, &alone), 100), 100, "n1 is back and cannot take it");
    }

    #[test]
    fn starting_successors_take_their_turn_last() {
        // The holder n0 has stopped. (assignment, starting nodes, delay of n2)
        let rows = [
            ("n0 n1 n2", "", 600),
            ("n0 n1 n2", "n1", 0),
            ("n0 n2 n1", "n2", 600),
            ("n0 n2 n1", "n1 n2", 0),
            ("n0 n2", "n2", 0),
            ("n1 n2", "n1", 300),
        ];
        for (order, starting, delay_ms) in rows {
            let mut core = second_in_line(&["n0", "n1", "n2"], &["n1", "n2"]);
            let assigned = Assigned { version: 0, mark: 8, order: order.split(' ').map(node).collect() };
            core.step(Event::Assigned(Some(assigned)), at(0));
            core.step(Event::Starting(starting.split_whitespace().map(node).collect()), at(0));
            assert_eq!(takes(core, 5_000), 5_000 + delay_ms, "{order}; starting: {starting}");
        }
    }

    #[test]
    fn what_was_known_of_the_others_ends_with_the_session() {
        let mut core = second_in_line(&["n1", "n2"], &["n1", "n2"]);
        let order = vec![node("n1"), node("n2")];
        core.step(Event::Session(Some(2)), at(10_000));
        core.step(Event::Assigned(Some(Assigned { version: 0, mark: 7, order })), at(10_000));
        assert_eq!(takes(core, 10_000), 12_300, "n1 may be about to come back too");
    }

    #[test]
    fn a_disk_that_hangs_gives_the_service_to_somebody_else() {
        let mut core = second_in_line(&["n2"], &["n2"]);
        let effects = core.step(Event::Holder(None), at(10_000));
        let [Effect::Take { ticket, .. }] = effects[..] else { panic!("{effects:?}") };
        let taken = Taken {
            take: uuid::Uuid::from_u128(1),
            sent: at(10_000),
            acked: at(10_000),
            term_version: 3,
            wait: Duration::ZERO,
            grace: Duration::from_secs(2),
        };
        let mut effects = core.step(Event::Taken(ticket, Ok(taken)), at(10_000));
        assert!(effects.iter().any(|effect| matches!(effect, Effect::Record(_))), "{effects:?}");
        while !effects.iter().any(|effect| matches!(effect, Effect::Release { .. })) {
            let now = core.wake().expect("it does not wait for ever").as_nanos() / 1_000_000;
            assert!(now < 20_000, "it goes on waiting for the disk");
            effects = core.step(Event::Tick, at(now));
            assert!(!effects.iter().any(|effect| matches!(effect, Effect::Put { .. })), "{effects:?}");
        }
        assert!(core.unhealthy().is_some_and(|why| why.contains("disk")), "{:?}", core.unhealthy());
    }
}
