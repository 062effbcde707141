//! The web UI in Chromium: against a mock server with rare situations, against a node with access rules, against a node with an
//! archive, and against a cluster whose leader is killed. The smoke test uses a single node instead.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::cluster::Cluster;
use harness::{Interrupt, process};
use serde::Deserialize;
use tooling::local::{ClusterArgs, Plan};
use tooling::workspace::{Profile, Workspace};
use tooling::{install, sdk, shell};

const READY_WITHIN: Duration = Duration::from_secs(60);

const APPROVAL: &str = "approval.test.mjs";

/// The tests that need access rules.
const WITH_TOKENS: [&str; 3] = [APPROVAL, "delegation.test.mjs", "teams.test.mjs"];

/// Runs all tests.
pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs) -> Result<()> {
    let (tests, interrupt) = prepare(workspace)?;
    test(&tests, "page.test.mjs", &[])?;
    test(&tests, "jobs.test.mjs", &[])?;
    test(&tests, "archive.test.mjs", &[])?;
    test(&tests, "oncall.test.mjs", &[])?;
    test(&tests, "legibility.test.mjs", &[])?;
    test(&tests, "large.test.mjs", &[])?;
    let cluster = single_node(args).prepare(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| with_archive(cluster, &tests))?;
    let cluster = single_node(args).prepare(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| with_tokens(cluster, &tests, &WITH_TOKENS))?;
    behind_nginx(workspace, &tests)?;
    let cluster = single_node(args).prepare(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| with_python(workspace, cluster, &tests))?;
    let cluster = args.plan(Profile::Dev).start(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| against(cluster, &tests))?;
    println!("all tests of the web UI passed");
    Ok(())
}

/// Runs only the smoke test, and the tests of the incident controls, the overview, an approval, single
/// sign-on, handlers' logs and the chat example.
pub(crate) fn smoke(workspace: &Workspace, args: &ClusterArgs) -> Result<()> {
    let (tests, interrupt) = prepare(workspace)?;
    with_cluster(single_node(args).start(workspace, &interrupt)?, |cluster| {
        let page = define_jobs(cluster, &tests)?;
        test(&tests, "smoke.test.mjs", &[("TASKD_PAGE", &page)])?;
        test(&tests, "incident.test.mjs", &[("TASKD_PAGE", &page)])?;
        test(&tests, "operator.test.mjs", &[("TASKD_PAGE", &page)])?;
        test(&tests, "repair.test.mjs", &[("TASKD_PAGE", &page)])
    })?;
    // This test occupies every slot, so it needs an idle node.
    with_cluster(single_node(args).start(workspace, &interrupt)?, |cluster| {
        test(&tests, "upcoming.test.mjs", &[("TASKD_PAGE", &define_jobs(cluster, &tests)?)])
    })?;
    let cluster = single_node(args).prepare(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| with_tokens(cluster, &tests, &[APPROVAL]))?;
    behind_nginx(workspace, &tests)?;
    let cluster = single_node(args).prepare(workspace, &interrupt)?;
    with_cluster(cluster, |cluster| with_python(workspace, cluster, &tests))
}

/// Runs only the tests of users who log in with tokens.
pub(crate) fn delegation(workspace: &Workspace, args: &ClusterArgs) -> Result<()> {
    let (tests, interrupt) = prepare(workspace)?;
    with_cluster(single_node(args).prepare(workspace, &interrupt)?, |cluster| {
        with_tokens(cluster, &tests, &WITH_TOKENS)
    })
}

/// Installs the browser and the test packages. Returns the directory of the tests.
fn prepare(workspace: &Workspace) -> Result<(PathBuf, Interrupt)> {
    install::browser()?;
    Ok((install::page_tests(workspace)?, Interrupt::install()?))
}

fn single_node(args: &ClusterArgs) -> Plan {
    Plan { nodes: 1, ..args.plan(Profile::Dev) }
}

/// Runs `tests` and stops the cluster. The cluster's files are kept after a failure.
fn with_cluster(mut cluster: Cluster, tests: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let tested = tests(&mut cluster);
    if tested.is_err() {
        cluster.keep_files();
    }
    cluster.stop()?;
    tested
}

/// Applies `jobs.toml`, and returns the URL of the first node's web UI.
fn define_jobs(cluster: &Cluster, tests: &Path) -> Result<String> {
    let node = &cluster.nodes[0];
    let mut apply = node.client().command(std::slice::from_ref(&node.address), &["config", "apply"]);
    process::run(apply.arg(tests.join("jobs.toml")), "")?;
    Ok(format!("http://{}/", node.http()))
}

/// Configures an archive for a node that has not started.
fn add_archive(cluster: &mut Cluster) -> Result<()> {
    let archive = cluster.dir().join("archive");
    fs::create_dir(&archive).with_context(|| format!("failed to create {}", archive.display()))?;
    cluster.nodes[0].configure(|config| {
        config.set_quoted("archive.url", &archive);
        config.set_quoted("archive.flush_interval", "1s");
    })
}

/// Starts the node with an archive, and runs the tests that start Python workers.
fn with_python(workspace: &Workspace, cluster: &mut Cluster, tests: &Path) -> Result<()> {
    let python = sdk::chat_python(workspace)?.to_string_lossy().into_owned();
    add_archive(cluster)?;
    cluster.start(READY_WITHIN)?;
    let page = format!("http://{}/", cluster.nodes[0].http());
    let variables = [("TASKD_PAGE", page.as_str()), ("TASKD_PYTHON", python.as_str())];
    test(tests, "logs.test.mjs", &variables)?;
    test(tests, "chat.test.mjs", &variables)
}

/// Starts the node with an archive and the lowest retention, and runs the test that finds a purged task.
fn with_archive(cluster: &mut Cluster, tests: &Path) -> Result<()> {
    add_archive(cluster)?;
    cluster.nodes[0].configure(|config| {
        // A limit on the count would spare the only run of a job, which is within its share.
        config.set_quoted("tasks.retention_age", "1s");
        config.set("tasks.failed_retention_count", "0");
    })?;
    cluster.start(READY_WITHIN)?;
    let page = define_jobs(cluster, tests)?;
    test(tests, "archive.test.mjs", &[("TASKD_PAGE", &page)])
}

/// The output of `taskd token new`.
#[derive(Deserialize)]
struct Token {
    token: String,
    sha256: String,
}

/// The tokens of [`with_tokens`], each with its grants. A test finds the token `run` in `TASKD_RUN_TOKEN`, and so on.
const TOKENS: [(&str, &str); 5] = [
    ("operator", ""),
    ("run", "run = 'restore'"),
    ("view", "view = 'report'"),
    ("starter", "run = 'release'"),
    ("approver", "approve = 'release'"),
];

/// Starts the node with access rules, and runs the tests that log in with its tokens.
fn with_tokens(cluster: &mut Cluster, tests: &Path, files: &[&str]) -> Result<()> {
    let uid = process::run(Command::new("id").arg("-u"), "")?;
    let mut rules = format!("operator = ['user:{}', 'token:operator']\n", uid.trim());
    let mut variables = Vec::new();
    for (name, grants) in TOKENS {
        let created =
            process::run(Command::new(&cluster.program).args(["token", "new", name, "-o", "json"]), "")?;
        let Token { token, sha256 } =
            serde_json::from_str(&created).context("failed to parse the new token")?;
        rules.push_str(&format!("[token.{name}]\nsha256 = '{sha256}'\n{grants}\n"));
        variables.push((format!("TASKD_{}_TOKEN", name.to_uppercase()), token));
    }
    let file = cluster.dir().join("access.toml");
    fs::write(&file, rules).with_context(|| format!("failed to write {}", file.display()))?;
    cluster.nodes[0].configure(|config| config.set_quoted("access.file", &file))?;
    cluster.start(READY_WITHIN)?;
    variables.push(("TASKD_PAGE".to_owned(), define_jobs(cluster, tests)?));
    let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    files.iter().try_for_each(|file| test(tests, file, &variables))
}

/// Runs the tests of single sign-on, which start their own node and nginx.
fn behind_nginx(workspace: &Workspace, tests: &Path) -> Result<()> {
    let taskd = workspace.build_taskd(Profile::Dev)?;
    let nginx = install::Unpacked::ensure(workspace, "nginx")?;
    test(
        tests,
        "sso.test.mjs",
        &[
            ("TASKD_BINARY", &taskd.to_string_lossy()),
            ("NGINX_BINARY", &nginx.path("usr/sbin/nginx").to_string_lossy()),
            ("NGINX_LIBRARIES", &nginx.library_path().to_string_lossy()),
        ],
    )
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
