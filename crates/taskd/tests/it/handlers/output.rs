//! The live logs and streams of Rust handlers.

use std::io;
use std::sync::Arc;

use harness::until;
use serde::{Deserialize, Serialize};
use taskd::worker::{
    Client, Context, ErrorKind, Kind, StreamEvent, StreamEventKind, StreamReader, TaskState, Worker,
    log_writer,
};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Double, SOON, double, soon, start};
use crate::support::Cluster;

/// Writes `first`, waits for a permit, and writes `second`. Fails while it has retries left.
#[derive(Serialize, Deserialize)]
pub(super) struct Chat;

impl Kind for Chat {
    const NAME: &str = "chat";
    type Output = ();
}

pub(super) async fn chat(permits: Arc<Semaphore>, context: Context, _: Chat) -> anyhow::Result<()> {
    context.write("first ");
    permits.acquire().await?.forget();
    context.write("sécond");
    anyhow::ensure!(context.retries_left() == 0, "again");
    Ok(())
}

/// Reads up to the next text.
async fn next_text(stream: &mut StreamReader) -> StreamEvent {
    loop {
        let event = soon(stream.next()).await.unwrap().unwrap();
        if event.kind == StreamEventKind::Text {
            return event;
        }
    }
}

/// Reads a stream to its end. Events other than texts appear in brackets.
pub(super) async fn rest(mut stream: StreamReader) -> String {
    let mut text = String::new();
    while let Some(event) = soon(stream.next()).await.unwrap() {
        text += &match event.kind {
            StreamEventKind::Text => event.text,
            StreamEventKind::End => format!("[{}]", event.state.unwrap()),
            kind => format!("[{kind:?} {}]", event.attempt),
        };
    }
    text
}

#[tokio::test]
async fn a_stream_can_be_tested_without_a_cluster() {
    let context = Context::for_test();
    chat(Arc::new(Semaphore::new(1)), context.clone(), Chat).await.unwrap();
    assert_eq!(context.written(), "first sécond");
}

#[tokio::test]
async fn the_stream_of_a_handler_in_a_node_is_live_and_resumable() {
    let dir = tempfile::tempdir().unwrap();
    let permits = Arc::new(Semaphore::new(0));
    let (node, client) = start(dir.path(), |node| node.handler_with(Arc::clone(&permits), chat)).await;
    let task = client.enqueue_with(&Chat, |task| task.retries(1)).await.unwrap();
    let mut stream = task.stream(None);
    let first = next_text(&mut stream).await;
    assert_eq!((first.text.as_str(), first.task, first.attempt), ("first ", task.id(), 1));
    assert_eq!(task.status().await.unwrap().state, TaskState::Running);

    // A read that is cancelled loses nothing.
    assert!(tokio::time::timeout(SOON / 1_000, stream.next()).await.is_err());
    permits.add_permits(2);
    let expected = "sécond[Attempt 2]first sécond[succeeded]";
    assert_eq!(rest(stream).await, expected);
    assert_eq!(rest(task.stream(Some(&first.cursor))).await, expected);
    assert_eq!(rest(task.stream(None)).await, format!("[Attempt 1]first {expected}"));

    let unknown = client.task::<Chat>(taskd::client::draw_id());
    for (mut stream, kind) in [
        (unknown.stream(None), ErrorKind::NotFound),
        (task.stream(Some("invalid")), ErrorKind::Invalid),
        (task.stream(Some(&"a".repeat(5_000))), ErrorKind::Invalid),
    ] {
        assert_eq!(soon(stream.next()).await.unwrap_err().kind(), kind);
    }
    assert!(node.stop().await.is_clean());
}

#[tokio::test]
async fn more_streams_wait_than_a_connection_has_requests() {
    let dir = tempfile::tempdir().unwrap();
    let (node, client) = start(dir.path(), |node| node).await;
    let permits = Arc::new(Semaphore::new(0));
    let worker = Worker::new(client.clone()).handler_with(Arc::clone(&permits), chat).handler(double);
    let _worker = worker.start().await.unwrap();
    let task = client.enqueue(&Chat).await.unwrap();
    let cursor = next_text(&mut task.stream(None)).await.cursor;
    let mut readers = JoinSet::new();
    for _ in 0..1_500 {
        readers.spawn(rest(task.stream(Some(&cursor))));
    }
    let other = client.enqueue(&Double { value: 2 }).await.unwrap();
    assert_eq!(soon(other.result()).await.unwrap(), 4);
    permits.add_permits(1);
    assert!(readers.join_all().await.iter().all(|text| text == "sécond[succeeded]"));
    node.stop().await;
}

#[tokio::test]
async fn the_loss_of_the_leader_causes_no_gap() {
    let mut cluster = Cluster::start(2).await;
    let (leader, _) = cluster.leader(cluster.node("n1")).await;
    let client = Client::new(&cluster.addresses_from(&leader)).unwrap();
    let permits = Arc::new(Semaphore::new(0));
    let _worker = Worker::new(client.clone()).handler_with(Arc::clone(&permits), chat).start().await.unwrap();
    let task = client.enqueue(&Chat).await.unwrap();
    let mut early = task.stream(None);
    next_text(&mut early).await;

    cluster.node_mut(&leader).kill();
    // The handler is silent, so only the worker can have sent this text to the new leader.
    assert_eq!(next_text(&mut task.stream(None)).await.text, "first ");
    permits.add_permits(1);
    assert_eq!(rest(early).await, "sécond[succeeded]");
}

#[tokio::test]
async fn concurrent_attempts_have_separate_live_logs() {
    /// Logs its name in every way, waits for a permit, and fails if it is named `b`.
    #[derive(Serialize, Deserialize)]
    struct Speak(char);

    impl Kind for Speak {
        const NAME: &str = "speak";
        type Output = ();
    }

    async fn speak(permits: Arc<Semaphore>, context: Context, Speak(name): Speak) -> anyhow::Result<()> {
        tracing::info!(target: "speak", "async {name}");
        context.blocking(move || tracing::info!(target: "speak", "blocking {name}")).await;
        let mut spawned = JoinSet::new();
        spawned.spawn(async { tracing::info!(target: "speak", "of no attempt") });
        spawned.spawn(context.capture_logs(async move { tracing::info!(target: "speak", "spawned {name}") }));
        spawned.join_all().await;
        context.log(format_args!("direct {name}"));
        permits.acquire().await?.forget();
        if name == 'b' { Err(taskd::worker::Failure::permanent("no luck").into()) } else { Ok(()) }
    }

    // The filter keeps this subscriber from affecting the other tests of the process.
    let format = tracing_subscriber::fmt().with_env_filter("speak=info").with_ansi(true).without_time();
    format.with_writer(|| log_writer(io::sink())).init();
    let dir = tempfile::tempdir().unwrap();
    let permits = Arc::new(Semaphore::new(0));
    let (node, client) = start(dir.path(), |node| node.handler_with(Arc::clone(&permits), speak)).await;
    let admin = taskd::client::Client::new(node.address().parse().unwrap());
    let read = async |id: proto::TaskId, last: &str, is_complete: bool| {
        let chunk = admin.output(&id.to_string(), 0, 0, 4_096).await.ok()?;
        let text = String::from_utf8(chunk.bytes).unwrap();
        (text.contains(last) && chunk.complete == is_complete).then_some(text)
    };
    let lines = |name| {
        let records = ["async", "blocking", "spawned"].map(|way| format!(" INFO speak: {way} {name}\n"));
        format!("{}direct {name}\n", records.concat())
    };
    let a = client.enqueue(&Speak('a')).await.unwrap().id();
    let b = client.enqueue(&Speak('b')).await.unwrap().id();
    for (id, name) in [(a, 'a'), (b, 'b')] {
        assert_eq!(until("the live log", SOON, async || read(id, "direct", false).await).await, lines(name));
    }

    permits.add_permits(2);
    assert_eq!(until("the log of a success", SOON, async || read(a, "direct", true).await).await, lines('a'));
    let failed = until("the log of a failure", SOON, async || read(b, "Error", true).await).await;
    assert!(failed.starts_with(&format!("{}Error: no luck\n", lines('b'))), "{failed}");
    node.stop().await;
}
