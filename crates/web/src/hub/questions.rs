//! What the node asks while somebody listens.

use std::sync::Arc;
use std::time::Duration;

use client::rpc;
use proto::status::{ClusterStatus, Health};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::Inner;
use crate::visitor::Visitor;

/// Time for which the leader may wait for the next change before it answers.
const PATIENCE: Duration = Duration::from_secs(25);
/// Time for an answer, in addition.
const WITHIN: Duration = Duration::from_secs(5);
/// Pause after a question that failed.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Shortest time between two questions for the status.
const STATUS_PACE: Duration = Duration::from_secs(1);
/// Time between two questions for the status while all is well and nothing happens.
const STATUS_IDLE: Duration = Duration::from_millis(4_500);
/// Longest time between two events.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Asks for changes and for the status, in the name of the first listener: everybody who may look sees the same. Ends when that
/// listener may not look any more; the others then come back, and one of them is the first.
pub(super) async fn ask(hub: Arc<Inner>, visitor: Visitor) {
    let happened = Notify::new();
    tokio::select! {
        () = follow(&hub, &visitor, &happened) => {}
        () = watch(&hub, &visitor, &happened) => {}
    }
}

/// Reads changes as they happen.
async fn follow(hub: &Inner, visitor: &Visitor, happened: &Notify) {
    loop {
        let (after, behind) = hub.feed.lock().wanted();
        let patience = if behind { Duration::ZERO } else { PATIENCE };
        let patience_ms = proto::millis(patience);
        let answer = visitor.ask(patience + WITHIN, rpc!(changes(after, patience_ms)));
        match answer.await {
            Ok(changes) => {
                if !changes.changes.is_empty() || changes.reset {
                    happened.notify_one();
                }
                hub.tell(|feed| feed.add(changes));
            }
            Err(problem) if problem.is_forbidden() => return,
            Err(_) => {
                // Probably the leader is gone.
                happened.notify_one();
                sleep(AFTER_FAILURE).await;
            }
        }
    }
}

/// Reads the status when something has happened, and from time to time.
async fn watch(hub: &Inner, visitor: &Visitor, happened: &Notify) {
    let mut told: Option<(Value, Instant)> = None;
    loop {
        let asked_at = Instant::now();
        let answer = visitor.ask(WITHIN, rpc!(status()));
        let mut pause = STATUS_PACE;
        match answer.await {
            Ok(status) => {
                if status.health == Health::Healthy {
                    pause = STATUS_IDLE;
                }
                let now = timeless(&status);
                let is_due =
                    |(before, at): &(Value, Instant)| *before != now || at.elapsed() + pause > SILENCE_MAX;
                if told.as_ref().is_none_or(is_due) {
                    hub.tell(|feed| feed.add_status(&status));
                    told = Some((now, Instant::now()));
                }
            }
            Err(problem) if problem.is_forbidden() => return,
            Err(_) => {}
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = happened.notified() => sleep_until(asked_at + STATUS_PACE).await,
        }
    }
}

/// Returns what a status says beside times: two are equal if only clocks went on between them.
fn timeless(status: &ClusterStatus) -> Value {
    let mut value = view::json(status);
    remove_times(&mut value);
    value
}

fn remove_times(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !name.ends_with("_ms"));
            fields.values_mut().for_each(remove_times);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_times),
        // Sentences contain times; numbers that matter have fields of their own.
        Value::String(text) if text.contains(' ') => {
            text.retain(|letter| !letter.is_ascii_digit() && letter != '.')
        }
        _ => {}
    }
}
