//! Simulates three nodes that compete for one address. The model has a coordination service whose sessions expire, a network that
//! delays messages, loses responses and is partitioned, kernels that remove addresses about a second late, processes that are
//! killed, paused (even between two instructions) and restarted, and guards that may fail. After every step no two kernels may
//! have the address.
//!
//! Some parts are deliberately worse than reality: peers' reports and assignments change at random, and probes of the network are
//! unreliable, so that they protect nothing.
//!
//! The tests in this file run without failsafe mode, and those in `outages` with it.

mod failsafe;
mod faults;
mod kernel;
mod messages;
mod outages;
mod process;
mod service;
mod simulation;

use failpoints::{Bug, Failpoints};
use simulation::{Setup, Simulation};

/// Number of runs within which an injected bug has to be found.
const HUNT: u64 = 1500;

fn run(seed: u64, failpoints: &Failpoints) -> Result<Simulation, String> {
    let mut simulation = Simulation::new(seed, Setup::drawn(seed), failpoints.clone());
    simulation.live()?;
    Ok(simulation)
}

#[test]
fn no_two_kernels_have_the_address_and_everything_recovers() {
    let (mut takes, mut waits, mut puts, mut dead) = (0, 0, 0, 0);
    // Each run is a minute and a half of simulated time.
    let runs = super::sized(40, 120);
    for seed in 0..runs {
        match run(seed, &Failpoints::none()) {
            Ok(simulation) => {
                takes += simulation.counts.takes;
                waits += simulation.counts.waits;
                puts += simulation.counts.puts;
                dead += simulation.counts.expired_by_kernel;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    // The runs prove nothing unless they exercise the protocol.
    assert!(takes > runs * 5, "{takes} takes");
    assert!(waits > runs * 2, "{waits} of them waited for a term that was not free");
    assert!(puts > runs * 30, "{puts} writings of the address");
    assert!(dead > runs / 4, "{dead} addresses were removed by the kernel alone");
}

#[test]
fn a_seed_is_a_history() {
    let trace = |seed| run(seed, &Failpoints::none()).expect("it holds").trace().to_owned();
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

/// Asserts that the first seed that exposes `bug` reports the `expected` violation.
fn hunt(bug: Bug, expected: &str) {
    hunt_past(bug, "nothing", expected);
}

/// Like [`hunt`], but skips a `harmless` consequence of the bug that may be found first.
fn hunt_past(bug: Bug, harmless: &str, expected: &str) {
    let failpoints = bug.planted();
    for seed in 0..HUNT {
        if let Err(error) = run(seed, &failpoints) {
            if error.contains(harmless) {
                continue;
            }
            assert!(error.contains(expected), "seed {seed} found something else: {error}");
            return;
        }
    }
    panic!("{bug:?} was not found in {HUNT} runs");
}

#[test]
fn finds_planted_no_takeover_grace() {
    hunt(Bug::NoTakeoverGrace, "did not wait");
}

#[test]
fn finds_planted_own_grace_only() {
    hunt(Bug::OwnGraceOnly, "did not wait");
}

#[test]
fn finds_planted_refresh_unproved() {
    hunt(Bug::RefreshUnproved, "the kernel may keep it");
}

#[test]
fn finds_planted_release_before_removal() {
    hunt(Bug::ReleaseBeforeRemoval, "released");
}

#[test]
fn finds_planted_keep_on_without_session() {
    // With this bug, a release that was lost with its session is awaited forever.
    hunt_past(Bug::KeepOnWithoutSession, "did not recover", "outside of its lease");
}

/// The bug must cause an actual duplicate address, not only a violation of the waiting rule.
#[test]
#[ignore = "long: checks the tests with a planted bug"]
fn a_missing_grace_is_seen_in_the_kernels() {
    let failpoints = Bug::NoTakeoverGrace.planted();
    let seen = (0..HUNT).any(|seed| {
        let mut simulation = Simulation::new(seed, Setup::drawn(seed), failpoints.clone());
        simulation.only_kernels = true;
        simulation.live().is_err_and(|error| error.contains("two kernels"))
    });
    assert!(seen, "not in {HUNT} runs");
}
