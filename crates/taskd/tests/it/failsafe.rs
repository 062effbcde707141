//! Failsafe mode: tasks and workers' leases during an outage of the coordination service.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use harness::{Keeper, until};
use nix::sys::signal::Signal;
use proto::ClusterId;
use proto::failsafe::{Denial, PromiseRequest, Subject};
use serde_json::{Value, json};
use taskd::net::{Identity, Tcp, connect_leader};
use tokio::task::JoinSet;

use crate::http::{Answer, ask_with};
use crate::support::{Cluster, NodeConfig, SOON, free_addresses, lines, none_left, run_at};

/// Long enough for promises to arrive on a busy machine.
const FENCE: Duration = Duration::from_secs(6);

/// The time after which every deadline from before an outage has passed.
pub(crate) const PAST_THE_FENCE: Duration = Duration::from_secs(8);

pub(crate) fn short_fence(config: &mut NodeConfig) {
    config.set_quoted("tasks.heartbeat", "250ms");
    config.set_quoted("tasks.kill_grace", "500ms");
    config.set_quoted("tasks.fence_after", format!("{}s", FENCE.as_secs()));
}

/// Waits until the running nodes report `expected` as the status of failsafe mode, apart from `active`.
pub(crate) async fn reports(cluster: &Cluster, expected: Value) {
    for node in cluster.nodes.iter().filter(|node| node.runs()) {
        until(&format!("{} reports {expected}", node.id), SOON, async || {
            let status = node.status().await?;
            let mut fields = expected.as_object().unwrap().iter();
            fields.all(|(field, value)| status["failsafe"][field] == *value).then_some(())
        })
        .await;
    }
}

/// Waits until all of `roster` are admitted, and the running nodes have stored it.
pub(crate) async fn ready(cluster: &Cluster, roster: &[&str]) {
    reports(cluster, json!({ "enabled": true, "roster": roster, "pending": [], "problem": null })).await;
    for node in cluster.nodes.iter().filter(|node| node.runs()) {
        until("the roster is on disk", SOON, async || {
            let stored = std::fs::read_to_string(node.data_dir.join("roster.json")).ok()?;
            roster.iter().all(|name| stored.contains(&format!("\"{name}\""))).then_some(())
        })
        .await;
    }
}

/// Waits until the summary of the first node contains `text`, and returns the status as text.
pub(crate) async fn summary_with(cluster: &Cluster, text: &str) -> String {
    until(&format!("the summary contains {text:?}"), SOON, async || {
        let status = run_at(&cluster.nodes[0].address, &["cluster", "status"]).await.stdout;
        status.lines().next()?.contains(text).then_some(status)
    })
    .await
}

/// A task that appends a line to a file ten times per second, until a marker file exists.
pub(crate) struct Ticker {
    pub(crate) id: String,
    ticks: PathBuf,
}

impl Ticker {
    pub(crate) async fn start(cluster: &Cluster, node: &str) -> Self {
        let ticks = cluster.dir.path().join(format!("ticks-{node}"));
        let script = format!("until [ -e {0}.end ]; do echo >>{0}; sleep 0.1; done", ticks.display());
        let id = cluster.submit(&["--require", &format!("node={node}"), "--", "sh", "-c", &script]).await;
        until("the task runs", SOON, async || (!lines(&ticks).is_empty()).then_some(())).await;
        Self { id, ticks }
    }

    /// Checks that the task is still running after `span`.
    pub(crate) async fn outlasts(&self, span: Duration) {
        tokio::time::sleep(span).await;
        let before = lines(&self.ticks).len();
        until("the task is still running", SOON, async || (lines(&self.ticks).len() > before).then_some(()))
            .await;
    }

    pub(crate) async fn is_terminated(&self) {
        none_left(self.ticks.to_str().unwrap(), SOON).await;
    }

    pub(crate) async fn succeeds_in_its_first_attempt(&self, cluster: &Cluster) {
        std::fs::write(self.ticks.with_extension("end"), "").unwrap();
        let task = cluster.reaches(&self.id, &["succeeded"]).await;
        assert_eq!(task["attempts"].as_array().unwrap().len(), 1, "{task:#}");
    }
}

/// A worker for the kind `shop.charge` that syncs with one node.
struct Worker<'a> {
    http: &'a str,
    seq: u64,
}

impl Worker<'_> {
    async fn sync(&mut self, fields: &Value) -> Answer {
        self.seq += 1;
        let mut request = json!({ "seq": self.seq, "name": "web", "kinds": ["shop.charge"], "slots": 1 });
        request.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let path = "POST /v1/workers/00112233445566778899aabbccddeeff/sync";
        ask_with(self.http, path, &[], &request.to_string()).await
    }

    /// Repeats a sync until the list `field` of the response is not empty, and returns the response.
    async fn sync_until(&mut self, fields: &Value, field: &str) -> Value {
        let begun = Instant::now();
        loop {
            let response = self.sync(fields).await;
            if response.status == 200 && response.json()[field] != json!([]) {
                return response.json();
            }
            assert!(begun.elapsed() < SOON, "no {field}: {response:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn tasks_and_leases_survive_an_outage_longer_than_the_fence() {
    let (mut keeper, http) = (Keeper::start().await, free_addresses(2));
    let cluster = Cluster::on(&keeper.hosts(), 2, |config| {
        short_fence(config);
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
    });
    let cluster = cluster.started().await;
    ready(&cluster, &["n1", "n2"]).await;
    let tasks = [Ticker::start(&cluster, "n1").await, Ticker::start(&cluster, "n2").await];
    let charge = cluster.submit(&["--worker", "--kind", "shop.charge"]).await;
    let mut worker = Worker { http: &http[1], seq: 0 };
    let assigned = worker.sync_until(&json!({ "wait_ms": 1_000 }), "starts").await;
    let attempt = &assigned["starts"][0]["attempt"];

    keeper.kill().await;
    let (begun, mut renewals) = (Instant::now(), 0);
    let mut last = Value::Null;
    while begun.elapsed() < PAST_THE_FENCE || last.is_null() {
        assert!(begun.elapsed() < SOON, "the lease was never renewed");
        let response = worker.sync(&json!({ "holding": [attempt], "wait_ms": 200 })).await;
        last = if response.status == 200 { response.json() } else { Value::Null };
        renewals += 1;
    }
    assert!(renewals <= begun.elapsed().as_millis() / 100, "{renewals} responses make a worker spin");
    assert!((1..=6_000).contains(&last["lease_ms"].as_u64().unwrap()), "{last}");
    let expected = json!({
        "worker": assigned["worker"], "lease_ms": last["lease_ms"], "registered": true, "starts": [], "cancel": [],
        "acknowledged": [],
    });
    assert_eq!(last, expected);
    let status = summary_with(&cluster, "failsafe mode is keeping virtual IPs and running tasks").await;
    assert!(status.lines().any(|line| line.starts_with("failsafe") && line.ends_with(" active")), "{status}");
    let metrics = ask_with(&http[0], "GET /metrics", &[], "").await.body;
    assert!(metrics.contains("\ntaskd_failsafe_active 1"), "{metrics}");

    keeper.start_again().await;
    let end = json!({ "ends": [{ "attempt": attempt, "outcome": "succeeded" }] });
    worker.sync_until(&end, "acknowledged").await;
    assert_eq!(cluster.reaches(&charge, &["succeeded"]).await["attempts"].as_array().unwrap().len(), 1);
    for task in &tasks {
        task.succeeds_in_its_first_attempt(&cluster).await;
    }
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_silent_node_ends_failsafe_mode() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 3, short_fence).started().await;
    ready(&cluster, &["n1", "n2", "n3"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    keeper.kill().await;
    task.outlasts(PAST_THE_FENCE).await;

    cluster.node("n3").signal(Signal::SIGSTOP);
    let begun = Instant::now();
    task.is_terminated().await;
    assert!(begun.elapsed() < PAST_THE_FENCE, "the last promise lasts one fence: {:?}", begun.elapsed());
    summary_with(&cluster, "failsafe mode is unavailable because n3 is absent").await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn the_off_switch_of_one_node_restores_the_fence() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 2, |config| {
        short_fence(config);
        config.set("coordination.failsafe", if config.id == "n1" { "true" } else { "false" });
    });
    let cluster = cluster.started().await;
    until("n1 knows that it is off on n2", SOON, async || {
        (cluster.nodes[0].status().await?["failsafe"]["problem"] == "it is off on n2").then_some(())
    })
    .await;
    assert_eq!(cluster.nodes[1].status().await.unwrap()["failsafe"]["enabled"], false);
    let task = Ticker::start(&cluster, "n1").await;
    keeper.kill().await;
    let begun = Instant::now();
    task.is_terminated().await;
    assert!(begun.elapsed() < PAST_THE_FENCE, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn the_metric_shows_an_off_switch_while_earlier_promises_are_in_force() {
    let http = free_addresses(2);
    let mut cluster = Cluster::start_with(2, |config| {
        config.set_quoted("tasks.fence_after", "5m");
        config.set_quoted("http.listen", &http[usize::from(config.id == "n2")]);
    })
    .await;
    ready(&cluster, &["n1", "n2"]).await;
    let n2 = cluster.node_mut("n2");
    n2.kill();
    n2.configure(|config| config.set("coordination.failsafe", "false")).unwrap();
    n2.spawn();
    // The metric is also 0 while n2 is absent. The status makes n1 read the members again.
    until("n2 is a member, and the metric of n1 is 0", SOON, async || {
        cluster.healthy(2).await;
        let metrics = ask_with(&http[0], "GET /metrics", &[], "").await.body;
        metrics.contains("\ntaskd_failsafe_ready 0").then_some(())
    })
    .await;
}

/// Queries whether the first node would promise a service to a holder that has this revision of the configuration.
async fn trial(
    cluster: &Cluster,
    id: ClusterId,
    service: &str,
    revision: u64,
) -> Option<Result<u64, Denial>> {
    let identity = Identity::node("n2".parse().unwrap());
    identity.set_cluster(id).unwrap();
    let connection = connect_leader(&Tcp::shared(), &cluster.nodes[0].address, &identity, SOON).await.ok()?;
    let mut tasks = JoinSet::new();
    tasks.spawn(connection.dispatch);
    let client = connection.client;
    let mut request = PromiseRequest {
        cluster: id,
        asked: [].into(),
        digest: None,
        is_binding: false,
        subjects: Vec::new(),
        attempts: None,
    };
    let roster = client.promise(tarpc::context::current(), request.clone()).await.ok()?.unasked;
    request.asked = roster.into_iter().map(|(node, peer)| (node, peer.identity)).collect();
    request.subjects = vec![Subject::Service { name: service.parse().unwrap(), term: 1, revision }];
    client.promise(tarpc::context::current(), request).await.ok()?.answers.pop()
}

#[tokio::test]
async fn a_node_without_virtual_ips_promises_no_service_of_an_older_configuration_even_after_a_restart() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 1, |config| config.set_quoted("vip.backend", "off"));
    let mut cluster = cluster.started().await;
    ready(&cluster, &["n1"]).await;
    let path = cluster.dir.path().join("cluster.toml");
    std::fs::write(&path, "[job.sync]\nstep.all = { command = [\"sync\"] }\n").unwrap();
    let applied = cluster.cli(&["config", "apply", path.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{}", applied.stderr);
    let id = cluster.healthy(1).await["cluster"].as_str().unwrap().parse().unwrap();
    until("the revision is on disk", SOON, async || {
        let stored = std::fs::read(cluster.nodes[0].data_dir.join("roster.json")).ok()?;
        (serde_json::from_slice::<Value>(&stored).ok()?["revision"] == 1).then_some(())
    })
    .await;

    keeper.kill().await;
    cluster.node_mut("n1").kill();
    cluster.node_mut("n1").spawn();
    until("n1 promises the current revision", SOON, async || trial(&cluster, id, "current", 1).await?.ok())
        .await;
    let denial = trial(&cluster, id, "old", 0).await.unwrap().unwrap_err();
    assert_eq!(denial.reason, "n1 has a newer cluster configuration");
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_node_that_restarts_during_an_outage_makes_and_requests_promises() {
    let mut keeper = Keeper::start().await;
    let cluster = Cluster::on(&keeper.hosts(), 2, |config| {
        short_fence(config);
        config.set_quoted("tasks.fence_after", "10s");
    });
    let mut cluster = cluster.started().await;
    ready(&cluster, &["n1", "n2"]).await;
    let tasks = [Ticker::start(&cluster, "n1").await, Ticker::start(&cluster, "n2").await];
    keeper.kill().await;
    cluster.node_mut("n2").kill();
    cluster.node_mut("n2").spawn();
    tasks[1].outlasts(Duration::from_secs(12)).await;

    keeper.start_again().await;
    for task in &tasks {
        task.succeeds_in_its_first_attempt(&cluster).await;
    }
}

#[tokio::test]
async fn a_suspended_embedded_node_keeps_its_tasks() {
    let cluster = Cluster::embedded(short_fence).started().await;
    ready(&cluster, &["n1"]).await;
    let task = Ticker::start(&cluster, "n1").await;
    let node = &cluster.nodes[0];
    let shims = node.shims().into_iter().map(|(pid, _)| nix::unistd::Pid::from_raw(pid));
    let processes: Vec<_> = shims.chain([node.pid()]).collect();
    let signal = |signal| processes.iter().for_each(|pid| nix::sys::signal::kill(*pid, signal).unwrap());

    signal(Signal::SIGSTOP);
    tokio::time::sleep(PAST_THE_FENCE).await;
    signal(Signal::SIGCONT);
    task.outlasts(Duration::from_secs(2)).await;
    task.succeeds_in_its_first_attempt(&cluster).await;
}
