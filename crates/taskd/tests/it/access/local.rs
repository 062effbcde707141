//! Other users cannot run commands in the cluster of `cargo xtask run`, through a node or through its keeper.

use std::net::Ipv4Addr;

use harness::cluster::{Choice, Kind};
use harness::{Interrupt, free_ports};
use tooling::local::{Plan, sdk_url};
use tooling::workspace::{Profile, Workspace};

use super::*;

#[test]
fn the_local_cluster_is_private() {
    if !crate::support::root_or_skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let taskd = Program::copied_to(dir.path());
    let workspace =
        Workspace { root: dir.path().to_owned(), target: dir.path().to_owned(), packages: Vec::new() };
    let plan = Plan {
        nodes: 2,
        // The range includes the HTTP ports.
        base_port: free_ports(Ipv4Addr::LOCALHOST, 81).unwrap(),
        coordination: Choice::Own(Kind::Keeper),
        profile: Profile::Dev,
        program: Some(TASKD.into()),
        slots: 1,
        log_bytes_budget: None,
        is_encrypted: false,
    };
    let cluster = plan.start_private(&workspace, &Interrupt::default()).unwrap();
    let submit = ["task", "submit", "--wait", "--", "true"];
    for node in &cluster.nodes {
        assert_eq!(taskd.run(ROOT, &node.address, &submit).code, 0);
        taskd.run(GAMES, &node.address, &submit).refused(125, &["read-only access"]);
        assert_eq!(taskd.run(GAMES, &node.address, &["task", "list"]).code, 0);
    }
    for url in sdk_url(&cluster).split(',') {
        assert_eq!(taskd.run(ROOT, url, &submit).code, 0);
        assert_ne!(taskd.run(GAMES, url, &submit).code, 0);
    }
    let read_log = ["db", "stats", "--coordination", cluster.service.hosts()];
    for user in [ROOT, GAMES] {
        let ran = taskd.run(user, &cluster.nodes[0].address, &read_log);
        assert_eq!(ran.code == 0, user == ROOT, "{ran:?}");
    }
}
