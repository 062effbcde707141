//! Webhooks that start jobs, through nginx as the manual configures it.

use std::fs;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::until;
use nix::sys::signal::Signal;
use proto::schedule::ScheduleOrder;
use ring::hmac;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::http::ask_with;
use crate::released::release::Release;
use crate::support::nginx::Nginx;
use crate::support::node::TASKD;
use crate::support::{Cluster, SOON, free_addresses, run as run_cli};

const MANUAL: &str = include_str!("../../../../../docs/guides/webhooks.md");
const SECRET: &str = "the secret of the webhooks";
const NEW_SECRET: &str = "the secret after a rotation";
const LIMIT: usize = 1 << 20;

/// A cluster behind nginx, whose job `deploy` copies each body into `dir`, and succeeds once `dir/fixed` exists.
struct Site {
    cluster: Cluster,
    nginx: Nginx,
    /// The HTTP addresses of the nodes.
    nodes: Vec<String>,
    dir: TempDir,
}

impl Site {
    async fn start(count: usize) -> Option<Self> {
        Self::with(count, &[]).await
    }

    async fn with(count: usize, settings: &[(&str, &str)]) -> Option<Self> {
        let (dir, nodes) = (tempfile::tempdir().unwrap(), free_addresses(count));
        let servers: String = nodes.iter().map(|node| format!("server {node};")).collect();
        let location = MANUAL.split("```").find_map(|block| block.strip_prefix("nginx")).unwrap();
        let location = location.replace("127.0.0.1:10680", "taskd");
        let nginx = Nginx::start(&format!("upstream taskd {{ {servers} }}"), &location).await?;

        let root = dir.path().display();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        fs::create_dir(dir.path().join("secrets")).unwrap();
        write("plain", &format!("{SECRET}\n"));
        write("encoded", &format!("whsec_{}\n", STANDARD.encode(SECRET)));
        write("secrets/shared", NEW_SECRET);
        let webhooks = [
            ("github", "github", "plain"),
            ("gitlab", "gitlab", "plain"),
            ("standard", "standard", "encoded"),
            ("shared", "github", "secrets/shared"),
        ];
        let tables = webhooks.map(|(name, scheme, file)| {
            format!(
                "[webhook.{name}]\njob = 'deploy'\nscheme = '{scheme}'\nsecret_file = ['{root}/{file}']\n"
            )
        });
        write("access.toml", &format!("operator = 'user:*'\n{}", tables.concat()));
        let script = "cd $0; cat $TASKD_WEBHOOK_FILE > $TASKD_RUN_ID; \
                      echo $TASKD_WEBHOOK/$TASKD_WEBHOOK_EVENT > $TASKD_RUN_ID.event; test -e fixed";
        write(
            "jobs.toml",
            &format!("[job.deploy]\nstep.copy.command = ['sh', '-c', '{script}', '{root}']\n"),
        );

        let mut cluster = Cluster::prepare(count, |config| {
            config.set_quoted("access.file", dir.path().join("access.toml"));
            config.set_quoted("exec.secrets", dir.path().join("secrets"));
            settings.iter().for_each(|(key, value)| config.set(key, value));
        })
        .await;
        for (node, address) in cluster.nodes.iter_mut().zip(&nodes) {
            node.configure(|config| config.set_quoted("http.listen", address)).unwrap();
        }
        let site = Self { cluster: cluster.started().await, nginx, nodes, dir };
        site.cli(&["config", "apply", &site.path("jobs.toml").to_string_lossy()]).await;
        Some(site)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn cli(&self, args: &[&str]) -> String {
        let ran = self.cluster.cli(args).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout
    }

    async fn deliver(&self, webhook: &str, headers: &[String], body: &[u8]) -> (u16, String) {
        let head = format!("Content-Length: {}\r\n{}", body.len(), headers.concat());
        response(open(&self.nginx.address, webhook, &head, body).await).await
    }

    /// Delivers a body, checks the status, and returns the ID of the run.
    async fn run(&self, webhook: &str, headers: &[String], body: &[u8], status: u16) -> String {
        let (actual, text) = self.deliver(webhook, headers, body).await;
        assert_eq!(actual, status, "{text}");
        serde_json::from_str::<Value>(&text).unwrap()["id"].as_str().unwrap().to_owned()
    }

    /// Waits for a run, and checks and removes the copy of its body.
    async fn check(&self, run: &str, state: &str, event: &str, body: &[u8]) {
        self.cluster.reaches(run, &[state]).await;
        assert!(fs::read(self.path(run)).unwrap() == body, "the body of {run} differs");
        assert_eq!(fs::read_to_string(self.path(&format!("{run}.event"))).unwrap().trim(), event);
        fs::remove_file(self.path(run)).unwrap();
    }

    async fn run_count(&self) -> usize {
        let jobs: Value = serde_json::from_str(&self.cli(&["job", "list", "-o", "json"]).await).unwrap();
        jobs["jobs"][0]["recent"].as_array().unwrap().len()
    }
}

async fn open(address: &str, webhook: &str, headers: &str, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "POST /v1/webhooks/{webhook} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n"
    );
    stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    stream
}

async fn response(mut stream: TcpStream) -> (u16, String) {
    let mut text = String::new();
    tokio::time::timeout(SOON, stream.read_to_string(&mut text)).await.expect("a response").unwrap();
    (text[9..12].parse().unwrap(), text.split_once("\r\n\r\n").unwrap().1.to_owned())
}

fn sign(secret: &str, content: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), content)
}

fn github(secret: &str, event: &str, body: &[u8]) -> Vec<String> {
    let signature: String = sign(secret, body).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    vec![
        format!("X-Hub-Signature-256: sha256={signature}\r\n"),
        format!("X-GitHub-Event: {event}\r\n"),
        format!("X-GitHub-Delivery: {}\r\n", rand::random::<u64>()),
    ]
}

fn standard(id: &str, age_seconds: u64, body: &[u8]) -> Vec<String> {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - age_seconds;
    let signature = STANDARD.encode(sign(SECRET, &[format!("{id}.{time}.").as_bytes(), body].concat()));
    vec![format!("Webhook-Id: {id}\r\nWebhook-Timestamp: {time}\r\nWebhook-Signature: v1,{signature}\r\n")]
}

fn gitlab(token: &str) -> Vec<String> {
    vec![format!("X-Gitlab-Token: {token}\r\nX-Gitlab-Event: Push Hook\r\n")]
}

#[tokio::test]
async fn a_delivery_starts_one_run_across_a_leader_change() {
    let Some(mut site) = Site::start(3).await else { return };
    // The largest body, which is neither text nor compressible.
    let body: Vec<u8> = (0..LIMIT).map(|_| rand::random()).collect();
    let push = site.run("github", &github(SECRET, "push", &body), &body, 201).await;
    site.check(&push, "failed", "github/push", &body).await;
    let message = site.run("standard", &standard("msg_1", 60, b"{}"), b"{}", 201).await;
    site.check(&message, "failed", "standard/", b"{}").await;

    let (leader, _) = site.cluster.leader(site.cluster.node("n1")).await;
    site.cluster.node_mut(&leader).kill();
    site.cluster.healthy_without(&leader, 2).await;

    assert_eq!(site.run("github", &github(SECRET, "release", &body), &body, 200).await, push);
    assert_eq!(site.run("standard", &standard("msg_1", 0, b"{}"), b"{}", 200).await, message);
    assert_eq!(site.run_count().await, 2);

    fs::write(site.path("fixed"), "").unwrap();
    site.cli(&["job", "resume", &message]).await;
    site.check(&message, "succeeded", "standard/", b"{}").await;
    site.cli(&["task", "retry", &push]).await;
    site.check(&push, "succeeded", "github/push", &body).await;
    assert_eq!(site.cluster.task(&push).await["spec"]["owner"], "webhook:github");
    let again = site.cli(&["job", "run", "deploy", "--again", &push]).await;
    site.check(again.trim(), "succeeded", "github/push", &body).await;
}

#[tokio::test]
async fn an_unauthenticated_sender_starts_nothing_and_learns_nothing() {
    let Some(site) = Site::start(1).await else { return };
    let body = br#"{"ref": "refs/heads/main"}"#;
    let unknown = site.deliver("absent", &github(SECRET, "push", body), body).await;
    assert_eq!(unknown.0, 401, "{unknown:?}");
    for (webhook, headers) in [
        ("github", Vec::new()),
        ("github", github(NEW_SECRET, "push", body)),
        ("github", github(NEW_SECRET, "ping", body)),
        ("github", github(SECRET, "push", b"another body")),
        ("github", gitlab(SECRET)),
        ("gitlab", gitlab(NEW_SECRET)),
        ("standard", standard("msg_1", 0, b"another body")),
        ("standard", standard("msg_1", 600, body)),
        // Tasks can request this secret.
        ("shared", github(NEW_SECRET, "push", body)),
        ("%ff", Vec::new()),
    ] {
        assert_eq!(site.deliver(webhook, &headers, body).await, unknown, "{webhook} {headers:?}");
    }
    assert_eq!(site.deliver("github", &github(SECRET, "ping", body), body).await.0, 204);
    assert_eq!(ask_with(&site.nginx.address, "GET /v1/tasks", &[], "").await.status, 404);

    // The declared length suffices, for nginx and for the node.
    let (node, declared) = (&site.nodes[0], format!("Content-Length: {}\r\n", LIMIT + 1));
    for (address, webhook) in [(&site.nginx.address, "github"), (node, "github"), (node, "absent")] {
        let mut stream = open(address, webhook, &declared, b"").await;
        let mut status = [0; 12];
        tokio::time::timeout(SOON, stream.read_exact(&mut status)).await.unwrap().unwrap();
        assert_eq!(&status, b"HTTP/1.1 413");
    }
    let large = vec![b'x'; LIMIT + 1];
    let headers = format!("Transfer-Encoding: chunked\r\n{}", github(SECRET, "push", &large).concat());
    let chunked = [format!("{:x}\r\n", large.len()).as_bytes(), &large, b"\r\n0\r\n\r\n"].concat();
    for address in [&site.nginx.address, node] {
        assert_eq!(response(open(address, "github", &headers, &chunked).await).await.0, 413);
    }
    assert_eq!(site.run_count().await, 0);

    // More senders stall than the HTTP port has connections.
    let mut stalled = Vec::new();
    for _ in 0..300 {
        stalled.push(open(node, "github", &format!("Content-Length: {LIMIT}\r\n"), b"{").await);
    }
    assert_eq!(response(stalled.remove(0)).await.0, 429);
    let run = until("a delivery passes the stalled ones", SOON, async || {
        let (status, text) = site.deliver("gitlab", &gitlab(SECRET), body).await;
        (status == 201).then(|| serde_json::from_str::<Value>(&text).unwrap())
    })
    .await;
    site.check(run["id"].as_str().unwrap(), "failed", "gitlab/Push Hook", body).await;

    let expected = ["webhook:gitlab", "unknown webhook", "does not match", "timestamp", "no usable secret"];
    let audit = until("the audit log has the reasons", SOON, async || {
        Some(site.cli(&["audit", "-o", "json"]).await)
            .filter(|it| expected.iter().all(|text| it.contains(text)))
    })
    .await;
    let log = site.cluster.node("n1").log();
    assert!(log.contains("every task can request it"), "{log}");
    fs::remove_file(site.path("encoded")).unwrap();
    for (file, warning) in [
        (site.cluster.node("n1").config_path(), "every task can request it"),
        (&site.path("access.toml"), "webhook standard cannot use the secret"),
    ] {
        let ran = run_cli(&["config", "check", file.to_str().unwrap()]).await;
        assert!(ran.code == 0 && ran.stderr.contains(warning), "{ran:?}");
    }
    assert!([SECRET, NEW_SECRET].iter().all(|secret| !audit.contains(secret) && !log.contains(secret)));
}

#[tokio::test]
async fn a_rejected_delivery_can_be_repeated_and_a_secret_can_be_rotated() {
    let Some(site) = Site::start(1).await else { return };
    site.cli(&["quota", "set", "job", "--queued", "1"]).await;
    site.cli(&["cluster", "pause"]).await;
    let first = site.run("github", &github(SECRET, "push", b"1"), b"1", 201).await;
    let (status, text) = site.deliver("github", &github(SECRET, "push", b"2"), b"2").await;
    assert!(status == 429 && text.contains("quota"), "{status} {text}");
    site.cli(&["cluster", "resume"]).await;
    site.check(&first, "failed", "github/push", b"1").await;
    site.run("github", &github(SECRET, "push", b"2"), b"2", 201).await;

    fs::remove_file(site.path("secrets/shared")).unwrap();
    fs::write(site.path("new"), NEW_SECRET).unwrap();
    let rules = fs::read_to_string(site.path("access.toml")).unwrap();
    let node = site.cluster.node("n1");
    let reload_until = async |secret: &str, status: u16| {
        node.signal(Signal::SIGHUP);
        until("the node has reloaded", SOON, async || {
            (site.deliver("github", &github(secret, "push", b"1"), b"1").await.0 == status).then_some(())
        })
        .await;
    };
    let both = rules.replace("/plain'", &format!("/plain', '{}'", site.path("new").display()));
    fs::write(site.path("access.toml"), both).unwrap();
    reload_until(NEW_SECRET, 200).await;
    assert_eq!(site.run("github", &github(SECRET, "push", b"1"), b"1", 200).await, first);
    // A reload also notices a change of only the secret's file.
    fs::write(site.path("plain"), NEW_SECRET).unwrap();
    reload_until(SECRET, 401).await;
}

#[tokio::test]
async fn a_ping_reports_mistakes_in_the_setup() {
    let Some(site) = Site::start(1).await else { return };
    let ping = async |body: &[u8]| site.deliver("github", &github(SECRET, "ping", body), body).await;
    let (status, text) = ping(b"payload=%7B%7D").await;
    assert!(status == 400 && text.contains("application/json"), "{status} {text}");
    let rules = fs::read_to_string(site.path("access.toml")).unwrap();
    fs::write(site.path("access.toml"), rules.replace("deploy", "deplyo")).unwrap();
    site.cluster.node("n1").signal(Signal::SIGHUP);
    let (status, text) =
        until("the node has reloaded", SOON, async || Some(ping(b"{}").await).filter(|it| it.0 != 204)).await;
    assert!(status == 404 && text.contains("deplyo"), "{status} {text}");
}

#[tokio::test]
async fn bodies_count_against_the_task_log_and_a_purged_run_is_not_repeated() {
    let settings = [("tasks.log_bytes_budget", "8388608"), ("tasks.retention_age", "'1s'")];
    let Some(site) = Site::with(1, &settings).await else { return };
    fs::write(site.path("fixed"), "").unwrap();
    site.cli(&["cluster", "pause"]).await;
    let mut body: Vec<u8> = (0..LIMIT).map(|_| rand::random()).collect();
    let (first, headers) = (body.clone(), gitlab(SECRET));
    let run = site.run("gitlab", &headers, &first, 201).await;
    let mut accepted = 1;
    let rejection = loop {
        body[0] = body[0].wrapping_add(1);
        match site.deliver("gitlab", &headers, &body).await {
            (201, _) => accepted += 1,
            rejection => break rejection,
        }
        assert!(accepted <= 8, "the log has exceeded its budget");
    };
    assert!(rejection.0 == 429 && rejection.1.contains("task log"), "{rejection:?}");
    assert_eq!(site.run("gitlab", &headers, &first, 200).await, run);

    site.cli(&["cluster", "resume"]).await;
    until("the run is purged", SOON, async || {
        (!site.cli(&["task", "list", "-o", "json"]).await.contains(&run)).then_some(())
    })
    .await;
    assert_eq!(site.run("gitlab", &headers, &first, 200).await, run);
}

#[tokio::test]
async fn an_archived_run_is_not_repeated_without_its_delivery() {
    let archive = tempfile::tempdir().unwrap();
    let url = format!("{:?}", archive.path());
    let settings = [
        ("archive.url", url.as_str()),
        ("archive.flush_interval", "'100ms'"),
        ("tasks.retention_age", "'1s'"),
    ];
    let Some(site) = Site::with(1, &settings).await else { return };
    fs::write(site.path("fixed"), "").unwrap();
    site.cli(&["cluster", "pause"]).await;
    let first = site.run("gitlab", &gitlab(SECRET), b"1", 201).await;
    let second = site.cli(&["job", "run", "deploy", "--again", &first]).await;
    site.cli(&["cluster", "resume"]).await;
    for run in [&first, second.trim()] {
        until("the run is only in the archive", SOON, async || {
            (site.cluster.task(run).await["archived"] == true).then_some(())
        })
        .await;
        let ran = site.cluster.cli(&["job", "run", "deploy", "--again", run]).await;
        assert!(ran.code != 0 && ran.stderr.contains("repeat it at its sender"), "{ran:?}");
    }
}

#[tokio::test]
async fn a_schedule_cannot_obtain_the_delivery_of_a_run() {
    let Some(site) = Site::start(1).await else { return };
    let push = site.run("gitlab", &gitlab(SECRET), b"1", 201).await;
    let task = json!({ "kind": "job", "payload": [], "rules": { "job": "deploy", "repeats": push } });
    let spec = serde_json::from_value(json!({ "cron": "@yearly", "zone": "UTC", "task": task })).unwrap();
    let client = client::Client::new(site.cluster.addresses().parse().unwrap());
    let (name, id) = ("copy".parse().unwrap(), client::draw_schedule_id());
    client.schedule_order(ScheduleOrder::Add { name, id, spec, replace: false }).await.unwrap();
    let run = site.cli(&["schedule", "trigger", "copy"]).await;
    site.check(run.trim(), "failed", "/", b"").await;
}

#[tokio::test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the released binary is for x86-64")]
async fn a_delivery_is_rejected_until_an_upgrade_is_finished() {
    let release = Release::all().into_iter().find(|release| release.level() == 6).unwrap();
    let Some(old) = release.program_or_skip() else { return };
    let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let [rules, secret] = ["access.toml", "secret"].map(|name| dir.path().join(name));
    fs::write(&secret, SECRET).unwrap();
    let table = format!("webhook.push = {{ job = 'deploy', scheme = 'gitlab', secret_file = {secret:?} }}");
    fs::write(&rules, format!("operator = 'user:*'\n{table}")).unwrap();
    let mut cluster = Cluster::embedded(|config| config.set_quoted("http.listen", &address));
    cluster.node_mut("n1").program = old;
    cluster = cluster.started().await;
    let node = cluster.node_mut("n1");
    assert!(node.stop().await.0.success());
    node.program = TASKD.into();
    node.configure(|config| config.set_quoted("access.file", &rules)).unwrap();
    let _cluster = cluster.started().await;
    let headers = format!("Content-Length: 0\r\n{}", gitlab(SECRET).concat());
    let (status, text) = response(open(&address, "push", &headers, b"").await).await;
    assert!(status == 409 && text.contains("finish-upgrade"), "{status} {text}");
}
