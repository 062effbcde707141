//! taskd's Rust SDK, with its default settings.

use std::cell::Cell;

use anyhow::{Result, bail};
use taskd_worker::{Client, Context, Handle, Kind, TaskState, Worker};

use crate::load::{self, Payload, Queue};

impl Kind for Payload {
    const NAME: &str = "bench.noop";
    type Output = ();
}

async fn handle(_: Context, payload: Payload) -> Result<()> {
    load::handle(payload).await
}

pub async fn work(address: &str, concurrency: usize) -> Result<()> {
    Worker::new(Client::new(address)?).concurrency(concurrency.try_into()?).handler(handle).run().await?;
    Ok(())
}

pub struct Submitter {
    client: Client,
    /// The untyped client, for the cluster's status.
    monitor: client::Client,
    newest: Cell<Option<Handle<Payload>>>,
}

impl Submitter {
    pub fn new(address: &str) -> Result<Self> {
        let monitor = client::Client::new(address.parse().map_err(anyhow::Error::msg)?);
        Ok(Self { client: Client::new(address)?, monitor, newest: Cell::new(None) })
    }
}

impl Queue for Submitter {
    async fn batch(&self, payloads: Vec<Payload>) -> Result<()> {
        for handle in self.client.enqueue_all(&payloads).await? {
            self.newest.set(Some(handle?));
        }
        Ok(())
    }

    async fn single(&self, payload: Payload) -> Result<()> {
        self.newest.set(Some(self.client.enqueue(&payload).await?));
        Ok(())
    }

    async fn is_drained(&self) -> Result<bool> {
        // A status request involves every node, so polling begins only when the newest task has finished.
        if let Some(newest) = self.newest.take() {
            newest.result().await?;
        }
        let tasks = self.monitor.status().await?.tasks;
        // The counts are empty without a leader.
        let mut is_drained = !tasks.is_empty();
        for (state, _) in tasks.iter().filter(|(_, count)| **count > 0) {
            match state {
                TaskState::Succeeded => {}
                TaskState::Queued | TaskState::Running => is_drained = false,
                _ => bail!("tasks failed: {tasks:?}"),
            }
        }
        Ok(is_drained)
    }
}
