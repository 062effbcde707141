//! Uses what release 4 added to the library; the programs of earlier releases cover the rest. Prints `all as it was`.

use std::error::Error;
use std::time::Duration;

use taskd::client::{Client, Task};
use taskd::config::VipBackend;
use taskd::proto::schedule::Backfill;
use taskd::proto::task::TaskState;
use taskd::{Config, Node};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut config = Config::embedded("n1".parse()?);
    config.node.data_dir = dir.path().to_owned();
    config.node.listen = "127.0.0.1:0".parse()?;
    config.coordination.embedded_listen = "127.0.0.1:0".parse()?;
    config.vip.backend = VipBackend::Off;
    config.exec.withhold_archive_credentials = true;
    config.tasks.workspace_retention_bytes = 1 << 30;
    let mut node = Node::builder(config).start().await?;
    tokio::time::timeout(Duration::from_secs(60), node.ready()).await?;
    let client = Client::connect(node.address().parse()?).await?;

    let order = Task::new("shop.order", "{}")?.worker(true).workflow(true).on_failure_kind("shop.undo");
    let order = client.submit(order).await?;
    order.cancel().await?;
    let view = order.wait().await?;
    assert_eq!(view.state, TaskState::Cancelled);
    assert!(view.params.is_empty());
    let rules = view.spec.rules.ok_or("the task has no rules")?;
    assert!(rules.workflow && rules.repeats.is_none());
    assert_eq!(rules.on_failure_kind.as_deref(), Some("shop.undo"));
    assert_eq!(Backfill::default().finished_ms, None);

    client.close().await;
    assert!(node.stop().await.is_clean());
    println!("all as it was");
    Ok(())
}
