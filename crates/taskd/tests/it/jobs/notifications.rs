//! Notifications reach a webhook and a mail server, despite errors and a receiver that never responds.

use std::sync::{Arc, Mutex};

use harness::until;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::{Cluster, SOON, run_at};

const HOSTILE: &str = "\"<!channel>\r\nBcc: eve@example.com\r\n.\r\nQUIT\r\né";

/// The messages that a server has received.
type Inbox = Arc<Mutex<Vec<String>>>;

async fn read_until(stream: &mut BufReader<TcpStream>, end: &str) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        stream.read_line(&mut text).await.ok().filter(|length| *length > 0)?;
    }
    Some(text)
}

/// Responds to the first request with 500, and accepts the others. At the path `/busy`, it requests a retry after an hour.
async fn http(mut stream: BufReader<TcpStream>, inbox: Inbox) -> Option<()> {
    let head = read_until(&mut stream, "\r\n\r\n").await?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?;
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let status = {
        let mut inbox = inbox.lock().unwrap();
        inbox.push(String::from_utf8(body).unwrap());
        if inbox.len() == 1 { 500 } else { 204 }
    };
    let status = if status == 500 && head.starts_with("POST /busy ") {
        "503 -\r\nretry-after: 3600".to_owned()
    } else {
        format!("{status} -")
    };
    stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()
}

/// Stores each mail after its accepted recipients. Defers `grey@` until the first mail, rejects `gone@`, and disconnects at `typo@`.
/// Rejects the whole mail if it is also for `unverified@`.
async fn smtp(mut stream: BufReader<TcpStream>, inbox: Inbox) -> Option<()> {
    stream.write_all(b"220 mock\r\n").await.ok()?;
    let mut recipients = String::new();
    loop {
        let line = read_until(&mut stream, "\r\n").await?;
        let is_deferred = line.contains("grey@") && inbox.lock().unwrap().is_empty();
        if line.contains("typo@") {
            return stream.write_all(b"421 unknown domain\r\n").await.ok();
        } else if line.contains("gone@") {
            stream.write_all(b"550 unknown user\r\n").await.ok()?;
            continue;
        } else if line.starts_with("RCPT") && !is_deferred {
            recipients.push_str(&line);
        } else if line == "DATA\r\n" {
            stream.write_all(b"354 continue\r\n").await.ok()?;
            let mail = read_until(&mut stream, "\r\n.\r\n").await?;
            if recipients.contains("unverified@") {
                return stream.write_all(b"554 address is not verified\r\n").await.ok();
            }
            inbox.lock().unwrap().push(format!("{recipients}{mail}"));
        }
        stream.write_all(if is_deferred { b"450 no\r\n" } else { b"250 ok\r\n" }).await.ok()?;
    }
}

/// Starts a server on loopback, and returns its address.
async fn serve<F: Future<Output = Option<()>> + Send + 'static>(
    servers: &mut JoinSet<()>,
    session: fn(BufReader<TcpStream>, Inbox) -> F,
) -> (String, Inbox) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, inbox) = (listener.local_addr().unwrap().to_string(), Inbox::default());
    let received = Arc::clone(&inbox);
    servers.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            session(BufReader::new(stream), Arc::clone(&received)).await;
        }
    });
    (address, inbox)
}

async fn message(inbox: &Inbox, index: usize) -> String {
    until("a message arrives", SOON, async || inbox.lock().unwrap().get(index).cloned()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_masked_although_they_are_cut_or_replaced() {
    let mut servers = JoinSet::new();
    let (webhook, posts) = serve(&mut servers, http).await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("short"), "swordfish\n").unwrap();
    std::fs::write(dir.path().join("long"), format!("key-{}", "marlin".repeat(2_000))).unwrap();
    let cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", dir.path())).await;
    let path = dir.path().join("cluster.toml");
    std::fs::write(&path, format!("[notify.hook]\nwebhook = 'http://{webhook}/'\noutput = true\n")).unwrap();
    let applied = cluster.cli(&["config", "apply", path.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let script = format!("echo $LONG and $SHORT; echo new >{}/short; exit 1", dir.path().display());
    let secrets = ["--secret", "SHORT=short", "--secret", "LONG=long"];
    cluster.submit(&[&secrets[..], &["--all-nodes", "--", "sh", "-c", &script]].concat()).await;
    let post = message(&posts, 0).await;
    assert!(
        post.contains(r"*** and *********\n") && !post.contains("marlin") && !post.contains("swordfish"),
        "{post}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successful_test_sends_the_waiting_events() {
    let mut servers = JoinSet::new();
    let (webhook, posts) = serve(&mut servers, http).await;
    let cluster = Cluster::start(1).await;
    let config = format!(
        "[job.check]\nstep.only.command = ['false']\n[notify.hook]\nwebhook = 'http://{webhook}/busy'"
    );
    super::runs::apply(&cluster, &config).await;
    super::runs::succeeds(&cluster, &["job", "run", "check"]).await;
    let rejected = message(&posts, 0).await;
    super::runs::succeeds(&cluster, &["notify", "test", "hook"]).await;
    assert_eq!(message(&posts, 2).await, rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pagerduty_recipe_resolves_the_alert_of_a_failed_job() {
    let (mut servers, dir) = (JoinSet::new(), tempfile::tempdir().unwrap());
    let (address, posts) = serve(&mut servers, http).await;
    std::fs::create_dir(dir.path().join("notify")).unwrap();
    std::fs::write(dir.path().join("notify/pagerduty-key"), "swordfish\n").unwrap();
    let cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", dir.path())).await;
    let manual = include_str!("../../../../../docs/guides/alert-services.md");
    let recipe = manual.split("```").find_map(|block| block.strip_prefix("toml\n")).unwrap();
    let (before, after) = recipe.split_once("https://events.pagerduty.com").unwrap();
    let job = "[job.check]\nparams.code = 0\nstep.only.command = ['sh', '-c', 'exit $TASKD_PARAM_CODE']";
    let path = dir.path().join("cluster.toml");
    std::fs::write(&path, format!("{before}http://{address}{after}{job}")).unwrap();
    let applied = cluster.cli(&["config", "apply", path.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");

    let commands = [
        ("job run check --param code=3", "trigger"),
        ("job run check", "resolve"),
        ("notify test pagerduty", "trigger"),
    ];
    let mut keys = Vec::new();
    for (command, action) in commands {
        assert_eq!(cluster.cli(&Vec::from_iter(command.split(' '))).await.code, 0);
        let event: Value = serde_json::from_str(&message(&posts, keys.len() + 1).await).unwrap();
        assert!(event["event_action"] == action && event["routing_key"] == "swordfish", "{event}");
        keys.push(event["dedup_key"].clone());
    }
    assert!(keys[0] == keys[1] && keys[1] != keys[2], "{keys:?}");
    let log = cluster.nodes[0].log();
    assert!(log.contains("HTTP 500") && !log.contains("swordfish"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_and_a_recovery_are_delivered() {
    let mut servers = JoinSet::new();
    let ((webhook, posts), (mailer, mails)) =
        (serve(&mut servers, http).await, serve(&mut servers, smtp).await);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (silent_address, dir) = (silent.local_addr().unwrap(), tempfile::tempdir().unwrap());
    std::fs::create_dir(dir.path().join("notify")).unwrap();
    std::fs::write(dir.path().join("notify/url"), format!("http://{webhook}/swordfish\n")).unwrap();
    let mut cluster = Cluster::start_with(1, |config| config.set_quoted("exec.secrets", dir.path())).await;
    let config = format!(
        r#"
        [job.check]
        params.code = 0
        step.only = {{ command = ["sh", "-c", 'printf %s "$TEXT"; exit $TASKD_PARAM_CODE'], env = {{ TEXT = {HOSTILE:?} }} }}
        [notify.a-silent]
        slack = "http://{silent_address}/"
        [notify.hook]
        webhook = {{ secret = "url" }}
        link = "https://taskd.example.com/"
        output = true
        interval = "0s"
        [notify.mail]
        email = ["ops@example.com"]
        from = "taskd@example.com"
        smtp = "smtp://{mailer}"
        output = true
        interval = "0s"
        "#
    );
    let path = dir.path().join("cluster.toml");
    std::fs::write(&path, config).unwrap();
    let applied = cluster.cli(&["config", "apply", path.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let event = async |index| {
        serde_json::from_str::<Value>(&message(&posts, index).await).unwrap()["events"][0].clone()
    };

    let run = cluster.cli(&["job", "run", "check", "--param", "code=3"]).await;
    assert_eq!(run.code, 0, "{run:?}");
    let failed = event(1).await;
    assert_eq!(failed, event(0).await, "the message is repeated after the 500");
    assert!(
        failed["event"] == "failed" && failed["job"] == "check" && failed["output"] == HOSTILE,
        "{failed}"
    );
    let task = failed["task"].as_str().unwrap();
    assert_eq!(failed["link"], format!("https://taskd.example.com/#task?id={task}"));
    let mail = message(&mails, 0).await;
    assert!(mail.contains("Subject: [taskd] failed: job check: step ") && mail.contains(task), "{mail}");
    assert!(
        mail.contains("    Bcc: eve") && !mail.contains("\nBcc:") && mail.contains("Sent by taskd"),
        "{mail}"
    );

    assert_eq!(cluster.cli(&["job", "run", "check"]).await.code, 0);
    assert_eq!(event(2).await["event"], "recovered");
    assert!(message(&mails, 1).await.contains("Subject: [taskd] recovered: job check\r\n"));
    until("only the silent target has pending events", SOON, async || {
        let list = cluster.cli(&["notify", "list", "-o", "json"]).await.json();
        let pending: Vec<_> =
            list["targets"].as_array()?.iter().map(|target| target["pending"].clone()).collect();
        (pending == [2, 0, 0] && list["targets"][1]["error"].is_null()).then_some(())
    })
    .await;

    let tested = cluster.cli(&["notify", "test", "hook"]).await;
    assert!(tested.code == 0 && tested.stdout.contains("HTTP 204"), "{tested:?}");
    assert_eq!(event(3).await["event"], "test");
    let unknown = cluster.cli(&["notify", "test", "hooks"]).await;
    assert!(unknown.code != 0 && unknown.stderr.contains("did you mean hook?"), "{unknown:?}");
    assert!(cluster.nodes[0].stop().await.0.success(), "a delivery in progress does not delay the shutdown");
    let log = cluster.nodes[0].log();
    assert!(log.contains("HTTP 500") && !log.contains("swordfish"), "{log}");
}

/// Applies a cluster configuration, and returns all output.
async fn apply(cluster: &Cluster, config: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, config).unwrap();
    let applied = cluster.cli(&["config", "apply", file.path().to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    format!("{}{}", applied.stdout, applied.stderr)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_recipient_blocks_no_other_and_every_node_reports_the_target() {
    let mut servers = JoinSet::new();
    let (mailer, mails) = serve(&mut servers, smtp).await;
    let cluster = Cluster::start(2).await;
    let config = format!(
        r#"
        schedule.db-nightly = {{ cron = "@yearly", command = ["sh", "-c", "seq 5000; false"] }}
        [notify.mail]
        email = ["ops@example.test", "typo@example.test", "grey@example.test"]
        from = "taskd@example.test"
        smtp = "smtp://{mailer}"
        schedules = ["db-*", "nightly"]
        output = true
        interval = "0s"
        "#
    );
    let unmatched = "notification target mail matches no schedule with \"nightly\"";
    assert!(apply(&cluster, &config).await.contains(unmatched));
    assert_eq!(cluster.cli(&["schedule", "trigger", "db-nightly"]).await.code, 0);
    for (index, recipient) in ["RCPT TO:<ops@", "RCPT TO:<grey@"].into_iter().enumerate() {
        let mail = message(&mails, index).await;
        assert!(mail.starts_with(recipient) && mail.matches("RCPT").count() == 1, "{mail}");
        assert!(mail.contains("[earlier output omitted]"), "{mail}");
    }
    for node in &cluster.nodes {
        for command in [&["cluster", "status"][..], &["doctor"]] {
            until("both problems are reported", SOON, async || {
                let text = run_at(&node.address, command).await.stdout;
                let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
                assert!(!text.contains("typo@"), "{text}");
                (text.contains(unmatched) && text.contains("deferred a recipient")).then_some(())
            })
            .await;
        }
    }
    apply(&cluster, &config.replace("\"typo@example.test\", ", "").replace(", \"nightly\"", "")).await;
    until("the problems are resolved", SOON, async || {
        let status = cluster.cli(&["cluster", "status", "-o", "json"]).await.stdout;
        let list = cluster.cli(&["notify", "list", "-o", "json"]).await.json();
        (!status.contains("notification target") && list["targets"][0]["pending"] == 0).then_some(())
    })
    .await;
    assert_eq!(mails.lock().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_degraded_cluster_and_its_recovery_are_delivered() {
    let mut servers = JoinSet::new();
    let (webhook, posts) = serve(&mut servers, http).await;
    let mut cluster = Cluster::start(2).await;
    let keys = "events = []\ndegraded_after = '1s'\ninterval = '0s'";
    apply(&cluster, &format!("[notify.ops]\nwebhook = 'http://{webhook}'\n{keys}")).await;
    let arrives = async |parts: [&str; 2]| {
        until(parts[0], SOON, async || {
            posts
                .lock()
                .unwrap()
                .last()
                .is_some_and(|post| parts.iter().all(|part| post.contains(part)))
                .then_some(())
        })
        .await;
    };
    cluster.nodes[1].kill();
    arrives([r#""event":"degraded""#, "n2"]).await;
    cluster.nodes[1].spawn();
    arrives([r#""event":"recovered""#, r#""subject":"cluster""#]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_recipient_remains_noted_after_a_deferred_one_has_received_the_mail() {
    let mut servers = JoinSet::new();
    let (mailer, mails) = serve(&mut servers, smtp).await;
    let cluster = Cluster::start(1).await;
    let config = format!(
        r#"
        job.check.step.only.command = ["false"]
        [notify.mail]
        email = ["ops@example.test", "gone@example.test", "grey@example.test"]
        from = "taskd@example.test"
        smtp = "smtp://{mailer}"
        interval = "0s"
        "#
    );
    apply(&cluster, &config).await;
    assert_eq!(cluster.cli(&["job", "run", "check"]).await.code, 0);
    assert!(message(&mails, 1).await.starts_with("RCPT TO:<grey@"));
    until("the rejection is noted", SOON, async || {
        let status = cluster.cli(&["cluster", "status", "-o", "json"]).await.stdout;
        let list = cluster.cli(&["notify", "list", "-o", "json"]).await.stdout;
        (status.contains("target mail: the mail server rejected") && list.contains("unknown user"))
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_test_is_reported_by_later_leaders_until_one_succeeds() {
    let mut servers = JoinSet::new();
    let (webhook, _posts) = serve(&mut servers, http).await;
    let mut cluster = Cluster::start(1).await;
    apply(&cluster, &format!("[notify.ops]\nwebhook = 'http://{webhook}'\nevents = ['failed']")).await;
    for is_failing in [true, false] {
        assert_eq!(cluster.cli(&["notify", "test", "ops"]).await.code != 0, is_failing);
        // Listing stores the result, and the task commits it.
        assert_eq!(cluster.cli(&["notify", "list"]).await.code, 0);
        cluster.submit(&["--", "true"]).await;
        assert!(cluster.nodes[0].stop().await.0.success());
        cluster.nodes[0].spawn();
        let list = until("the targets are listed", SOON, async || {
            let list = run_at(&cluster.nodes[0].address, &["notify", "list"]).await;
            (list.code == 0).then_some(list.stdout)
        })
        .await;
        assert_eq!(list.contains("ops: HTTP 500"), is_failing, "{list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recipient_for_which_the_whole_mail_is_rejected_blocks_no_other() {
    let mut servers = JoinSet::new();
    let (mailer, mails) = serve(&mut servers, smtp).await;
    let cluster = Cluster::start(1).await;
    let keys =
        "email = ['unverified@example.test', 'a@example.test', 'b@example.test']\nfrom = 't@example.test'";
    let job = "job.check.step.only.command = ['false']";
    apply(&cluster, &format!("{job}\n[notify.mail]\n{keys}\nsmtp = 'smtp://{mailer}'\ninterval = '0s'"))
        .await;
    assert_eq!(cluster.cli(&["job", "run", "check"]).await.code, 0);
    for (index, recipient) in ["RCPT TO:<a@", "RCPT TO:<b@"].into_iter().enumerate() {
        let mail = message(&mails, index).await;
        assert!(mail.starts_with(recipient) && mail.matches("RCPT").count() == 1, "{mail}");
    }
    until("the rejection is reported", SOON, async || {
        cluster.cli(&["notify", "list"]).await.stdout.contains("address is not verified").then_some(())
    })
    .await;
}
