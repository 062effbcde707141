//! Real processes with one protection disabled: their recorded history shows a violation, and shows none without the bug.
//!
//! The histories are checked by the checker of `tests/faults`, which also checks the long runs.

use std::path::PathBuf;
use std::time::Duration;

use crate::support::{Cluster, NodeConfig, SESSION_TIMEOUT, SOON, run_at};
use checkers::history::{End, Life, Report, Rule, Term, Timing, check};
use clock::{BootClock, Clock};
use harness::until;
use nix::sys::signal::Signal;
use proto::FencingToken;
use proto::runner::RunnerError;
use taskd::net::{Identity, Tcp, connect_runner};
use tokio::task::JoinSet;

/// The lease timing that results from the configuration of the tests' nodes.
const TIMING: Timing =
    Timing { timeout: SESSION_TIMEOUT, margin: Duration::from_millis(600), tick: Duration::from_millis(500) };

/// The time within which another node leads, on a machine that is busy with other tests. On an idle one it is 3 s; a node that
/// misses the watch event detects the change by polling after 7.5 s at the earliest.
const TAKEOVER: Duration = Duration::from_secs(6);

/// Nodes that record their history.
struct BuggyCluster {
    cluster: Cluster,
    lives: Vec<(String, PathBuf, End)>,
}

impl BuggyCluster {
    /// Starts `count` nodes, each with the same faults.
    async fn start(count: usize, failpoints: &str) -> Self {
        Self::of(Cluster::prepare(count, |_| ()).await, failpoints)
    }

    fn of(cluster: Cluster, failpoints: &str) -> Self {
        let mut buggy = Self { cluster, lives: Vec::new() };
        for index in 0..buggy.cluster.nodes.len() {
            let id = buggy.cluster.nodes[index].id.clone();
            let file = buggy.cluster.dir.path().join(format!("{id}.history"));
            buggy.cluster.nodes[index].spawn_recorded(failpoints, &file);
            buggy.lives.push((id, file, End::Running));
        }
        buggy
    }

    async fn healthy(self) -> Self {
        self.cluster.healthy(self.cluster.nodes.len()).await;
        self
    }

    fn ended(&mut self, id: &str, end: End) {
        self.lives.iter_mut().find(|(node, ..)| node == id).unwrap().2 = end;
    }

    fn kill(&mut self, id: &str) {
        self.cluster.node_mut(id).kill();
        self.ended(id, End::Killed);
    }

    fn history(&self, id: &str) -> String {
        let (_, file, _) = self.lives.iter().find(|(node, ..)| node == id).unwrap();
        std::fs::read_to_string(file).unwrap()
    }

    async fn recorded(&self, id: &str, fact: &str) {
        until(&format!("{id} records {fact:?}"), SOON, async || {
            self.history(id).contains(fact).then_some(())
        })
        .await;
    }

    /// Returns the leader with an epoch above `epoch`, once every running node but `except` reports it; `None` if that takes
    /// longer than `within`.
    async fn led_above(&self, epoch: u64, except: &str, within: Duration) -> Option<(String, u64)> {
        let mut known = None;
        let look = async {
            for node in self.cluster.nodes.iter().filter(|node| node.runs() && node.id != except) {
                loop {
                    let status = node.status().await.unwrap_or_default();
                    let leader = &status["leader"];
                    let above = leader["epoch"].as_u64().filter(|above| *above > epoch);
                    if let (Some(above), Some(id), true) =
                        (above, leader["node"].as_str(), leader["serving"] == true)
                    {
                        known = Some((id.to_owned(), above));
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        };
        let all = tokio::time::timeout(within, look).await.is_ok();
        known.filter(|_| all)
    }

    /// Terminates every process, gracefully if `orderly`, and checks the history.
    async fn judged(mut self, orderly: bool) -> Report {
        let running: Vec<_> =
            self.cluster.nodes.iter().filter(|node| node.runs()).map(|node| node.id.clone()).collect();
        for id in &running {
            if orderly {
                self.cluster.node(id).signal(Signal::SIGTERM);
            } else {
                self.kill(id);
            }
        }
        for id in running.iter().filter(|_| orderly) {
            let (status, took) = self.cluster.node_mut(id).ended(SOON).await;
            assert!(status.success(), "{id} ended with {status} after {took:?}");
            self.ended(id, End::Stopped);
        }
        self.report()
    }

    fn report(&self) -> Report {
        let lives: Vec<_> = self
            .lives
            .iter()
            .map(|(node, file, end)| Life::new(node, std::fs::read_to_string(file).unwrap_or_default(), *end))
            .collect();
        check(&lives, TIMING)
    }
}

/// Asserts that the history has no violations and is not empty.
fn clean(report: &Report) {
    assert!(report.violations.is_empty(), "without the bug: {report}");
    assert!(report.effects > 0 && report.epochs > 0, "{report}");
    eprintln!("without the bug: {report}");
}

fn broken(report: &Report, rule: Rule) {
    assert!(report.breaks(rule), "with the bug {rule:?} should be broken: {report}");
    eprintln!("with the bug: {report}");
}

/// Cuts the leader off from ZooKeeper, while all other nodes can still reach it.
async fn leader_cut_off(bug: &str) -> Report {
    let often = |config: &mut NodeConfig| config.set("tasks.heartbeat", "\"200ms\"");
    let (cluster, proxies) = Cluster::behind_proxies(3, often).await;
    let buggy = BuggyCluster::of(cluster, bug).healthy().await;
    let (old, epoch) = buggy.cluster.leader(&buggy.cluster.nodes[0]).await;
    let place = buggy.cluster.nodes.iter().position(|node| node.id == old).unwrap();
    proxies[place].blackhole();
    assert!(buggy.led_above(epoch, &old, SOON).await.is_some(), "nobody led while {old} was cut off");
    proxies[place].heal();
    buggy.cluster.healthy(3).await;
    buggy.judged(bug.is_empty()).await
}

/// Pauses the leader for longer than its session timeout. It resumes with requests waiting.
async fn leader_paused() -> Report {
    let buggy = BuggyCluster::start(3, "hold:dispatcher.stop=1s").await.healthy().await;
    let (old, epoch) = buggy.cluster.leader(&buggy.cluster.nodes[0]).await;
    let address = buggy.cluster.node(&old).address.clone();
    buggy.cluster.node(&old).signal(Signal::SIGSTOP);
    let submit = ["task", "submit", "--submit-timeout", "20s", "--", "true"];
    let woken = async {
        let next = buggy.led_above(epoch, &old, SOON).await;
        buggy.cluster.node(&old).signal(Signal::SIGCONT);
        assert!(next.is_some(), "nobody led while {old} stood still");
    };
    // The request only has to be pending when the leader resumes; its result is irrelevant.
    let _ = tokio::join!(run_at(&address, &submit), woken);
    buggy.recorded(&old, &format!("lease-dropped epoch={epoch}")).await;
    buggy.cluster.healthy(3).await;
    buggy.judged(true).await
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_no_lease() {
    clean(&leader_paused().await);
    clean(&leader_cut_off("").await);
    broken(&leader_cut_off("plant:no-lease").await, Rule::OutsideLease);
}

/// Kills two leaders in succession, and returns the duration of each takeover with the checker's report.
///
/// The status is not queried meanwhile, because a query makes a node read the state again, which would hide a missed watch.
async fn takeovers(bug: &str) -> (Vec<Duration>, Report) {
    // With the bug, the leader may miss a join, so this waits only until every node knows the leader.
    let mut buggy = BuggyCluster::start(3, bug).await;
    let mut took = Vec::new();
    let mut epoch = 0;
    for _ in 0..2 {
        let (leader, led) = buggy.led_above(epoch, "", SOON).await.unwrap();
        epoch = led;
        let killed = BootClock.now();
        buggy.kill(&leader);
        let next =
            until("another leader serves", SOON, async || buggy.report().succeeded_after(killed, epoch));
        took.push(next.await);
    }
    let report = buggy.judged(bug.is_empty()).await;
    eprintln!("{bug}: took over after {took:?}");
    (took, report)
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_watch_not_rearmed() {
    let (took, report) = takeovers("").await;
    clean(&report);
    assert!(took.iter().all(|took| *took < TAKEOVER), "{took:?}");
    // The periodic poll of each node would detect the change, but too late.
    let (took, _) = takeovers("plant:watch-not-rearmed").await;
    assert!(took.iter().any(|took| *took > TAKEOVER), "with the bug it took {took:?} only");
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_implied_leadership() {
    let report = BuggyCluster::start(3, "").await.healthy().await.judged(true).await;
    clean(&report);
    let buggy = BuggyCluster::start(3, "plant:implied-leadership").await;
    until("an epoch is taken that nobody gave", SOON, async || {
        buggy.report().breaks(Rule::OneOwner).then_some(())
    })
    .await;
    let report = buggy.judged(false).await;
    broken(&report, Rule::OneOwner);
}

/// Sends a request of a replaced leader to a runner that has accepted its successor, and returns the rejection, if any.
async fn order_of_a_replaced_leader(bug: &str) -> (Option<RunnerError>, Report) {
    let buggy = BuggyCluster::start(2, bug).await.healthy().await;
    let (_, epoch) = buggy.cluster.leader(&buggy.cluster.nodes[0]).await;
    let ran = buggy.cluster.cli(&["cluster", "handover"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let (_, next) = buggy.led_above(epoch, "", SOON).await.unwrap();
    for node in &buggy.cluster.nodes {
        buggy.recorded(&node.id, &format!("accept epoch={next}")).await;
    }
    let status = buggy.cluster.healthy(2).await;
    let cluster = status["cluster"].as_str().unwrap().parse().unwrap();
    let token = FencingToken { cluster, epoch: proto::Epoch(epoch) };

    let identity = Identity::node("n9".parse().unwrap());
    identity.set_cluster(cluster).unwrap();
    let address = &buggy.cluster.nodes[0].address;
    let connection = connect_runner(&Tcp::shared(), address, &identity, SOON).await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(connection.dispatch);
    let answer = connection.client.inventory(tarpc::context::current(), token).await.unwrap();
    drop(connection.client);
    (answer.err(), buggy.judged(bug.is_empty()).await)
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_no_token_check() {
    let (refusal, report) = order_of_a_replaced_leader("").await;
    assert!(matches!(refusal, Some(RunnerError::StaleToken { .. })), "{refusal:?}");
    clean(&report);
    let (refusal, report) = order_of_a_replaced_leader("plant:no-token-check").await;
    assert_eq!(refusal, None, "the bug is not there");
    broken(&report, Rule::StaleAccepted);
}

/// Hands over the leadership while the dispatcher stops slowly, and returns the record of the old term.
async fn slow_handover(bug: &str) -> (Term, Report) {
    let buggy = BuggyCluster::start(2, &format!("{bug};hold:dispatcher.stop=1s")).await.healthy().await;
    let (_, epoch) = buggy.cluster.leader(&buggy.cluster.nodes[0]).await;
    let ran = buggy.cluster.cli(&["cluster", "handover"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    buggy.led_above(epoch, "", SOON).await.unwrap();
    until("the dispatcher has ended", SOON, async || {
        buggy.report().terms.iter().any(|term| term.epoch == epoch && term.ended.is_some()).then_some(())
    })
    .await;
    let report = buggy.judged(bug.is_empty()).await;
    (report.terms.iter().find(|term| term.epoch == epoch).unwrap().clone(), report)
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_early_delete() {
    let (term, report) = slow_handover("").await;
    clean(&report);
    assert!(term.ended.is_some() && term.released >= term.ended, "{term:?}");
    let (term, _) = slow_handover("plant:early-delete").await;
    assert!(term.released < term.ended, "`leader` was deleted when its effects had ended: {term:?}");
}

/// Stops a leader whose dispatcher never exits. Returns the exit code of its process and its history.
async fn stuck_stop(bug: &str) -> (Option<i32>, String, Report) {
    let mut buggy = BuggyCluster::start(2, &format!("{bug};hold:dispatcher.stop")).await.healthy().await;
    let (leader, _) = buggy.cluster.leader(&buggy.cluster.nodes[0]).await;
    buggy.cluster.node(&leader).signal(Signal::SIGTERM);
    let (status, took) = buggy.cluster.node_mut(&leader).ended(SOON).await;
    eprintln!("{bug}: {leader} ended with {status} after {took:?}");
    buggy.ended(&leader, End::GaveUp);
    let history = buggy.history(&leader);
    (status.code(), history, buggy.judged(false).await)
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_close_on_abandon() {
    let (code, _, report) = stuck_stop("").await;
    assert_eq!(code, Some(71), "{report}");
    clean(&report);
    let (_, _, report) = stuck_stop("plant:close-on-abandon").await;
    broken(&report, Rule::LeftWithEffects);
}

#[tokio::test]
#[ignore = "long: checks the tests with a planted bug"]
async fn finds_planted_inline_stop() {
    let ends_in_order = |history: &str| {
        let lines = history.lines().filter_map(|line| line.split_once(' '));
        let facts: Vec<_> = lines.map(|(_, fact)| fact).collect();
        let runner = facts.iter().position(|fact| fact.starts_with("close runner "));
        let stopped = facts.iter().position(|fact| *fact == "stopped");
        runner.is_some() && runner < stopped
    };
    let (code, history, report) = stuck_stop("").await;
    clean(&report);
    assert!(code == Some(71) && ends_in_order(&history), "{code:?}: {history}");
    let (code, history, _) = stuck_stop("plant:inline-stop").await;
    assert!(!ends_in_order(&history), "the runner was stopped behind the loop's back: {code:?}: {history}");
}
