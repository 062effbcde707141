//! Calls the shared Python and TypeScript workers through the typed client.

use anyhow::{Result, bail};
use serde_json::{Value, json};
use taskd_worker::{Booting, Client, Context, Kind, Worker};

kind!("rust.relay" => Value, struct Relay { app: String, task: String, request: Value });

kind!("python.add" => i64, struct PythonAdd(i64, i64););
kind!("python.charge" => (), struct PythonCharge(String, u32););
kind!("python.describe" => Value, struct PythonDescribe {});
kind!("python.echo" => [Vec<i64>; 1], struct PythonEcho(Value););
kind!("python.nothing" => (), struct PythonNothing;);
// The parameters have the opposite order, so only keyword arguments work.
kind!("python.repeat" => String, struct PythonNamed { count: u32, text: String });

kind!("typescript.add" => i64, struct TypeScriptAdd(i64, i64););
kind!("typescript.charge" => (), struct TypeScriptCharge(String, u32););
kind!("typescript.describe" => Value, struct TypeScriptDescribe {});
kind!("typescript.echo" => [Vec<i64>; 1], struct TypeScriptEcho(Value););
kind!("typescript.echo" => Value, struct TypeScriptNamed { count: u32, text: String });
kind!("typescript.nothing" => (), struct TypeScriptNothing;);

pub(crate) fn register(worker: Worker<Booting>, client: Client) -> Worker<Booting> {
    worker.handler_with(client, relay)
}

/// Calls `describe` with a trace context that does not come from an attempt.
async fn trace<K: Kind + Sync>(client: &Client, traceparent: Value) -> Result<Value> {
    let client = client.with_traceparent(move || traceparent.as_str().map(str::to_owned));
    call::<K>(&client, json!({})).await
}

async fn relay(client: Client, _: Context, Relay { app, task, request }: Relay) -> Result<Value> {
    match (app.as_str(), task.as_str()) {
        ("python", "add") => call::<PythonAdd>(&client, request).await,
        ("python", "charge") => call::<PythonCharge>(&client, request).await,
        ("python", "echo") => call::<PythonEcho>(&client, request).await,
        ("python", "named") => call::<PythonNamed>(&client, request).await,
        ("python", "nothing") => call::<PythonNothing>(&client, request).await,
        ("python", "trace") => trace::<PythonDescribe>(&client, request).await,
        ("typescript", "add") => call::<TypeScriptAdd>(&client, request).await,
        ("typescript", "charge") => call::<TypeScriptCharge>(&client, request).await,
        ("typescript", "describe") => call::<TypeScriptDescribe>(&client, request).await,
        ("typescript", "echo") => call::<TypeScriptEcho>(&client, request).await,
        ("typescript", "named") => call::<TypeScriptNamed>(&client, request).await,
        ("typescript", "nothing") => call::<TypeScriptNothing>(&client, request).await,
        ("typescript", "trace") => trace::<TypeScriptDescribe>(&client, request).await,
        _ => bail!("unknown task {app}.{task}"),
    }
}

/// Runs a task, and returns its result or a description of the client's error.
async fn call<K: Kind + Sync>(client: &Client, request: Value) -> Result<Value> {
    let request: K = serde_json::from_value(request)?;
    let handle = client.enqueue(&request).await?;
    let error = match handle.result().await {
        Ok(output) => return Ok(json!(output)),
        Err(error) => error,
    };
    let task = error.failed_task().map(|task| {
        json!({
            "state": task.state,
            "type": task.error_type,
            "message": task.message,
            "traceback": task.traceback,
        })
    });
    Ok(json!({ "error": format!("{:?}", error.kind()), "task": task }))
}
