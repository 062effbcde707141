//! A replay of the incident that motivated this project. A node has joined and is recovering the task database when ZooKeeper
//! stalls for 3.4 s; the connection is lost and then restored with the same session. In the original incident, the boot failed,
//! requested its own server to stop, and deadlocked while its session retained the leadership.
//!
//! Each node is behind its own proxy. `docs/internals/verification.md` maps each test to the bug that it covers.

use std::cell::RefCell;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use crate::support::{Cluster, Node, NodeConfig, SOON, run, run_at};
use harness::{Proxy, until};
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The session timeout in the original incident (`kSessiontimeout`).
const T: Duration = Duration::from_secs(4);

/// The tick of the tests' ensembles and keepers.
const TICK: Duration = Duration::from_millis(500);

/// The length of the original stall: "Exceeded deadline by 3394ms".
const STALL: Duration = Duration::from_millis(3400);

/// The time within which a leader must serve after the fault has cleared.
const BOUND: Duration = T.saturating_add(TICK).saturating_add(Duration::from_millis(500));

/// The delay that a tenfold overloaded machine adds to a claim and a recovery, which otherwise take 0.1 s.
const NOISE: Duration = Duration::from_secs(3);

/// The default of `stop.deadline`, plus a margin for the watchdog and a busy machine.
const STOPPED_BY: Duration = Duration::from_millis(5000 + 500);

/// Number of tries of a replay, because a slow machine can lose the session that survived in the original incident.
const TRIES: usize = 4;

/// A task that is submitted while there is no leader.
const SUBMIT: [&str; 6] = ["task", "submit", "--wait", "--", "echo", "done"];

/// The exit code of `serve` when the watchdog has terminated the process.
const WEDGED: i32 = 70;

/// Log messages of the node: when its recovery has read the log, which is where a failpoint hangs it, and when its boot fails.
const HANGS: &str = "task log open";
const BOOT_FAILED: &str = "dispatcher recovery failed epoch=";
const RESIGNS: &str = "resigning leadership";

/// The progress of the recovery before the stall, in bytes that ZooKeeper sends on its data session.
const CONNECTING: u64 = 0;

/// The session exists after the responses to the connect request and to the client's first ping (41 and 20 bytes).
const READING: u64 = 60;

/// Substrings that select the log lines for the timeline.
const STORY: [&str; 22] = [
    "state change",
    "joined the cluster as",
    "leader is",
    "this node is member",
    "role change",
    "registered as",
    "withdrew as",
    "session",
    "lease",
    "data session",
    "task log",
    "recovery failed",
    "cannot continue",
    "stopping",
    "missed its shutdown deadline",
    "runner",
    "left the cluster",
    "blocked",
    "is hung",
    "terminating the process",
    "has ended",
    "removed",
];

/// Three nodes, each behind its proxy. A failed test shows the timeline.
struct Incident {
    cluster: Cluster,
    proxies: Vec<Proxy>,
    story: Story,
}

/// The test's own actions, for the timeline.
#[derive(Default)]
struct Story(RefCell<Vec<String>>);

impl Story {
    fn tell(&self, what: &str) {
        let at = humantime::format_rfc3339_micros(SystemTime::now());
        self.0.borrow_mut().push(format!("{at} ==== {what}"));
    }
}

impl Drop for Incident {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let mut lines = self.story.0.take();
        for node in &self.cluster.nodes {
            let log = node.log();
            let told = log.lines().filter(|line| STORY.iter().any(|word| line.contains(word)));
            lines.extend(told.filter_map(|line| {
                let (at, said) = line.split_once(' ')?;
                Some(format!("{at} {}: {}", node.id, said.trim_start()))
            }));
        }
        lines.sort();
        eprintln!("---- the timeline");
        for line in lines {
            eprintln!("{line}");
        }
    }
}

/// The time at which SIGTERM is sent.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// This long after the stall began.
    IntoTheStall(Duration),
    /// The node has just logged that its boot has failed.
    BootFailed,
    /// This long after the connection was restored.
    AfterTheReturn(Duration),
}

impl Incident {
    async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    async fn start_with(change: impl Fn(&mut NodeConfig)) -> Self {
        let prepared = Cluster::behind_proxies(3, |config| {
            config.set("coordination.session_timeout", &format!("\"{}s\"", T.as_secs()));
            config.set("election.hold_down_max", "\"2s\"");
            // The stall must hit the term's own recovery.
            config.set("election.head_start", "false");
            change(config);
        });
        let (cluster, proxies) = prepared.await;
        Self { cluster: cluster.started().await, proxies, story: Story::default() }
    }

    fn proxy(&self, id: &str) -> &Proxy {
        let at = self.cluster.nodes.iter().position(|node| node.id == id).unwrap();
        &self.proxies[at]
    }

    /// A running node that is not `victim`.
    fn witness(&self, victim: &str) -> &Node {
        self.cluster.nodes.iter().find(|node| node.id != victim && node.runs()).unwrap()
    }

    /// Returns the last member that does not lead, as in the original incident.
    async fn follower(&self) -> String {
        let status = self.cluster.healthy(3).await;
        let leader = status["leader"]["node"].as_str().unwrap();
        self.cluster.nodes.iter().rfind(|node| node.id != leader).unwrap().id.clone()
    }

    /// Waits until the other two nodes form the cluster, according to one of them. `victim` runs but is not a member.
    async fn healthy_without(&self, victim: &str) -> Value {
        let what = format!("the others do without {victim}");
        until(&what, SOON, async || {
            let status = self.witness(victim).status().await?;
            let members = status["members"].as_array()?;
            let well = status["health"] == "healthy" && members.len() == 2;
            (well && members.iter().all(|member| member["node"] != victim)).then_some(status)
        })
        .await
    }

    /// Waits until a node is connected, and returns its control session.
    async fn session(&self, id: &str) -> String {
        let what = format!("{id} is connected");
        until(&what, SOON, async || {
            let status = self.cluster.node(id).status().await?;
            let coordination = &status["coordination"];
            (coordination["state"] == "connected")
                .then(|| coordination["session"].as_str().map(str::to_owned))?
        })
        .await
    }

    /// Requests a handover to `victim` until `done` resolves. The response is not awaited, because only a serving leader sends
    /// it.
    async fn hand_over(&self, victim: &str, done: impl Future<Output = ()>) {
        let addresses = self.cluster.addresses_from(&self.witness(victim).id);
        let handing = async {
            loop {
                let ran = run_at(&addresses, &["cluster", "handover", "--to", victim]).await;
                // The request is rejected while `victim` is held down or not yet a candidate. After a success, a second request
                // would wait for the next leader and depose it.
                sleep(if ran.code == 0 { NOISE } else { Duration::from_millis(100) }).await;
            }
        };
        tokio::select! {
            () = done => {}
            () = handing => {}
            () = sleep(SOON) => panic!("{victim} does not come to recover the task database"),
        }
    }

    /// Elects `victim`, and stalls its ZooKeeper connection while its recovery is connecting or reading.
    async fn stalled_in_recovery(&self, victim: &str, recovered: u64) -> Instant {
        let proxy = self.proxy(victim);
        proxy.stall_at_next_connection(recovered);
        self.hand_over(victim, proxy.stalled()).await;
        self.story.tell(&format!("{victim} recovers the task database, and ZooKeeper stalls"));
        Instant::now()
    }

    /// Elects `victim`, whose boot hangs at its failpoint, and then stalls its ZooKeeper connection.
    async fn stalled_in_its_hanging_boot(&self, victim: &str) -> Instant {
        let before = self.cluster.node(victim).log().matches(HANGS).count();
        self.hand_over(victim, self.cluster.node(victim).logged(HANGS, before + 1, SOON)).await;
        self.proxy(victim).stall();
        self.story.tell(&format!("the boot of {victim} hangs, and ZooKeeper stalls"));
        Instant::now()
    }

    /// Waits until `witness` reports a serving leader that `suits` accepts, and checks the bound: every status query that starts
    /// after it must find the leader. (A query can take a second if starting a process takes half of that.)
    async fn leads_within(
        &self,
        witness: &Node,
        bound: Duration,
        since: Instant,
        suits: impl Fn(&str) -> bool,
    ) -> String {
        let late = since + bound + NOISE;
        let stopwatch = harness::Stopwatch::start();
        loop {
            let begun = Instant::now();
            let status = witness.status().await.unwrap_or_default();
            let leader = status["leader"]["node"].as_str().unwrap_or_default();
            if status["leader"]["serving"] == true && status["health"] != "no_leader" && suits(leader) {
                let epoch = &status["leader"]["epoch"];
                let took = since.elapsed();
                self.story.tell(&format!("{leader} leads (epoch {epoch}), {took:?} after the cause's end"));
                eprintln!("{leader} leads (epoch {epoch}) at most {took:?} after the cause's end");
                return leader.to_owned();
            }
            assert!(begun < late + stopwatch.lost(), "leaderless for {:?}: {status:#}", begun - since);
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stalls ZooKeeper for `STALL` while a newly elected node recovers. Returns whether its session survived.
    async fn replay(&self, recovered: u64, boot_fails: bool) -> bool {
        let victim = self.follower().await;
        let (node, witness) = (self.cluster.node(&victim), self.witness(&victim));
        let session = self.session(&victim).await;
        let failures = node.log().matches(BOOT_FAILED).count();
        let stalled = self.stalled_in_recovery(&victim, recovered).await;
        let submitted = run_at(&witness.address, &SUBMIT);
        // A second daemon must be rejected. In the original incident, "Initializing LocalVIPDb" succeeded twice.
        let serve = ["serve", "--config", node.config_path().to_str().unwrap()];
        let opened_twice = run(&serve);
        let recovery = async {
            sleep_until(stalled + STALL).await;
            self.story.tell("the connection is lost, and comes back");
            self.proxy(&victim).replace(|faults| {
                if boot_fails {
                    (faults.forget_session, faults.remembered_session) = (true, id_of(&session));
                }
            });
            let suits = |leader: &str| !boot_fails || leader != victim;
            self.leads_within(witness, BOUND, Instant::now(), suits).await
        };
        let (ran, opened_twice, leader) = tokio::join!(submitted, opened_twice, recovery);
        opened_twice.refused(69, &["is locked by another taskd"]);
        assert_eq!((ran.code, ran.stdout.as_str()), (0, "done\n"), "submitted meanwhile: {ran:?}");
        if self.session(&victim).await != session {
            eprintln!("{victim} has lost its session, unlike the seed's: {leader} leads");
            return false;
        }
        if boot_fails {
            assert_eq!(node.log().matches(BOOT_FAILED).count(), failures + 1, "{victim}'s boot fails once");
        }
        self.proxy(&victim).heal();
        self.cluster.healthy(3).await;
        true
    }

    /// Like `replay`, with SIGTERM to the node before, while or after its boot fails when the connection is restored.
    async fn replay_and_stop(&mut self, moment: Moment, times: usize) {
        let victim = self.follower().await;
        let session = self.session(&victim).await;
        let resignations = self.cluster.node(&victim).log().matches(RESIGNS).count();
        let stalled = self.stalled_in_recovery(&victim, READING).await;
        let at = self.cluster.nodes.iter().position(|node| node.id == victim).unwrap();
        let (node, proxy, story) = (&mut self.cluster.nodes[at], &self.proxies[at], &self.story);
        let returns = async {
            sleep_until(stalled + STALL).await;
            story.tell("the connection is lost, and comes back");
            proxy.replace(|faults| {
                (faults.forget_session, faults.remembered_session) = (true, id_of(&session));
            });
            Instant::now()
        };
        let stops = async {
            match moment {
                Moment::IntoTheStall(offset) => sleep_until(stalled + offset).await,
                Moment::AfterTheReturn(offset) => sleep_until(stalled + STALL + offset).await,
                // On a slow machine, the control session may expire first, which also terminates the term.
                Moment::BootFailed => node.logged(RESIGNS, resignations + 1, SOON).await,
            }
            story.tell(&format!("SIGTERM, {times} times"));
            (0..times).for_each(|_| node.signal(Signal::SIGTERM));
            node.ended(Duration::from_secs(30)).await
        };
        let ((status, took), returned) = tokio::join!(stops, returns);
        stopped_well(node, status, took, &format!("{moment:?}"));
        let since = returned.max(Instant::now());
        self.story.tell(&format!("{victim} has ended: {status}"));
        self.leads_within(self.witness(&victim), BOUND, since, |leader| leader != victim).await;
        // Neither the victim's member node nor its candidacy remains.
        self.cluster.healthy_without(&victim, 2).await;
        self.proxy(&victim).heal();
        self.cluster.node_mut(&victim).spawn();
        self.cluster.healthy(3).await;
    }

    /// Restarts a follower with failpoints.
    async fn follower_with_failpoints(&mut self, failpoints: &str) -> String {
        let victim = self.follower().await;
        let (status, took) = self.cluster.node_mut(&victim).stop().await;
        stopped_well(self.cluster.node(&victim), status, took, "a follower");
        self.story.tell(&format!("{victim} starts with {failpoints}"));
        self.cluster.node_mut(&victim).spawn_with_failpoints(failpoints);
        victim
    }

    /// Checks that `victim` stops on request or was terminated by the watchdog, and then restores the cluster.
    async fn end(&mut self, victim: &str) {
        let node = self.cluster.node_mut(victim);
        match node.has_ended() {
            Some(status) => assert_eq!(status.code(), Some(WEDGED), "{victim} ended by itself: {status}"),
            None => {
                let (status, took) = node.stop().await;
                stopped_well(node, status, took, "after its boot had hung");
            }
        }
        self.cluster.node_mut(victim).spawn();
        self.cluster.healthy(3).await;
    }
}

/// Checks that a node stopped in time, with exit code 0, and left no process behind.
fn stopped_well(node: &Node, status: ExitStatus, took: Duration, moment: &str) {
    stopped_as(0, node, status, took, moment);
}

/// Like `stopped_well`, with another exit code.
fn stopped_as(code: i32, node: &Node, status: ExitStatus, took: Duration, moment: &str) {
    eprintln!("{moment}: {} ended with {status} after {took:?}", node.id);
    assert!(took < STOPPED_BY, "{moment}: {} took {took:?} to stop", node.id);
    assert_eq!(status.code(), Some(code), "{moment}: {} ended with {status}", node.id);
    assert!(node.shims().is_empty(), "{moment}: {} left {:?}", node.id, node.shims());
}

/// Converts a session ID to its representation in the protocol.
fn id_of(session: &str) -> i64 {
    u64::from_str_radix(session.trim_start_matches("0x"), 16).unwrap().cast_signed()
}

/// A disconnection that is shorter than the session timeout neither fails a boot nor leaves a leader that does not serve.
#[tokio::test]
async fn the_seed_replayed() {
    let mut incident = Incident::start().await;
    for recovered in [CONNECTING, READING] {
        let mut same_session = false;
        for _ in 0..TRIES {
            same_session = incident.replay(recovered, false).await;
            if same_session {
                break;
            }
        }
        assert!(same_session, "no session outlived a stall of {STALL:?}: too slow a machine for this test");
    }
    for node in &mut incident.cluster.nodes {
        let (status, took) = node.stop().await;
        stopped_well(node, status, took, "in the end");
    }
}

/// The boot fails, because its data session has expired when the connection is restored. The control session survives.
#[tokio::test]
async fn the_seed_replayed_with_a_boot_that_fails() {
    let incident = Incident::start().await;
    for _ in 0..TRIES {
        if incident.replay(READING, true).await {
            return;
        }
    }
    panic!("no session outlived a stall of {STALL:?}: too slow a machine for this test");
}

/// ZooKeeper stalls for all nodes, so none can take over. Followers send fewer requests, and may lose their sessions.
#[tokio::test]
async fn the_stall_hits_every_node() {
    let incident = Incident::start().await;
    let victim = incident.follower().await;
    let witness = incident.witness(&victim);
    let stalled = incident.stalled_in_recovery(&victim, READING).await;
    incident.proxies.iter().for_each(Proxy::stall);
    let returns = async {
        sleep_until(stalled + STALL).await;
        incident.story.tell("the connections are lost, and come back");
        incident.proxies.iter().for_each(|proxy| proxy.replace(|_| ()));
        incident.leads_within(witness, BOUND, Instant::now(), |_| true).await
    };
    let (ran, _) = tokio::join!(run_at(&witness.address, &SUBMIT), returns);
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "done\n"), "submitted meanwhile: {ran:?}");
    incident.cluster.healthy(3).await;
}

/// Another node leads within the bound, measured from the start of the stall.
#[tokio::test]
async fn the_connection_does_not_come_back() {
    let mut incident = Incident::start().await;
    let victim = incident.follower().await;
    let stalled = incident.stalled_in_recovery(&victim, READING).await;
    let witness = incident.witness(&victim);
    let submitted = run_at(&witness.address, &SUBMIT);
    let leads = incident.leads_within(witness, BOUND, stalled, |leader| leader != victim);
    let (ran, _) = tokio::join!(submitted, leads);
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "done\n"), "submitted meanwhile: {ran:?}");
    let node = incident.cluster.node_mut(&victim);
    let (status, took) = node.stop().await;
    stopped_well(node, status, took, "without ZooKeeper");
}

/// The stop comes first, as in the original incident: the boot is still in progress or about to fail, and the connection is
/// restored while the node is leaving.
#[tokio::test]
async fn a_stop_before_the_boot_has_failed() {
    let mut incident = Incident::start().await;
    for (milliseconds, times) in [(50, 1), (2500, 2), (3350, 1)] {
        incident.replay_and_stop(Moment::IntoTheStall(Duration::from_millis(milliseconds)), times).await;
    }
}

/// The boot fails first, and the stop is requested twice while the term is being released.
#[tokio::test]
async fn a_stop_once_the_boot_has_failed() {
    let mut incident = Incident::start().await;
    incident.replay_and_stop(Moment::AfterTheReturn(Duration::ZERO), 1).await;
    incident.replay_and_stop(Moment::BootFailed, 2).await;
    incident.replay_and_stop(Moment::AfterTheReturn(Duration::from_millis(150)), 1).await;
}

/// Hangs a boot with `failpoints`, stalls ZooKeeper meanwhile, and restores the connection. A node that `may_lead` accepts must
/// then lead within the bound.
async fn hanging_boot(mut incident: Incident, failpoints: &str, may_lead: impl Fn(&str, &str) -> bool) {
    let victim = incident.follower_with_failpoints(failpoints).await;
    incident.cluster.healthy(3).await;
    let stalled = incident.stalled_in_its_hanging_boot(&victim).await;
    sleep_until(stalled + STALL).await;
    incident.story.tell("the connection is lost, and comes back");
    incident.proxy(&victim).replace(|_| ());
    let witness = incident.witness(&victim);
    incident.leads_within(witness, BOUND, Instant::now(), |leader| may_lead(leader, &victim)).await;
    incident.end(&victim).await;
}

/// The boot hangs at an await point. The election revokes the term of a node that does not start serving.
#[tokio::test]
async fn a_boot_that_never_ends_is_given_up_by_its_deadline() {
    let incident = Incident::start_with(|config| config.set("election.serve_deadline", "\"3s\"")).await;
    hanging_boot(incident, "hold:dispatcher.recover", |leader, victim| leader != victim).await;
}

/// The boot blocks a thread forever, as in the original incident, so there is no await point at which to abort it. The node exits
/// either on its own or after a stop request.
async fn wedged_boot(told_to_stop: bool) {
    let mut incident = Incident::start().await;
    let victim = incident.follower_with_failpoints("wedge:dispatcher.recover").await;
    incident.cluster.healthy(3).await;
    let stalled = incident.stalled_in_its_hanging_boot(&victim).await;
    let at = incident.cluster.nodes.iter().position(|node| node.id == victim).unwrap();
    let (node, proxy, story) = (&mut incident.cluster.nodes[at], &incident.proxies[at], &incident.story);
    let returns = async {
        sleep_until(stalled + STALL).await;
        story.tell("the connection is lost, and comes back");
        proxy.replace(|_| ());
        Instant::now()
    };
    let ends = async {
        if told_to_stop {
            sleep_until(stalled + Duration::from_millis(500)).await;
            story.tell("SIGTERM");
            node.signal(Signal::SIGTERM);
        }
        let (status, took) = node.ended(SOON).await;
        (status, took, Instant::now())
    };
    let ((status, took, ended), returned) = tokio::join!(ends, returns);
    story.tell(&format!("{victim} has ended: {status}"));
    if told_to_stop {
        // The watchdog's limit of 4 s is reached before the stop deadline of 5 s.
        stopped_as(WEDGED, node, status, took, "in a boot that blocks its thread");
    } else {
        assert_eq!(status.code(), Some(WEDGED), "{victim} ends by itself: {status}");
        assert!(node.shims().is_empty(), "{victim} left {:?}", node.shims());
    }
    // A session is never closed while its work may still be running, so it may have to expire.
    let witness = incident.witness(&victim);
    incident.leads_within(witness, BOUND, ended.max(returned), |leader| leader != victim).await;
    incident.cluster.node_mut(&victim).spawn();
    incident.cluster.healthy(3).await;
}

#[tokio::test]
async fn a_boot_that_blocks_its_thread_for_ever() {
    wedged_boot(false).await;
}

#[tokio::test]
async fn a_stop_while_the_boot_blocks_its_thread() {
    wedged_boot(true).await;
}

/// The boot blocks its thread for 3 s. It may be declared wedged or may finish, but it must not hang.
#[tokio::test]
async fn a_boot_that_blocks_its_thread_for_a_while() {
    hanging_boot(Incident::start().await, "block:dispatcher.recover=3s", |_, _| true).await;
}

/// A node whose runner is booting is not a member, a candidate or a leader, even if ZooKeeper stalls or its thread blocks.
#[tokio::test]
async fn a_runner_that_does_not_come_to_run_leads_nobody() {
    let mut incident = Incident::start().await;
    for (failpoints, ends_by_itself) in [("hold:runner.boot", false), ("wedge:runner.boot", true)] {
        let victim = incident.follower_with_failpoints(failpoints).await;
        let before = incident.healthy_without(&victim).await;
        incident.proxy(&victim).stall();
        let stalled = Instant::now();
        if ends_by_itself {
            let (status, _) = incident.cluster.node_mut(&victim).ended(SOON).await;
            assert_eq!(status.code(), Some(WEDGED), "{victim} ends by itself: {status}");
        } else {
            sleep_until(stalled + STALL).await;
            let node = incident.cluster.node_mut(&victim);
            let (status, took) = node.stop().await;
            stopped_well(node, status, took, "in the runner's boot");
        }
        incident.proxy(&victim).replace(|_| ());
        let after = incident.cluster.healthy_without(&victim, 2).await;
        assert_eq!(after["leader"]["epoch"], before["leader"]["epoch"], "nobody else had to lead");
        incident.cluster.node_mut(&victim).spawn();
        incident.cluster.healthy(3).await;
    }
}

/// ZooKeeper stalls for the next leader while it reads ahead. The current leader continues to lead, and tasks run.
#[tokio::test]
async fn a_stall_while_the_next_leader_reads_ahead_costs_no_leadership() {
    let incident = Incident::start_with(|config| config.set("election.head_start", "true")).await;
    let victim = incident.follower().await;
    let (witness, proxy) = (incident.witness(&victim), incident.proxy(&victim));
    let (leader, epoch) = incident.cluster.leader(witness).await;
    proxy.stall_at_next_connection(CONNECTING);
    let addresses = incident.cluster.addresses_from(&witness.id);
    let hand_over = ["cluster", "handover", "--to", &victim];
    let handing = run_at(&addresses, &hand_over);
    let meanwhile = async {
        timeout(SOON, proxy.stalled()).await.expect("it reads ahead");
        incident.story.tell(&format!("{victim} reads ahead, and ZooKeeper stalls"));
        let ran = run_at(&witness.address, &SUBMIT).await;
        assert_eq!((ran.code, ran.stdout.as_str()), (0, "done\n"), "submitted meanwhile: {ran:?}");
        let status = witness.status().await.unwrap();
        let led = (status["leader"]["node"].as_str(), status["leader"]["epoch"].as_u64());
        assert_eq!(led, (Some(leader.as_str()), Some(epoch)), "{status:#}");
        proxy.heal();
    };
    let (handed, ()) = tokio::join!(handing, meanwhile);
    // The handover itself may or may not have succeeded by then.
    assert!(matches!(handed.code, 0 | 1 | 5 | 6), "{handed:?}");
    incident.cluster.healthy(3).await;
}
