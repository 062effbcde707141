//! The responses to requests for promises.

use std::time::Duration;

use clock::Instant;
use proto::failsafe::{Denial, Peers, PromiseRequest, PromiseResponse, Subject};

use super::{Episode, Key, Ledger};
use crate::{ROSTER_MAX, SERVICE_GRACE, SERVICE_PROMISE};

/// The maximum number of services, nodes and workers for which requests are tracked.
pub(super) const SUBJECTS_MAX: usize = 16_384;

impl Ledger {
    /// Responds to a request from another node.
    pub fn promise(&mut self, request: &PromiseRequest, now: Instant) -> PromiseResponse {
        self.respond(request, false, now)
    }

    /// Responds to this node's own request, which its claims do not contradict.
    pub fn promise_own(&mut self, request: &PromiseRequest, now: Instant) -> PromiseResponse {
        self.respond(request, true, now)
    }

    /// Returns the new deadline of this node's attempts, if the node [is alone](Self::is_alone). Unlike a promise from other
    /// nodes, this also applies to attempts whose deadline has passed.
    pub fn renew_alone(&mut self, now: Instant) -> Option<Instant> {
        let own = Key::Attempts(self.settings.node.clone());
        self.is_alone().then(|| now + self.bind(own, now))
    }

    fn respond(&mut self, request: &PromiseRequest, is_own: bool, now: Instant) -> PromiseResponse {
        let has_same_roster = request.digest.is_some() && request.digest == self.digest;
        let is_complete = |unasked: &Peers| request.digest.map_or(unasked.is_empty(), |_| has_same_roster);
        let peers = self.roster.iter().filter(|_| request.digest.is_none()).flat_map(|(_, peers)| peers);
        let unasked: Peers = peers
            .filter(|(node, peer)| request.asked.get(*node) != Some(&peer.identity))
            .map(|(node, peer)| (node.clone(), peer.clone()))
            .collect();
        let obstacle = match &self.roster {
            None => Some("does not take part in failsafe mode"),
            Some((cluster, _)) if *cluster != request.cluster => Some("belongs to another cluster"),
            Some((_, peers)) if peers.len() > ROSTER_MAX => Some("has too many nodes on its roster"),
            Some(_) if self.is_rolled_back => Some("has detected a rollback"),
            Some(_) if !is_complete(&unasked) => Some("has a different roster"),
            Some(_) => None,
        };
        let responses = request.subjects.iter().map(|subject| match obstacle {
            Some(obstacle) => Err(self.denial(obstacle)),
            None => self.decide(subject, request, is_own, now),
        });
        let responses = responses.collect();
        PromiseResponse {
            node: self.settings.node.clone(),
            is_serving: self.serving_since.is_some(),
            unasked,
            has_same_roster,
            answers: responses,
        }
    }

    fn decide(
        &mut self,
        subject: &Subject,
        request: &PromiseRequest,
        is_own: bool,
        now: Instant,
    ) -> Result<u64, Denial> {
        let key = match subject {
            Subject::Attempts(holder) if self.has_abandoned(holder, request.attempts.as_deref()) => {
                return Err(self.denial("has abandoned the attempts"));
            }
            Subject::Attempts(holder) => Key::Attempts(holder.clone()),
            Subject::Service { name, term, revision } => {
                // A service that was removed and created again has new terms, so an outdated node's term supersedes no other.
                if *revision < self.revision {
                    return Err(self.denial("has a newer cluster configuration"));
                }
                if let Some(claim) = self.claims.get_mut(name).filter(|_| !is_own) {
                    // Terms are ZooKeeper versions, which wrap around.
                    let lead = claim.term.map_or(0, |own| own.wrapping_sub(*term));
                    claim.is_superseded |= lead < 0;
                    let is_superseded = *revision == self.revision && lead > 0;
                    return Err(Denial { is_superseded, ..self.denial("has taken the service") });
                }
                Key::Service(name.clone())
            }
        };
        if self.episodes.len() >= SUBJECTS_MAX && !self.episodes.contains_key(&key) {
            return Err(self.denial("has too many promises in force"));
        }
        let first = self.episode(key.clone(), now).first;
        if self.serving_since.is_some_and(|since| now.since(since.max(first)) >= self.settings.leader_promise)
        {
            return Err(self.denial("is the leader and can reach ZooKeeper"));
        }
        let duration = if request.is_binding { self.bind(key, now) } else { self.duration(&key) };
        Ok(proto::millis(duration))
    }

    /// Records a request for a subject.
    fn episode(&mut self, key: Key, now: Instant) -> &mut Episode {
        let gap = key.episode_gap(self.settings.fence);
        let episode =
            self.episodes.entry(key).or_insert(Episode { first: now, last: now, until: Instant::default() });
        if now.since(episode.last) >= gap {
            episode.first = now;
        }
        episode.last = episode.last.max(now);
        episode
    }

    /// Records a promise and returns its duration.
    fn bind(&mut self, key: Key, now: Instant) -> Duration {
        let duration = self.duration(&key);
        // The lifetime of an address already allows for drift.
        let (until, aftermath) = match key {
            Key::Attempts(_) => (now + duration + self.settings.drift, Duration::ZERO),
            Key::Service(_) => (now + duration, SERVICE_GRACE),
        };
        self.admits_at = self.admits_at.max(until + aftermath);
        let episode = self.episode(key, now);
        episode.until = episode.until.max(until);
        duration
    }

    const fn duration(&self, key: &Key) -> Duration {
        match key {
            Key::Attempts(_) => self.settings.fence,
            Key::Service(_) => SERVICE_PROMISE,
        }
    }

    fn denial(&self, predicate: &str) -> Denial {
        Denial { reason: format!("{} {predicate}", self.settings.node), is_superseded: false }
    }
}
