//! The verdict on the virtual IPs: an address leaves a node only for a planned move, and its client sees only that gap. No IO.

use std::time::Duration;

use tooling::workspace::Profile;

use crate::lateness::Lateness;
use crate::time::between;
use crate::vips::DEFAULT;
use crate::vips::ground::{ASKED, VIPS};
use crate::vips::record::Record;
use crate::vips::scenario::{BLACK_HOLE, Scenario};

/// A period in which the addresses of a node may move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) node: usize,
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
}

/// A planned move of a service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    pub(super) service: usize,
    /// The time for which its client received no response.
    pub(super) gap: Duration,
}

/// A removal of an address from a kernel.
#[derive(Clone, Copy, Debug)]
struct Removal {
    node: usize,
    at_ns: u64,
    /// The next node that had the address, and the time.
    next: Option<(usize, u64)>,
}

/// Returns the bound of a planned move. The documented one applies to an optimized build. That of a debug build is still far below
/// the 2 s of any takeover without a release.
pub(super) fn gap_max(profile: Profile) -> Duration {
    match profile {
        Profile::Release => Scenario::Stop.bounds(DEFAULT).gap.unwrap_or_default(),
        Profile::Dev => Duration::from_millis(500),
    }
}

/// Returns the planned moves and the harm in a record. `lost` returns the machine's delay between two instants.
pub(super) fn check(
    record: &Record,
    windows: &[Window],
    gap_max: Duration,
    lateness: &mut Lateness,
    lost: &dyn Fn(u64, u64) -> Duration,
) -> (Vec<Move>, Vec<String>) {
    let (mut moves, mut harm) = (Vec::new(), Vec::new());
    for (service, vip) in ASKED.into_iter().enumerate() {
        let (address, overlap) = (VIPS[vip], record.overlap(vip));
        harm.extend((!overlap.is_zero()).then(|| format!("{address} was on two nodes for {overlap:.2?}")));
        let (mut gaps, mut unused) = (record.gaps(vip), windows.to_vec());
        for Removal { node, at_ns, next } in removals(record, vip) {
            let until_ns = next.map_or(record.end_ns, |(_, at_ns)| at_ns);
            let gap = record.longest(vip, at_ns, until_ns + 1).max(between(at_ns, until_ns));
            gaps.retain(|gap| gap.to_ns <= at_ns || gap.from_ns > until_ns);
            let window =
                unused.iter().position(|it| it.node == node && (it.from_ns..=it.to_ns).contains(&at_ns));
            if let Some(window) = window.filter(|_| next.is_some_and(|(next, _)| next != node)) {
                unused.remove(window);
                harm.extend(lateness.check_latency(
                    &format!("the move of {address}"),
                    gap,
                    gap_max,
                    lost(at_ns, until_ns),
                ));
                moves.push(Move { service, gap });
            } else {
                harm.push(format!(
                    "{address} left n{} without a planned move, and was down for {gap:.2?}",
                    node + 1
                ));
            }
        }
        for gap in gaps {
            let what = format!("a response from {address}, which stayed in place,");
            harm.extend(lateness.check_latency(&what, gap.took(), BLACK_HOLE, lost(gap.from_ns, gap.to_ns)));
        }
    }
    (moves, harm)
}

fn removals(record: &Record, vip: usize) -> Vec<Removal> {
    let holders = record
        .sights
        .iter()
        .map(|sight| (sight.has.iter().position(|has| has & (1 << vip) != 0), sight.at_ns));
    let mut holders: Vec<_> = holders.collect();
    holders.dedup_by_key(|(holder, _)| *holder);
    let removal = |index: usize| {
        let next = holders[index..].iter().find_map(|(holder, at_ns)| Some(((*holder)?, *at_ns)));
        Some(Removal { node: holders[index - 1].0?, at_ns: holders[index].1, next })
    };
    (1..holders.len()).filter_map(removal).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lateness::Pass;
    use crate::vips::record::Sight;

    const MS: u64 = 1_000_000;

    /// Checks the first service's holders from each millisecond on, while n1 may be vacated between 100 and 500 ms.
    fn verdict(holders: &[(u64, [u32; 2])]) -> (usize, String) {
        let sights =
            holders.iter().map(|(at_ms, has)| Sight { at_ns: at_ms * MS, has: has.to_vec() }).collect();
        let record = Record { sights, end_ns: 1_000 * MS, ..Record::default() };
        let windows = [Window { node: 0, from_ns: 100 * MS, to_ns: 500 * MS }];
        let (moves, harm) =
            check(&record, &windows, gap_max(Profile::Release), &mut Lateness::new(Pass::First), &|_, _| {
                Duration::ZERO
            });
        (moves.len(), harm.join("; "))
    }

    #[test]
    fn only_a_prompt_move_within_a_window_is_harmless() {
        let (first, none, second) = ([1, 0], [0, 0], [0, 1]);
        assert_eq!(verdict(&[(0, first)]), (0, String::new()));
        assert_eq!(verdict(&[(0, first), (200, none), (300, second)]), (1, String::new()));
        for (holders, expected) in [
            (&[(0, first), (200, none), (450, second)][..], "took 250"),
            (&[(0, first), (600, none), (700, second)], "left n1 without a planned move"),
            (&[(0, first), (200, none), (210, first)], "down for 10"),
            (&[(0, first), (200, none)], "down for 800"),
            (&[(0, second), (200, first)], "left n2 without a planned move"),
            (&[(0, first), (200, [1, 1]), (210, second)], "on two nodes"),
        ] {
            let (_, harm) = verdict(holders);
            assert!(harm.contains(expected), "{holders:?}: {harm}");
        }
    }
}
