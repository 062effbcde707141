//! Handlers that run for some time, and differ in how they can be stopped.

use std::{future, thread};

use anyhow::{Result, ensure};
use taskd_worker::{Booting, Context, Worker};

use crate::recording::{self, BEAT, Call, Finished};

kind!("rust.work" => Finished, struct Work { number: u32, ms: u64, #[serde(default)] failures: u32 });
kind!("rust.sleep" => Finished, struct Sleep { number: u32, ms: u64 });
kind!("rust.block" => Finished, struct Block { number: u32, ms: u64 });
kind!("rust.spin" => Finished, struct Spin { number: u32, ms: u64 });
kind!("rust.freeze" => (), struct Freeze;);
kind!("rust.bystander" => Finished, struct Bystander;);

pub(crate) fn register(worker: Worker<Booting>) -> Worker<Booting> {
    worker.handler(work).handler(sleep).handler(block).handler(spin).handler(freeze).handler(bystander)
}

/// Checks for cancellation on a separate thread.
async fn work(context: Context, Work { number, ms, failures }: Work) -> Result<Finished> {
    let attempt = context.clone();
    let run = move || {
        let call = Call::start(&attempt)?;
        while call.beat(ms)? {
            thread::sleep(BEAT);
            attempt.check()?;
        }
        ensure!(call.number > failures, "try again");
        Ok(call.finish(number))
    };
    context.blocking(run).await
}

/// Awaits a cancellation.
async fn sleep(context: Context, Sleep { number, ms }: Sleep) -> Result<Finished> {
    let call = Call::start(&context)?;
    while call.beat(ms)? {
        ensure!(tokio::time::timeout(BEAT, context.cancelled()).await.is_err(), "interrupted");
    }
    Ok(call.finish(number))
}

/// Never yields, so only the exit of the process stops it.
async fn block(context: Context, Block { number, ms }: Block) -> Result<Finished> {
    let call = Call::start(&context)?;
    while call.beat(ms)? {
        thread::sleep(BEAT);
    }
    Ok(call.finish(number))
}

/// Ignores cancellation and occupies a thread, but yields, so the worker can drop it.
async fn spin(context: Context, Spin { number, ms }: Spin) -> Result<Finished> {
    let call = Call::start(&context)?;
    while call.beat(ms)? {
        thread::sleep(BEAT);
        tokio::task::yield_now().await;
    }
    Ok(call.finish(number))
}

/// Is never woken, so the worker has to drop it.
async fn freeze(context: Context, _: Freeze) -> Result<()> {
    let _call = Call::start(&context)?;
    future::pending().await
}

/// Blocks its thread until the test creates a file.
async fn bystander(context: Context, _: Bystander) -> Result<Finished> {
    let call = Call::start(&context)?;
    while !recording::path(&format!("finish-{}", context.task()))?.exists() {
        thread::sleep(BEAT);
    }
    Ok(call.finish(0))
}
