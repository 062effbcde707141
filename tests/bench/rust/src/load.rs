//! The load on every system. The requests, constants and arrival times are those of `scripts/load.mjs`.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, bail};
use futures::channel::mpsc;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};
use tokio::time::sleep;

const SUBMITTERS: usize = 4;
const BATCH_TASKS: usize = 500;
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Payload {
    id: usize,
    /// The scheduled time of the submission, only for a task whose latency is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    sent_us: Option<u64>,
}

/// The submitting side of a system.
pub trait Queue {
    /// Returns when the tasks are stored.
    async fn batch(&self, payloads: Vec<Payload>) -> Result<()>;

    /// Returns when the task is stored.
    async fn single(&self, payload: Payload) -> Result<()>;

    /// Returns whether all tasks have succeeded and their outcomes are stored.
    async fn is_drained(&self) -> Result<bool>;

    /// Runs before each measurement.
    async fn prepare(&self) -> Result<()> {
        Ok(())
    }
}

/// The task of every worker.
pub async fn handle(payload: Payload) -> Result<()> {
    if let Some(sent_us) = payload.sent_us {
        let line = format!("{}\n", now_us() - sent_us);
        File::options().create(true).append(true).open(starts_path()?)?.write_all(line.as_bytes())?;
    }
    Ok(())
}

/// Responds to each request on standard input with one line of JSON.
pub async fn serve(queue: impl Queue) -> Result<()> {
    println!("ready");
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        queue.prepare().await?;
        let figures = match Vec::from_iter(line.split(' '))[..] {
            ["throughput", count] => json!(throughput(&queue, count.parse()?).await?.as_secs_f64()),
            ["singles", ms] => json!(singles(&queue, Duration::from_millis(ms.parse()?)).await?),
            ["latency", count, per_s, seed] => {
                json!(latency(&queue, gaps_us(count.parse()?, per_s.parse()?, seed)).await?)
            }
            _ => bail!("unknown request: {line}"),
        };
        println!("{figures}");
    }
    Ok(())
}

/// Returns the time from the first submission until the last outcome is stored.
async fn throughput(queue: &impl Queue, count: usize) -> Result<Duration> {
    let start = Instant::now();
    let batches = (0..count).step_by(BATCH_TASKS).map(|first| {
        let ids = first..count.min(first + BATCH_TASKS);
        Ok(ids.map(|id| Payload { id, sent_us: None }).collect())
    });
    stream::iter(batches).try_for_each_concurrent(SUBMITTERS, |batch| queue.batch(batch)).await?;
    wait_drained(queue).await?;
    Ok(start.elapsed())
}

/// Submits tasks sequentially as a warm-up, and returns their number.
async fn singles(queue: &impl Queue, duration: Duration) -> Result<usize> {
    let start = Instant::now();
    let mut id = 0;
    while start.elapsed() < duration {
        queue.single(Payload { id, sent_us: Some(now_us()) }).await?;
        id += 1;
    }
    wait_drained(queue).await?;
    Ok(id)
}

/// Submits without waiting for responses, and returns the microseconds from each task's scheduled arrival to
/// its start. A stall of the server or of the client library thus delays every task that is due during it.
async fn latency(queue: &impl Queue, gaps_us: Vec<u64>) -> Result<Vec<u64>> {
    let path = starts_path()?;
    fs::write(&path, "")?;
    arrivals(gaps_us).map(Ok).try_for_each_concurrent(None, |payload| queue.single(payload)).await?;
    sleep(POLL).await;
    wait_drained(queue).await?;
    fs::read_to_string(&path)?.lines().map(|line| Ok(line.parse()?)).collect()
}

/// Returns the gaps between the arrivals of a Poisson process.
fn gaps_us(count: usize, per_s: f64, seed: &str) -> Vec<u64> {
    let gap_us = |index| {
        let hash = Sha256::digest(format!("{seed} {index}"));
        let uniform = f64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])) / 2_f64.powi(32);
        (-(1.0 - uniform).ln() * 1e6 / per_s).round() as u64
    };
    (0..count).map(gap_us).collect()
}

/// Yields each payload when it is due. Uses a thread, because tokio's timers are up to a millisecond late.
fn arrivals(gaps_us: Vec<u64>) -> impl Stream<Item = Payload> {
    let (sender, receiver) = mpsc::unbounded();
    thread::spawn(move || {
        let mut due_us = now_us();
        for (id, gap_us) in gaps_us.into_iter().enumerate() {
            due_us += gap_us;
            thread::sleep(Duration::from_micros(due_us.saturating_sub(now_us())));
            if sender.unbounded_send(Payload { id, sent_us: Some(due_us) }).is_err() {
                break;
            }
        }
    });
    receiver
}

async fn wait_drained(queue: &impl Queue) -> Result<()> {
    while !queue.is_drained().await? {
        sleep(POLL).await;
    }
    Ok(())
}

fn starts_path() -> Result<String> {
    env::var("PEERS_STARTS").context("failed to read PEERS_STARTS")
}

/// Returns the time of the monotonic clock, which all processes share.
fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}
