//! One cluster of nodes of two releases: all of them submit, run and lead.

use std::path::{Path, PathBuf};

use futures::future::join_all;

use super::release::Release;
use crate::support::node::{Node, TASKD};
use crate::support::{Cluster, SOON, run_release};

/// Runs a command of either binary against one node, and returns its output.
async fn ask(program: &Path, address: &str, args: &[&str]) -> String {
    let ran = run_release(program, &[&args[..2], &["--addr", address], &args[2..]].concat()).await;
    assert_eq!(ran.code, 0, "{} at {address}: {ran:?}", program.display());
    ran.stdout.trim().to_owned()
}

/// Submits a task through `via` that only `on` may run, waits for it, and reads its output through `via`.
async fn errand(cluster: &Cluster, program: &Path, via: usize, on: usize) -> Option<String> {
    let (via, on) = (&cluster.nodes[via], &cluster.nodes[on]);
    let label = format!("node={}", on.id);
    let submit = ["task", "submit", "--label", &label, "--", "sh", "-c", "echo \"on $TASKD_NODE\""];
    let id = ask(program, &via.address, &submit).await;
    ask(program, &via.address, &["task", "wait", &id]).await;
    let output = ask(program, &via.address, &["task", "logs", &id]).await;
    let expected = format!("on {}", on.id);
    (output != expected)
        .then(|| format!("a task for {} that came through {} printed {output:?}", on.id, via.id))
}

/// Runs a cluster of `programs`, led by each of its nodes in turn: n1, n3, n2.
async fn one_cluster(release: &Release, programs: [PathBuf; 3]) {
    let mut cluster = Cluster::prepare(3, super::named).await;
    for (node, program) in cluster.nodes.iter_mut().zip(&programs) {
        node.program = program.clone();
    }
    // A node of the oldest release creates the cluster, as the documentation requires for mixed clusters.
    let released = cluster.nodes.iter_mut().filter(|node| node.program != Path::new(TASKD));
    let founders = released.map(Node::spawn).count();
    cluster.healthy(founders).await;
    cluster.nodes.iter_mut().filter(|node| !node.runs()).for_each(Node::spawn);
    cluster.healthy(programs.len()).await;
    let schedule =
        ["schedule", "add", "ticks", "--cron", "* * * * * *", "--misfire", "all", "--kind", "noop"];
    ask(&programs[2], &cluster.nodes[0].address, &schedule).await;
    for leader in [0, 2, 1] {
        let next = &cluster.nodes[leader];
        if cluster.leader(next).await.0 != next.id {
            // Use the node that leads last, so that the request crosses releases.
            ask(&programs[leader], &cluster.nodes[1].address, &["cluster", "handover", "--to", &next.id])
                .await;
        }
        cluster.healthy(3).await;
        assert_eq!(cluster.leader(next).await.0, next.id);
        // A call that the released leader does not know is rejected immediately, with the reason.
        if next.program != Path::new(TASKD) && release.level() < proto::level::THIRD {
            let new = cluster.nodes.iter().find(|node| node.program == Path::new(TASKD)).unwrap();
            if release.name() == "1" {
                let ran = run_release(Path::new(TASKD), &["events", "--addr", &new.address]).await;
                ran.refused(1, &[&next.id, "which cannot report changes; upgrade it first"]);
            }
            let retry = ["task", "retry", "--ignore-dependencies", "ffffffff", "--addr", &new.address];
            run_release(Path::new(TASKD), &retry).await.refused(1, &[&next.id, "upgrade it first"]);
        }
        // A leader or node before 0.5.0 would ignore the search, and list or cancel all tasks.
        if next.program != Path::new(TASKD) && release.level() < proto::level::FIFTH {
            for node in &cluster.nodes {
                for command in [&["list"][..], &["cancel", "--yes"], &["retry", "--yes"]] {
                    let args = [&["task"], command, &["--search", "4711", "--addr", &node.address]].concat();
                    run_release(Path::new(TASKD), &args).await.refused(1, &["upgrade"]);
                }
            }
        }
        let errands = (0..3).flat_map(|via| (0..3).map(move |on| (via, on)));
        let errands = errands.map(|(via, on)| errand(&cluster, &programs[on], via, on));
        let broken: Vec<String> = join_all(errands).await.into_iter().flatten().collect();
        release.keeps_working(&broken);
    }
    let show = ["schedule", "show", "ticks"];
    harness::until("the schedule has run", SOON, async || {
        ask(&programs[0], &cluster.nodes[2].address, &show).await.contains("succeeded").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn two_released_nodes_and_a_new_one_are_a_cluster() {
    for release in Release::all() {
        let old = release.program();
        one_cluster(&release, [old.clone(), old, TASKD.into()]).await;
    }
}

#[tokio::test]
#[ignore = "long: CPU-intensive"]
async fn two_new_nodes_and_a_released_one_are_a_cluster() {
    for release in Release::all() {
        one_cluster(&release, [TASKD.into(), TASKD.into(), release.program()]).await;
    }
}
