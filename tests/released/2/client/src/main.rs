//! Uses what release 2 added to the library; the program of release 1 covers the rest. Prints `all as it was`.

use std::error::Error;
use std::time::Duration;

use taskd::client::{Client, Task};
use taskd::config::VipBackend;
use taskd::proto::api::{ApiErrorKind, ListFilter};
use taskd::proto::audit::AuditFilter;
use taskd::proto::bulk::{BulkAction, BulkOrder};
use taskd::proto::task::TaskState;
use taskd::{Config, HangPolicy, LogOnly, Node};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut config = Config::embedded("n1".parse()?);
    config.node.data_dir = dir.path().to_owned();
    config.node.listen = "127.0.0.1:0".parse()?;
    config.coordination.embedded_listen = "127.0.0.1:0".parse()?;
    config.vip.backend = VipBackend::Off;
    config.tasks.failed_retention_count = 100;
    let _: &dyn HangPolicy = &LogOnly;
    let mut node = Node::builder(config).start().await?;
    tokio::time::timeout(Duration::from_secs(60), node.ready()).await?;
    let client = Client::connect(node.address().parse()?).await?;

    let first = client.submit(Task::new("noop", "")?.name("first").delay(Duration::from_secs(3_600))).await?;
    let second = client.submit(Task::new("noop", "")?.after(first.id())).await?;
    let filter = ListFilter { name_prefix: Some("first".to_owned()), ..ListFilter::default() };
    let count = BulkOrder { action: BulkAction::Cancel, filter, expect: None, owner: None, as_of_ms: None };
    let counted = client.bulk(count.clone()).await?;
    let cancel = BulkOrder { expect: Some(counted.matched), as_of_ms: Some(counted.as_of_ms), ..count };
    assert_eq!(client.bulk(cancel).await?.done, 1);
    assert_eq!(second.wait().await?.state, TaskState::Cancelled);
    assert_eq!(second.why().await?.cause, Some(first.id()));
    assert_eq!(client.retry_with_dependents(&first.id().to_string()).await?, [first.id(), second.id()]);
    assert_eq!(second.wait().await?.state, TaskState::Succeeded);

    assert!(!client.changes(None, Duration::from_secs(1)).await?.changes.is_empty());
    client.audit(AuditFilter::default()).await?;
    assert!(client.finish_upgrade(Vec::new()).await?.level >= 2);
    let member = client.forget_node("n1".parse()?).await;
    assert!(
        matches!(member, Err(taskd::client::CallError::Api(error)) if error.kind == ApiErrorKind::Conflict)
    );
    assert!(node.metrics().await.contains("taskd_leader 1"));

    client.close().await;
    assert!(node.stop().await.is_clean());
    println!("all as it was");
    Ok(())
}
