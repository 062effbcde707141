//! Joins and claims that are executed after their caller has timed out, and a shutdown while the term's work is running.
//!
//! As in `coord`, each scenario takes the enabled faults as an argument: it passes without them, and detects a planted bug.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::BootClock;
use coord::{Link, Session, SessionId};
use failpoints::{Bug, Failpoints};
use harness::{Flow, Proxy, until};
use proto::Epoch;
use quorum::{Options, Readiness, Report};

use crate::node::{Node, PATIENCE, id, leader, options};

/// Longer than any disconnection in these scenarios, so that the client reconnects with the same session.
const LONG: Duration = Duration::from_secs(8);

/// Long enough for an abandoned session to expire as well.
const SETTLED: Duration = Duration::from_secs(25);

/// A ZooKeeper client that observes the cluster without being a member.
struct Witness {
    session: Session,
    _dir: tempfile::TempDir,
}

impl Witness {
    async fn start(hosts: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let Options { coord, runtime, .. } = options(hosts, "looker", dir.path());
        let session = Session::connect(&coord, runtime, BootClock::shared()).await.unwrap();
        Self { session, _dir: dir }
    }

    fn link(&self) -> Link {
        self.session.link()
    }

    /// Returns the paths of the leader, member and candidate znodes, each with its owning session.
    async fn ephemerals(&self) -> Vec<(String, Option<SessionId>)> {
        let link = self.link();
        link.sync("/").await.unwrap();
        let mut paths = vec!["/taskd/leader".to_owned()];
        for dir in ["/taskd/members", "/taskd/candidates"] {
            // The directory does not exist until a node has joined.
            let names = link.children(dir).await.unwrap_or_default();
            paths.extend(names.into_iter().map(|name| format!("{dir}/{name}")));
        }
        let mut found = Vec::new();
        for path in paths {
            if let Some(stat) = link.exists(&path).await.unwrap() {
                found.push((path, stat.ephemeral_owner));
            }
        }
        found
    }

    async fn has(&self, what: &str) -> bool {
        self.ephemerals().await.iter().any(|(path, _)| path.starts_with(what))
    }
}

fn late_options(hosts: &str, name: &str, dir: &tempfile::TempDir, failpoints: &Failpoints) -> Options {
    let mut options = options(hosts, name, dir.path());
    options.coord.session_timeout = LONG;
    options.coord.failpoints = failpoints.clone();
    options.join_deadline = PATIENCE;
    options
}

/// Waits until there is one leader, and the ephemeral znodes are exactly those that `nodes` know of.
async fn nothing_else(witness: &Witness, nodes: &[Node]) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + SETTLED;
    loop {
        let leaders = nodes.iter().filter(|node| node.leads().is_some()).count();
        let mut known = BTreeSet::new();
        for node in nodes {
            let view = node.view();
            let Some(me) = &view.me else { continue };
            known.insert((me.path.clone(), view.session));
            let name = me.path.rsplit('/').next().unwrap_or_default();
            let uuid = name.strip_prefix("_c_").and_then(|rest| rest.split('-').next()).unwrap_or_default();
            known.insert((format!("/taskd/candidates/_c_{uuid}-{}", node.id), view.session));
            if node.leads().is_some() {
                known.insert(("/taskd/leader".to_owned(), view.session));
            }
        }
        let found: BTreeSet<_> = witness.ephemerals().await.into_iter().collect();
        if leaders == 1 && known == found {
            return Ok(());
        }
        if tokio::time::Instant::now() > deadline {
            return Err(format!("{leaders} lead; known {known:?}, and there is {found:?}"));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Whether the connection recovers before its caller times out.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Return {
    InTime,
    Late,
}

/// Stalls all responses once the znode `trigger` exists, so that its creator may not learn the result.
async fn unanswered(failpoints: Failpoints, trigger: &str, back: Return) -> Result<Epoch, String> {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let witness = Witness::start(&coordinator.hosts()).await;
    let dir = tempfile::tempdir().unwrap();
    let options = late_options(&proxy.hosts(), "n1", &dir, &failpoints);
    let start = async {
        let node = Node::start_in(options, dir).await;
        node.handle.set_ready(Readiness::Ready);
        node
    };
    let disturb = async {
        until("the moment", PATIENCE, async || witness.has(trigger).await.then_some(())).await;
        proxy.set(|faults| faults.to_client = Flow::Stall);
        if back == Return::Late {
            // Wait until the client abandons the silent connection and reconnects, long after its caller has timed out.
            let before = proxy.traffic().accepted;
            until("the client gives it up", PATIENCE, async || {
                (proxy.traffic().accepted > before).then_some(())
            })
            .await;
        }
        proxy.replace(|_| {});
    };
    let (node, ()) = tokio::join!(start, disturb);
    let nodes = [node];
    let (_, epoch) = leader(&nodes).await;
    nothing_else(&witness, &nodes).await?;
    let [node] = nodes;
    let (report, _) = node.stop().await;
    if report != Report::Closed || !witness.ephemerals().await.is_empty() {
        return Err(format!("it ended {report:?} and left {:?}", witness.ephemerals().await));
    }
    Ok(epoch)
}

/// n0 leads and leaves. n1 is the first candidate, but its claim is delayed until its client has lost the connection without
/// noticing; n2 claims meanwhile. Then n1 reconnects with the same session, and its claim is executed.
async fn claim_behind_another(failpoints: Failpoints) -> Result<(), String> {
    let coordinator = harness::coordinator().await;
    let proxy = Proxy::start(coordinator.hosts()).await;
    let witness = Witness::start(&coordinator.hosts()).await;
    let mut nodes = vec![Node::start(&coordinator.hosts(), "n0").await];
    leader(&nodes).await;
    for (name, hosts, failpoints) in
        [("n1", proxy.hosts(), &failpoints), ("n2", coordinator.hosts(), &Failpoints::none())]
    {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start_in(late_options(&hosts, name, &dir, failpoints), dir).await;
        node.handle.set_ready(Readiness::Ready);
        let stands = |view: &quorum::View| view.candidates.contains(&id(name));
        nodes[0].see("it stands", stands).await;
        nodes.push(node);
    }
    let [n0, n1, n2] = <[Node; 3]>::try_from(nodes).map_err(|_| "three nodes")?;
    let session = n1.view().session;
    n0.stop().await;
    let taken = until("n2 leads, n1's claim being slow", PATIENCE, async || n2.leads()).await;
    let before = failpoints.polls("coord.write");
    proxy.replace(|faults| faults.refuse = true);
    until("the claim is in a client without a connection", PATIENCE, async || {
        (failpoints.polls("coord.write") > before).then_some(())
    })
    .await;
    let executed = witness.link().exists("/taskd/epoch").await.unwrap().unwrap().version;
    proxy.heal();
    n1.see("it is back", |view| view.link.connection().is_some_and(|connection| connection > 1)).await;
    let nodes = [n1, n2];
    nothing_else(&witness, &nodes).await?;
    let [n1, n2] = nodes;
    if n1.view().session != session {
        return Err("n1 came back with another session, so that nothing was late".into());
    }
    let now = witness.link().exists("/taskd/epoch").await.unwrap().unwrap().version;
    if n2.leads() != Some(taken) || now != executed {
        return Err(format!("epoch {taken} was n2's, and n2 leads {:?} at {now}", n2.leads()));
    }
    for node in [n1, n2] {
        node.stop().await;
    }
    Ok(())
}

/// Stops a leader whose work keeps running. Its session must fence that work until the process exits.
async fn stopped_with_living_effects(failpoints: Failpoints) -> Result<Report, String> {
    let coordinator = harness::coordinator().await;
    let witness = Witness::start(&coordinator.hosts()).await;
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(&coordinator.hosts(), "n1", dir.path());
    options.coord.failpoints = failpoints;
    let node = Node::start_in(options, dir).await;
    node.handle.set_ready(Readiness::Ready);
    let nodes = [node];
    leader(&nodes).await;
    let [node] = nodes;
    let session = node.view().session;
    node.manner.ends.store(false, Ordering::SeqCst);
    let (report, _) = node.stop().await;
    let fences = witness.ephemerals().await.iter().any(|(_, owner)| *owner == session);
    if !fences || report.is_clean() {
        return Err(format!("effects live, and their session was ended: {report:?}"));
    }
    Ok(report)
}

/// Defines tests that each ephemeral znode exists once, and is tracked, after the response to its creation was lost.
macro_rules! holds {
    ($($case:ident: $trigger:literal, $back:ident;)*) => {
        $(#[tokio::test]
        async fn $case() {
            let outcome = unanswered(Failpoints::none(), $trigger, Return::$back).await;
            outcome.unwrap_or_else(|violation| panic!("{violation}"));
        })*
    };
}

holds! {
    holds_after_a_join_was_found_out: "/taskd/members", InTime;
    holds_after_a_join_was_given_up: "/taskd/members", Late;
    holds_after_a_candidacy_was_found_out: "/taskd/candidates", InTime;
    holds_after_a_candidacy_was_given_up: "/taskd/candidates", Late;
    holds_after_a_claim_was_found_out: "/taskd/leader", InTime;
    holds_after_a_claim_was_given_up: "/taskd/leader", Late;
}

#[tokio::test]
async fn holds_that_a_late_claim_takes_nothing_from_whoever_leads() {
    let failpoints = Failpoints::parse("hold:quorum.claim=6s;hold:coord.lost=7s").unwrap();
    assert_eq!(claim_behind_another(failpoints).await, Ok(()));
}

#[tokio::test]
async fn holds_that_a_session_outlives_the_effects_that_it_fences() {
    let report = stopped_with_living_effects(Failpoints::none()).await.unwrap();
    assert!(matches!(report, Report::Abandoned { .. }), "{report:?}");
}

#[tokio::test]
async fn finds_planted_close_on_abandon() {
    let outcome = stopped_with_living_effects(Bug::CloseOnAbandon.planted()).await;
    let violation = outcome.expect_err("the bug went unnoticed");
    assert!(violation.contains("was ended"), "{violation}");
}
