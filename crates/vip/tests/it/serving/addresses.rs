//! Changes to the addresses of a held service, and to the other addresses of its machine.

use vip::net::memory::Call;

use super::*;

async fn held_by_n1(hosts: String, config: &str) -> Cluster {
    let mut cluster = Cluster::start(hosts).await;
    cluster.apply(config).await;
    cluster.until("n1 holds it", |nodes| nodes[0].is(LocalPhase::Held) && nodes[0].has_it()).await;
    cluster
}

fn listed(node: &Node) -> Vec<String> {
    let mut addresses: Vec<_> = node.machine.list().iter().map(|it| it.address.to_string()).collect();
    addresses.sort();
    addresses
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_stays_up_while_another_is_added_blocked_and_removed() {
    let coordinator = harness::coordinator().await;
    let mut cluster = held_by_n1(coordinator.hosts(), CONFIG).await;
    let second: IpAddr = "172.0.20.242".parse().unwrap();
    cluster.nodes[0].network.answers(second, Some(STRANGER));
    cluster
        .apply(&CONFIG.replace("}]", r#"}, { address = "172.0.20.242/24", interface = "storage" }]"#))
        .await;
    cluster
        .until("n1 reports the conflict", |nodes| nodes[0].says().is_some_and(|it| it.conflict.is_some()))
        .await;
    // The first address must be renewed in the meantime.
    let renewed_by = Instant::now() + TIMEOUT + GRACE;
    cluster.until("its lifetime has passed", |_| Instant::now() > renewed_by).await;
    assert_eq!(listed(&cluster.nodes[0]), ["172.0.20.241/24"]);

    cluster.nodes[0].network.answers(second, None);
    cluster
        .until("the second address is announced", |nodes| {
            nodes[0].network.count(second, Utterance::Announcement) > 0
        })
        .await;
    assert_eq!(listed(&cluster.nodes[0]), ["172.0.20.241/24", "172.0.20.242/24"]);
    cluster.apply(CONFIG).await;
    cluster.until("the second address is removed", |nodes| listed(&nodes[0]) == ["172.0.20.241/24"]).await;

    let removes_first =
        |call: &Call| matches!(call, Call::Remove { address: it, .. } if it.addr() == address());
    assert!(!cluster.nodes[0].machine.take_calls().iter().any(removes_first));
    let hooks = std::fs::read_to_string(hooks(&cluster.nodes[0].dir)).unwrap();
    assert!(!hooks.contains("release"), "{hooks}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_has_no_route_while_the_machine_lacks_its_own() {
    let coordinator = harness::coordinator().await;
    let mut cluster = held_by_n1(coordinator.hosts(), CONFIG).await;
    let (machine, link) = (cluster.nodes[0].machine.clone(), cluster.nodes[0].link);
    let own = "172.0.20.1/24".parse().unwrap();
    let both = ["172.0.20.1/24", "172.0.20.241/24"];
    machine.take_calls();
    machine.stranger_adds(link, own);
    let is_removed = |call: &Call| matches!(call, Call::Remove { .. });
    cluster
        .until("it is added again behind the machine's own", |_| machine.take_calls().iter().any(is_removed))
        .await;
    cluster.until("both are present", |nodes| listed(&nodes[0]) == both).await;

    machine.stranger_removes(link, own);
    cluster.until("it is a single host", |nodes| listed(&nodes[0]) == ["172.0.20.241/32"]).await;
    machine.stranger_adds(link, own);
    cluster.until("it has its prefix again", |nodes| listed(&nodes[0]) == both).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_with_a_stale_copy_is_ineligible_until_the_copy_is_removed() {
    let coordinator = harness::coordinator().await;
    let mut cluster = held_by_n1(coordinator.hosts(), CONFIG).await;
    // The copy is the duplicate that the observer would report.
    std::mem::replace(&mut cluster.observer, Observer::start(&[])).end();
    let (machine, link) = (cluster.nodes[1].machine.clone(), cluster.nodes[1].link);
    let copy = "172.0.20.241/32".parse().unwrap();
    machine.stranger_adds(link, copy);
    cluster
        .until("n2 reports it", |nodes| {
            nodes[1].says().is_some_and(|it| it.conflict.is_some() && it.unfit.is_some())
        })
        .await;
    machine.stranger_removes(link, copy);
    cluster
        .until("n2 is healthy", |nodes| {
            nodes[1].says().is_some_and(|it| it.conflict.is_none() && it.unfit.is_none())
        })
        .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_and_running_hooks_are_reported() {
    let coordinator = harness::coordinator().await;
    let mut cluster = Cluster::start(coordinator.hosts()).await;
    let hook = cluster.nodes[0].dir.path().join("hook");
    std::fs::write(&hook, "#!/bin/sh\nexit 3\n").unwrap();
    cluster.apply(CONFIG).await;
    let failure = |nodes: &[Node]| nodes[0].says().and_then(|it| it.failed_hook);
    cluster.until("n1 reports it", |nodes| failure(nodes).is_some_and(|it| it.contains('3'))).await;
    assert!(cluster.nodes[0].has_it());

    std::fs::write(&hook, "#!/bin/sh\n").unwrap();
    for to in [1, 0] {
        cluster.request_move(to).await;
        cluster.until("it has moved", |nodes| nodes[to].is(LocalPhase::Held)).await;
    }
    assert_eq!(failure(&cluster.nodes), None);

    let runs_hooks = |nodes: &[Node]| nodes[0].says().is_some_and(|it| it.runs_hooks);
    cluster.until("the hook has finished", |nodes| !runs_hooks(nodes)).await;
    std::fs::write(&hook, "#!/bin/sh\nuntil [ -e $0.end ]; do sleep 0.1; done\n").unwrap();
    cluster.nodes[2].handle.order(VipOrder::Release { service: iscsi() }).await.unwrap();
    cluster.until("n1 has released it", |nodes| nodes[0].is(LocalPhase::Idle)).await;
    assert!(runs_hooks(&cluster.nodes));
    std::fs::write(hook.with_extension("end"), "").unwrap();
    cluster.until("the release hook has finished", |nodes| !runs_hooks(nodes)).await;
    cluster.end().await;
}
