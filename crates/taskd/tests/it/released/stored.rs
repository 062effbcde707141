//! Data stored by a release: a node's data directory, and a snapshot of its cluster.
//!
//! Time passes between a release and its tests, so finished tasks and their output would have been purged by now. The node
//! therefore first starts with a retention of a century, to compare everything, and then with its original settings. Values that
//! change only with time, such as a schedule's next tick, are not compared.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::until;
use proto::level::SIXTH;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::release::Release;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, free_addresses, run_release};

/// A retention that exceeds the time for which any release is tested.
const CENTURY: &str = "100years";

/// Returns the release's configuration keys that delete data by age.
fn retention_keys(release: &Release) -> impl Iterator<Item = &'static str> {
    let keys = [
        (1, "tasks.retention_age"),
        (1, "tasks.output_retention_age"),
        (1, "tasks.idempotency_retention"),
        (2, "tasks.failed_retention_age"),
        (3, "tasks.state_retention_age"),
        (3, "archive.retention_age"),
    ];
    keys.into_iter().filter(|(since, _)| *since <= release.level()).map(|(_, key)| key)
}

/// A list that `-o json` prints, and how its entries are compared.
struct View {
    command: &'static [&'static str],
    /// The JSON pointer to the list.
    list: &'static str,
    /// The field that identifies an entry.
    id: &'static str,
    entry: &'static str,
    /// Fields that time, another port or another machine may change.
    live: &'static [&'static str],
}

const VIEWS: [View; 7] = [
    View {
        command: &["task", "list", "--limit", "10000"],
        list: "/tasks",
        id: "id",
        entry: "task",
        live: &[],
    },
    View {
        command: &["schedule", "list"],
        list: "/schedules",
        id: "name",
        entry: "schedule",
        live: &["next_ms", "last", "last_state", "counts", "revision", "recent", "zone_data"],
    },
    View {
        command: &["quota", "list"],
        list: "/quotas",
        id: "kind",
        entry: "quota of",
        live: &["running", "queued", "bytes"],
    },
    View {
        command: &["node", "list"],
        list: "/nodes",
        id: "node",
        entry: "node",
        live: &["address", "heard_ms", "slots", "used", "attempts", "labels"],
    },
    View {
        command: &["vip", "list"],
        list: "/services",
        id: "service",
        entry: "virtual IP service",
        live: &["nodes", "since_ms"],
    },
    View {
        command: &["config", "history"],
        list: "",
        id: "revision",
        entry: "configuration revision",
        live: &[],
    },
    View {
        command: &["cluster", "status"],
        list: "/members",
        id: "node",
        entry: "priority of",
        live: &[
            "access",
            "address",
            "condition",
            "heard_ms",
            "index",
            "level",
            "machine",
            "note",
            "phase",
            "role",
            "sequence",
            "slots",
            "version",
        ],
    },
];

/// A release's own output for the data that it stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Seen {
    /// Lists, by their command.
    lists: BTreeMap<String, Value>,
    /// Each record of the task log, by its key.
    records: BTreeMap<String, Value>,
    /// The output of tasks, by ID.
    pub(crate) outputs: BTreeMap<String, String>,
}

/// Returns the output of each task that succeeded.
pub(crate) async fn outputs(program: &Path, address: &str, seen: &Seen) -> BTreeMap<String, String> {
    let mut outputs = BTreeMap::new();
    for task in seen.tasks().iter().filter(|task| task["state"] == "succeeded") {
        let id = task["id"].as_str().unwrap();
        let ran = run_release(program, &["task", "logs", "--addr", address, id]).await;
        outputs.insert(id.to_owned(), ran.stdout);
    }
    outputs
}

impl Seen {
    pub(crate) fn read(release: &Release) -> Self {
        serde_json::from_str(&release.read("seen.json")).unwrap()
    }

    /// Queries a cluster with the binary `program`.
    pub(crate) async fn of(program: &Path, address: &str, coordination: &str) -> Self {
        let ask = async |args: &[&str]| {
            let ran = run_release(program, args).await;
            assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
            ran
        };
        let mut seen = Self::default();
        for view in &VIEWS {
            let args = [view.command, &["--addr", address, "-o", "json"]].concat();
            seen.lists.insert(view.command.join(" "), ask(&args).await.json());
        }
        let dump = ask(&["db", "dump", "--live", "--coordination", coordination]).await;
        for line in dump.stdout.lines() {
            let mut line: Value = serde_json::from_str(line).unwrap();
            // Each leader replaces the entries that describe its nodes and its progress in archiving.
            let is_live = matches!(line["record"]["owner"].as_str(), Some("nodes" | "archive"));
            if let Some(key) = line["key"].as_str().filter(|_| !is_live) {
                let key = format!("{} {key}", line["kind"].as_str().unwrap());
                seen.records.insert(key, line["record"].take());
            }
        }
        seen
    }

    fn tasks(&self) -> &[Value] {
        self.lists["task list --limit 10000"]["tasks"].as_array().unwrap()
    }

    /// Describes each part of `self` that `now` lacks.
    fn missed(&self, now: &Self) -> Vec<String> {
        let mut missed = Vec::new();
        for view in &VIEWS {
            let command = view.command.join(" ");
            let entries = |seen: &Self| {
                let list = seen.lists[&command].pointer(view.list).and_then(Value::as_array);
                list.unwrap_or_else(|| panic!("`taskd {command}` has no list at {:?}", view.list)).clone()
            };
            let present = entries(now);
            for was in entries(self) {
                let id = &was[view.id];
                let what = format!(
                    "the {} {}",
                    view.entry,
                    was.pointer("/spec/name").filter(|name| name.is_string()).unwrap_or(id)
                );
                match present.iter().find(|entry| entry[view.id] == *id) {
                    Some(now) => differences(&was, now, &what, "", &live(view, &was), &mut missed),
                    None => missed.push(format!("{what} is gone from `taskd {command}`")),
                }
            }
        }
        for (key, was) in &self.records {
            let what = format!("the record of the {key}");
            match now.records.get(key) {
                // Later ticks and their tasks, and the time at which a node last offered each capability.
                Some(now) => {
                    differences(was, now, &what, "", &["progress", "revision", "users"], &mut missed)
                }
                None => missed.push(format!("{what} is gone from the task log")),
            }
        }
        missed
    }
}

/// Returns the fields of an entry that may have changed.
fn live(view: &View, was: &Value) -> Vec<&'static str> {
    let mut live = view.live.to_vec();
    if was["not_before_ms"].as_u64().is_some_and(|at| Duration::from_millis(at) <= now()) {
        // The task's start time has passed since the release.
        live.extend([
            "attempt_count",
            "attempts",
            "finished_ms",
            "not_before_ms",
            "revision",
            "state",
            "steps",
        ]);
    }
    live
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Adds a sentence for each field of `was` that `now` does not have, or has with another value.
pub(super) fn differences(
    was: &Value,
    now: &Value,
    what: &str,
    path: &str,
    live: &[&str],
    missed: &mut Vec<String>,
) {
    match (was, now) {
        (Value::Object(was), Value::Object(now)) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (key, was) in was {
                let path = format!("{path}{dot}{key}");
                if live.contains(&&*path) {
                    continue;
                }
                match now.get(key) {
                    Some(now) => differences(was, now, what, &path, live, missed),
                    None => missed.push(format!("{what} has lost the field {path}, which was {was}")),
                }
            }
        }
        (Value::Array(was), Value::Array(now)) if was.len() == now.len() => {
            for (n, (was, now)) in was.iter().zip(now).enumerate() {
                differences(was, now, what, &format!("{path}[{n}]"), live, missed);
            }
        }
        _ if was == now => {}
        (Value::String(was), Value::String(now)) if path == "preview" && drops_split_word(was, now) => {}
        _ => missed.push(format!("{what} has the field {path} changed from {was} to {now}")),
    }
}

/// Returns true if a shortened preview only lacks the part of a word with which it ended in release 0.5.
fn drops_split_word(was: &str, now: &str) -> bool {
    let dropped = || was.strip_suffix('…')?.strip_prefix(now.strip_suffix('…')?);
    dropped().is_some_and(|part| part.trim_start().chars().all(char::is_alphanumeric))
}

/// `HOSTS/ROOT` of a cluster.
pub(crate) fn coordination(cluster: &Cluster) -> String {
    format!("{}/taskd", cluster.coordinator().hosts())
}

/// Starts a cluster on the release's snapshot.
pub(crate) async fn restore(release: &Release, program: &Path, nodes: usize) -> Cluster {
    let cluster = Cluster::prepare(nodes, |config| {
        super::named(config);
        for key in retention_keys(release) {
            config.set_quoted(key, CENTURY);
        }
        if release.has_archive() {
            let shared = config.data_dir.with_file_name("archive");
            config.set_quoted("archive.url", shared.to_str().unwrap());
            config.set_quoted("archive.flush_interval", "100ms");
        }
        // A long timeout keeps a busy machine from causing a failover, which would lose the leader's in-memory state.
        config.set("coordination.session_timeout", "\"6s\"");
    });
    let mut cluster = cluster.await;
    // The results of release 3 were recorded without the archive, whose loss it did not detect.
    if release.has_archive() && release.is_fourth_or_later(program) {
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(release.path("data.tar.gz")).arg("-C").arg(cluster.dir.path());
        tar.args(["--no-same-owner", "--strip-components=1", "data/archive"]);
        assert!(tar.status().unwrap().success(), "{tar:?}");
    }
    let snapshot = release.path("snapshot");
    let coordination = coordination(&cluster);
    let restore = ["snapshot", "restore", snapshot.to_str().unwrap(), "--coordination", &coordination];
    let ran = run_release(program, &restore).await;
    if ran.code != 0 {
        release.opens_whole(&[format!("its snapshot cannot be restored: {}", ran.stderr)]);
    }
    for node in &mut cluster.nodes {
        node.program = program.to_owned();
    }
    cluster.started().await
}

/// The data directory of a release, and a node that is configured like the original one.
pub(crate) struct Stored {
    pub(crate) cluster: Cluster,
    pub(crate) address: String,
    pub(crate) coordination: String,
}

impl Stored {
    pub(crate) fn unpack(release: &Release, program: &Path) -> Self {
        let mut cluster = Cluster::embedded(|_| ());
        let dir = cluster.dir.path().to_owned();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(release.path("data.tar.gz")).arg("-C").arg(&dir).arg("--no-same-owner");
        assert!(tar.status().unwrap().success(), "{tar:?}");
        // The schedule runs a command that existed only on the original machine.
        let backup = dir.join("bin/backup");
        fs::create_dir(dir.join("bin")).unwrap();
        fs::write(&backup, "#!/bin/sh\necho \"backup of $1\"\n").unwrap();
        fs::set_permissions(&backup, fs::Permissions::from_mode(0o755)).unwrap();

        let node = &mut cluster.nodes[0];
        let address = node.address.clone();
        let data = dir.join("data");
        let serve = ["serve", "--embedded", "--allow-exec", "--node-id", "n1", "--listen", &address];
        node.typed(&[&serve[..], &["--data-dir", data.to_str().unwrap()]].concat());
        node.data_dir = data;
        node.program = program.to_owned();
        // The keeper's default port may be taken, and the node must not change this machine's addresses.
        let keeper = free_addresses(1).remove(0);
        let path = format!("{}/bin:/usr/local/bin:/usr/bin:/bin", dir.display());
        let environment = [
            ("TASKD_COORDINATION__EMBEDDED_LISTEN", keeper.as_str()),
            ("TASKD_VIP__BACKEND", "dry-run"),
            ("PATH", &path),
        ];
        node.environment.extend(environment.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Self { cluster, address, coordination: format!("{keeper}/taskd") }
    }

    /// Starts the node. With `remember`, it purges nothing by age.
    pub(crate) async fn start(&mut self, release: &Release, remember: bool) {
        let node = &mut self.cluster.nodes[0];
        for key in retention_keys(release) {
            let name = format!("TASKD_{}", key.replace('.', "__").to_uppercase());
            if remember {
                node.environment.insert(name, CENTURY.to_owned());
            } else {
                node.environment.remove(&name);
            }
        }
        node.spawn();
        let ended = until("the node leads, or has ended", SOON, async || {
            let ended = node.has_ended();
            let leads =
                ended.is_none() && node.status().await.is_some_and(|status| status["health"] == "healthy");
            (leads || ended.is_some()).then_some(ended)
        });
        if let Some(status) = ended.await {
            let log = self.cluster.nodes[0].log();
            release
                .opens_whole(&[format!("no node starts on its data directory any more ({status}): {log}")]);
        }
    }
}

#[tokio::test]
async fn a_data_directory_opens_whole() {
    for release in Release::all() {
        let was = Seen::read(&release);
        let mut stored = Stored::unpack(&release, Path::new(TASKD));
        stored.start(&release, true).await;
        let now = Seen::of(Path::new(TASKD), &stored.address, &stored.coordination).await;
        let outputs = outputs(Path::new(TASKD), &stored.address, &was).await;
        let mut missed = was.missed(&now);
        for (id, was) in &was.outputs {
            if outputs.get(id) != Some(was) {
                missed.push(format!("the output of the task {id} was {was:?} and is {:?}", outputs.get(id)));
            }
        }
        for task in was.tasks().iter().filter(|task| task["spec"]["idempotency_key"].is_string()) {
            if task["spec"]["owner"] == "user:root" && !crate::support::root_or_skip() {
                continue;
            }
            let key = task["spec"]["idempotency_key"].as_str().unwrap();
            let id = stored.cluster.submit(&["--idempotency-key", key, "--", "true"]).await;
            if *id != task["id"] {
                missed.push(format!("the idempotency key {key} of the task {} is free", task["id"]));
            }
        }
        release.opens_whole(&missed);

        // Normal use continues: waiting tasks run as soon as they can, and schedules run their tasks.
        assert_eq!(stored.cluster.nodes[0].stop().await.0.code(), Some(0));
        let environment = &mut stored.cluster.nodes[0].environment;
        environment.insert("TASKD_NODE__LABELS".to_owned(), "{disk=\"nvme\"}".to_owned());
        environment.insert("TASKD_NODE__SLOTS".to_owned(), "4".to_owned());
        stored.start(&release, false).await;
        for name in ["waits-for-label", "blocked", "payload"] {
            let task = was.tasks().iter().find(|task| task["spec"]["name"] == name).unwrap();
            stored.cluster.reaches(task["id"].as_str().unwrap(), &["succeeded"]).await;
        }
        let triggered = stored.cluster.cli(&["schedule", "trigger", "nightly"]).await;
        assert_eq!(triggered.code, 0, "{triggered:?}");
        let backup = triggered.stdout.trim();
        stored.cluster.reaches(backup, &["succeeded"]).await;
        let waited = was.tasks().iter().find(|task| task["spec"]["name"] == "waits-for-label").unwrap();
        for (id, output) in [(waited["id"].as_str().unwrap(), "stdin text\n"), (backup, "backup of /srv\n")] {
            let printed = stored.cluster.cli(&["task", "logs", id]).await.stdout;
            if printed != output {
                missed.push(format!(
                    "the task {id}, which ran only now, printed {printed:?} instead of {output:?}"
                ));
            }
        }
        release.opens_whole(&missed);
    }
}

#[tokio::test]
async fn a_snapshot_comes_back_whole() {
    for release in Release::all() {
        let cluster = restore(&release, Path::new(TASKD), 1).await;
        let now = Seen::of(Path::new(TASKD), &cluster.addresses(), &coordination(&cluster)).await;
        release.opens_whole(&Seen::read(&release).missed(&now));
    }
}

/// The other fixtures come from a keeper, on which the leader does not compress the task log.
#[tokio::test]
async fn a_compressed_task_log_is_readable() {
    let payload = "x".repeat(2_000);
    for release in Release::all().into_iter().filter(|release| release.level() >= SIXTH) {
        let snapshot = release.path("compressed.snapshot");
        let bytes = fs::read(&snapshot).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains(&payload), "the fixture is not compressed");

        let cluster = Cluster::prepare(1, |_| ()).await;
        let target = coordination(&cluster);
        let restore = ["snapshot", "restore", snapshot.to_str().unwrap(), "--coordination", &target];
        let restored = run_release(Path::new(TASKD), &restore).await;
        assert_eq!(restored.code, 0, "{restored:?}");
        let cluster = cluster.started().await;
        let listed = cluster.cli(&["task", "list", "--name", "compressed", "-o", "json"]).await.json();
        let task = cluster.task(listed["tasks"][0]["id"].as_str().unwrap()).await;
        assert_eq!(task["spec"]["payload"], payload);
    }
}
