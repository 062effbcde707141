//! Elections among nodes whose clocks differ from ZooKeeper's.

use super::*;

/// Returns a survey in which the candidates in `off` have skewed clocks.
fn clocks(epoch: i32, candidates: &[&str], off: &[&str]) -> Survey {
    let mut survey = survey(epoch, candidates);
    for candidate in &mut survey.candidates {
        candidate.clock_off = off.contains(&candidate.node.as_str());
    }
    survey
}

#[test]
fn a_leader_with_a_wrong_clock_yields_to_a_node_with_a_right_one() {
    let rows: [(&[&str], &[&str], bool); 4] = [
        (&["me", "other"], &["me"], true),
        (&["me"], &["me"], false),
        // ZooKeeper's own clock is skewed in this case, so neither node is preferred.
        (&["me", "other"], &["me", "other"], false),
        (&["other", "me"], &["other"], false),
    ];
    for (candidates, off, yields) in rows {
        let mut bench = Bench::serving();
        if off.contains(&"me") {
            assert!(bench.event(Event::ClockOff(true)).contains(&Effect::Withdraw));
            assert!(bench.seen(Seen::Withdrawn).contains(&Effect::Register { clock_off: true }));
            bench.seen(Seen::Registered);
        }
        for _ in 0..5 {
            bench.pass(ms(1_000));
            bench.surveyed(clocks(1, candidates, off));
        }
        let leads = bench.core.standing() == Standing::Elected(Epoch(1));
        assert_eq!(leads, !yields, "{candidates:?}, off: {off:?}");
    }
}

#[test]
fn a_leader_hands_over_to_a_wrong_clock_only_if_its_own_is_wrong() {
    let other: NodeId = "other".parse().unwrap();
    for to in [None, Some(other.clone())] {
        let mut bench = Bench::serving();
        bench.event(Event::Handover { ticket: 1, to: to.clone() });
        let effects = bench.surveyed(clocks(1, &["me", "other"], &["other"]));
        let refused = |effect: &Effect| matches!(effect, Effect::HandoverDone { outcome: Err(_), .. });
        assert!(effects.iter().any(refused), "{effects:?}");
        bench.event(Event::ClockOff(true));
        bench.event(Event::Handover { ticket: 2, to });
        bench.surveyed(clocks(1, &["me", "other"], &["me", "other"]));
        assert_eq!(bench.core.standing(), Standing::Resigning(Epoch(1)));
    }
}

#[test]
fn a_node_with_a_wrong_clock_claims_last() {
    let mut bench = Bench::new();
    bench.event(Event::ClockOff(true));
    bench.seen(Seen::Leader(None));
    assert!(bench.event(Event::Ready(true)).contains(&Effect::Register { clock_off: true }));
    bench.seen(Seen::Registered);
    let line = clocks(0, &["me", "other"], &["me"]);
    assert!(!claims(&bench.surveyed(line.clone())));
    bench.pass(ms(999));
    assert!(!claims(&bench.surveyed(line.clone())), "the other one has its turn");
    bench.pass(ms(1));
    assert!(claims(&bench.surveyed(line)));
}
