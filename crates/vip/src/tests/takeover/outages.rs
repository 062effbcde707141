//! Failsafe mode: random faults, and single faults in an otherwise healthy cluster.

use failpoints::{Bug, Failpoints};

use super::failsafe::PATIENCE_MS;
use super::simulation::{NODES, Setup, Simulation};

fn setup(seed: u64) -> Setup {
    Setup { failsafe: true, ..Setup::drawn(seed) }
}

/// Returns a cluster without random faults in which n0 has the address.
fn healthy(seed: u64, failpoints: Failpoints) -> Simulation {
    let mut simulation = Simulation::new(seed, setup(seed), failpoints);
    simulation.well = true;
    simulation.run_until(8_000);
    assert_eq!(holders(&simulation), [0], "{}", simulation.trace());
    let ticks = simulation.counts.ticks;
    simulation.run_until(12_000);
    assert_eq!((simulation.counts.asks, simulation.counts.ticks), (0, ticks), "a healthy cluster is idle");
    simulation
}

fn holders(simulation: &Simulation) -> Vec<usize> {
    (0..NODES).filter(|n| simulation.nodes[*n].kernel.is_some()).collect()
}

/// Runs for `ms` milliseconds, and returns the nodes that have the address then.
fn after(simulation: &mut Simulation, ms: u64) -> Vec<usize> {
    simulation.run_until(simulation.now + ms);
    assert_eq!(simulation.violation, None, "{}", simulation.trace());
    holders(simulation)
}

#[test]
fn no_two_kernels_have_the_address_during_outages_and_partitions() {
    let (mut promises, mut resumes) = (0, 0);
    let runs = crate::tests::sized(18, 120);
    for seed in 0..runs {
        let mut simulation = Simulation::new(seed, setup(seed), Failpoints::none());
        simulation.live().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        promises += simulation.counts.promises;
        resumes += simulation.counts.resumes;
    }
    assert!(promises > runs * 3 && resumes > runs / 4, "{promises} promises, {resumes} resumed tenures");
}

#[test]
fn an_outage_alone_causes_no_gap() {
    for seed in 0..36 {
        let duration = if seed == 0 { 300_000 } else { [700, 2_500, 25_000][seed as usize / 12] };
        let mut simulation = healthy(seed, Failpoints::none());
        simulation.begin_outage(seed % 12 < 6);
        after(&mut simulation, duration);
        // The holder returns last, in some runs after its old session has expired.
        for n in (0..NODES).rev() {
            simulation.cut(n, false);
            after(&mut simulation, seed % 5 * 1_500);
        }
        assert_eq!(after(&mut simulation, 5_000), [0]);
        let asks = simulation.counts.asks;
        after(&mut simulation, 3_000);
        let counts = &simulation.counts;
        let changes = (counts.takes, counts.hooks, counts.expired_by_kernel);
        assert_eq!((changes, counts.asks), ((1, 1, 0), asks), "seed {seed}: {}", simulation.trace());
        let session = simulation.service.holder.as_ref().map(|holder| holder.session);
        assert_eq!(session, simulation.nodes[0].session, "seed {seed}");
    }
}

#[test]
fn the_address_returns_after_a_peer_has_rebooted_during_an_outage() {
    let mut simulation = healthy(0, Failpoints::none());
    simulation.begin_outage(true);
    assert_eq!(after(&mut simulation, 10_000), [0]);
    simulation.partition = Some([0, 2]);
    simulation.crash(2, true);
    assert_eq!(after(&mut simulation, 2_100), [0; 0]);
    assert_eq!(after(&mut simulation, 10_000), [0; 0]);
    simulation.partition = None;
    assert_eq!(after(&mut simulation, 600), [0]);
}

#[test]
fn a_holder_that_alone_is_cut_off_is_replaced_after_the_leaders_patience() {
    for seed in 0..4 {
        let mut simulation = healthy(seed, Failpoints::none());
        simulation.cut(0, true);
        assert_eq!(after(&mut simulation, PATIENCE_MS), [0]);
        // An overdue probe, the last promise, a turn and the grace.
        assert_eq!(after(&mut simulation, 1_100 + 2_000 + 300 + 2_100), [1], "{}", simulation.trace());
        assert!(simulation.nodes[0].core.as_ref().is_some_and(|core| core.is_finished()));
    }
}

#[test]
fn finds_planted_majority_promise() {
    for (failpoints, is_found) in [(Failpoints::none(), false), (Bug::MajorityPromise.planted(), true)] {
        let mut simulation = healthy(0, failpoints);
        simulation.partition = Some([0, 1]);
        simulation.cut(0, true);
        simulation.cut(2, true);
        simulation.run_until(60_000);
        let violation = simulation.violation.clone().unwrap_or_default();
        assert_eq!(violation.contains("two kernels"), is_found, "{}", simulation.trace());
        assert!(holders(&simulation).contains(&1));
    }
}
