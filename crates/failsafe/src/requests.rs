//! Requests for promises to every node on the roster.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use failpoints::Bug;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ordered::CollectMap as _;
use promises::{Promisers, Promises, ROSTER_MAX, conclude};
use proto::failsafe::{Denial, Peers, PromiseRequest, PromiseResponse, Subject};
use proto::{AttemptId, ClusterId, NodeId};
use tokio::time::timeout;

use crate::batch::Request;
use crate::checks::{TIMEOUT, not_responding};
use crate::handle::Handle;

/// The timeout of a request while a test injects [`Bug::MajorityPromise`], which must not wait for unresponsive nodes.
const MAJORITY_TIMEOUT: Duration = Duration::from_millis(100);

/// The timeout of all rounds together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of trials. Each further trial includes the nodes that the previous responses named.
const TRIALS_MAX: usize = 3;

/// The result of one request to all nodes.
struct Round {
    promises: Promises,
    unasked: Peers,
}

impl Promisers for Handle {
    fn request_promises(&self, subjects: Vec<Subject>, attempts: Vec<AttemptId>) -> BoxFuture<'_, Promises> {
        Box::pin(async move {
            let (count, now) = (subjects.len(), self.options().clock.now());
            let is_urgent = subjects.iter().any(|subject| matches!(subject, Subject::Service { .. }));
            let (request, this) = (Request { subjects, attempts }, self.clone());
            let collect = move |request| async move { this.collect(request).await }.boxed();
            // Promises for services are too short-lived to wait for another round. Their holder batches its own requests.
            let promises =
                if is_urgent { collect(request) } else { self.batches().submit(request, collect).boxed() };
            let promises = timeout(TOTAL_TIMEOUT, promises).await;
            let promises = promises.unwrap_or_else(|_| denied(count, "the request for promises timed out"));
            let denial = promises.iter().find_map(|promise| promise.as_ref().err());
            self.published().failure = denial.map(|denial| (denial.reason.clone(), now));
            if denial.is_none() && self.checks().has_failures() {
                self.changes().notify_one();
            }
            promises
        })
    }
}

impl Handle {
    /// Requests binding promises for the subjects whose trial has succeeded. A request that was granted is the trial for
    /// the next one.
    async fn collect(&self, request: Request) -> Promises {
        let Request { subjects, attempts } = &request;
        let Some((cluster, mut peers)) = self.ledger().lock().roster().cloned() else {
            return denied(subjects.len(), "this node does not take part in failsafe mode");
        };
        let known = peers.clone();
        if self.take_granted(subjects) {
            let renewal = self.round(cluster, &peers, subjects.clone(), attempts, true).await;
            if renewal.unasked.is_empty() {
                self.record_granted(subjects, &renewal.promises);
                return renewal.promises;
            }
            peers.extend(renewal.unasked);
        }
        let mut promises = Vec::new();
        for _ in 0..TRIALS_MAX {
            if peers.len() > ROSTER_MAX {
                return denied(subjects.len(), "the roster has too many nodes");
            }
            let trial = self.round(cluster, &peers, subjects.clone(), attempts, false).await;
            promises = trial.promises;
            if trial.unasked.is_empty() {
                break;
            }
            peers.extend(trial.unasked);
        }
        let passed = subjects.iter().zip(&promises).filter(|(_, trial)| trial.is_ok());
        let passed: Vec<Subject> = passed.map(|(subject, _)| subject.clone()).collect();
        if !passed.is_empty() {
            let binding = self.round(cluster, &peers, passed, attempts, true).await.promises;
            promises
                .iter_mut()
                .filter(|trial| trial.is_ok())
                .zip(binding)
                .for_each(|(trial, it)| *trial = it);
        }
        if peers == known {
            self.record_granted(subjects, &promises);
        }
        promises
    }

    /// Returns true if the latest request for each subject was granted. Removes the records, so that a request that is denied or
    /// canceled is followed by a trial.
    fn take_granted(&self, subjects: &[Subject]) -> bool {
        let now = self.options().clock.now();
        let granted = &mut self.published().granted;
        granted.retain(|_, until| now < *until);
        let is_renewal = subjects.iter().all(|subject| granted.contains_key(subject));
        for subject in subjects {
            granted.remove(subject);
        }
        is_renewal
    }

    fn record_granted(&self, subjects: &[Subject], promises: &Promises) {
        let granted = subjects.iter().zip(promises);
        let granted =
            granted.filter_map(|(subject, promise)| Some((subject.clone(), *promise.as_ref().ok()?)));
        self.published().granted.extend(granted);
    }

    async fn round(
        &self,
        cluster: ClusterId,
        peers: &Peers,
        subjects: Vec<Subject>,
        attempts: &[AttemptId],
        is_binding: bool,
    ) -> Round {
        let options = self.options();
        let recipients = peers.iter().map(|(node, peer)| (node.clone(), peer.identity)).collect_map();
        let request = PromiseRequest {
            cluster,
            asked: recipients,
            digest: None,
            is_binding,
            subjects,
            attempts: Some(attempts.to_vec()),
        };
        let has_bug = options.failpoints.injects(Bug::MajorityPromise);
        let (within, required) =
            if has_bug { (MAJORITY_TIMEOUT, peers.len() / 2 + 1) } else { (TIMEOUT, peers.len()) };

        let sent = options.clock.now();
        let digest = promises::digest(peers);
        let calls =
            peers.iter().map(|(node, peer)| self.call(node, &peer.address, &request, digest, sent, within));
        let responses = join_all(calls).await;
        self.confirm_roster(digest, &responses, sent);

        let leader = responses.iter().flatten().find(|response| response.is_serving);
        self.published().leader = leader.and_then(|it| peers.get(&it.node)).map(|peer| peer.address.clone());
        let unasked = responses.iter().flatten().flat_map(|response| response.unasked.clone()).collect();
        Round { promises: conclude(sent, request.subjects.len(), &responses, required), unasked }
    }

    async fn call(
        &self,
        node: &NodeId,
        address: &str,
        request: &PromiseRequest,
        digest: Option<u128>,
        sent: Instant,
        within: Duration,
    ) -> Result<PromiseResponse, Denial> {
        if *node == self.options().settings.node {
            return Ok(self.ledger().lock().promise_own(request, sent));
        }
        let response = timeout(within, self.send(node, address, request, digest)).await;
        response.unwrap_or_else(|_| Err(not_responding(node, "timed out")))
    }

    /// Lets a round replace the checks, if every node in this node's copy has responded and has the same roster. The responders of
    /// any other round would be a biased sample.
    fn confirm_roster(
        &self,
        digest: Option<u128>,
        responses: &[Result<PromiseResponse, Denial>],
        sent: Instant,
    ) {
        let own = &self.options().settings.node;
        let is_confirmed = |response: &PromiseResponse| response.has_same_roster || response.node == *own;
        let is_unanimous = responses.iter().all(|response| response.as_ref().is_ok_and(is_confirmed));
        if is_unanimous && digest.is_some() && digest == self.ledger().lock().digest() {
            let mut checks = self.checks();
            responses.iter().flatten().for_each(|it| checks.confirm(&it.node, it.is_serving, sent));
        }
    }

    /// Sends a request to another node: with `digest` in place of its list of nodes, and with the list if the node does not
    /// recognize the digest. Has no timeout of its own.
    pub(crate) async fn send(
        &self,
        node: &NodeId,
        address: &str,
        request: &PromiseRequest,
        digest: Option<u128>,
    ) -> Result<PromiseResponse, Denial> {
        if digest.is_some() && !self.checks().ignores_digests(node) {
            let short = PromiseRequest {
                asked: BTreeMap::new(),
                digest,
                subjects: request.subjects.clone(),
                attempts: request.attempts.clone(),
                ..*request
            };
            let response = self.transmit(node, address, short).await?;
            if response.has_same_roster {
                return Ok(response);
            }
            // Only a release without digests reads the empty list.
            if !response.unasked.is_empty() {
                self.checks().set_ignores_digests(node);
            }
        }
        self.transmit(node, address, request.clone()).await
    }

    async fn transmit(
        &self,
        node: &NodeId,
        address: &str,
        request: PromiseRequest,
    ) -> Result<PromiseResponse, Denial> {
        match self.options().transport.promise(address, request).await {
            Ok(response) if response.node == *node => Ok(response),
            Ok(response) => Err(not_responding(node, &format!("{} responded at its address", response.node))),
            Err(error) => Err(not_responding(node, &error.to_string())),
        }
    }
}

fn denied(subjects: usize, reason: &str) -> Promises {
    vec![Err(Denial { reason: reason.to_owned(), is_superseded: false }); subjects]
}

#[cfg(test)]
mod tests;
