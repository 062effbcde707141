//! The page in a real browser: first against scenes that are hard to make, then against a cluster whose leader is killed.
//! The smoke test uses a single node instead.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use harness::Interrupt;
use harness::cluster::Cluster;
use tooling::local::ClusterArgs;
use tooling::workspace::{Profile, Workspace};
use tooling::{install, shell};

pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs, smoke: bool) -> Result<()> {
    install::browser()?;
    let tests = install::page_tests(workspace)?;
    let mut plan = args.plan(Profile::Dev);
    if smoke {
        plan.nodes = 1;
    } else {
        test(&tests, "page.test.mjs", &[])?;
    }

    let interrupt = Interrupt::install()?;
    let mut cluster = plan.start(workspace, &interrupt)?;
    let tested = if smoke {
        test(&tests, "smoke.test.mjs", &[("TASKD_PAGE", &format!("http://{}/", cluster.nodes[0].http()))])
    } else {
        against(&mut cluster, &tests)
    };
    if tested.is_err() {
        cluster.keep_files();
    }
    cluster.stop()?;
    tested
}

/// Runs the tests against the page of a node that does not lead, and then kills the leader.
fn against(cluster: &mut Cluster, tests: &Path) -> Result<()> {
    let leader = cluster.client().leader()?.context("the cluster has no leader")?.node;
    let other =
        cluster.nodes.iter().find(|node| node.id != leader).context("the cluster has one node only")?;
    let page = format!("http://{}/", other.http());
    test(tests, "page.test.mjs", &[("TASKD_PAGE", &page)])?;
    let pid = cluster.nodes[cluster.index_of(&leader)?].process.pid()?.to_string();
    test(
        tests,
        "leader.test.mjs",
        &[("TASKD_PAGE", &page), ("TASKD_LEADER", &leader), ("TASKD_LEADER_PID", &pid)],
    )?;
    // Its end is no news to the cluster's own report.
    cluster.ended().map(drop)
}

fn test(tests: &Path, file: &str, variables: &[(&str, &str)]) -> Result<()> {
    let mut node = Command::new("node");
    node.current_dir(tests).args(["--test", "--test-reporter=spec", file]).envs(variables.iter().copied());
    shell::run(&format!("the page's {file}"), &mut node)
}
