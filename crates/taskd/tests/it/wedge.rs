//! A component blocks its thread forever during boot, operation or shutdown. Its node immediately releases the leadership,
//! another node leads without waiting for the session to expire, and the process exits with a dedicated code and a message that
//! names the component, its phase and the time in that phase. The session is not closed, because that would lift its fence while
//! the work may still be running.

mod auxiliary;

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use crate::support::{Cluster, SOON, free_addresses, run_at};
use harness::until;
use nix::sys::signal::Signal;
use proto::api::Submitted;
use proto::task::TaskSpec;
use taskd::client::Client;
use taskd::runner::{ShimProgram, Task, TaskService, Unfit, Work};
use taskd::{Config, HangPolicy, Node, NodeHandle, Wedge};
use tokio::time::timeout;

/// A long session timeout, so that its expiry cannot be mistaken for a release of the leadership.
const SESSION: Duration = Duration::from_secs(6);

/// The tick of the tests' coordination service.
const TICK: Duration = Duration::from_millis(500);

/// The durations of a stall after which the leadership is released, and after which the process exits.
const GIVE_UP: Duration = Duration::from_secs(1);
const LAST: Duration = Duration::from_secs(4);

/// The delay that a heavily overloaded machine adds to a claim and a recovery, which otherwise take 0.1 s.
const NOISE: Duration = Duration::from_secs(5);

/// The exit codes of `serve` when the watchdog has terminated the process, and when the stop has missed its deadline.
const WEDGED: i32 = 70;
const STOP_LATE: i32 = 71;

/// The node's log messages when it releases the leadership, and when it exits.
const GAVE_UP: &str = "this node cannot be leader until it recovers";
const ENDING: &str = "terminating the process";

/// Starts the leader `n1` with failpoints, and two healthy nodes.
async fn led_by_n1(failpoints: &str) -> Cluster {
    let mut cluster = prepared().await;
    cluster.nodes[0].spawn_with_failpoints(failpoints);
    let first = &cluster.nodes[0];
    until("n1 leads", SOON, async || {
        let status = first.status().await?;
        (status["leader"]["node"] == "n1").then_some(())
    })
    .await;
    for node in &mut cluster.nodes[1..] {
        node.spawn();
    }
    cluster.healthy(3).await;
    cluster
}

async fn prepared() -> Cluster {
    Cluster::prepare(3, |config| {
        config.set("coordination.session_timeout", &format!("\"{}s\"", SESSION.as_secs()));
    })
    .await
}

/// Drives every loop of `n1` until one of them hangs and n1 logs that.
async fn driven(cluster: &Cluster) {
    let n1 = cluster.node("n1");
    let drive = async {
        loop {
            let submit = ["task", "submit", "--submit-timeout", "500ms", "--label", "node=n1", "--", "true"];
            let (submitted, status) = tokio::join!(run_at(&n1.address, &submit), n1.status());
            // Some requests fail once the loop hangs.
            drop((submitted, status));
        }
    };
    tokio::select! {
        // The failpoint fires after hundreds of iterations, whose duration depends on the machine.
        () = n1.logged(GAVE_UP, 1, SOON * 4) => {}
        () = drive => {}
    }
}

/// Returns the leader other than n1 that n2 reports, and whether it is serving.
async fn others_leader(cluster: &Cluster) -> Option<(String, bool)> {
    let status = cluster.node("n2").status().await?;
    let leader = &status["leader"];
    let node = leader["node"].as_str().filter(|node| *node != "n1")?;
    Some((node.to_owned(), leader["serving"] == true))
}

async fn lists_n1(cluster: &Cluster) -> Option<bool> {
    let status = cluster.node("n2").status().await?;
    Some(status["members"].as_array()?.iter().any(|member| member["node"] == "n1"))
}

/// Checks the process's last message:
/// `the COMPONENT is hung: WHAT has blocked a thread for S s in phase PHASE (entered P s ago)`.
fn last_words(log: &str, component: &str, what: &str, phase: &str) {
    let ended =
        log.lines().rfind(|line| line.contains(ENDING)).unwrap_or_else(|| panic!("no end in:\n{log}"));
    let begins = format!("the {component} is hung: {what} has blocked a thread for ");
    let (_, rest) = ended.split_once(&begins).unwrap_or_else(|| panic!("should say {begins:?}: {ended}"));
    let (blocked, rest) = rest.split_once(' ').unwrap();
    let (named, rest) = rest.split_once("in phase ").unwrap().1.split_once(" (entered ").unwrap();
    let entered = rest.split_once(' ').unwrap().0;
    assert_eq!(named, phase, "{ended}");
    let [blocked, entered] = [blocked, entered].map(|text| text.parse::<f64>().unwrap());
    assert!(blocked >= LAST.as_secs_f64() - 0.1 && blocked < (LAST + NOISE).as_secs_f64(), "{ended}");
    assert!(entered >= blocked - 0.2, "{ended}");
}

/// Checks the failover after the leader has logged a hang. If `turns`, its quorum loop still runs, and deletes `leader`.
async fn the_leader_hangs(cluster: &mut Cluster, turns: bool) {
    let gave_up = harness::Stopwatch::start();
    if turns {
        let leads = until("another node leads", SOON, async || others_leader(cluster).await).await;
        eprintln!("{} leads {:?} after n1 gave up", leads.0, gave_up.elapsed());
        // This is long before the session expires, because its timeout starts only when the process exits.
        let ended = cluster.node_mut("n1").has_ended();
        assert!(
            ended.is_none(),
            "n1 ended before anybody took over, {:?} after it gave up",
            gave_up.elapsed()
        );
        let task = cluster.submit(&["--label", "node=n2", "--", "true"]).await;
        cluster.reaches(&task, &["succeeded"]).await;
        let took = gave_up.elapsed();
        eprintln!("a task has run {took:?} after n1 gave up");
        gave_up.assert_within("running a task", NOISE);
    }
    let (status, _) = cluster.node_mut("n1").ended(SOON).await;
    let ended = Instant::now();
    assert_eq!(status.code(), Some(WEDGED), "{status}");
    // The session was not closed, so the member node outlives the process.
    let listed = until("n2 answers", SOON, async || lists_n1(cluster).await).await;
    assert!(listed, "{:?} after its end, n1 is no member any more", ended.elapsed());
    if !turns {
        until("another node serves", SOON, async || {
            others_leader(cluster).await.filter(|(_, serving)| *serving)
        })
        .await;
        let took = gave_up.elapsed();
        eprintln!("another node serves {took:?} after n1 gave up");
        let bound = LAST - GIVE_UP + SESSION + TICK + Duration::from_millis(500);
        gave_up.assert_within("the failover", bound + NOISE);
        let task = cluster.submit(&["--label", "node=n2", "--", "true"]).await;
        cluster.reaches(&task, &["succeeded"]).await;
    }
    until("its member node expires", SOON, async || lists_n1(cluster).await.filter(|listed| !listed)).await;
    // The node can rejoin.
    cluster.node_mut("n1").spawn();
    cluster.healthy(3).await;
}

#[tokio::test]
async fn the_runners_loop() {
    let mut cluster = led_by_n1("wedge:runner.run@150").await;
    driven(&cluster).await;
    the_leader_hangs(&mut cluster, true).await;
    last_words(&cluster.node("n1").log(), "runner", "main loop", "Running");
}

#[tokio::test]
async fn the_dispatchers_loop() {
    let mut cluster = led_by_n1("wedge:dispatcher.run@300").await;
    driven(&cluster).await;
    the_leader_hangs(&mut cluster, true).await;
    last_words(&cluster.node("n1").log(), "dispatcher", "main loop", "Dispatching");
}

/// A hung quorum loop cannot delete `leader`, but the lease flag is cleared.
#[tokio::test]
async fn the_quorums_loop() {
    let mut cluster = led_by_n1("wedge:quorum.run@400").await;
    driven(&cluster).await;
    the_leader_hangs(&mut cluster, false).await;
    last_words(&cluster.node("n1").log(), "quorum", "main loop", "Running");
}

/// The node's addresses move to another node. (A dry run has no real addresses. The `local` tests of `vip` check in network
/// namespaces that the guard removes those of a daemon that hangs or exits.)
#[tokio::test]
async fn the_virtual_ips_loop() {
    let mut cluster = Cluster::prepare(3, |config| {
        config.set("coordination.session_timeout", &format!("\"{}s\"", SESSION.as_secs()));
        config.set("vip.interfaces", "{ storage = \"lo\" }");
    })
    .await;
    // The failpoint fires late enough for the node to have reached a steady state.
    cluster.nodes[0].spawn_with_failpoints("wedge:vip.run@250");
    for node in &mut cluster.nodes[1..] {
        node.spawn();
    }
    cluster.healthy(3).await;
    let file = cluster.dir.path().join("vips.toml");
    let service = "[service.iscsi]\nvips = [{ address = \"192.0.2.241/24\", interface = \"storage\" }]\n\
                   preferred = [\"n1\"]\n";
    std::fs::write(&file, service).unwrap();
    let applied = cluster.cli(&["config", "apply", file.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    cluster.nodes[0].logged("would add the addresses", 1, SOON).await;
    let holds = || async {
        let ran = run_at(&cluster.node("n2").address, &["vip", "list", "-o", "json"]).await;
        let page = (ran.code == 0).then(|| ran.json())?;
        page["services"][0]["holder"].as_str().map(str::to_owned)
    };
    until("n1 holds it", SOON, async || holds().await.filter(|holder| holder == "n1")).await;
    // Each request causes an iteration of the loop.
    let address = cluster.node("n1").address.clone();
    let turn = async {
        loop {
            let undrain = ["vip", "undrain", "n9"];
            let orders = [(); 6].map(|()| run_at(&address, &undrain));
            let ran = futures::future::join_all(orders).await;
            // Some requests fail once the loop hangs.
            drop(ran);
        }
    };
    tokio::select! {
        () = cluster.node("n1").logged(ENDING, 1, SOON) => {}
        () = turn => {}
    }
    let (status, _) = cluster.node_mut("n1").ended(SOON).await;
    assert_eq!(status.code(), Some(WEDGED), "{status}");
    last_words(&cluster.node("n1").log(), "vip", "main loop", "Serving");
    let holds = || async {
        let ran = run_at(&cluster.node("n2").address, &["vip", "list", "-o", "json"]).await;
        let page = (ran.code == 0).then(|| ran.json())?;
        page["services"][0]["holder"].as_str().map(str::to_owned)
    };
    until("another holds it", SOON, async || holds().await.filter(|holder| holder != "n1")).await;
}

#[tokio::test]
async fn the_dispatchers_recovery() {
    let mut cluster = prepared().await;
    // n1 takes over from an outgoing leader.
    for node in &mut cluster.nodes[1..] {
        node.spawn();
    }
    cluster.leader(&cluster.nodes[1]).await;
    cluster.node_mut("n1").spawn_with_failpoints("wedge:dispatcher.recover");
    cluster.healthy(3).await;
    let addresses = cluster.addresses_from("n2");
    let handed = run_at(&addresses, &["cluster", "handover", "--to", "n1"]).await;
    assert_eq!(handed.stdout, "n1 leads\n", "{handed:?}");
    cluster.node("n1").logged(GAVE_UP, 1, SOON).await;
    the_leader_hangs(&mut cluster, true).await;
    last_words(&cluster.node("n1").log(), "dispatcher", "recovery", "Recovering");
}

#[tokio::test]
async fn the_boot_of_the_runner_and_of_the_quorum() {
    let mut cluster = prepared().await;
    cluster.nodes[0].spawn_with_failpoints("wedge:runner.boot");
    cluster.nodes[1].spawn_with_failpoints("wedge:quorum.join");
    cluster.nodes[2].spawn();
    for id in ["n1", "n2"] {
        let (status, took) = cluster.node_mut(id).ended(SOON).await;
        assert_eq!(status.code(), Some(WEDGED), "{id}: {status} after {took:?}");
    }
    last_words(&cluster.node("n1").log(), "runner", "startup", "Booting");
    // One poll connects and then blocks. The watchdog names the phase in which it first saw that poll.
    let log = cluster.node("n2").log();
    let phase = if log.contains("in phase Initializing") { "Initializing" } else { "Connected" };
    last_words(&log, "quorum", "startup", phase);
    // The cluster does not wait for the hung nodes.
    let task = cluster.submit(&["--label", "node=n3", "--", "true"]).await;
    cluster.reaches(&task, &["succeeded"]).await;
    for id in ["n1", "n2"] {
        cluster.node_mut(id).spawn();
    }
    cluster.healthy(3).await;
}

/// A hung stop still meets its deadline, because the watchdog terminates the process.
async fn stopped(point: &str, component: &str, what: &str, phase: &str) {
    let mut cluster = led_by_n1(&format!("wedge:{point}")).await;
    cluster.node("n1").signal(Signal::SIGTERM);
    let told = Instant::now();
    until("another node leads", SOON, async || others_leader(&cluster).await).await;
    eprintln!("another node leads {:?} after the stop of n1", told.elapsed());
    let (status, _) = cluster.node_mut("n1").ended(SOON).await;
    let took = told.elapsed();
    assert_eq!(status.code(), Some(WEDGED), "{status} after {took:?}");
    // The process enforces the deadline; half a second is a margin for the delivery of the signal and for the exit.
    assert!(took < Duration::from_millis(5_000 + 500), "{took:?}");
    let listed = until("n2 answers", SOON, async || lists_n1(&cluster).await).await;
    assert!(listed, "its session was closed");
    last_words(&cluster.node("n1").log(), component, what, phase);
    let task = cluster.submit(&["--label", "node=n2", "--", "true"]).await;
    cluster.reaches(&task, &["succeeded"]).await;
}

#[tokio::test]
async fn the_stop_of_the_dispatcher() {
    stopped("dispatcher.stop", "dispatcher", "shutdown", "Draining").await;
}

#[tokio::test]
async fn the_stop_of_the_runner() {
    stopped("runner.stop", "runner", "shutdown", "Draining").await;
}

#[tokio::test]
async fn the_release_of_the_virtual_ips() {
    stopped("vip.stop", "vip", "shutdown", "Serving").await;
}

#[tokio::test]
async fn the_stop_of_the_quorum() {
    stopped("quorum.stop", "quorum", "shutdown", "Running").await;
}

/// Stops a node in which a component's stop waits forever without blocking a thread. Returns the exit code and the log.
async fn waits_in_stop(failpoints: &str) -> (Option<i32>, String) {
    let mut cluster = Cluster::prepare(1, |_| ()).await;
    cluster.nodes[0].spawn_with_failpoints(failpoints);
    cluster.healthy(1).await;
    cluster.nodes[0].signal(Signal::SIGTERM);
    let told = Instant::now();
    let (status, _) = cluster.nodes[0].ended(SOON).await;
    let (took, log) = (told.elapsed(), cluster.nodes[0].log());
    assert!(took < Duration::from_millis(5_000 + 500), "{failpoints}: {status} after {took:?}\n{log}");
    (status.code(), log)
}

/// The owner loop never blocks on a component: it aborts one that exceeds its share, and stops the rest within the deadline.
#[tokio::test]
async fn a_stop_that_waits_for_ever_is_aborted_and_the_rest_goes_on() {
    for part in ["dispatcher", "runner"] {
        let (code, log) = waits_in_stop(&format!("hold:{part}.stop")).await;
        let aborted =
            log.lines().any(|line| line.contains("missed its shutdown deadline") && line.contains(part));
        assert!(code == Some(STOP_LATE) && aborted && !log.contains("is hung"), "{part}: {code:?}\n{log}");
    }
}

/// With the injected bug, the owner loop waits and aborts nothing, so the watchdog terminates the process.
#[tokio::test]
async fn an_owner_loop_that_waits_is_noticed() {
    let (code, log) = waits_in_stop("plant:inline-stop;hold:dispatcher.stop").await;
    assert_eq!(code, Some(WEDGED), "{log}");
    assert!(!log.contains("missed its shutdown deadline"), "{log}");
    assert!(log.contains("the node is hung in \"stopping"), "{log}");
}

/// A thread that unblocks in time causes a warning, and the node leads again.
#[tokio::test]
async fn a_block_that_ends_costs_the_term_and_nothing_else() {
    let mut cluster = Cluster::prepare(1, |_| ()).await;
    cluster.nodes[0].spawn_with_failpoints("block:runner.run@150=2s");
    cluster.healthy(1).await;
    let (_, before) = cluster.leader(&cluster.nodes[0]).await;
    driven(&cluster).await;
    cluster.nodes[0].logged("node recovered and is ready again", 1, SOON).await;
    let n1 = &cluster.nodes[0];
    until("it leads again", SOON, async || {
        let status = n1.status().await?;
        let epoch = status["leader"]["epoch"].as_u64()?;
        (epoch > before && status["leader"]["serving"] == true).then_some(())
    })
    .await;
    let task = cluster.submit(&["--", "true"]).await;
    cluster.reaches(&task, &["succeeded"]).await;
    let (status, took) = cluster.nodes[0].stop().await;
    assert!(status.success(), "{status} after {took:?}");
}

/// A process that is suspended as a whole is not wedged.
#[tokio::test]
async fn a_stopped_process_is_not_taken_for_a_wedged_one() {
    let mut cluster = Cluster::start(1).await;
    for _ in 0..2 {
        cluster.nodes[0].signal(Signal::SIGSTOP);
        // The duration of the suspension is under test.
        tokio::time::sleep(LAST + GIVE_UP).await;
        cluster.nodes[0].signal(Signal::SIGCONT);
        cluster.healthy(1).await;
    }
    let log = cluster.nodes[0].log();
    assert!(!log.contains("is hung"), "{log}");
    let (status, took) = cluster.nodes[0].stop().await;
    assert!(status.success(), "{status} after {took:?}");
}

/// A hang policy that forwards each report to a channel.
#[derive(Debug)]
struct Tell(mpsc::Sender<Wedge>);

impl HangPolicy for Tell {
    fn abandon(&self, wedge: &Wedge) {
        self.0.send(wedge.clone()).unwrap();
    }
}

/// Blocks its thread in `prepare`, until the sender is dropped.
#[derive(Debug)]
struct Blocks {
    until: Arc<Mutex<mpsc::Receiver<()>>>,
}

impl TaskService for Blocks {
    fn prepare(&self, _task: Task) -> Result<Work, Unfit> {
        Err(Unfit(format!("it is over: {}", self.until.lock().unwrap().recv().is_err())))
    }
}

fn embedded(dir: &Path) -> Config {
    let mut config = Config::embedded("n1".parse().unwrap());
    config.node.listen = free_addresses(1).remove(0).parse().unwrap();
    config.node.data_dir = dir.join("n1");
    config.coordination.embedded_listen = "127.0.0.1:0".parse().unwrap();
    config
}

async fn start(config: Config, blocks: Blocks, on_hang: Tell) -> NodeHandle {
    let program = env!("CARGO_BIN_EXE_taskd").into();
    let shim = ShimProgram { program, args: vec!["shim".to_owned()] };
    let builder = Node::builder(config).task_service("blocks", blocks).shim(shim).on_hang(Arc::new(on_hang));
    builder.start().await.unwrap()
}

/// An embedded node also reports a task service that blocks the loop that calls it.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn an_embedders_service() {
    let dir = tempfile::tempdir().unwrap();
    let (release, released) = mpsc::channel();
    let (tell, told) = mpsc::channel();
    let blocks = Blocks { until: Arc::new(Mutex::new(released)) };
    let mut node = start(embedded(dir.path()), blocks, Tell(tell)).await;
    timeout(SOON, node.ready()).await.unwrap();
    let client = Client::connect(node.address().parse().unwrap()).await.unwrap();
    let submitted = client.submit_spec(TaskSpec::new("blocks", vec![]), SOON).await.unwrap();
    assert!(matches!(submitted, Submitted::Accepted { .. }), "{submitted:?}");
    let wedge = until("the last rung", SOON, async || told.try_recv().ok()).await;
    let Wedge::Component { component, phase, phase_for, what, blocked_for } = wedge else {
        panic!("{wedge}")
    };
    assert_eq!((component, phase, what), ("runner", "Running", "main loop"));
    assert!(blocked_for >= LAST - TICK && phase_for >= blocked_for, "{blocked_for:?} {phase_for:?}");
    client.close().await;
    drop(release);
    // The policy is called once, and the application decides what follows. This one stops the node, which is no longer
    // blocked.
    let report = timeout(SOON, node.stop()).await.unwrap();
    assert!(report.is_clean(), "{report:?}");
    assert!(told.try_recv().is_err());
}
