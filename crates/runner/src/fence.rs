//! The runner's fence: decides which leader's calls are accepted, and tracks the node's grant. Does no IO.

use std::time::Duration;

use clock::Instant;
use failpoints::{Bug, Failpoints};
use proto::leader::HeartbeatReply;
use proto::runner::{RunnerError, StartBatch};
use proto::{FencingToken, Grant, Incarnation};

use crate::shim::KILL_ALLOWANCE;

/// Decides which leaders' calls the runner accepts, and when its grant expires.
#[derive(Debug)]
pub(crate) struct Fence {
    incarnation: Incarnation,
    /// Time between SIGTERM and SIGKILL.
    grace: Duration,
    floor: Option<FencingToken>,
    held: Option<Held>,
    /// The highest grant that has expired. The runner never accepts it again.
    lapsed: Option<Grant>,
    failpoints: Failpoints,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    grant: Grant,
    deadline: Instant,
}

impl Fence {
    pub(crate) fn new(incarnation: Incarnation, grace: Duration, failpoints: Failpoints) -> Self {
        Self { incarnation, grace, floor: None, held: None, lapsed: None, failpoints }
    }

    /// Records a leader's token from the coordination service, so that earlier leaders are rejected. Returns false if the token
    /// belongs to a different cluster than the first recorded one.
    pub(crate) fn observe(&mut self, token: FencingToken) -> bool {
        match &mut self.floor {
            None => self.floor = Some(token),
            Some(floor) if floor.cluster != token.cluster => return false,
            Some(floor) => floor.epoch = floor.epoch.max(token.epoch),
        }
        true
    }

    /// Checks the token of a leader's call. Once a token is accepted, all calls with a lower epoch are rejected.
    pub(crate) fn admit(&mut self, token: FencingToken, now: Instant) -> Result<(), RunnerError> {
        self.check_token(token)?;
        self.accepted(token, now);
        Ok(())
    }

    /// Records the accepted token for tests that examine the history.
    fn accepted(&self, token: FencingToken, now: Instant) {
        self.failpoints.record(now, || format!("accept epoch={}", token.epoch.0));
    }

    fn check_token(&mut self, token: FencingToken) -> Result<(), RunnerError> {
        let Some(floor) = &mut self.floor else {
            return Err(RunnerError::Failed(
                "this node has not read the cluster epoch yet: try again".to_owned(),
            ));
        };
        if floor.cluster != token.cluster {
            Err(RunnerError::ForeignCluster)
        } else if token.epoch < floor.epoch && !self.failpoints.injects(Bug::NoTokenCheck) {
            Err(RunnerError::StaleToken { seen: floor.epoch })
        } else {
            floor.epoch = floor.epoch.max(token.epoch);
            Ok(())
        }
    }

    /// Checks the token, incarnation and grant of a request to start attempts.
    pub(crate) fn admit_starts(&mut self, batch: &StartBatch, now: Instant) -> Result<(), RunnerError> {
        self.check_token(batch.token)?;
        if batch.incarnation != self.incarnation {
            return Err(RunnerError::WrongIncarnation { current: self.incarnation });
        }
        let current = self.grant(now);
        if current != Some(batch.grant) {
            return Err(RunnerError::WrongGrant { current });
        }
        self.accepted(batch.token, now);
        Ok(())
    }

    /// Processes the reply to the heartbeat that was sent at `sent`. Returns true if attempts may now run longer.
    pub(crate) fn on_reply(&mut self, sent: Instant, reply: &HeartbeatReply, now: Instant) -> bool {
        // An unhandled lapse takes precedence: a reply must not renew the expired grant.
        if self.held.is_some() && self.grant(now).is_none() {
            return false;
        }
        if self.check_token(reply.token).is_err() || self.lapsed.is_some_and(|lapsed| reply.grant <= lapsed) {
            return false;
        }
        let deadline = sent + Duration::from_millis(reply.fence_after_ms);
        if now >= self.lapse_before(deadline) {
            return false;
        }
        match &mut self.held {
            Some(held) if reply.grant < held.grant => return false,
            Some(held) => *held = Held { grant: reply.grant, deadline: held.deadline.max(deadline) },
            None => self.held = Some(Held { grant: reply.grant, deadline }),
        }
        self.accepted(reply.token, now);
        true
    }

    /// Shortens the grant to `deadline`. Returns the previous deadline if that was later.
    pub(crate) fn shorten(&mut self, deadline: Instant) -> Option<Instant> {
        let held = self.held.as_mut().filter(|held| deadline < held.deadline)?;
        Some(std::mem::replace(&mut held.deadline, deadline))
    }

    /// Releases the grant when the attempts that depend only on it must be terminated. Returns its deadline, but only once.
    pub(crate) fn lapse(&mut self, now: Instant) -> Option<Instant> {
        let held = self.held.filter(|held| now >= self.lapse_before(held.deadline))?;
        self.held = None;
        self.lapsed = self.lapsed.max(Some(held.grant));
        Some(held.deadline)
    }

    /// Returns the time at which [`lapse`](Self::lapse) must be called.
    pub(crate) fn lapse_at(&self) -> Option<Instant> {
        self.held.map(|held| self.lapse_before(held.deadline))
    }

    /// Returns the current grant, unless it has expired.
    pub(crate) fn grant(&self, now: Instant) -> Option<Grant> {
        self.held.filter(|held| now < self.lapse_before(held.deadline)).map(|held| held.grant)
    }

    /// Returns the deadline of the grant, without tolerances and promises.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.held.map(|held| held.deadline)
    }

    /// Returns true if a leader has ever permitted this runner to run attempts. Until then, no leader assigns it any.
    pub(crate) fn was_granted(&self) -> bool {
        self.held.is_some() || self.lapsed.is_some()
    }

    pub(crate) fn floor(&self) -> Option<FencingToken> {
        self.floor
    }

    /// Returns the time at which to start terminating attempts, so that all processes have exited by `deadline`, even if they
    /// have to be killed after the grace period.
    fn lapse_before(&self, deadline: Instant) -> Instant {
        deadline - (self.grace + KILL_ALLOWANCE)
    }
}

#[cfg(test)]
mod tests {
    use proto::{ClusterId, Epoch};

    use super::*;

    const LIFE: Incarnation = Incarnation::from_u128(1);

    const fn token(cluster: u128, epoch: u64) -> FencingToken {
        FencingToken { cluster: ClusterId::from_u128(cluster), epoch: Epoch(epoch) }
    }

    const fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    const fn grant(epoch: u64, n: u32) -> Grant {
        Grant::new(Epoch(epoch), n)
    }

    fn reply(epoch: u64, n: u32) -> HeartbeatReply {
        let (token, grant) = (token(1, epoch), grant(epoch, n));
        HeartbeatReply {
            token,
            grant,
            fence_after_ms: 30_000,
            end: vec![],
            forgotten: vec![],
            tolerance_ms: None,
            workspaces: Vec::new(),
        }
    }

    fn fence() -> Fence {
        let mut fence = Fence::new(LIFE, Duration::from_secs(2), Failpoints::none());
        assert!(fence.observe(token(1, 5)));
        fence
    }

    #[test]
    fn tokens() {
        let mut fresh = Fence::new(LIFE, Duration::ZERO, Failpoints::none());
        assert!(
            matches!(fresh.admit(token(1, 9), at(0)), Err(RunnerError::Failed(_))),
            "nothing before the first observation"
        );
        let mut fence = fence();
        assert!(!fence.observe(token(2, 9)), "another cluster is not ours");
        for (shown, answer) in [
            (token(1, 4), Err(RunnerError::StaleToken { seen: Epoch(5) })),
            (token(2, 6), Err(RunnerError::ForeignCluster)),
            (token(1, 5), Ok(())),
            (token(1, 7), Ok(())),
            (token(1, 6), Err(RunnerError::StaleToken { seen: Epoch(7) })),
        ] {
            assert_eq!(fence.admit(shown, at(0)), answer, "{shown}");
        }
    }

    #[test]
    fn starts() {
        let mut fence = fence();
        let batch =
            |incarnation, grant| StartBatch { token: token(1, 5), incarnation, grant, starts: vec![] };
        let good = batch(LIFE, grant(5, 1));
        assert_eq!(fence.admit_starts(&good, at(0)), Err(RunnerError::WrongGrant { current: None }));
        assert!(fence.on_reply(at(0), &reply(5, 1), at(10)));
        assert_eq!(fence.admit_starts(&good, at(27_499)), Ok(()));
        let other = batch(Incarnation::from_u128(2), grant(5, 1));
        assert_eq!(fence.admit_starts(&other, at(20)), Err(RunnerError::WrongIncarnation { current: LIFE }));
        let other = batch(LIFE, grant(5, 2));
        assert_eq!(
            fence.admit_starts(&other, at(20)),
            Err(RunnerError::WrongGrant { current: Some(grant(5, 1)) })
        );
        assert_eq!(
            fence.admit_starts(&good, at(27_500)),
            Err(RunnerError::WrongGrant { current: None }),
            "lapsed, though nobody has called it so yet"
        );
    }

    #[test]
    fn the_right_to_run_counts_from_the_sending() {
        let mut fence = fence();
        assert!(fence.on_reply(at(1_000), &reply(5, 1), at(4_000)));
        assert_eq!((fence.deadline(), fence.lapse_at()), (Some(at(31_000)), Some(at(28_500))));
        assert!(fence.on_reply(at(500), &reply(5, 1), at(5_000)), "an older beat shortens nothing");
        assert_eq!(fence.deadline(), Some(at(31_000)));
        assert_eq!(fence.lapse(at(28_499)), None);
        assert_eq!(fence.lapse(at(28_500)), Some(at(31_000)));
        assert_eq!(fence.lapse(at(28_501)), None, "once");
    }

    #[test]
    fn a_lapsed_grant_never_comes_back() {
        let mut fence = fence();
        assert!(fence.on_reply(at(0), &reply(5, 1), at(0)));
        assert!(
            !fence.on_reply(at(27_000), &reply(5, 1), at(28_000)),
            "the lapse was not noticed, and still is one"
        );
        assert!(fence.lapse(at(28_000)).is_some());
        assert!(!fence.on_reply(at(27_000), &reply(5, 1), at(28_100)), "answered late, for the old grant");
        assert_eq!(fence.grant(at(28_200)), None);
        assert!(fence.on_reply(at(28_000), &reply(5, 2), at(28_300)));
        assert_eq!(fence.grant(at(28_400)), Some(grant(5, 2)));
    }

    #[test]
    fn grants_only_grow() {
        let mut fence = fence();
        assert!(fence.on_reply(at(0), &reply(6, 1), at(0)));
        assert!(!fence.on_reply(at(1), &reply(5, 9), at(1)), "a deposed leader");
        assert!(fence.on_reply(at(2), &reply(7, 0), at(2)), "a new leader");
        assert_eq!((fence.grant(at(3)), fence.floor()), (Some(grant(7, 0)), Some(token(1, 7))));
        assert!(!fence.on_reply(at(2), &reply(7, 1), at(28_000)), "an answer that is too old to be of use");
    }
}
