use super::*;

const STEP: Duration = Duration::from_millis(20);

struct Bench {
    checks: Checks,
    others: Peers,
    now: Instant,
}

fn name(index: u32) -> NodeId {
    format!("n{index}").parse().unwrap()
}

fn ready(_: &NodeId) -> Option<Outcome> {
    Some(Outcome::Responded { is_serving: false, problem: None })
}

impl Bench {
    fn new(others: u32) -> Self {
        let now = Instant::default() + Duration::from_secs(100);
        let mut bench = Self { checks: Checks::new(Jitter::from_seed(1)), others: Peers::new(), now };
        (1..=others).for_each(|index| bench.join(index));
        bench
    }

    fn join(&mut self, index: u32) {
        self.others.insert(name(index), Peer { address: index.to_string(), identity: index });
        self.checks.update(&self.others, &Roster::default(), self.now);
    }

    /// Runs for some seconds, and returns the nodes that were checked. A check without an outcome remains pending.
    fn run(&mut self, seconds: u64, respond: impl Fn(&NodeId) -> Option<Outcome>) -> Vec<NodeId> {
        let (until, mut checked) = (self.now + Duration::from_secs(seconds), Vec::new());
        while self.now < until {
            while self.checks.due_at().is_some_and(|due| due <= self.now) {
                let check = self.checks.start(self.now).unwrap();
                if let Some(outcome) = respond(&check.node) {
                    self.checks.finish(&check, outcome, self.now);
                }
                checked.push(check.node);
            }
            self.now = self.now + STEP;
        }
        checked
    }

    fn problem(&self) -> Option<String> {
        self.checks.problem(&self.others, self.now)
    }
}

#[test]
fn the_idle_rate_does_not_grow_with_the_roster() {
    for others in [5, 29, 99] {
        let mut bench = Bench::new(others);
        assert!(bench.problem().is_some());
        bench.run(16, ready);
        assert_eq!(bench.problem(), None);
        let checked = bench.run(300, ready);
        assert!((300..=450).contains(&checked.len()), "{others} nodes: {}", checked.len());
        assert!(bench.others.keys().all(|node| checked.contains(node)));
    }
}

#[test]
fn a_join_costs_one_check() {
    let mut bench = Bench::new(98);
    bench.run(20, ready);
    bench.join(99);
    assert!(bench.problem().is_some());
    assert_eq!(bench.run(5, ready), [name(99)]);
    assert_eq!(bench.problem(), None);
}

#[test]
fn a_slow_node_is_reported_in_time_and_gets_no_second_request() {
    let mut bench = Bench::new(2);
    let slow = |node: &NodeId| ready(node).filter(|_| *node != name(2));
    let mut checked = bench.run(1, slow);
    assert_eq!(bench.problem().as_deref(), Some("n2 is not responding (timed out)"));
    bench.checks.set_disconnected(true, bench.now);
    bench.join(3);
    checked.extend(bench.run(7, slow));
    assert_eq!(checked.iter().filter(|node| **node == name(2)).count(), 1);
}

#[test]
fn failures_and_outages_raise_the_rate_only_to_its_limit() {
    let mut bench = Bench::new(99);
    bench.checks.set_disconnected(true, bench.now);
    let checked = bench.run(16, |node| Some(Outcome::timed_out(node)));
    assert!((100..=108).contains(&checked.len()), "{}", checked.len());
}

#[test]
fn responses_to_requests_for_promises_replace_the_checks_of_an_outage() {
    let mut bench = Bench::new(99);
    bench.run(20, ready);
    bench.checks.set_disconnected(true, bench.now);
    let mut checked = 0;
    for _ in 0..6 {
        bench.others.keys().for_each(|node| bench.checks.confirm(node, false, bench.now));
        checked += bench.run(10, ready).len();
    }
    assert!(checked <= 90, "{checked} checks exceed the idle rate");
    assert!(bench.checks.is_outage(bench.now));

    // Without further confirmations, one pass over the roster finds a new leader.
    let leads = |node: &NodeId| Some(Outcome::Responded { is_serving: *node == name(99), problem: None });
    bench.run(23, leads);
    assert!(!bench.checks.is_outage(bench.now));
}

#[test]
fn an_outage_requires_a_responding_majority_without_a_leader() {
    // (other nodes, responding nodes, whether n1 still leads, outage)
    let rows = [
        (0, 0, false, true),
        (1, 0, false, false),
        (2, 1, false, true),
        (2, 2, true, false),
        (3, 1, false, false),
        (99, 99, false, true),
        (99, 99, true, false),
        (99, 0, false, false),
    ];
    for (others, responding, leads, is_outage) in rows {
        let respond = |leads: bool, responding: u32| {
            move |node: &NodeId| match (1..=responding).find(|index| name(*index) == *node) {
                Some(index) => Some(Outcome::Responded { is_serving: leads && index == 1, problem: None }),
                None => Some(Outcome::timed_out(node)),
            }
        };
        let mut bench = Bench::new(others);
        bench.run(20, respond(true, others));
        assert!(!bench.checks.is_outage(bench.now));
        bench.checks.set_disconnected(true, bench.now);
        bench.run(1, respond(leads, responding));
        assert_eq!(bench.checks.is_outage(bench.now), is_outage, "{responding} of {others}, leader: {leads}");
    }
}

#[test]
fn a_node_that_knows_no_leader_checks_the_whole_roster_before_it_reports_an_outage() {
    let mut bench = Bench::new(99);
    bench.checks.set_disconnected(true, bench.now);
    let outages = [5, 11].map(|seconds| {
        bench.run(seconds, ready);
        bench.checks.is_outage(bench.now)
    });
    assert_eq!(outages, [false, true]);
}

#[test]
fn slow_responses_lower_the_rate() {
    let mut bench = Bench::new(99);
    let (until, mut checked) = (bench.now + Duration::from_secs(60), 0);
    while bench.now < until {
        let check = bench.checks.start(bench.now);
        bench.now = bench.now + SLOW;
        if let Some(check) = check {
            bench.checks.finish(&check, Outcome::timed_out(&check.node), bench.now);
            checked += 1;
        }
    }
    assert!((40..=60).contains(&checked), "{checked}");
}
