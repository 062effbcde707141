//! The ZooKeeper servers in the status, and the protection of their quorum.

mod certificates;
mod servers;

use std::time::Instant;

use harness::until;

use self::servers::{FORBIDDEN, Machines, NO_QUORUM, SILENT, UP};
use crate::support::{Cluster, Ran, SOON};

const QUORUM: &str = "ZooKeeper would lose its quorum";

async fn cli(cluster: &Cluster, line: &str) -> Ran {
    cluster.cli(&Vec::from_iter(line.split(' '))).await
}

async fn succeeds(cluster: &Cluster, line: &str) -> String {
    let ran = cli(cluster, line).await;
    ran.refused(0, &[]);
    ran.stdout.trim().to_owned()
}

async fn prints(cluster: &Cluster, line: &str, text: &str) {
    until(text, SOON, async || cli(cluster, line).await.stdout.contains(text).then_some(())).await;
}

async fn apply(cluster: &Cluster, text: &str) {
    let file = cluster.dir.path().join("cluster.toml");
    std::fs::write(&file, text).unwrap();
    cluster.cli(&["config", "apply", file.to_str().unwrap()]).await.refused(0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_server_degrades_the_cluster_and_an_unknown_one_does_not() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    machines.set_third(UP, "up").await;
    prints(cluster, "cluster status", "3 of 3 voting servers up; 1 more server may fail").await;

    let status = machines.set_third(SILENT, "down").await;
    let problem =
        format!("{} on n3 accepts connections but does not respond (no more", machines.addresses[2]);
    assert!(status["findings"].to_string().contains(&problem), "{status:#}");
    let before = machines.queries();
    let begun = Instant::now();
    for _ in 0..10 {
        prints(cluster, "cluster status --nodes", "HEALTHY").await;
    }
    assert!(machines.queries() - before <= 2 + begun.elapsed().as_secs() / 3, "a status causes queries");

    machines.set_third(FORBIDDEN, "unknown").await;
    assert!(cluster.healthy(3).await["notes"].to_string().contains("its health is unknown"));
    cli(cluster, "maintenance enter n1").await.refused(0, &["check that it is running before n1 goes down"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_election_port_removes_the_redundancy() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    assert!(succeeds(cluster, "cluster status --redundant --wait 20s").await.contains("are not checked"));

    let mut listeners = machines.list_members().await;
    let closed = listeners.pop().unwrap().local_addr().unwrap();
    // The next leader reads the member list immediately.
    succeeds(cluster, "cluster handover").await;
    let problem = format!("port {} on {} (n3): connections are refused (no more", closed.port(), closed.ip());
    prints(cluster, "cluster status", &problem).await;
    cli(cluster, "cluster status").await.refused(3, &[]);
    succeeds(cluster, "cluster status --nodes").await;
    cli(cluster, "cluster status --nodes --redundant --wait 1s").await.refused(3, &["not redundant"]);
    assert!(cli(cluster, "maintenance enter n1").await.stderr.contains(QUORUM));

    listeners.push(tokio::net::TcpListener::bind(closed).await.unwrap());
    assert!(!succeeds(cluster, "cluster status --redundant --wait 20s").await.contains("are not checked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_concurrent_maintenances_begins() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    let requests = ["n1", "n2", "n3"].map(|node| async move {
        crate::support::run_at(&cluster.node(node).address, &["maintenance", "enter", "--no-wait", node])
            .await
    });
    let results = futures::future::join_all(requests).await;
    assert_eq!(results.iter().filter(|ran| ran.code == 0).count(), 1, "{results:#?}");
    assert_eq!(results.iter().filter(|ran| ran.stderr.contains(QUORUM)).count(), 2, "{results:#?}");
    assert_eq!(cluster.healthy(3).await["drained"].as_object().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_server_keeps_the_other_machines_on_unless_that_is_forced() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    succeeds(cluster, "maintenance enter n1").await;
    machines.set_third(NO_QUORUM, "down").await;
    prints(cluster, "maintenance status n1", "must stay on; waiting for other servers").await;
    cli(cluster, "maintenance enter n1 --force").await.refused(0, &[QUORUM]);
    succeeds(cluster, "maintenance exit n1").await;
    let rejected = cli(cluster, "maintenance enter n1").await;
    assert!(
        rejected.code != 0 && rejected.stderr.contains("on n3 is running but has no quorum"),
        "{rejected:?}"
    );

    // The machine of the failed server can be repaired.
    succeeds(cluster, "maintenance enter n3").await;
    prints(cluster, "cluster status", "note: during its maintenance, ZooKeeper server").await;
    cluster.healthy(3).await;
    assert!(succeeds(cluster, "maintenance exit n3 --no-wait").await.contains("to rejoin its ensemble"));
    machines.set_third(UP, "up").await;
    prints(cluster, "maintenance status n3", "n3 is in service").await;
}

/// Waits until exactly one step that reboots is in `state`, and returns its ID.
async fn only_reboot(cluster: &Cluster, state: &str) -> String {
    until(state, SOON, async || {
        let list = cli(cluster, &format!("task list --steps --state {state}")).await.stdout;
        let [step] = Vec::from_iter(list.lines().filter(|line| line.contains("/boot")))[..] else {
            return None;
        };
        step.split_whitespace().next().map(str::to_owned)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_jobs_reboot_one_server_at_a_time() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    // The machines never reboot, so a step that has run stays blocked.
    let job = |node| {
        format!("job.{node}.step.boot = {{ command = ['true'], reboot = true, label.node = '{node}' }}\n")
    };
    apply(cluster, &(job("n1") + &job("n2"))).await;
    for line in ["cluster pause", "job run n1", "job run n2", "cluster resume"] {
        succeeds(cluster, line).await;
    }
    let first = only_reboot(cluster, "blocked").await;
    let second = only_reboot(cluster, "queued").await;
    let why = &format!("task why {second}");
    for _ in 0..2 {
        prints(cluster, why, "is in maintenance or rebooting").await;
        assert!(cli(cluster, "maintenance enter n3").await.stderr.contains(QUORUM));
        succeeds(cluster, "cluster handover").await;
    }
    machines.set_third(NO_QUORUM, "down").await;
    succeeds(cluster, &format!("task cancel {first}")).await;
    prints(cluster, why, "with 1 of 3 servers left").await;
    machines.set_third(UP, "up").await;
    cluster.reaches(&second, &["blocked"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_in_a_maintenance_waits_unless_that_is_forced() {
    let machines = Machines::start().await;
    let cluster = &machines.cluster;
    let job = "[job.j]\nnode_by_node = true\nstep.first.command = ['true']\n\
               step.wait = { sleep = '1h', after = ['first'] }\n\
               step.boot = { command = ['true'], reboot = true, after = ['wait'] }";
    apply(cluster, job).await;
    let run = succeeds(cluster, "job run j").await;
    prints(cluster, "task list --steps", "j/wait").await;
    succeeds(cluster, "maintenance enter n1 --no-wait").await;
    machines.set_third(NO_QUORUM, "down").await;
    succeeds(cluster, &format!("task wake {run}")).await;
    let step = only_reboot(cluster, "queued").await;
    prints(cluster, &format!("task why {step}"), QUORUM).await;
    succeeds(cluster, "maintenance enter n1 --no-wait --force").await;
    cluster.reaches(&step, &["blocked"]).await;
}
