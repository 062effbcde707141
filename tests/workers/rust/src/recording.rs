//! Writes the records that `harness/records.py` reads.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, process};

use anyhow::Result;
use nix::time::ClockId;
use taskd_worker::Context;

pub(crate) const BEAT: Duration = Duration::from_millis(20);

/// Only the first call of a task's handler runs for longer than this, so that retries finish quickly.
const RETRY_MS_MAX: u64 = 200;

/// A handler's argument `number`, and the number of its attempt.
pub(crate) type Finished = [u32; 2];

/// One call of a handler. Dropping it records `stop`, unless it has finished.
pub(crate) struct Call<'a> {
    context: &'a Context,
    /// Starts at 1. The attempt number can be higher, because it also counts assignments that never started.
    pub(crate) number: u32,
    started: Instant,
    last_event: &'static str,
}

impl<'a> Call<'a> {
    pub(crate) fn start(context: &'a Context) -> Result<Self> {
        let mut number = 1;
        while let Err(error) = File::create_new(path(&format!("call-{}-{number}", context.task()))?) {
            anyhow::ensure!(error.kind() == ErrorKind::AlreadyExists, error);
            number += 1;
        }
        let call = Self { context, number, started: Instant::now(), last_event: "stop" };
        call.record("start")?;
        Ok(call)
    }

    /// Records a heartbeat, and returns true until the call has run for `ms`.
    pub(crate) fn beat(&self, ms: u64) -> Result<bool> {
        self.record("beat")?;
        let ms = if self.number == 1 { ms } else { ms.min(RETRY_MS_MAX) };
        Ok(self.started.elapsed() < Duration::from_millis(ms))
    }

    pub(crate) fn finish(mut self, number: u32) -> Finished {
        self.last_event = "end";
        [number, self.context.attempt()]
    }

    fn record(&self, event: &str) -> Result<()> {
        let task = self.context.task();
        let attempt = self.context.attempt();
        let worker = env::var("SUITE_WORKER")?;
        let now_ns = Duration::from(ClockId::CLOCK_MONOTONIC.now()?).as_nanos();
        append("records", &format!("\t{event} {task} {attempt} {worker} {} {now_ns}\n", process::id()))
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.record(self.last_event).expect("the records must be writable");
    }
}

/// Returns the path of a file in the directory of the records.
pub(crate) fn path(name: &str) -> Result<PathBuf> {
    Ok(Path::new(&env::var("SUITE_RECORDS")?).with_file_name(name))
}

pub(crate) fn append(name: &str, line: &str) -> Result<()> {
    Ok(File::options().create(true).append(true).open(path(name)?)?.write_all(line.as_bytes())?)
}
