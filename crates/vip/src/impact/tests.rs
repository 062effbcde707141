//! Predictions for clusters in the notation of the placement cases. The first node holds service `a`.

use super::*;
use crate::placement::cases::TestCluster;

fn cluster(nodes: &str, services: &str) -> TestCluster {
    let mut cluster = TestCluster::parse(nodes, services, "");
    let holder = cluster.nodes.values_mut().next().unwrap();
    holder.services.values_mut().next().unwrap().phase = LocalPhase::Held;
    cluster
}

fn fleet(cluster: &TestCluster) -> Fleet<'_> {
    Fleet { config: &cluster.config, reports: &cluster.nodes, drained: &cluster.drained }
}

/// Returns the effect of replacing service `a` by `new`, with which the nodes `unhealthy` fail their trials. The node `silent` does not
/// respond.
fn impact(nodes: &str, new: &str, unhealthy: &[&str]) -> Impact {
    let cluster = cluster(nodes, "a");
    let mut new = TestCluster::parse("", new, "").config;
    new.services.values_mut().for_each(|service| service.vips[0].interface = "changed".to_owned());
    let trial = |node: &NodeId| {
        let mut result = ServiceTrial::default();
        result.unhealthy =
            unhealthy.contains(&node.as_str()).then(|| "interface changed not found".to_owned());
        (node.clone(), [("a".parse().unwrap(), result)].into())
    };
    fleet(&cluster)
        .impact(&new, &cluster.nodes.keys().filter(|node| node.as_str() != "silent").map(trial).collect())
}

#[test]
fn a_held_service_that_remains_enabled_without_an_eligible_node_is_an_outage() {
    assert_eq!(
        impact("n1 n2", "a", &["n1", "n2"]).outages,
        [
            "service a will have no eligible node (on n1 and n2, interface changed not found), so 10.0.0.1 will be removed \
          from n1 and be on no node"
        ]
    );
    for (nodes, new, unhealthy) in [
        ("n1 n2", "a/site=typo", &[][..]),
        ("n1 n2:drained", "a", &["n1"]),
        ("n1 n2:dry", "a", &["n1"]),
        ("n1 n2 silent", "a", &["n1", "n2"]),
        ("n1 n2:stopping", "a", &["n1"]),
    ] {
        assert_eq!(impact(nodes, new, unhealthy).outages.len(), 1, "{nodes} {new}");
    }
}

#[test]
fn other_effects_are_warnings() {
    let no_standby = "service a will have no standby: on n1, interface changed not found";
    for (nodes, new, unhealthy, expected) in [
        ("n1 n2", "a", &[][..], &[][..]),
        ("n1 n2:unfit", "a", &[], &[]),
        ("n1 silent", "a", &[], &[]),
        ("n1 n2", "a", &["n1"], &["service a will move from n1 to n2", no_standby]),
        ("n1 n2", "a[n2]+", &[], &["service a will move from n1 to n2"]),
        (
            "n1 n2 n3",
            "a",
            &["n3"],
            &["service a will have fewer eligible nodes: on n3, interface changed not found"],
        ),
        ("n1 n2", "a[n01]", &[], &["service a names nodes that are not running: n01"]),
        ("n1 n2", "a!", &[], &["10.0.0.1 of service a will be on no node"]),
        ("n1 n2", "", &[], &["10.0.0.1 of service a will be on no node"]),
    ] {
        let impact = impact(nodes, new, unhealthy);
        assert_eq!(impact.warnings, expected, "{nodes} {new}");
        assert!(impact.outages.is_empty(), "{impact:?}");
    }
}

#[test]
fn a_service_that_is_down_or_new_never_blocks_an_apply() {
    let cluster = TestCluster::parse("n1:unfit", "a", "");
    let impact =
        fleet(&cluster).impact(&TestCluster::parse("", "a+ b/site=typo", "").config, &BTreeMap::new());
    assert!(impact.outages.is_empty() && impact.warnings.len() == 2, "{impact:?}");
}

#[test]
fn only_a_node_that_could_really_add_the_addresses_is_a_standby() {
    let (a, n1) = ("a".parse().unwrap(), "n1".parse().unwrap());
    for (nodes, standbys) in [("n1 n2 n3", 2), ("n1 n2:unfit n3", 1), ("n1 n2:drained n3:dry", 0), ("n1", 0)]
    {
        let cluster = cluster(nodes, "a");
        let fleet = fleet(&cluster);
        assert_eq!(fleet.standbys(&a), Some(standbys), "{nodes}");
        assert_eq!(fleet.missing_standby(&a).is_some(), standbys == 0, "{nodes}");
        assert_eq!(fleet.stranded_without(&n1).len(), usize::from(standbys == 0), "{nodes}");
        assert!(fleet.stranded().is_empty(), "{nodes}");
    }
}

#[test]
fn an_address_that_another_machine_uses_blocks_an_apply_and_a_move() {
    let mut cluster = cluster("n1 n2", "a");
    let (a, n1): (ServiceName, NodeId) = ("a".parse().unwrap(), "n1".parse().unwrap());
    let mut result = ServiceTrial::default();
    result.conflict = Some("10.0.0.2 is in use".to_owned());
    let trials = [(n1.clone(), [(a.clone(), result)].into())].into();
    let impact = fleet(&cluster).impact(&TestCluster::parse("", "a+", "").config, &trials);
    assert_eq!(impact.outages, ["no node could take over service a, because 10.0.0.2 is in use"]);

    let conflict =
        Conflict { address: "10.0.0.2".parse().unwrap(), mac: "0a:01".to_owned(), interface: "e".to_owned() };
    cluster.nodes.get_mut(&n1).unwrap().services.get_mut(&a).unwrap().conflict = Some(conflict);
    assert_eq!(
        fleet(&cluster).stranded_without(&n1),
        ["no other node can take service a while 0a:01 is using 10.0.0.2"]
    );
}
