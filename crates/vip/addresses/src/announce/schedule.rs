//! Schedule of announcements: a burst, a few repeats, then a slow refresh while the address is held.

use std::time::Duration;

use clock::Instant;
use rand::{Rng, RngExt as _};

/// The times at which a service's addresses are announced to the machines on the network.
///
/// Neighbors occasionally lose a frame, and a switch may drop the first frames after its link came up. A neighbor that missed all
/// announcements sends its packets to the old machine until its own entry expires. The schedule therefore begins with a burst,
/// repeats the announcement for longer than a switch takes to start, and then continues at a low rate for machines that were
/// offline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnnouncePolicy {
    /// Number of announcements in the burst at the beginning.
    pub burst: u32,
    /// Time between two announcements of the burst; also the minimum between any two announcements.
    pub spacing: Duration,
    /// Times of the announcements after the burst, counted from its start, in ascending order.
    pub repeats: Vec<Duration>,
    /// Interval of the announcements after the last of `repeats`; zero for none.
    pub refresh: Duration,
    /// Largest random deviation from `refresh`, so that nodes do not all announce at the same time.
    pub jitter: Duration,
}

impl Default for AnnouncePolicy {
    fn default() -> Self {
        Self {
            burst: 5,
            spacing: Duration::from_millis(10),
            repeats: vec![Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)],
            refresh: Duration::from_secs(60),
            jitter: Duration::from_secs(6),
        }
    }
}

/// Schedule for announcing one service's addresses. It sends nothing itself: the caller does, whenever [`due`](Self::due) returns
/// true.
///
/// ```text
///            start            due (burst, repeats, refresh …)
/// silent ──────────▶ active ─┐
///   ▲                 │  ▲───┘     start: from the beginning (taken, carrier up, conflict, reconnected)
///   └──────stop───────┘
/// ```
#[derive(Clone, Debug)]
pub struct Announcements {
    policy: AnnouncePolicy,
    started: Instant,
    /// Number of announcements since `started`.
    rounds: usize,
    last: Option<Instant>,
    next: Option<Instant>,
}

impl Announcements {
    /// Creates a schedule without announcements until [`start`](Self::start) is called.
    pub fn new(policy: AnnouncePolicy) -> Self {
        Self { policy, started: Instant::default(), rounds: 0, last: None, next: None }
    }

    /// Starts the schedule from its beginning: after the addresses were added or restored, the carrier returned, or another
    /// machine claimed an address. The first announcement is due now, or `spacing` after the previous one.
    pub fn start(&mut self, now: Instant) {
        self.started = now;
        self.rounds = 0;
        self.next = Some(self.last.map_or(now, |last| now.max(last + self.policy.spacing)));
    }

    /// Stops the announcements until [`start`](Self::start) is called again.
    pub fn stop(&mut self) {
        self.next = None;
    }

    /// Returns when to call [`due`](Self::due) again, or `None` if no announcement is planned.
    pub fn deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Returns whether the addresses have to be announced now, and counts that as done.
    ///
    /// If the caller is late, the missed announcements of the burst become due one by one, `spacing` apart. Missed announcements
    /// after `repeats` count as a single one.
    pub fn due(&mut self, now: Instant, rng: &mut impl Rng) -> bool {
        if self.next.is_none_or(|next| now < next) {
            return false;
        }
        self.rounds += 1;
        self.last = Some(now);
        self.next = match self.offset(self.rounds) {
            Some(offset) => Some((self.started + offset).max(now + self.policy.spacing)),
            None => self.refresh(now, rng),
        };
        true
    }

    /// Returns the planned time of an announcement, counted from the start of the schedule, or `None` after the last of
    /// `repeats`.
    fn offset(&self, round: usize) -> Option<Duration> {
        let burst = self.policy.burst as usize;
        match round.checked_sub(burst) {
            Some(repeat) => self.policy.repeats.get(repeat).copied(),
            None => Some(self.policy.spacing * u32::try_from(round).unwrap_or(u32::MAX)),
        }
    }

    fn refresh(&self, now: Instant, rng: &mut impl Rng) -> Option<Instant> {
        let AnnouncePolicy { spacing, refresh, jitter, .. } = self.policy;
        if refresh.is_zero() {
            return None;
        }
        let jitter = jitter.min(refresh);
        let wait = rng.random_range(refresh - jitter..=refresh + jitter);
        Some(now + wait.max(spacing).max(Duration::from_millis(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn ms(at: Instant) -> u64 {
        at.as_nanos() / 1_000_000
    }

    fn steady() -> AnnouncePolicy {
        AnnouncePolicy { jitter: Duration::ZERO, ..AnnouncePolicy::default() }
    }

    /// Returns the times of the announcements up to `until`, polling `late` milliseconds after each deadline.
    fn rounds(schedule: &mut Announcements, until: u64, late: u64) -> Vec<u64> {
        let mut rng = StdRng::seed_from_u64(1);
        let mut rounds = Vec::new();
        while let Some(next) = schedule.deadline() {
            let now = next + Duration::from_millis(late);
            if now > at(until) {
                break;
            }
            assert!(!schedule.due(next - Duration::from_nanos(1), &mut rng), "early");
            assert!(schedule.due(now, &mut rng), "not due at its own deadline");
            assert!(!schedule.due(now, &mut rng), "twice");
            rounds.push(ms(now));
        }
        rounds
    }

    #[test]
    fn a_burst_then_repeats_then_a_refresh_a_minute() {
        let refresh_off = AnnouncePolicy { refresh: Duration::ZERO, ..steady() };
        let burst_only = AnnouncePolicy { repeats: Vec::new(), ..refresh_off.clone() };
        let refresh_only = AnnouncePolicy { burst: 0, repeats: Vec::new(), ..steady() };
        let table: [(&str, AnnouncePolicy, u64, Vec<u64>); 5] = [
            (
                "as it is by default",
                steady(),
                0,
                vec![1000, 1010, 1020, 1030, 1040, 1500, 2000, 3000, 63_000, 123_000],
            ),
            ("no refresh", refresh_off, 0, vec![1000, 1010, 1020, 1030, 1040, 1500, 2000, 3000]),
            ("only a burst", burst_only.clone(), 0, vec![1000, 1010, 1020, 1030, 1040]),
            // The first announcement is at the start regardless of the policy, so that a new address is always announced.
            ("only refreshes", refresh_only, 0, vec![1000, 61_000, 121_000]),
            // Each poll is 25 ms late. The spacing is preserved, and no announcement is skipped.
            ("late", burst_only, 25, vec![1025, 1060, 1095, 1130, 1165]),
        ];
        for (what, policy, late, expected) in table {
            let mut schedule = Announcements::new(policy);
            assert_eq!(schedule.deadline(), None, "{what}: silent before its start");
            schedule.start(at(1000));
            assert_eq!(rounds(&mut schedule, 125_000, late), expected, "{what}");
        }
    }

    #[test]
    fn a_start_begins_again_but_keeps_the_spacing() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut schedule = Announcements::new(steady());
        schedule.start(at(1000));
        assert!(schedule.due(at(1000), &mut rng));
        // A conflict 4 ms later repeats the whole burst, but announcements remain 10 ms apart.
        schedule.start(at(1004));
        assert_eq!(schedule.deadline(), Some(at(1010)));
        let again = rounds(&mut schedule, 1900, 0);
        assert_eq!(again, [1010, 1020, 1030, 1040, 1050, 1504]);
        schedule.start(at(1900));
        schedule.stop();
        assert_eq!(schedule.deadline(), None);
        assert!(!schedule.due(at(9000), &mut rng), "stopped");
    }

    #[test]
    fn a_pause_of_an_hour_is_one_refresh() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut schedule = Announcements::new(steady());
        schedule.start(at(1000));
        let _ = rounds(&mut schedule, 4000, 0);
        assert!(schedule.due(at(3_600_000), &mut rng));
        assert_eq!(schedule.deadline(), Some(at(3_660_000)));
    }

    proptest! {
        #[test]
        fn two_rounds_are_never_closer_than_the_spacing(
            starts in prop::collection::vec(0_u64..20_000, 1..20),
            polls in prop::collection::vec(0_u64..20_000, 1..200),
            seed: u64,
        ) {
            let mut rng = StdRng::seed_from_u64(seed);
            let policy = AnnouncePolicy::default();
            let mut schedule = Announcements::new(policy.clone());
            let mut moments: Vec<(u64, bool)> =
                starts.into_iter().map(|at| (at, true)).chain(polls.into_iter().map(|at| (at, false))).collect();
            moments.sort_unstable();
            let mut last: Option<Instant> = None;
            for (moment, start) in moments {
                let now = at(moment);
                if start {
                    schedule.start(now);
                }
                if schedule.due(now, &mut rng) {
                    if let Some(last) = last {
                        prop_assert!(now.since(last) >= policy.spacing);
                    }
                    last = Some(now);
                }
            }
        }

        #[test]
        fn a_refresh_stays_within_its_jitter(seed: u64) {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut schedule = Announcements::new(AnnouncePolicy { burst: 0, repeats: Vec::new(), ..Default::default() });
            schedule.start(at(0));
            prop_assert!(schedule.due(at(0), &mut rng));
            let next = schedule.deadline().map(ms);
            prop_assert!(next.is_some_and(|next| (54_000..=66_000).contains(&next)), "{next:?}");
        }
    }
}
