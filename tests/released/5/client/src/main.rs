//! Uses what release 5 added to the library; the programs of earlier releases cover the rest. Prints
//! `all as it was`.

use std::error::Error;
use std::time::Duration;

use taskd::client::{Client, Task};
use taskd::config::VipBackend;
use taskd::proto::api::ListFilter;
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
    let mut node = Node::builder(config).start().await?;
    tokio::time::timeout(Duration::from_secs(60), node.ready()).await?;
    let client = Client::connect(node.address().parse()?).await?;

    let order = Task::new("shop.order", &[4711])?.worker(true).workflow(true);
    let order = client.submit(order).await?;
    let page = client.list(ListFilter::default()).await?;
    assert!(!page.incomplete);
    let listed = page.tasks.iter().find(|task| task.id == order.id()).ok_or("the workflow is not listed")?;
    assert_eq!(listed.preview.as_deref(), Some("[4711]"));
    assert!(listed.workflow.is_some());
    assert!(client.status().await?.maintenance.is_empty());
    order.cancel().await?;
    assert_eq!(order.wait().await?.state, TaskState::Cancelled);

    client.close().await;
    assert!(node.stop().await.is_clean());
    println!("all as it was");
    Ok(())
}
