//! Streams through a follower, after a change of leader and after a purge, and their limits.

use proto::output::{READERS_MAX, REQUEST_BYTES_MAX};

use super::*;

#[tokio::test]
async fn a_waiting_reader_on_a_follower_gets_the_text_that_is_resent_to_a_new_leader() {
    let mut cluster = start(2, |_| ()).await;
    let address = cluster.nodes[1].http().to_owned();
    let follower = Caller(&address, None);
    let mut handler = Handler::start(follower, follower).await;
    let mut reader = Reader::new(follower, &handler.id);
    let (events, next) = tokio::join!(reader.next(), handler.write("stream", 0, "one "));
    assert_eq!(events, ["attempt", "text one "]);
    assert_eq!(next, 4);

    let (events, ()) = tokio::join!(reader.next(), async {
        cluster.nodes[0].kill();
        handler.worker.sync(json!({ "holding": [handler.start["attempt"]] })).await;
        assert_eq!(handler.write("stream", 4, "two").await, 0, "the new leader lacks the beginning");
        assert_eq!(handler.write("stream", 0, "one two").await, 7);
    });
    assert_eq!(events, ["text two"]);
    handler.succeed(0, 7).await;
    assert_eq!(reader.next().await, ["end succeeded"]);
    assert_eq!(Reader::new(follower, &handler.id).next().await, ["attempt", "text one two", "end succeeded"]);
}

#[tokio::test]
async fn a_purged_task_gives_a_gap_and_the_end() {
    for states in [0, 100] {
        let cluster = start(1, |config| purge_early(config, states)).await;
        let node = Caller(cluster.nodes[0].http(), None);
        let mut handler = Handler::start(node, node).await;
        handler.write("stream", 0, "text").await;
        handler.succeed(0, 4).await;
        is_archived(node, &handler.id).await;

        let mut reader = Reader::new(node, &handler.id);
        let events = reader.next().await;
        let [.., gap, end] = &events[..] else { panic!("{events:?}") };
        assert!(gap.starts_with("gap") && end == "end succeeded", "{events:?}");
        assert_eq!(reader.next().await, ["end succeeded"]);
        assert_eq!(Reader::new(node, &"7".repeat(32)).next().await, ["not_found"]);
    }
}

#[tokio::test]
async fn requests_and_buffers_are_bounded_and_dropped_text_is_announced() {
    let cluster = start(1, |_| ()).await;
    let node = Caller(cluster.nodes[0].http(), None);
    let handler = Handler::start(node, node).await;
    assert_eq!(handler.send(node, "stream", 0, &"x".repeat(REQUEST_BYTES_MAX + 1)).await.status, 400);
    let readers = vec![json!({ "id": handler.id }); READERS_MAX + 1];
    assert_eq!(node.ask("POST /v1/streams/read", json!({ "readers": readers })).await.status, 400);
    let mut reader = Reader { cursor: "no cursor".into(), ..Reader::new(node, &handler.id) };
    assert_eq!(reader.next().await, ["invalid"]);

    for index in 0..5 {
        handler.write("stream", index * REQUEST_BYTES_MAX, &"x".repeat(REQUEST_BYTES_MAX)).await;
    }
    let events = Reader::new(node, &handler.id).next().await;
    let missing: u64 = events[1].strip_prefix("gap ").unwrap().parse().unwrap();
    assert!(missing >= REQUEST_BYTES_MAX as u64, "{missing}");

    handler.write_oldest("log", 7, "rest").await;
    let metrics = node.get("/metrics").await.body;
    let metric = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
    assert_eq!(metric("taskd_live_output_dropped_bytes_total "), Some(7.0));
    assert!(metric("taskd_live_output_bytes ") > Some(500_000.0));
}
