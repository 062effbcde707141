//! Fault scripts for the simulation, and the properties that must hold under them.

use proptest::prelude::*;

use super::*;

fn faults() -> impl Strategy<Value = Vec<(u64, Fault)>> {
    let node = 0..3_usize;
    let fault = prop_oneof![
        3 => (node.clone(), 100..9_000_u64).prop_map(|(node, down_ms)| Fault::Crash { node, down_ms }),
        4 => (node.clone(), 50..9_000_u64).prop_map(|(node, ms)| Fault::Cut { node, ms }),
        1 => (50..14_000_u64).prop_map(|ms| Fault::CutAll { ms }),
        3 => (node.clone(), 1..4_u8).prop_map(|(node, count)| Fault::LoseAnswers { node, count }),
        1 => (node.clone(), 100..5_000_u64).prop_map(|(node, ms)| Fault::Unready { node, ms }),
        2 => (node.clone(), 10..90_000_u64).prop_map(|(node, ms)| Fault::ClockOff { node, ms }),
        1 => (node.clone(), -1..3_i32).prop_map(|(node, priority)| Fault::Priority { node, priority }),
        2 => node.clone().prop_map(|node| Fault::Handover { node }),
        1 => node.prop_map(|node| Fault::AskResign { node }),
    ];
    prop::collection::vec((0..60_000_u64, fault), 0..25)
}

fn manner() -> impl Strategy<Value = Manner> {
    let serves = prop_oneof![8 => (5..1_500_u64).prop_map(Some), 1 => Just(None)];
    let ends = prop_oneof![8 => 1..800_u64, 1 => Just(30_000_u64)];
    (serves, ends).prop_map(|(serves_after_ms, ends_after_ms)| Manner { serves_after_ms, ends_after_ms })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn safe_under_faults_and_recovers(
        seed in any::<u64>(),
        faults in faults(),
        mut manners in prop::collection::vec(manner(), 3),
    ) {
        // Recovery requires at least one node that can serve.
        manners[2].serves_after_ms = Some(50);
        let mut simulation = Simulation::new(&manners, seed);
        for (when, fault) in faults {
            simulation.after(when, Action::Inject(fault));
        }
        simulation.run(ms(75_000));
        // Long enough for work that takes 30 s to stop, and for hold-downs of 12 s to expire.
        simulation.run(ms(90_000));
        for _ in 0..100 {
            simulation.run(ms(500));
            prop_assert!(simulation.serving().is_some(), "nobody serves, or somebody flaps: {simulation:#?}");
        }
    }
}

#[test]
fn a_dead_leader_is_replaced_by_the_next_in_line_at_once() {
    let manner = Manner { serves_after_ms: Some(20), ends_after_ms: 20 };
    let mut simulation = Simulation::new(&[manner; 3], 7);
    simulation.run(ms(2_000));
    let first = simulation.serving().expect("one leads");
    let before = simulation.zk.epoch;
    simulation.inject(Fault::Crash { node: first, down_ms: 60_000 });
    simulation.run(TIMEOUT + ms(TICK_MS) + ms(500));
    let second = simulation.serving().expect("another leads within T + tick + 0.5 s");
    assert!(second != first && simulation.zk.epoch > before);
}

#[test]
fn a_short_disconnection_resumes_the_same_epoch() {
    let manner = Manner { serves_after_ms: Some(20), ends_after_ms: 20 };
    for cut in [100, 1_000, 2_500, 3_900] {
        let mut simulation = Simulation::new(&[manner; 3], cut);
        simulation.run(ms(2_000));
        let (leader, epoch) = (simulation.serving().expect("one leads"), simulation.zk.epoch);
        simulation.inject(Fault::Cut { node: leader, ms: cut });
        simulation.run(ms(cut + 1_500));
        assert_eq!((simulation.serving(), simulation.zk.epoch), (Some(leader), epoch), "cut for {cut} ms");
    }
}

#[test]
#[should_panic(expected = "leader deleted under living effects (invariant 10)")]
fn the_simulation_detects_a_leader_deleted_too_early() {
    let manner = Manner { serves_after_ms: Some(20), ends_after_ms: 500 };
    let mut simulation = Simulation::with_failpoints(&[manner; 3], 7, Bug::EarlyDelete.planted());
    simulation.run(ms(2_000));
    let leader = simulation.serving().expect("one leads");
    simulation.inject(Fault::AskResign { node: leader });
    simulation.run(ms(1_000));
}

#[test]
#[should_panic(expected = "two leaders in epoch 1 (invariant 1)")]
fn the_simulation_detects_leadership_implied_by_rank() {
    let manner = Manner { serves_after_ms: Some(20), ends_after_ms: 500 };
    Simulation::with_failpoints(&[manner; 3], 7, Bug::ImpliedLeadership.planted()).run(ms(30_000));
}
