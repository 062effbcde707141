use super::*;

const UNIT: Duration = Duration::from_secs(1);
const LEADER: Role = Role::Leader { uncommitted_for: Duration::ZERO };
const ASKED: Role = Role::Candidate { leader_round: Some(0) };
const CANDIDATE: Role = Role::Candidate { leader_round: None };

struct Bench {
    monitor: Monitor,
    now: Instant,
    members: Vec<u64>,
    connected_since: Option<Instant>,
    /// Probes without a response, which time out after 4 s.
    lost: Vec<Probe>,
    started: usize,
}

impl Bench {
    fn new(members: u64) -> Self {
        let now = Instant::default() + Duration::from_secs(100);
        let (members, connected_since) = ((1..=members).collect(), Some(Instant::default()));
        Self { monitor: Monitor::new(UNIT), now, members, connected_since, lost: Vec::new(), started: 0 }
    }

    /// Runs for `seconds`, during which `responds` determines each probe's result. Returns the report after each second.
    fn run(
        &mut self,
        role: Role,
        seconds: usize,
        mut responds: impl FnMut(Target) -> bool,
    ) -> Vec<Option<Reach>> {
        let mut reports = Vec::new();
        for _ in 0..seconds {
            self.monitor.observe(role, &self.members, self.connected_since, self.now);
            for probe in self.lost.extract_if(.., |probe| probe.started + UNIT * 4 <= self.now) {
                self.monitor.finished(probe, Err("timed out".to_owned()));
            }
            loop {
                let probes = self.monitor.due(&[], self.now);
                if probes.is_empty() {
                    break;
                }
                self.started += probes.len();
                for probe in probes {
                    if responds(probe.target) {
                        self.monitor.finished(probe, Ok(()))
                    } else {
                        self.lost.push(probe)
                    }
                }
            }
            assert!(self.lost.len() <= PENDING_MAX[0] + PENDING_MAX[1] + 4);
            reports.push(self.monitor.report(self.now));
            self.now = self.now + UNIT;
        }
        reports
    }
}

fn reach(reached: u32, unreachable: u32) -> Option<Reach> {
    Some(Reach { reached, unreachable, ..Reach::default() })
}

fn all_but_two(target: Target) -> bool {
    target != Target::Member(2)
}

#[test]
fn a_leader_reports_only_while_a_member_has_failed_for_five_units() {
    let mut bench = Bench::new(2);
    assert_eq!(bench.run(LEADER, 10, |_| true), [None; 10]);
    assert_eq!(bench.started, 3 * 5, "each target is probed every two units");
    assert_eq!(bench.run(LEADER, 6, all_but_two), [None, None, None, None, None, reach(1, 1)]);
    let failures: Vec<_> = bench.monitor.failures(bench.now).collect();
    assert_eq!(failures, [(Target::Member(2), UNIT * 6, "timed out")]);
    assert_eq!(bench.run(LEADER, 1, |_| true), [None]);
}

#[test]
fn a_candidate_probes_only_when_the_leader_is_impaired() {
    let mut bench = Bench::new(2);
    assert_eq!((bench.run(CANDIDATE, 5, |_| true), bench.started), (vec![None; 5], 0));
    assert_eq!(bench.run(ASKED, 3, |_| true), [None, None, reach(2, 0)]);
    assert_eq!(bench.run(CANDIDATE, 40, |_| true), [None; 40]);
    assert!(!bench.monitor.is_active());
}

#[test]
fn a_former_leader_reports_until_it_has_recovered() {
    let mut bench = Bench::new(2);
    bench.run(LEADER, 8, all_but_two);
    assert_eq!(bench.run(CANDIDATE, 100, all_but_two), [reach(1, 1); 100]);
    let reports = bench.run(CANDIDATE, 10, |_| true);
    assert_eq!((&reports[..9], reports[9]), (&[reach(1, 1); 9][..], None));
}

#[test]
fn a_candidate_misses_a_failed_member_before_the_leader_does() {
    for phase in [10, 11] {
        let (mut leader, mut candidate) = (Bench::new(2), Bench::new(2));
        leader.run(LEADER, 10, |_| true);
        candidate.run(ASKED, phase, |_| true);
        let first = |reports: Vec<_>| reports.iter().position(|report| *report == reach(1, 1)).unwrap();
        assert!(first(candidate.run(ASKED, 9, all_but_two)) <= first(leader.run(LEADER, 9, all_but_two)));
    }
}

#[test]
fn a_member_that_works_intermittently_makes_no_candidate_look_better() {
    // xorshift, so that the losses of the two nodes are independent.
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut responds = |percent: u64, target: Target| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        all_but_two(target) || state % 100 < percent
    };
    for percent in [10, 30, 50, 70] {
        let (mut leader, mut candidate) = (Bench::new(2), Bench::new(2));
        let (mut better_for, mut reported) = (0, 0);
        for _ in 0..3_600 {
            let leader_impaired = leader.run(LEADER, 1, |target| responds(percent, target))[0].is_some();
            let theirs =
                candidate.run(Role::Candidate { leader_round: leader_impaired.then_some(0) }, 1, |target| {
                    responds(percent, target)
                });
            reported += usize::from(leader_impaired);
            better_for = if leader_impaired && theirs[0] == reach(2, 0) { better_for + 1 } else { 0 };
            assert!(better_for <= 2, "the election would hand over at {percent} %");
        }
        assert!(reported > 0 || percent > 50);
    }
}

#[test]
fn an_outage_of_zookeeper_is_not_reported_as_a_fault_of_the_leader() {
    let mut bench = Bench::new(2);
    let stalled = Role::Leader { uncommitted_for: UNIT * 20 };
    let members_only = |target| target != Target::Coordination;
    bench.connected_since = None;
    assert_eq!(bench.run(stalled, 20, members_only), [None; 20]);
    assert_eq!(bench.monitor.stall(), Some(UNIT * 20), "the status shows it all the same");
    bench.connected_since = Some(bench.now);
    let own = Reach { reached: 2, unreachable: 0, coordination_fails: true, stalled: true, round: 0 };
    assert_eq!(bench.run(stalled, 6, members_only), [None, None, None, None, None, Some(own)]);
}

#[test]
fn a_node_that_is_alone_probes_nothing_and_still_notices_a_stall() {
    let mut bench = Bench::new(0);
    assert_eq!(bench.run(Role::Leader { uncommitted_for: UNIT * 5 }, 3, |_| true), [None; 3]);
    assert_eq!((bench.started, bench.monitor.stall()), (0, Some(UNIT * 5)));
}

#[test]
fn a_large_cluster_is_probed_at_a_bounded_rate_and_an_isolated_leader_still_reports() {
    let mut bench = Bench::new(1_000);
    bench.run(LEADER, 50, |_| true);
    bench.started = 0;
    bench.run(LEADER, 250, |_| true);
    assert!(bench.started <= 250 * (ROUTINE_RATE_MAX as usize + 1), "{}", bench.started);
    let reports = bench.run(LEADER, 10, |target| target == Target::Coordination);
    assert!(reports[9].is_some_and(|report| report.unreachable > 1), "{reports:?}");
}

#[test]
fn a_candidate_of_a_large_cluster_does_not_rely_on_old_results() {
    let (mut leader, mut candidate) = (Bench::new(200), Bench::new(200));
    let without_a_rack = |target| !matches!(target, Target::Member(1..=20));
    let first = leader.run(LEADER, 60, without_a_rack)[59].unwrap();
    let theirs = candidate.run(Role::Candidate { leader_round: Some(first.round) }, 60, without_a_rack)[59];
    assert_eq!((first.unreachable, theirs), (20, Some(first)), "failing members starve no probe");

    let another = |target| without_a_rack(target) && target != Target::Member(150);
    let second = leader.run(LEADER, 40, another)[39].unwrap();
    assert_ne!(second.round, first.round);
    let reports = candidate.run(Role::Candidate { leader_round: Some(second.round) }, 10, another);
    assert!(reports.iter().flatten().all(|report| report.reached <= second.reached), "{reports:?}");
    assert_eq!(reports[9], Some(second));
}

#[test]
fn a_hundred_slow_members_are_probed_at_a_bounded_rate_and_a_handover_still_precedes_the_fence() {
    let (mut leader, mut candidate) = (Bench::new(99), Bench::new(99));
    leader.run(LEADER, 30, |_| true);
    leader.started = 0;
    let reports = leader.run(LEADER, 30, |target| target == Target::Coordination);
    assert!(leader.started <= 30 * (RATE_MAX as usize + 1), "{}", leader.started);
    let impaired = reports.iter().position(Option::is_some).unwrap();
    let proven = candidate.run(ASKED, 30, |_| true).iter().position(|it| *it == reach(99, 0)).unwrap();
    assert!(impaired + proven <= 17, "{impaired} + {proven}");
}

#[test]
fn a_starved_node_probes_slowly_and_discards_the_results_when_it_recovers() {
    let mut bench = Bench::new(99);
    bench.monitor.set_starved(true);
    let reports = bench.run(ASKED, 20, |_| false);
    assert!(bench.started <= 20 * (STARVED_RATE_MAX as usize + 1), "{}", bench.started);
    assert!(reports[19].is_some_and(|report| report.is_impaired()));

    bench.monitor.set_starved(false);
    bench.started = 0;
    assert_eq!((bench.run(CANDIDATE, 5, |_| true), bench.started), (vec![None; 5], 0));
}

#[test]
fn a_candidate_does_not_linger_soon_after_starvation() {
    let mut bench = Bench::new(4);
    for is_starved in [true, false] {
        bench.monitor.set_starved(is_starved);
        bench.run(ASKED, 4, |_| true);
        bench.run(CANDIDATE, 1, |_| true);
        assert!(!bench.monitor.is_active());
    }
    bench.run(CANDIDATE, LINGER as usize, |_| true);
    bench.run(ASKED, 4, |_| true);
    bench.run(CANDIDATE, 10, |_| true);
    assert!(bench.monitor.is_active());
}
