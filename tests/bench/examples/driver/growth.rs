//! `growth ADDRESSES HOSTS[/ROOT] DIR` for `cargo xtask bench growth`: work of many kinds, in the size that is asked for.
//!
//! It prints `ready`. To `prepare KIND SIZE` it answers `ready` again, to `run KIND SIZE` how many units of work it has done,
//! and to `clear KIND SIZE` that it has taken back what was prepared. It ends with its standard input.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use proto::api::Submission;
use proto::schedule::{ScheduleName, ScheduleOrder};
use proto::task::TaskSpec;
use taskd::NodeHandle;
use taskd::client::{Client, Schedule, Task, draw_id};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::common::{Stamp, accepted, connect, count, drained, join_as, leave, orders};

const SUBMIT_WITHIN: Duration = Duration::from_secs(60);
const DRAIN_WITHIN: Duration = Duration::from_secs(120);
/// Tasks that run while something else grows.
const TASKS: usize = 2_000;
/// Tasks with the same lock.
const PER_LOCK: usize = 10;
/// Tasks that a limit lets run at a time.
const LIMIT: u32 = 8;
/// Time for which schedules run, each once a second.
const SCHEDULED: Duration = Duration::from_secs(5);
const PAYLOADS: usize = 500;
const OUTPUTS: usize = 10;
/// Tasks that each client submits, one after the other.
const PER_CLIENT: usize = 50;
const PER_NODE: usize = 500;
/// Slots of each additional node.
const SLOTS: u32 = 64;

pub(crate) async fn run(addresses: &str, hosts: &str, dir: PathBuf) -> Result<()> {
    let client = connect(addresses).await?;
    let mut load =
        Load { client, addresses: addresses.to_owned(), hosts: hosts.to_owned(), dir, nodes: vec![] };
    let mut orders = orders();
    println!("ready");
    while let Some(order) = orders.recv().await {
        let words: Vec<&str> = order.split(' ').collect();
        let [what, kind, size] = words[..] else { bail!("what is {order:?}?") };
        let size: usize = size.parse().with_context(|| format!("{size:?} is no number"))?;
        match what {
            "prepare" => load.prepare(kind, size).await.map(|()| println!("ready")),
            "run" => load.run(kind, size).await.map(|units| println!("{units}")),
            "clear" => load.clear(kind, size).await.map(|()| println!("ready")),
            _ => bail!("what is {order:?}?"),
        }
        .with_context(|| format!("failed to {order}"))?;
    }
    load.client.close().await;
    Ok(())
}

struct Load {
    client: Client,
    addresses: String,
    hosts: String,
    dir: PathBuf,
    /// Nodes of this process, with their names.
    nodes: Vec<(NodeHandle, String)>,
}

impl Load {
    async fn prepare(&mut self, kind: &str, size: usize) -> Result<()> {
        match kind {
            "history" => {
                let missing =
                    size.saturating_sub(count(&self.client, |state| state.is_final()).await? as usize);
                self.tasks(missing, |_, _| noop()).await?;
            }
            "schedules" => {
                for n in 0..size {
                    let each_second = Schedule::new(schedule(n)?, "* * * * * *", Task::new("noop", &())?);
                    self.client.put_schedule(each_second).await?;
                }
                // The first runs are those that waited for the last schedule.
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            "nodes" => {
                for n in self.client.status().await?.members.len()..size {
                    let (stamps, _) = mpsc::channel(1);
                    let name = format!("g{n}");
                    let node = join_as(&name, &self.hosts, self.dir.join(&name), Some(SLOTS), Stamp(stamps));
                    self.nodes.push((node.await?, name));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns how many units of work it was.
    async fn run(&self, kind: &str, size: usize) -> Result<usize> {
        let payload = |bytes: usize| TaskSpec::new("noop", vec![b'7'; bytes]);
        match kind {
            "idle" => tokio::time::sleep(Duration::from_secs(size as u64)).await,
            "tasks" => self.tasks(size, |_, _| noop()).await?,
            "history" => {
                self.tasks(TASKS, |_, _| noop()).await?;
                return Ok(TASKS);
            }
            "locks" => {
                self.tasks(size, |n, _| Ok(Task::new("noop", &())?.lock(format!("lock-{}", n / PER_LOCK))))
                    .await?
            }
            "limit" => self.tasks(size, |_, _| Ok(Task::new("noop", &())?.limit("growth", LIMIT))).await?,
            "chain" => {
                let next = |_, before: &[Submission]| {
                    let task = Task::new("noop", &())?;
                    Ok(match before.last() {
                        Some(last) => task.after(last.id),
                        None => task,
                    })
                };
                self.tasks(size, next).await?;
            }
            "fan-out" => {
                let next = |_, before: &[Submission]| {
                    let task = Task::new("noop", &())?;
                    Ok(match before.first() {
                        Some(first) => task.after(first.id),
                        None => task,
                    })
                };
                self.tasks(size, next).await?;
            }
            "schedules" => {
                tokio::time::sleep(SCHEDULED).await;
                return Ok(size * SCHEDULED.as_secs() as usize);
            }
            "payload" => {
                self.tasks(PAYLOADS, |_, _| Ok(payload(size << 10).into())).await?;
                return Ok(PAYLOADS * size);
            }
            "output" => {
                let bytes = (size * 1_000_000).to_string();
                let head = serde_json::json!({ "argv": ["head", "-c", bytes, "/dev/zero"] });
                self.tasks(OUTPUTS, |_, _| Ok(Task::new("exec", &head)?)).await?;
                return Ok(OUTPUTS * size);
            }
            "clients" => {
                self.clients(size).await?;
                return Ok(size * PER_CLIENT);
            }
            "nodes" => {
                self.tasks(size * PER_NODE, |_, _| noop()).await?;
                return Ok(size * PER_NODE);
            }
            _ => bail!("what is {kind:?}?"),
        }
        Ok(size)
    }

    async fn clear(&mut self, kind: &str, size: usize) -> Result<()> {
        match kind {
            "schedules" => {
                for n in 0..size {
                    self.client.schedule_order(ScheduleOrder::Remove(schedule(n)?)).await?;
                }
                drained(&self.client, DRAIN_WITHIN).await?;
            }
            "nodes" => {
                for (node, name) in self.nodes.drain(..) {
                    leave(&self.client, node, &name).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Submits so many tasks, each made from its number and those before it, and waits until all have ended.
    async fn tasks(&self, count: usize, make: impl Fn(usize, &[Submission]) -> Result<Task>) -> Result<()> {
        let mut all = Vec::with_capacity(count);
        for n in 0..count {
            let spec = make(n, &all)?.into();
            all.push(Submission { id: draw_id(), spec });
        }
        for submitted in self.client.submit_all(all, SUBMIT_WITHIN).await? {
            accepted(submitted)?;
        }
        drained(&self.client, DRAIN_WITHIN).await
    }

    /// So many clients at the same time, each with a connection of its own.
    async fn clients(&self, count: usize) -> Result<()> {
        let mut clients = JoinSet::new();
        for _ in 0..count {
            let addresses = self.addresses.clone();
            clients.spawn(async move {
                let client = connect(&addresses).await?;
                for _ in 0..PER_CLIENT {
                    accepted(client.submit_spec(TaskSpec::new("noop", vec![]), SUBMIT_WITHIN).await?)?;
                }
                client.close().await;
                anyhow::Ok(())
            });
        }
        while let Some(ended) = clients.join_next().await {
            ended??;
        }
        drained(&self.client, DRAIN_WITHIN).await
    }
}

fn noop() -> Result<Task> {
    Ok(TaskSpec::new("noop", vec![]).into())
}

fn schedule(n: usize) -> Result<ScheduleName> {
    format!("growth-{n}").parse().map_err(anyhow::Error::msg)
}
