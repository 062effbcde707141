//! Polls for changes and for the cluster status while there are listeners.

use std::sync::Arc;
use std::time::Duration;

use proto::api::call;
use proto::status::{ClusterStatus, Health};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::Inner;
use crate::caller::Caller;

/// The longest time that the leader waits for a change before it responds.
const POLL_TIMEOUT: Duration = Duration::from_secs(25);
/// The timeout for a response, in addition to any wait.
const WITHIN: Duration = Duration::from_secs(5);
/// The delay after a failed request.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// The minimum interval between status requests.
const STATUS_PACE: Duration = Duration::from_secs(1);
/// The interval between status requests while the cluster is healthy and has no changes.
const STATUS_IDLE: Duration = Duration::from_millis(4_500);
/// The maximum interval between status events.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Polls for changes and for the status with the rights of the first listener, since all readers see the same events. Returns
/// when that listener loses its read access; the others then reconnect, and one of them restarts the polling.
pub(super) async fn run(hub: Arc<Inner>, caller: Caller) {
    let happened = Notify::new();
    tokio::select! {
        () = follow(&hub, &caller, &happened) => {}
        () = watch(&hub, &caller, &happened) => {}
    }
}

/// Long-polls for changes, and adds them to the feed.
async fn follow(hub: &Inner, caller: &Caller, happened: &Notify) {
    loop {
        let (after, behind) = hub.feed.lock().wanted();
        let wait = if behind { Duration::ZERO } else { POLL_TIMEOUT };
        let timeout_ms = proto::millis(wait);
        let response = caller.call(wait + WITHIN, call::changes(after, timeout_ms));
        match response.await {
            Ok(changes) => {
                if !changes.changes.is_empty() || changes.reset {
                    happened.notify_one();
                }
                hub.publish(|feed| feed.add(changes));
            }
            Err(problem) if problem.is_forbidden() => return,
            Err(_) => {
                // The leader has probably failed, so refresh the status.
                happened.notify_one();
                sleep(AFTER_FAILURE).await;
            }
        }
    }
}

/// Reads the status after each change, and periodically.
async fn watch(hub: &Inner, caller: &Caller, happened: &Notify) {
    let mut published: Option<(Value, Instant)> = None;
    loop {
        let requested_at = Instant::now();
        let response = caller.call(WITHIN, call::status());
        let mut pause = STATUS_PACE;
        match response.await {
            Ok(status) => {
                if status.health == Health::Healthy {
                    pause = STATUS_IDLE;
                }
                let now = timeless(&status);
                let is_due =
                    |(before, at): &(Value, Instant)| *before != now || at.elapsed() + pause > SILENCE_MAX;
                if published.as_ref().is_none_or(is_due) {
                    hub.publish(|feed| feed.add_status(&status));
                    published = Some((now, Instant::now()));
                }
            }
            Err(problem) if problem.is_forbidden() => return,
            Err(_) => {}
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = happened.notified() => sleep_until(requested_at + STATUS_PACE).await,
        }
    }
}

/// Returns the status without its times, so that the mere passage of time does not count as a change.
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
        // Messages contain times. The numbers that matter also have their own fields.
        Value::String(text) if text.contains(' ') => {
            text.retain(|letter| !letter.is_ascii_digit() && letter != '.')
        }
        _ => {}
    }
}
