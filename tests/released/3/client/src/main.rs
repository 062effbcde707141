//! Uses what release 3 added to the library; the programs of earlier releases cover the rest. Prints `all as it was`.

use std::error::Error;
use std::time::Duration;

use taskd::client::{CallError, Client, Command, Task};
use taskd::config::VipBackend;
use taskd::proto::task::{Rate, TaskState};
use taskd::{Config, Node};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut config = Config::embedded("n1".parse()?);
    config.node.data_dir = dir.path().to_owned();
    config.node.listen = "127.0.0.1:0".parse()?;
    config.coordination.embedded_listen = "127.0.0.1:0".parse()?;
    config.coordination.failsafe = false;
    config.vip.backend = VipBackend::Off;
    config.archive.retention_age = HOUR;
    let mut node = Node::builder(config).start().await?;
    tokio::time::timeout(Duration::from_secs(60), node.ready()).await?;
    let client = Client::connect(node.address().parse()?).await?;

    let command = Command::new(["scrub", "v1"]).env("LANG", "C").cwd("/tmp").umask(0o27);
    let _: Task = Task::from(command).stop_grace(HOUR).warn_after(HOUR).disconnect_tolerance(HOUR);
    let charge = || Task::new("shop.charge", "{}").map(|task| task.worker(true).fair("acme").unique("u"));
    let first = client.submit(charge()?.rate(Rate::new(10, HOUR)).rate_key("bank")).await?;
    assert_eq!(client.submit(charge()?).await?.id(), first.id());

    let second = client.submit(Task::new("noop", "")?.after(first.id())).await?;
    first.cancel().await?;
    assert_eq!(second.wait().await?.state, TaskState::Cancelled);
    assert_eq!(client.retry_ignoring_dependencies(&second.id().to_string(), false).await?, [second.id()]);
    assert_eq!(second.wait().await?.state, TaskState::Succeeded);

    let everywhere = client.submit(Task::new("noop", "")?.all_nodes(true).parallel(1)).await?;
    assert_eq!(everywhere.wait().await?.state, TaskState::Succeeded);
    assert!(matches!(client.release_node("n1".parse()?).await, Err(CallError::Api(_))));

    client.close().await;
    assert!(node.stop().await.is_clean());
    println!("all as it was");
    Ok(())
}
