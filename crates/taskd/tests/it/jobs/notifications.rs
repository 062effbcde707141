//! Notifications reach a webhook and a mail server, despite errors and a receiver that never responds.

use std::sync::{Arc, Mutex};

use harness::until;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::{Cluster, SOON};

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

/// Responds to the first request with 500, and accepts the others.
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
    stream.write_all(format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()
}

async fn smtp(mut stream: BufReader<TcpStream>, inbox: Inbox) -> Option<()> {
    stream.write_all(b"220 mock\r\n").await.ok()?;
    loop {
        if read_until(&mut stream, "\r\n").await? == "DATA\r\n" {
            stream.write_all(b"354 continue\r\n").await.ok()?;
            let mail = read_until(&mut stream, "\r\n.\r\n").await?;
            inbox.lock().unwrap().push(mail);
        }
        stream.write_all(b"250 ok\r\n").await.ok()?;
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
    assert!(mail.contains("Subject: [taskd] failed: job check\r\n") && mail.contains(task), "{mail}");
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
