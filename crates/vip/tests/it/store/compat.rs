//! The released methods for the cluster configuration.

use super::world::Party;

#[tokio::test]
async fn the_released_methods_read_and_apply_the_configuration() {
    let coordinator = harness::coordinator().await;
    let n1 = Party::start(coordinator.hosts(), "n1").await;
    let store = &n1.store;
    let first = store.apply("# 1", Some(0), &n1.node, 1).await.unwrap().now;
    let second = store.apply_for(Some("user:ada"), "# 2", Some(1), &n1.node, 2).await.unwrap().now;
    assert_eq!(store.config().await.unwrap(), second);
    assert_eq!(store.owned_config().await.unwrap().owner.as_deref(), Some("user:ada"));
    assert_eq!(store.config_at(1).await.unwrap(), Some(first));
    assert_eq!(store.config_history().await.unwrap().len(), 2);
    n1.end().await;
}
