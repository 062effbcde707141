//! Handlers that fail, panic, snooze or resume.

use std::future;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;
use taskd_worker::{Booting, Context, Failure, Worker};

use crate::calls::headers;
use crate::recording::{self, Call, Finished};

kind!("rust.reject" => (), struct Reject(String););
kind!("rust.charge" => (), struct Charge { text: String, count: usize });
kind!("rust.postpone" => Finished, struct Postpone(String););
kind!("rust.snooze" => Finished, struct Snooze { times: u32, duration: String });
kind!("rust.resume" => Checkpoint, struct Resume;);
kind!("rust.abandon_subprocess" => (), struct AbandonSubprocess;);
kind!("rust.doomed" => (), struct Doomed { how: String, padding: String });
kind!("rust.doomed.on_failure" => (), struct Report { how: String, padding: String });

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct CardDeclined {
    /// Appears only in the `Debug` form, which the worker reports as the traceback.
    operation: &'static str,
    message: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    rows: Vec<u32>,
}

pub(crate) fn register(worker: Worker<Booting>) -> Worker<Booting> {
    worker
        .handler(|_, Reject(message)| async { Err(Failure::permanent(message)) })
        .handler(charge)
        .handler(postpone)
        .handler(snooze)
        .handler(resume)
        .handler(abandon_subprocess)
        .handler(doomed)
        .handler(report)
}

async fn charge(_: Context, Charge { text, count }: Charge) -> Result<(), CardDeclined> {
    Err(CardDeclined { operation: "authorize", message: text.repeat(count) })
}

async fn postpone(context: Context, Postpone(after): Postpone) -> Result<Finished> {
    let call = Call::start(&context)?;
    ensure!(call.number > 1, Failure::retry_after(text::parse_duration(&after)?, "the bank is busy"));
    Ok(call.finish(0))
}

/// Snoozes several times, fails once, and then succeeds.
async fn snooze(context: Context, Snooze { times, duration }: Snooze) -> Result<Finished> {
    let call = Call::start(&context)?;
    ensure!(call.number > times, Failure::snooze(text::parse_duration(&duration)?));
    ensure!(call.number > times + 1, "try again");
    Ok(call.finish(0))
}

/// Call 1 saves a checkpoint and is killed, call 2 extends it and fails, and call 3 returns it.
async fn resume(context: Context, _: Resume) -> Result<Checkpoint> {
    let call = Call::start(&context)?;
    let mut checkpoint: Checkpoint = context.last_checkpoint()?.unwrap_or_default();
    if call.number > 2 {
        return Ok(checkpoint);
    }
    checkpoint.rows.push(call.number);
    context.checkpoint(&checkpoint)?;
    ensure!(call.number == 1, "try again");
    context.progress(40, "row 1 of ä");
    future::pending().await
}

/// Fails with the PID of a process that is still running.
async fn abandon_subprocess(context: Context, _: AbandonSubprocess) -> Result<()> {
    let child = context.command("sleep")?.arg("100").spawn()?;
    bail!("{}", child.id().context("the process has exited")?)
}

async fn doomed(context: Context, request: Doomed) -> Result<()> {
    let _call = Call::start(&context)?;
    match request.how.as_str() {
        "raise" => bail!("no stock"),
        "panic" => panic!("no stock"),
        "hang" => future::pending().await,
        _ => Ok(()),
    }
}

async fn report(context: Context, Report { how, padding }: Report) -> Result<()> {
    let task = context.failed_task().context("the task is not a callback")?;
    let fields = json!({
        "state": task.state,
        "args": [how, padding],
        "headers": headers(&context)?,
        "message": task.message,
    });
    recording::append(&format!("failure-{}", task.id), &format!("{fields}\n"))
}
