//! Invariant 11: an impaired leader hands over if, and only if, another candidate has better connectivity.

use failpoints::Bug;

use super::*;

const FINE: Reach = Reach { reached: 2, unreachable: 0, coordination_fails: false, stalled: false, round: 0 };
const MISSES_ONE: Reach = Reach { reached: 1, unreachable: 1, ..FINE };
const ISOLATED: Reach = Reach { reached: 0, unreachable: 2, ..FINE };
const CANNOT_WRITE: Reach = Reach { coordination_fails: true, ..FINE };
const STALLED: Reach = Reach { stalled: true, ..FINE };

/// A survey in which `me` leads, with the reports of `me`, `a` and `b`.
fn reported(reports: [Option<Reach>; 3]) -> Survey {
    let mut survey = Survey { leader: leader("me", 1), ..survey(1, &["me", "a", "b"]) };
    survey.candidates.iter_mut().zip(reports).for_each(|(candidate, reach)| candidate.reach = reach);
    survey
}

/// Repeats a survey after the hysteresis has elapsed, and returns the leader's reason for resigning, if any.
fn verdict(mut bench: Bench, survey: &Survey) -> Option<ResignReason> {
    bench.surveyed(survey.clone());
    assert_eq!(bench.core.resigning(), None, "one survey is not enough");
    bench.pass(ms(2_000));
    bench.surveyed(survey.clone());
    bench.core.resigning().map(|resignation| resignation.why.clone())
}

fn successor(survey: &Survey) -> Option<String> {
    verdict(Bench::serving(), survey).map(|why| why.successor().unwrap().to_string())
}

fn failed(mut survey: Survey, node: &str, times: u64) -> Survey {
    for epoch in 0..times {
        let hold = HoldDown { first: ms(0), max: ms(0) };
        survey.terms.fail(&node.parse().unwrap(), INCARNATION, Epoch(epoch), "it failed", hold);
    }
    survey
}

#[test]
fn a_leader_hands_over_only_to_a_candidate_that_does_strictly_better() {
    let unaware = Reach { reached: 1, ..FINE };
    for (reports, expected) in [
        ([Some(ISOLATED), Some(MISSES_ONE), Some(MISSES_ONE)], Some("a")),
        ([Some(MISSES_ONE), Some(MISSES_ONE), Some(FINE)], Some("b")),
        ([Some(ISOLATED), Some(MISSES_ONE), Some(FINE)], Some("b")),
        ([Some(CANNOT_WRITE), Some(CANNOT_WRITE), Some(MISSES_ONE)], Some("b")),
        // One broken follower, whatever it reports about itself.
        ([Some(MISSES_ONE), Some(MISSES_ONE), Some(ISOLATED)], None),
        ([None, Some(FINE), Some(ISOLATED)], None),
        // ZooKeeper fails for all.
        ([Some(Reach { stalled: true, ..CANNOT_WRITE }), Some(CANNOT_WRITE), Some(CANNOT_WRITE)], None),
        ([Some(ISOLATED), Some(CANNOT_WRITE), Some(CANNOT_WRITE)], None),
        // Candidates of an older release, or that have not measured yet.
        ([Some(ISOLATED), None, None], None),
        // A candidate whose results are older than the leader's failure.
        ([Some(Reach { round: 7, ..MISSES_ONE }), Some(FINE), None], None),
        // A candidate that is not yet aware of the member that the leader cannot reach.
        ([Some(MISSES_ONE), Some(unaware), None], None),
    ] {
        assert_eq!(successor(&reported(reports)).as_deref(), expected, "{reports:?}");
    }
}

#[test]
fn a_leader_that_recovers_within_the_hysteresis_stays() {
    let mut bench = Bench::serving();
    let outdone = reported([Some(ISOLATED), Some(FINE), None]);
    for _ in 0..10 {
        let effects = [bench.surveyed(outdone.clone()), bench.pass(ms(1_500))].concat();
        assert!(effects.contains(&Effect::Survey), "it polls the reports");
        bench.surveyed(reported([None, Some(FINE), None]));
        bench.pass(ms(500));
    }
    assert_eq!(bench.core.standing(), Standing::Elected(Epoch(1)));
}

#[test]
fn a_priority_does_not_bring_an_impaired_node_back() {
    let preferred = |reports| Survey { priorities: [("a".parse().unwrap(), 9)].into(), ..reported(reports) };
    assert_eq!(successor(&preferred([None, Some(MISSES_ONE), None])), None);
    assert_eq!(successor(&preferred([Some(MISSES_ONE), Some(ISOLATED), None])), None);
    assert_eq!(successor(&preferred([Some(MISSES_ONE), None, None])), None);
    assert_eq!(successor(&preferred([Some(MISSES_ONE), Some(MISSES_ONE), None])).as_deref(), Some("a"));
    assert_eq!(successor(&preferred([None, None, None])).as_deref(), Some("a"));
}

#[test]
fn impaired_candidates_are_last_in_line_unless_an_operator_names_them() {
    let mut survey = reported([Some(CANNOT_WRITE), Some(ISOLATED), None]);
    let line = |survey: &Survey| {
        let line = order::line(survey, &HoldDowns::default(), Instant::default());
        line.iter().map(|ranked| ranked.node.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(line(&survey), ["b", "a", "me"]);
    survey.target = Some("a".parse().unwrap());
    assert_eq!(line(&survey), ["a", "b", "me"]);
}

#[test]
fn an_unexplained_stall_causes_one_attempt_and_no_storm() {
    let stalled = reported([Some(STALLED), Some(FINE), Some(FINE)]);
    assert_eq!(verdict(Bench::serving(), &stalled), Some(ResignReason::Stalled));

    let successor_of_a_stall = || {
        let mut bench = Bench::serving();
        bench.surveyed(reported([None, Some(STALLED), None]));
        bench
    };
    assert_eq!(verdict(successor_of_a_stall(), &stalled), None);
    let mut bench = successor_of_a_stall();
    bench.pass(ms(120_000));
    assert_eq!(verdict(bench, &stalled), Some(ResignReason::Stalled));
}

#[test]
fn a_candidate_that_repeatedly_failed_to_serve_is_passed_over() {
    let outdone = reported([Some(ISOLATED), Some(FINE), Some(MISSES_ONE)]);
    assert_eq!(successor(&failed(outdone.clone(), "a", 1)).as_deref(), Some("a"));
    assert_eq!(successor(&failed(outdone, "a", 2)).as_deref(), Some("b"));
}

fn planted(bug: Bug) -> Bench {
    let mut bench = Bench::serving();
    bench.core.settings = Arc::new(Settings { failpoints: bug.planted(), ..settings("me") });
    bench
}

#[test]
fn finds_planted_ignore_unreachable() {
    let survey = reported([Some(ISOLATED), Some(MISSES_ONE), None]);
    assert!(successor(&survey).is_some());
    assert_eq!(verdict(planted(Bug::IgnoreUnreachable), &survey), None);
}

#[test]
fn finds_planted_ignore_stall() {
    let survey = reported([Some(Reach { stalled: true, ..CANNOT_WRITE }), Some(FINE), None]);
    assert!(successor(&survey).is_some());
    assert_eq!(verdict(planted(Bug::IgnoreStall), &survey), None);
}

#[test]
fn a_former_leader_that_cannot_release_gives_up_its_session() {
    let joins = |effects: Vec<Effect>| effects.iter().any(|effect| matches!(effect, Effect::Join { .. }));
    let mut bench = Bench::serving();
    bench.event(Event::Resign { reason: "the link is slow".into() });
    assert!(!joins(bench.pass(ms(4_000))), "the session fences effects that have not ended");
    assert!(release(&bench.event(Event::EffectsEnded(Epoch(1)))).is_some());
    bench.seen(Seen::ReleaseFailed { epoch: Epoch(1) });
    assert!(release(&bench.pass(ms(500))).is_some());
    assert!(!joins(bench.pass(ms(2_499))));
    assert!(joins(bench.pass(ms(1))));
    assert!(!bench.core.may_own_leader());
}

#[test]
fn a_successor_that_is_suspended_at_once_waits_longer_before_it_resigns() {
    let suspended_for = |served_ms| {
        let mut bench = Bench::candidate();
        bench.surveyed(survey(1, &["me", "other"]));
        bench.seen(Seen::Claimed { epoch: Epoch(2) });
        bench.event(Event::Serving(Epoch(2)));
        bench.pass(ms(served_ms));
        bench.seen(Seen::LeaseLapsed { epoch: Epoch(2) });
        (1..100).find(|_| bench.pass(ms(1_000)).contains(&Effect::DropLease { epoch: Epoch(2) }))
    };
    assert_eq!((suspended_for(4_999), suspended_for(5_000)), (Some(24), Some(6)));
}

#[test]
fn a_slow_link_delays_a_claim_until_it_recovers_or_for_a_limited_time() {
    let claims =
        |bench: &mut Bench| bench.surveyed(survey(0, &["me"])).contains(&Effect::Claim { expect: 0 });
    for recovers in [true, false] {
        let mut bench = Bench::candidate();
        bench.event(Event::SlowLink(true));
        bench.pass(ms(9_999));
        assert!(!claims(&mut bench));
        let effects = if recovers { bench.event(Event::SlowLink(false)) } else { bench.pass(ms(1)) };
        assert!(effects.contains(&Effect::Survey), "{effects:?}");
        assert!(claims(&mut bench));
    }
}

/// Suspends a leader for each of `spans`, with `gap` between them. Returns how many of the suspensions it survives.
fn survived(mut bench: Bench, others: &[&str], gap: u64, spans: &[u64]) -> usize {
    let Standing::Elected(epoch) = bench.core.standing() else { panic!("not the leader") };
    let candidates = [&["me"], others].concat();
    bench.surveyed(Survey { leader: leader("me", epoch.0), ..survey(epoch.0 as i32, &candidates) });
    let survives = |span: &&u64| {
        bench.pass(ms(gap));
        bench.seen(Seen::LeaseLapsed { epoch });
        bench.pass(ms(**span));
        bench.seen(Seen::LeaseHeld { epoch });
        bench.seen(Seen::ResumeChecked { epoch, unchanged: Some(true) });
        bench.core.standing() == Standing::Elected(epoch)
    };
    spans.iter().take_while(survives).count()
}

#[test]
fn a_leader_resigns_after_a_series_of_suspensions() {
    assert_eq!(survived(Bench::serving(), &["a"], 4_000, &[3_000, 900, 100]), 2);
    assert_eq!(survived(Bench::serving(), &["a"], 4_000, &[700; 9]), 4);
    assert_eq!(survived(Bench::serving(), &["a"], 5_000, &[5_000; 9]), 9, "they are far apart");
    assert_eq!(survived(Bench::serving(), &[], 4_000, &[5_000; 9]), 9, "no other node could lead");

    let mut successor = Bench::candidate();
    successor.surveyed(survey(1, &["me", "a"]));
    successor.seen(Seen::Claimed { epoch: Epoch(2) });
    successor.event(Event::Serving(Epoch(2)));
    assert_eq!(survived(successor, &["a"], 4_000, &[5_000; 9]), 9, "the series began with the term");
}
