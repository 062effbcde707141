//! apalis on Redis and on PostgreSQL, without optional middleware.
//!
//! Its documentation recommends larger batches for throughput, and allows `lock_tasks(false)` for tasks that
//! are shorter than a heartbeat. A fetch still assigns each task durably to one worker.

use std::task::Poll;
use std::time::Duration;

use anyhow::Result;
use apalis::prelude::*;
use apalis_postgres::PostgresStorage;
use apalis_redis::{ConnectionManager, RedisStorage};
use futures::{Stream, stream};
use redis::AsyncTypedCommands as _;
use redis::aio::ConnectionManagerConfig;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::load::{self, Payload, Queue};

const QUEUE: &str = "noop";
const FETCH_TASKS: usize = 2000;
/// apalis-redis 1.0.0 stores every new task as scheduled, and publishes no notification for such tasks.
const REDIS_POLL: Duration = Duration::from_millis(1);
/// Its worker exits with a Lua error if about 8,000 tasks arrive between two fetches. This limit leaves room
/// for the batches in flight.
const REDIS_SCHEDULED_MAX: usize = 5500;
/// The worker on PostgreSQL is woken by notifications, and polls in case it misses one.
const POSTGRES_POLL: Duration = Duration::from_millis(5);

/// Wakes the worker periodically. `poll_with_interval` registers no waker after a tick, so a tick that
/// coincides with an empty fetch stalls the worker until its next heartbeat.
fn wakeups(period: Duration) -> impl Stream<Item = ()> {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    stream::poll_fn(move |cx| {
        while ticks.poll_tick(cx).is_ready() {}
        Poll::Pending
    })
}

pub struct Redis {
    connection: ConnectionManager,
    storage: RedisStorage<Payload>,
}

impl Redis {
    pub async fn connect(url: &str) -> Result<Self> {
        // The default timeout would expire while the worker is suspended between its turns.
        let settings = ConnectionManagerConfig::new().set_response_timeout(None);
        let connection = redis::Client::open(url)?.get_connection_manager_with_config(settings).await?;
        let config = apalis_redis::Config::default().queue(QUEUE).batch_size(FETCH_TASKS).lock_tasks(false);
        let storage = RedisStorage::new(connection.clone()).with_config(config);
        Ok(Self { connection, storage })
    }

    pub async fn work(url: &str, concurrency: usize) -> Result<()> {
        let backend = Self::connect(url).await?.storage.poll_with_stream(wakeups(REDIS_POLL));
        let worker = WorkerBuilder::new("bench").backend(backend).concurrency(concurrency);
        Ok(worker.build(load::handle).run().await?)
    }
}

impl Queue for Redis {
    async fn batch(&self, payloads: Vec<Payload>) -> Result<()> {
        let scheduled = self.storage.get_config().scheduled_jobs_set();
        while self.connection.clone().zcard(&scheduled).await? > REDIS_SCHEDULED_MAX {
            sleep(REDIS_POLL).await;
        }
        Ok(self.storage.clone().push_bulk(payloads).await?)
    }

    async fn single(&self, payload: Payload) -> Result<()> {
        Ok(self.storage.clone().push(payload).await?)
    }

    async fn is_drained(&self) -> Result<bool> {
        let config = self.storage.get_config();
        let (stored, done): (u64, u64) = redis::pipe()
            .hlen(config.job_data_hash())
            .scard(config.done_jobs_set())
            .query_async(&mut self.connection.clone())
            .await?;
        Ok(stored == done)
    }
}

pub struct Postgres {
    storage: PostgresStorage<Payload>,
}

impl Postgres {
    pub async fn connect(url: &str) -> Result<Self> {
        let pool = crate::postgres_pool(url).await?;
        PostgresStorage::setup(&pool).await?;
        let config =
            apalis_postgres::Config::default().queue(QUEUE).batch_size(FETCH_TASKS).lock_tasks(false);
        Ok(Self { storage: PostgresStorage::new(&pool).with_config(config) })
    }

    pub async fn work(url: &str, concurrency: usize) -> Result<()> {
        let backend =
            Self::connect(url).await?.storage.with_pubsub().poll_with_stream(wakeups(POSTGRES_POLL));
        let worker = WorkerBuilder::new("bench").backend(backend).concurrency(concurrency);
        Ok(worker.build(load::handle).run().await?)
    }
}

impl Queue for Postgres {
    async fn batch(&self, payloads: Vec<Payload>) -> Result<()> {
        Ok(self.storage.clone().push_bulk(payloads).await?)
    }

    async fn single(&self, payload: Payload) -> Result<()> {
        Ok(self.storage.clone().push(payload).await?)
    }

    /// The status has no index, so the table is scanned only when the newest task has finished.
    async fn is_drained(&self) -> Result<bool> {
        let query = sqlx::query_scalar(
            "select (select status from apalis.jobs order by id desc limit 1) = 'Done' \
             and not exists (select from apalis.jobs where status <> 'Done')",
        );
        Ok(query.fetch_one(self.storage.pool()).await?)
    }

    /// Removes the rows of earlier rounds, which would slow down every query.
    async fn prepare(&self) -> Result<()> {
        sqlx::query("truncate apalis.jobs").execute(self.storage.pool()).await?;
        Ok(())
    }
}
