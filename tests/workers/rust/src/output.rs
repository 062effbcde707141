//! The counterpart of `tests/workers/apps/output.py`, and a handler that reads a stream.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use taskd_worker::{Booting, Client, Context, Worker};

use crate::recording::{self, BEAT, Call};

kind!("rust.recite" => Value, struct Recite { count: u32, pause_ms: u64, gate: String, failures: u32 });
kind!("rust.listen" => Vec<Value>, struct Listen { count: u32 });

pub(crate) fn register(worker: Worker<Booting>, client: Client) -> Worker<Booting> {
    worker.handler(recite).handler_with(client, listen)
}

async fn recite(context: Context, Recite { count, pause_ms, gate, failures }: Recite) -> Result<Value> {
    let call = Call::start(&context)?;
    for number in 0..count {
        emit(&context, number);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
    while !gate.is_empty() && !recording::path(&gate)?.exists() {
        tokio::time::sleep(BEAT).await;
    }
    emit(&context, count);
    ensure!(call.number > failures, "try again");
    Ok(json!([[context.task(), context.attempt(), count + 1]]))
}

fn emit(context: &Context, number: u32) {
    let line = format!("{}.{} {number} ä€😀", context.task(), context.attempt());
    context.write(&format!("{line}\n"));
    tracing::warn!("log {line}");
}

/// Submits a task and returns the events of its stream. Each event has a new reader.
async fn listen(client: Client, _: Context, Listen { count }: Listen) -> Result<Vec<Value>> {
    let handle = client.enqueue(&Recite { count, pause_ms: 20, gate: String::new(), failures: 0 }).await?;
    let mut events = Vec::new();
    let mut cursor = None;
    while let Some(event) = handle.stream(cursor.as_deref()).next().await? {
        events.push(json!({
            "type": format!("{:?}", event.kind).to_lowercase(),
            "text": event.text,
            "cursor": event.cursor,
            "task": event.task,
            "attempt": event.attempt,
            "step": event.step,
            "missing_bytes": event.missing_bytes,
            "state": event.state,
        }));
        if event.state.is_some() {
            break;
        }
        cursor = Some(event.cursor);
    }
    Ok(events)
}
