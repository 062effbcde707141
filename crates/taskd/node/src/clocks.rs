//! Determines the time on which a majority of the nodes' clocks agree.
//!
//! The leader reads the clocks of a few members, and the other nodes read its result. Each node passes the
//! result to the quorum, where a clock that differs from it ranks the node last in elections. No clock is
//! adjusted and no lease is affected: the majority only influences which node's clock schedules use.
//!
//! Times are kept as [`Setting`]s of this node's boot clock, so a step of its wall clock does not change
//! them.

use std::sync::Arc;
use std::time::Duration;

use client::net::Peers;
use clock::{Instant, Setting, SharedClock, WallMs};
use futures::future::join_all;
use lifecycle::Mutex;
use proto::leader::ClockReading;
use proto::level::Feature;
use proto::{Epoch, millis};
use quorum::View;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::node_state::StateWatch;

/// The smallest number of clocks among which a majority can identify an outlier.
const CLOCKS_MIN: usize = 3;

/// Upper bound on the other members whose clocks the leader reads. They are the longest-running ones.
const OTHERS_MAX: usize = 14;

/// The pause between two rounds after the [`Circumstances`] have changed. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// The timeout for connecting to a node.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// The timeout of a reading. Its error is at most half of this, and thus below any `tasks.clock_offset_max`.
const READ_WITHIN: Duration = Duration::from_millis(500);

/// The time for which a majority remains the reference after it was last observed. It covers the reboot of
/// one of three machines, during which a wrong clock would otherwise take over.
const VALID_FOR: Duration = Duration::from_secs(15 * 60);

/// The smallest change of the majority's time that is adopted, in milliseconds. Smaller ones are jitter.
const CHANGE_MS_MIN: u64 = 100;

/// The majority's time, and the moment at which it ceases to be the reference.
#[derive(Clone, Copy, Debug)]
struct Majority {
    setting: Setting,
    expires: Instant,
}

/// The facts whose change starts the next round immediately.
#[derive(Debug, PartialEq, Eq)]
struct Circumstances {
    term: Option<Epoch>,
    members: usize,
    /// The clock only appears skewed if the boot clock has stood still, as in a paused virtual machine.
    is_skewed: bool,
}

impl Circumstances {
    fn of(view: Option<Arc<View>>) -> Option<Self> {
        view.map(|view| Self {
            term: view.leader.as_ref().map(|leader| leader.epoch),
            members: view.members.len(),
            is_skewed: view.clock_off_ms.is_some(),
        })
    }
}

/// This node's knowledge of the majority's time. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct MajorityClock {
    clock: SharedClock,
    /// The largest difference between clocks that agree.
    tolerance: Duration,
    latest: Arc<Mutex<Option<Majority>>>,
}

impl MajorityClock {
    pub(crate) fn new(clock: SharedClock, tolerance: Duration) -> Self {
        Self { clock, tolerance, latest: Arc::default() }
    }

    /// Returns the response to another node that reads this node's clock.
    pub(crate) fn reading(&self) -> ClockReading {
        let now = self.clock.now();
        let majority = self.current();
        ClockReading {
            wall_ms: self.clock.wall().0,
            majority_ms: majority.map(|it| it.setting.wall_at(now).0),
            majority_age_ms: majority.map_or(0, |it| millis(VALID_FOR.saturating_sub(it.expires.since(now)))),
        }
    }

    /// Keeps the quorum informed of the majority's time, until `stop` is canceled.
    pub(crate) async fn run(self, mut state: StateWatch, peers: Peers, stop: CancellationToken) {
        let rounds = async {
            let mut pause = PAUSE_MIN;
            loop {
                let view = state.view();
                let is_enabled = |view: &&View| Feature::ClockMajorities.is_available_at(view.level);
                if let Some(view) = view.as_deref().filter(is_enabled) {
                    self.refresh(view, &peers).await;
                }
                if let Some(quorum) = state.quorum() {
                    quorum.set_majority_clock(self.current().map(|it| it.setting));
                }
                let known = Circumstances::of(view);
                let changed = async {
                    while Circumstances::of(state.view()) == known {
                        state.changed().await;
                    }
                };
                tokio::select! {
                    () = changed => pause = PAUSE_MIN,
                    () = sleep(pause) => pause = PAUSE_MAX.min(pause * 2),
                }
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    fn current(&self) -> Option<Majority> {
        self.latest.lock().filter(|it| it.expires > self.clock.now())
    }

    fn record(&self, observed: Setting, age: Duration) {
        let previous = self.current().map(|it| it.setting);
        let setting = previous.filter(|it| it.ahead_of(observed).unsigned_abs() < CHANGE_MS_MIN);
        let expires = self.clock.now() + VALID_FOR.saturating_sub(age);
        *self.latest.lock() = Some(Majority { setting: setting.unwrap_or(observed), expires });
    }

    async fn refresh(&self, view: &View, peers: &Peers) {
        let Some(leader) = &view.leader else { return };
        if leader.node != view.node {
            if let Some((at, reading)) = self.read(peers, &leader.address).await
                && let Some(majority_ms) = reading.majority_ms
            {
                let age = Duration::from_millis(reading.majority_age_ms);
                self.record(Setting::new(at, WallMs(majority_ms)), age);
            }
            return;
        }
        // A restarted node is listed twice until its former session expires.
        let mut others: Vec<&str> = Vec::new();
        for member in view.members.iter().filter(|member| member.node != view.node) {
            if others.len() < OTHERS_MAX && !others.contains(&member.address.as_str()) {
                others.push(&member.address);
            }
        }
        if others.len() + 1 < CLOCKS_MIN {
            return;
        }
        let readings = join_all(others.iter().map(|address| self.read(peers, address))).await;
        let theirs = readings.into_iter().flatten().map(|(at, it)| Setting::new(at, WallMs(it.wall_ms)));
        let own = Setting::new(self.clock.now(), self.clock.wall());
        if let Some(setting) = majority_of(theirs.chain([own]).collect(), self.tolerance) {
            self.record(setting, Duration::ZERO);
        }
    }

    /// Returns the reading of the node at `address`, and the middle of the request on this node's boot clock.
    async fn read(&self, peers: &Peers, address: &str) -> Option<(Instant, ClockReading)> {
        let client = timeout(CONNECT_WITHIN, peers.leader(address)).await.ok()?.ok()?;
        let sent = self.clock.now();
        let reading = timeout(READ_WITHIN, client.read_clock(tarpc::context::current())).await.ok()?.ok()?;
        // The timeout does not fire if this process was stopped in the meantime.
        let round_trip = self.clock.now().since(sent);
        (round_trip <= READ_WITHIN).then(|| (sent + round_trip / 2, reading))
    }
}

/// Returns the median of at least three clocks, if more than half of them are within `tolerance` of each
/// other. The median is always one of those.
fn majority_of(mut clocks: Vec<Setting>, tolerance: Duration) -> Option<Setting> {
    clocks.sort_unstable();
    let half = clocks.len() / 2;
    let mut spreads = clocks.iter().zip(&clocks[half..]).map(|(first, last)| last.ahead_of(*first));
    let agree = clocks.len() >= CLOCKS_MIN && spreads.any(|ms| ms.unsigned_abs() <= millis(tolerance));
    agree.then(|| clocks[half])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Duration = Duration::from_secs(10);

    fn setting(seconds: u64) -> Setting {
        Setting::new(Instant::default(), WallMs(seconds * 1_000))
    }

    #[test]
    fn a_majority_needs_more_than_half_of_at_least_three_clocks() {
        let rows: [(&[u64], Option<u64>); 9] = [
            (&[], None),
            (&[5, 5], None),
            (&[5, 5, 5], Some(5)),
            (&[600, 0, 1], Some(1)),
            (&[600, 0, 610], Some(600)),
            (&[600, 0, 611], None),
            (&[0, 0, 600, 600], None),
            (&[0, 600, 0, 0], Some(0)),
            (&[0, 0, 600, 900, 601, 602, 603], Some(601)),
        ];
        for (clocks, expected) in rows {
            let found = majority_of(clocks.iter().copied().map(setting).collect(), TOLERANCE);
            assert_eq!(found, expected.map(setting), "{clocks:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn passing_a_majority_on_does_not_extend_its_validity() {
        let clock: SharedClock = Arc::new(clock::TokioClock::start());
        let [leader, follower] = [(); 2].map(|()| MajorityClock::new(Arc::clone(&clock), TOLERANCE));
        leader.record(setting(600), Duration::ZERO);
        sleep(VALID_FOR / 2).await;
        follower.record(setting(600), Duration::from_millis(leader.reading().majority_age_ms));
        assert_eq!(follower.reading().majority_ms, Some(setting(600).wall_at(clock.now()).0));
        sleep(VALID_FOR / 2).await;
        assert_eq!([leader, follower].map(|it| it.reading().majority_ms), [None, None]);
    }
}
