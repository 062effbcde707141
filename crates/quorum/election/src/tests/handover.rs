//! Handovers on request and to a node of higher priority.

use super::*;

#[test]
fn a_handover_goes_to_a_live_candidate_which_claims_first() {
    let ask = |to: Option<&str>| Event::Handover { ticket: 7, to: to.map(|to| to.parse().unwrap()) };
    let done = |outcome| Effect::HandoverDone { ticket: 7, outcome };
    let other: NodeId = "other".parse().unwrap();

    let mut bench = Bench::candidate();
    assert_eq!(bench.event(ask(None)), [done(Err(HandoverError::NotLeading { leader: None }))]);
    let mut bench = Bench::serving();
    bench.event(ask(None));
    let effects = bench.surveyed(survey(1, &["me"]));
    assert!(effects.contains(&done(Err(HandoverError::NoCandidateReady))), "{effects:?}");
    bench.event(ask(Some("absent")));
    let effects = bench.surveyed(survey(1, &["me", "other"]));
    assert!(matches!(&effects[..], [Effect::HandoverDone { outcome: Err(_), .. }, ..]), "{effects:?}");
    assert_eq!(bench.core.standing(), Standing::Elected(Epoch(1)), "refused without a gap");

    bench.event(ask(Some("other")));
    bench.surveyed(survey(1, &["me", "a", "other"]));
    assert_eq!(bench.core.standing(), Standing::Resigning(Epoch(1)));
    let effects = bench.event(Event::EffectsEnded(Epoch(1)));
    assert_eq!(release(&effects), Some(&Release::Handover { to: other.clone() }));
    bench.seen(Seen::Released { epoch: Epoch(1) });
    let effects = bench.seen(Seen::Leader(None));
    assert!(!effects.contains(&REGISTER), "it left the line to the target");
    let effects = bench.seen(Seen::Leader(leader("other", 3)));
    assert!(effects.contains(&done(Ok(other))) && effects.contains(&REGISTER), "{effects:?}");
}

#[test]
fn a_handover_to_a_dead_target_still_deletes_leader() {
    let mut bench = Bench::serving();
    bench.event(Event::Handover { ticket: 7, to: None });
    bench.surveyed(survey(1, &["me", "other"]));
    bench.event(Event::EffectsEnded(Epoch(1)));
    bench.seen(Seen::ReleaseFailed { epoch: Epoch(1) });
    assert_eq!(release(&bench.pass(ms(500))), Some(&Release::Plain));
}

#[test]
fn a_node_of_higher_priority_takes_over_unless_held_down() {
    let other: NodeId = "other".parse().unwrap();
    let better = |terms: Terms| Survey {
        terms,
        priorities: [(other.clone(), 5)].into(),
        ..survey(1, &["me", "other"])
    };
    let mut bench = Bench::serving();
    bench.pass(ms(10_000));
    bench.surveyed(better(Terms::default()));
    bench.pass(ms(1_999));
    bench.surveyed(better(Terms::default()));
    assert_eq!(bench.core.standing(), Standing::Elected(Epoch(1)), "not yet");
    bench.surveyed(survey(1, &["me"]));
    bench.surveyed(better(Terms::default()));
    bench.pass(ms(1_999));
    bench.surveyed(better(Terms::default()));
    assert_eq!(bench.core.standing(), Standing::Elected(Epoch(1)), "it was away in between");
    bench.pass(ms(1));
    bench.surveyed(better(Terms::default()));
    assert_eq!(bench.core.standing(), Standing::Resigning(Epoch(1)));
    assert_eq!(
        release(&bench.event(Event::EffectsEnded(Epoch(1)))),
        Some(&Release::Handover { to: other.clone() })
    );

    let hold = HoldDown { first: ms(60_000), max: ms(60_000) };
    let mut failed = Terms::default();
    failed.fail(&other, INCARNATION, Epoch(0), "test", hold);
    let mut repaired = Terms::default();
    repaired.fail(&other, Incarnation::from_u128(0), Epoch(0), "test", hold);
    for (terms, yields_after_s) in [(failed, None), (repaired, Some(60..64))] {
        let mut bench = Bench::serving();
        let mut yielded = None;
        for second in 0..110 {
            bench.pass(ms(1_000));
            bench.surveyed(better(terms.clone()));
            if bench.core.standing() != Standing::Elected(Epoch(1)) {
                yielded.get_or_insert(second);
            }
        }
        match yields_after_s {
            Some(range) => assert!(yielded.is_some_and(|at| range.contains(&at)), "{yielded:?}"),
            None => assert_eq!(yielded, None, "its last term failed in this very life"),
        }
    }
}
