//! Logs, streams and the sizes in ends.

use std::io::{self, Write as _};

use proto::output::{self, Channel, OutputRequest, OutputResponse};
use proto::worker::WorkerEnd;

use super::*;
use crate::{OutputLink, log_writer};

/// Writes `é` to the stream and a line to the log, and then ends in this way.
#[derive(Serialize, Deserialize)]
pub(super) enum Talk {
    Return,
    Fail,
    FailWithoutLog,
    Panic,
    Hang,
}

impl Kind for Talk {
    const NAME: &str = "talk";
    type Output = ();
}

pub(super) async fn talk(context: Context, talk: Talk) -> Result<(), Failure> {
    context.write("é");
    if !matches!(talk, Talk::FailWithoutLog) {
        context.blocking(|| log_writer(io::sink()).write_all(b"\x1b[1mline\x1b[0m").unwrap()).await;
    }
    match talk {
        Talk::Return => Ok(()),
        Talk::Fail | Talk::FailWithoutLog => Err(Failure::permanent("no")),
        Talk::Panic => panic!("a bug"),
        Talk::Hang => std::future::pending().await,
    }
}

pub(super) type Writes = mpsc::UnboundedReceiver<(OutputRequest, oneshot::Sender<OutputResponse>)>;

/// Returns a link whose requests wait until the test responds.
pub(super) fn link() -> (OutputLink, Writes) {
    let (sender, writes) = mpsc::unbounded_channel();
    (Box::new(move |request, _| exchange(&sender, request)), writes)
}

impl Leader {
    /// Runs an attempt, without responding to its output, and returns its end.
    async fn talk(&mut self, talk: &Talk, run_timeout_ms: Option<u64>) -> WorkerEnd {
        let payload = crate::payload::encode(talk, None).unwrap();
        let start = WorkerStart {
            kind: Talk::NAME.to_owned(),
            payload,
            run_timeout_ms,
            stop_grace_ms: Some(0),
            ..start(1, None)
        };
        self.respond(SyncResponse { starts: vec![start], ..self.renewal() }).await;
        let (mut request, reply) = self.until(|request| !request.ends.is_empty()).await;
        reply.send(SyncResponse { acknowledged: vec![attempt(1)], ..self.renewal() }).unwrap();
        request.ends.remove(0)
    }

    /// Receives the output of an attempt from its beginning, and returns the log and the stream.
    async fn receive_output(&mut self, end: &WorkerEnd) -> [String; 2] {
        let sizes = end.output.unwrap();
        let mut texts = [String::new(), String::new()];
        while texts.each_ref().map(|text| text.len() as u64) != [sizes.log_bytes, sizes.stream_bytes] {
            let write = tokio::time::timeout(Duration::from_secs(30), self.writes.recv());
            let (request, reply) = write.await.unwrap().unwrap();
            let next = request.pieces.iter().map(|piece| {
                let text = &mut texts[usize::from(piece.channel == Channel::Stream)];
                if piece.offset == text.len() as u64 {
                    text.push_str(&piece.text);
                }
                Some(text.len() as u64)
            });
            reply.send(OutputResponse { next: next.collect() }).unwrap();
        }
        texts
    }
}

#[tokio::test]
async fn an_end_has_the_exact_sizes_and_does_not_wait_for_output() {
    for (talk, run_timeout_ms, outcome, log, stored) in [
        (Talk::Return, None, WorkerOutcome::Succeeded, "line", None),
        (Talk::Fail, None, WorkerOutcome::Failed, "line\nError: no\n", Some("line")),
        (Talk::FailWithoutLog, None, WorkerOutcome::Failed, "", None),
        (
            Talk::Panic,
            None,
            WorkerOutcome::Failed,
            "line\nError: the handler panicked: a bug\n",
            Some("line"),
        ),
        (Talk::Hang, Some(1_000), WorkerOutcome::TimedOut, "line", Some("line")),
    ] {
        let mut leader = Leader::new();
        let end = leader.talk(&talk, run_timeout_ms).await;
        assert_eq!((end.outcome, end.log.as_deref()), (outcome, stored));
        assert_eq!(end.output, output::sizes(log.len() as u64, 2));
        assert_eq!(leader.receive_output(&end).await, [log, "é"]);
    }
}

#[tokio::test]
async fn a_new_leader_receives_the_output_of_an_ended_attempt() {
    let mut leader = Leader::new();
    let end = leader.talk(&Talk::Return, None).await;
    leader.receive_output(&end).await;
    leader.respond(SyncResponse { registered: true, ..leader.renewal() }).await;
    assert_eq!(leader.receive_output(&end).await, ["line", "é"]);
}

#[tokio::test]
async fn output_is_offered_again_if_a_new_leaders_first_response_is_lost() {
    let mut leader = Leader::new();
    let end = leader.talk(&Talk::Return, None).await;
    leader.receive_output(&end).await;
    drop(leader.until(|_| true).await);
    leader.respond(leader.renewal()).await;
    assert_eq!(leader.receive_output(&end).await, ["line", "é"]);
}

#[tokio::test]
async fn a_task_with_a_reused_id_sends_only_its_own_output() {
    let mut leader = Leader::new();
    let end = leader.talk(&Talk::Return, None).await;
    leader.receive_output(&end).await;
    let end = leader.talk(&Talk::FailWithoutLog, None).await;
    assert_eq!(leader.receive_output(&end).await, ["", "é"]);
}

#[tokio::test]
async fn a_silent_attempt_sends_no_output() {
    let mut leader = Leader::new();
    let starts = vec![start(1, Some(1))];
    leader.respond(SyncResponse { starts, registered: true, ..leader.renewal() }).await;
    assert_eq!(leader.until(|request| !request.ends.is_empty()).await.0.ends[0].output, None);
    assert!(leader.writes.is_empty());
}

#[test]
fn nothing_is_appended_after_the_end() {
    let context = Context::for_test();
    context.write("before");
    let end = serde_json::json!({ "attempt": attempt(1), "outcome": "succeeded" });
    let mut end: WorkerEnd = serde_json::from_str(&end.to_string()).unwrap();
    for _ in 0..2 {
        context.shared.output.finish(&mut end);
        context.write("after");
        context.log("after");
    }
    assert_eq!((context.written().as_str(), end.output), ("before", output::sizes(0, 6)));
}
