//! The conditions for taking a service and for abandoning attempts.

use std::time::Duration;

use clock::Instant;
use proto::vip::ServiceName;
use proto::{AttemptId, Incarnation, NodeId};

use super::promising::SUBJECTS_MAX;
use super::{Claim, Key, Ledger, Standing};
use crate::SERVICE_GRACE;

/// The time for which a node denies promises for attempts that it has abandoned. A holder requests them only if its clock stopped
/// while its machine was paused.
pub(super) const ABANDONED_RETENTION: Duration = Duration::from_secs(3_600);

/// The reason why a node may not take over yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Blocked {
    /// The node is not admitted to the roster in its current session.
    Unadmitted,
    /// A promise is in force until this time, unless it is renewed.
    Promised(Instant),
}

impl Ledger {
    /// Claims a service before the node takes it in ZooKeeper. Returns the earliest time for adding the addresses. The node
    /// promises the service to no other node until [`unclaim`](Self::unclaim) is called.
    ///
    /// # Errors
    /// The node must not take the service yet.
    pub fn claim(&mut self, service: &ServiceName, now: Instant) -> Result<Instant, Blocked> {
        let until = self.promised_until(&Key::Service(service.clone())).max(self.assumed_services);
        self.check(until, now)?;
        self.claims.insert(service.clone(), Claim::default());
        Ok(if until == Instant::default() { now } else { now.max(until + SERVICE_GRACE) })
    }

    /// Gives up taking over, until the standing is set again. Returns false, and changes nothing, while the node claims a service.
    pub fn resign(&mut self) -> bool {
        if self.claims.is_empty() {
            self.standing = Standing::Pending;
        }
        self.claims.is_empty()
    }

    /// Returns the earliest time for adding an address to any service, including one that this node already holds. Until then, a
    /// holder with an older configuration may have the address in another service.
    pub fn addresses_free_at(&self) -> Instant {
        if self.assumed_services == Instant::default() {
            return Instant::default();
        }
        self.assumed_services + SERVICE_GRACE
    }

    /// Records the version of the term under which this node has taken a claimed service.
    pub fn claimed(&mut self, service: &ServiceName, term: i32) {
        self.claims.insert(service.clone(), Claim { term: Some(term), is_superseded: false });
    }

    /// Releases a claim. The addresses must have been removed, and the node must not add them again without a new claim.
    pub fn unclaim(&mut self, service: &ServiceName) {
        self.claims.remove(service);
    }

    /// Returns true if a node with a later term has requested a promise for a service that this node claims. This node must then
    /// release the service.
    pub fn is_superseded(&self, service: &ServiceName) -> bool {
        self.claims.get(service).is_some_and(|claim| claim.is_superseded)
    }

    /// Returns the end of the promise for a service, if a holder has one that is in force.
    pub fn service_promise(&self, service: &ServiceName, now: Instant) -> Option<Instant> {
        Some(self.promised_until(&Key::Service(service.clone()))).filter(|until| now < *until)
    }

    /// Returns the end of the promise for the attempts of a node or a worker, if that holder has one that is in force.
    pub fn attempts_promise(&self, holder: &NodeId, now: Instant) -> Option<Instant> {
        Some(self.promised_until(&Key::Attempts(holder.clone()))).filter(|until| now < *until)
    }

    /// Checks whether this node may abandon attempts of a holder once their fence has expired.
    ///
    /// # Errors
    /// The attempts may still be running.
    pub fn may_give_up(
        &self,
        holder: &NodeId,
        incarnation: Incarnation,
        now: Instant,
    ) -> Result<(), Blocked> {
        let settings = &self.settings;
        if self.is_alone() && (holder, incarnation) == (&settings.node, settings.incarnation) {
            return Err(Blocked::Promised(now + settings.fence));
        }
        self.check(self.promised_until(&Key::Attempts(holder.clone())).max(self.assumed_attempts), now)
    }

    /// Like [`may_give_up`](Self::may_give_up), and records that `attempts` are abandoned.
    ///
    /// # Errors
    /// The attempts may still be running.
    pub fn give_up(
        &mut self,
        holder: &NodeId,
        incarnation: Incarnation,
        attempts: &[AttemptId],
        now: Instant,
    ) -> Result<(), Blocked> {
        self.may_give_up(holder, incarnation, now)?;
        if self.given_up.len() < SUBJECTS_MAX {
            let abandoned = self.given_up.entry(holder.clone()).or_default();
            abandoned.attempts.extend(attempts);
            abandoned.at = now;
        }
        Ok(())
    }

    /// Records that this node, as the leader, has sent a holder the list of attempts that it must stop.
    pub fn reconciled(&mut self, holder: &NodeId) {
        self.given_up.remove(holder);
    }

    /// Returns true if the holder may still run an attempt that this node has abandoned. A later leader may have given the holder
    /// new attempts without this node's knowledge, and those must survive an outage.
    pub(super) fn has_abandoned(&self, holder: &NodeId, running: Option<&[AttemptId]>) -> bool {
        self.given_up.get(holder).is_some_and(|abandoned| {
            running.is_none_or(|running| running.iter().any(|attempt| abandoned.attempts.contains(attempt)))
        })
    }

    fn promised_until(&self, key: &Key) -> Instant {
        self.episodes.get(key).map_or_else(Instant::default, |episode| episode.until)
    }

    fn check(&self, until: Instant, now: Instant) -> Result<(), Blocked> {
        match self.standing {
            Standing::Unknown | Standing::Pending => Err(Blocked::Unadmitted),
            Standing::Admitted if now < until => Err(Blocked::Promised(until)),
            Standing::Admitted => Ok(()),
        }
    }
}
