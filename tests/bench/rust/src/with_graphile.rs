//! graphile_worker, with the settings of its own throughput benchmark (`benches/perf_test.rs`).
//!
//! On several threads, a slot can take the last fetched job before the local queue enters its waiting mode.
//! The queue then fetches nothing until its TTL expires. The worker therefore has one runtime thread, which
//! gives the same throughput, and a short TTL.

use std::time::Duration;

use anyhow::Result;
use graphile_worker::{
    IntoTaskHandlerResult, JobSpec, LocalQueueConfig, RefetchDelayConfig, TaskHandler, WorkerContext,
    WorkerOptions, WorkerUtils,
};
use sqlx::PgPool;

use crate::load::{self, Payload, Queue};

const LOCAL_QUEUE_JOBS: usize = 5000;
const LOCAL_QUEUE_TTL: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);
const COMPLETION_DELAY: Duration = Duration::from_millis(5);

impl TaskHandler for Payload {
    const IDENTIFIER: &str = "noop";

    async fn run(self, _: WorkerContext) -> impl IntoTaskHandlerResult {
        load::handle(self).await
    }
}

pub async fn work(url: &str, concurrency: usize) -> Result<()> {
    // Without a delay, an empty queue fetches continuously. The first notification ends the delay.
    let delay =
        RefetchDelayConfig::default().with_duration(POLL).with_threshold(0).with_max_abort_threshold(1);
    let queue = LocalQueueConfig::default().with_size(LOCAL_QUEUE_JOBS).with_ttl(LOCAL_QUEUE_TTL);
    let options = WorkerOptions::default()
        .pg_pool(crate::postgres_pool(url).await?)
        .concurrency(concurrency)
        .poll_interval(POLL)
        .local_queue(queue.with_refetch_delay(delay))
        .complete_job_batch_delay(COMPLETION_DELAY)
        .define_job::<Payload>();
    Ok(options.init().await?.run().await?)
}

pub struct Submitter {
    pool: PgPool,
    utils: WorkerUtils,
}

impl Submitter {
    pub async fn connect(url: &str) -> Result<Self> {
        let pool = crate::postgres_pool(url).await?;
        let utils = WorkerUtils::new(pool.clone(), "graphile_worker");
        utils.migrate().await?;
        Ok(Self { pool, utils })
    }
}

impl Queue for Submitter {
    async fn batch(&self, payloads: Vec<Payload>) -> Result<()> {
        let spec = JobSpec::default();
        self.utils.add_jobs(&Vec::from_iter(payloads.into_iter().map(|payload| (payload, &spec)))).await?;
        Ok(())
    }

    async fn single(&self, payload: Payload) -> Result<()> {
        self.utils.add_job(payload, JobSpec::default()).await?;
        Ok(())
    }

    /// A job that fails stays in the table, so the measurement times out.
    async fn is_drained(&self) -> Result<bool> {
        let query = sqlx::query("select from graphile_worker._private_jobs limit 1");
        Ok(query.fetch_optional(&self.pool).await?.is_none())
    }

    /// Removes the dead rows of earlier rounds, which would slow down every query until the next vacuum.
    async fn prepare(&self) -> Result<()> {
        sqlx::query("truncate graphile_worker._private_jobs cascade").execute(&self.pool).await?;
        Ok(())
    }
}
