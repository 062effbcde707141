//! One run of a node that is stopped at one poll of one of its components.

use std::cell::RefCell;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::{Alive, Keeper, Proxy, until};
use proto::api::Submitted;
use proto::task::{ExecPayload, TaskSpec, TaskState};
use taskd::client::Client;
use taskd::config::{Vip, VipBackend};
use taskd::failpoints::Failpoints;
use taskd::runner::ShimProgram;
use taskd::{Config, Node, NodeHandle, StartError};
use tokio::runtime::Handle;

use super::history::Resources;
use crate::support::{SOON, free_addresses, processes_with};

/// The default of `stop.deadline`.
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);

/// The timeout of one run.
const LIFE: Duration = Duration::from_secs(90);

/// The interval between status requests during an expiry. Each request adds polls, and each poll adds a run.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The scenario that the node goes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scene {
    /// The node joins, leads, and runs a short task.
    Work,
    /// The node leads and runs a task that ignores SIGTERM.
    Stubborn,
    /// The node receives a request to hand over to another node.
    Handover,
    /// The node's session has expired after a short disconnection.
    Expiry,
    /// ZooKeeper stops responding while the node leads and runs a task.
    Silence,
    /// Like `Work`, with an embedded coordination service.
    Embedded,
}

/// One run of a node: its scenario, and the component and poll at which it is stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Life {
    pub(crate) scene: Scene,
    pub(crate) component: &'static str,
    /// `None` for the uninterrupted reference run, which measures the scenario.
    pub(crate) poll: Option<u64>,
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.poll {
            Some(poll) => write!(f, "{:?}, stop:{}@{poll}", self.scene, self.component),
            None => write!(f, "{:?}, undisturbed", self.scene),
        }
    }
}

/// The measurements of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    /// The component's poll counts at the start and at the completion of the scenario's specific part.
    pub(crate) began: u64,
    pub(crate) over: u64,
    /// Whether the node was stopped before the scenario completed.
    pub(crate) reached: bool,
    /// How long the stop took.
    pub(crate) took: Duration,
}

/// Executes a run in its own runtime, so that leaked tasks can be detected.
pub(crate) fn live(life: Life) -> Seen {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime
        .block_on(async { tokio::time::timeout(LIFE, play(life)).await })
        .unwrap_or_else(|_| panic!("{life}: it is not over after {LIFE:?}"))
}

async fn play(life: Life) -> Seen {
    let dir = tempfile::tempdir().unwrap();
    let stage = Stage::set(life, dir.path()).await;
    let tasks = Handle::current().metrics().num_alive_tasks();
    let spec = life.poll.map_or_else(String::new, |poll| format!("stop:{}@{poll}", life.component));
    let failpoints = Failpoints::parse(&spec).unwrap();
    let (node, address) = stage.start("n1", failpoints.clone()).await;
    let requester = node.stop_requester();
    let began = RefCell::new(None);
    let polls = || failpoints.polls(life.component);
    let scene = stage.play(&address, || *began.borrow_mut() = Some(polls()));
    let joined = node.join();
    tokio::pin!(joined);
    let (report, over) = tokio::select! {
        report = &mut joined => (report, polls()),
        () = scene => {
            let over = polls();
            requester.request();
            (joined.await, over)
        }
    };
    if let Some(second) = stage.second.take() {
        let report = second.stop().await;
        assert!(report.is_clean(), "{life}: the other node: {report:?}");
    }
    assert!(report.took <= DEADLINE, "{life}: {report:?}");
    let history = failpoints.history();
    let resources = Resources::of(&history);
    let wrong = resources.wrong();
    assert!(report.is_clean() && wrong.is_empty(), "{life}: {report:?}, {wrong:#?}\n{}", history.join("\n"));
    assert_eq!(resources.opened("listener"), 1, "{life}: {history:#?}");
    stage.nothing_is_left(life, tasks).await;
    let began = began.take().unwrap_or(over);
    Seen { began, over, reached: life.poll.is_some_and(|poll| poll <= over), took: report.took }
}

/// The node's environment.
pub(crate) struct Stage<'a> {
    scene: Scene,
    dir: &'a Path,
    pub(crate) keeper: Option<Keeper>,
    proxy: Option<Proxy>,
    /// A second node, for scenarios that have one.
    second: RefCell<Option<NodeHandle>>,
}

impl<'a> Stage<'a> {
    pub(crate) async fn set(life: Life, dir: &'a Path) -> Self {
        let scene = life.scene;
        let keeper = if scene == Scene::Embedded { None } else { Some(harness::keeper().await) };
        let proxy = match &keeper {
            Some(keeper) if matches!(scene, Scene::Expiry | Scene::Silence) => {
                Some(Proxy::start(keeper.hosts()).await)
            }
            _ => None,
        };
        Self { scene, dir, keeper, proxy, second: RefCell::default() }
    }

    fn config(&self, id: &str) -> Config {
        let id_parsed = id.parse().unwrap();
        let mut config = match (&self.proxy, &self.keeper) {
            (Some(proxy), _) => Config::new(id_parsed, proxy.hosts()),
            (None, Some(keeper)) => Config::new(id_parsed, keeper.hosts()),
            (None, None) => Config::embedded(id_parsed),
        };
        config.node.listen = free_addresses(1).remove(0).parse().unwrap();
        config.node.data_dir = self.dir.join(id);
        config.node.slots = Some(4);
        config.coordination.embedded_listen = "127.0.0.1:0".parse().unwrap();
        // The session must not expire on a busy machine, except in the scenarios that test expiry.
        let timeout = if self.proxy.is_some() { 2 } else { 5 };
        config.coordination.session_timeout = Duration::from_secs(timeout);
        config.coordination.tick = Duration::from_millis(500);
        config.exec.allow = true;
        config.tasks.heartbeat = Duration::from_millis(100);
        config.tasks.kill_grace = Duration::from_millis(300);
        config.stop.deadline = DEADLINE;
        config.vip = Vip::new(VipBackend::DryRun);
        config
    }

    /// Starts a node, and returns it with its address.
    pub(crate) async fn start(&self, id: &str, failpoints: Failpoints) -> (NodeHandle, String) {
        loop {
            let config = self.config(id);
            // The test executable is not `taskd`, so it cannot act as the shim.
            let program = PathBuf::from(env!("CARGO_BIN_EXE_taskd"));
            let shim = ShimProgram { program, args: vec!["shim".to_owned()] };
            match Node::builder(config).shim(shim).failpoints(failpoints.clone()).start().await {
                Ok(node) => {
                    let address = node.address().to_owned();
                    return (node, address);
                }
                // Another run has just taken that port.
                Err(StartError::Listen { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Plays the scenario to completion, and calls `begins` before its specific part. The future is dropped if the node stops
    /// first.
    async fn play(&self, address: &str, begins: impl FnOnce()) {
        let client = Client::new(address.parse().unwrap());
        let first = wait_for_leader(&client).await;
        match (self.scene, &self.proxy) {
            (Scene::Work | Scene::Embedded, _) => {
                begins();
                let id = submit(&client, &["true"]).await;
                becomes(&client, &id, TaskState::Succeeded).await;
            }
            (Scene::Stubborn, _) => {
                begins();
                run_stubborn(&client, self.dir).await;
            }
            (Scene::Handover, _) => {
                let (second, other) = self.start("n2", Failpoints::none()).await;
                self.second.replace(Some(second));
                let there = Client::new(other.parse().unwrap());
                wait_for_leader(&there).await;
                until("both are members", LIFE, async || {
                    client.status().await.ok().filter(|status| status.members.len() == 2)
                })
                .await;
                begins();
                until("the other takes over", LIFE, async || {
                    client.handover(Some("n2".parse().unwrap())).await.ok()
                })
                .await;
            }
            (Scene::Expiry, Some(proxy)) => {
                begins();
                proxy.set(|faults| faults.forget_session = true);
                proxy.cut();
                while serving_epoch(&client).await.is_none_or(|epoch| epoch <= first) {
                    tokio::time::sleep(STATUS_INTERVAL).await;
                }
            }
            (Scene::Silence, Some(proxy)) => {
                run_stubborn(&client, self.dir).await;
                begins();
                proxy.blackhole();
                // The lease expires, and then the session is abandoned.
                until("it leads no more", LIFE, async || {
                    let status = client.status().await.ok()?;
                    status.leader.is_none_or(|leader| !leader.serving).then_some(())
                })
                .await;
            }
            (Scene::Expiry | Scene::Silence, None) => unreachable!("these have a proxy"),
        }
        client.close().await;
    }

    /// Checks that no process, task, partial file or lock remains, and no session or ephemeral node at the keeper.
    async fn nothing_is_left(&self, life: Life, tasks: usize) {
        let processes = processes_with(self.dir.to_str().unwrap());
        assert!(processes.is_empty(), "{life}: it left {processes:?}");
        let metrics = Handle::current().metrics();
        until(&format!("{life}: no task is left"), SOON, async || {
            (metrics.num_alive_tasks() <= tasks).then_some(())
        })
        .await;
        for lock in ["lock", "runner/lock", "keeper/lock"] {
            let path = self.dir.join("n1").join(lock);
            // A child of another run may hold the lock briefly between its fork and its exec.
            until(&format!("{life}: {lock} is free"), SOON, async || {
                File::open(&path).map_or(true, |file| file.try_lock().is_ok()).then_some(())
            })
            .await;
        }
        let strange: Vec<_> = files(self.dir).into_iter().filter(|file| !is_known(file)).collect();
        assert!(strange.is_empty(), "{life}: it left {strange:?}");
        if let Some(keeper) = &self.keeper {
            until(&format!("{life}: neither session nor ephemeral is left"), SOON, async || {
                (keeper.alive().await == Alive { sessions: 0, ephemerals: 0 }).then_some(())
            })
            .await;
        }
    }
}

async fn serving_epoch(client: &Client) -> Option<u64> {
    let leader = client.status().await.ok()?.leader?;
    leader.serving.then_some(leader.epoch.0)
}

/// Waits until a leader serves, and returns its epoch.
async fn wait_for_leader(client: &Client) -> u64 {
    until("a leader serves", LIFE, async || serving_epoch(client).await).await
}

/// Starts a task that ignores SIGTERM, and waits until it is running.
pub(crate) async fn run_stubborn(client: &Client, dir: &Path) {
    let up = dir.join("up");
    let script = format!("trap '' TERM; touch {}; while :; do sleep 0.05; done", up.to_str().unwrap());
    submit(client, &["sh", "-c", &script]).await;
    until("the task is up", LIFE, async || up.exists().then_some(())).await;
}

async fn submit(client: &Client, argv: &[&str]) -> String {
    let argv = argv.iter().map(|arg| (*arg).to_owned()).collect();
    let payload = ExecPayload { argv, ..ExecPayload::default() };
    let spec = TaskSpec::new("exec", serde_json::to_vec(&payload).unwrap());
    let submitted = client.submit_spec(spec, LIFE).await;
    match submitted {
        Ok(Submitted::Accepted { id }) => id.to_string(),
        // The node is stopping, so this future is about to be dropped.
        _ => std::future::pending().await,
    }
}

async fn becomes(client: &Client, id: &str, state: TaskState) {
    until("the task's state", LIFE, async || client.show(id).await.ok().filter(|task| task.state == state))
        .await;
}

/// Returns the relative paths of all files below a directory.
pub(crate) fn files(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(next).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push(entry.path());
            } else {
                found.push(entry.path().strip_prefix(dir).unwrap().to_str().unwrap().to_owned());
            }
        }
    }
    found
}

/// Returns true for the files that a node may leave in its directory: state for its next start, and output for users.
pub(crate) fn is_known(file: &str) -> bool {
    let Some((_, file)) = file.split_once('/') else { return file == "up" };
    let attempts = file.strip_prefix("runner/attempts/").and_then(|file| file.split_once('/'));
    match (file, attempts) {
        ("lock" | "machine-id" | "identity.json" | "mark" | "owner.json" | "vips.json", _) => true,
        ("applied-config" | "roster.json" | "runner/lock" | "runner/incarnations.json", _) => true,
        ("identity.spare" | "roster.spare" | "vips.spare", _) => true,
        ("runner/refused/current" | "runner/refused/previous", _) => true,
        (_, Some((_, name))) => {
            ["exit.json", "done.json", "start.json", "start.called-off", "shim.json", "ctl"].contains(&name)
                || name.starts_with("out")
        }
        // A stop does not wait for the probe of free space, which may be on a disk that does not respond.
        _ if file.starts_with("runner/reserve/") || file.starts_with("runner/probe/") => true,
        ("archive-cursor", _) => true,
        _ if file.starts_with("archive-index/") => true,
        _ if file.starts_with("archive/") => file.ends_with(".jsonl.gz") || file.ends_with("/cluster.json"),
        _ if file.starts_with("audit/") => file.ends_with(".jsonl"),
        _ => file.starts_with("keeper/") && !file.ends_with(".tmp"),
    }
}
