//! `cargo xtask run`: a local cluster of real processes.

mod logs;
mod restart;

use std::fmt::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::Interrupt;
use harness::cluster::{Cluster, Kind};
use tooling::local::{Plan, sdk_url};

use self::logs::Follower;
use self::restart::Restarts;
use crate::workspace::Workspace;

/// Starts a cluster, follows its logs, starts nodes that die again, and stops it all when the person presses Ctrl-C.
pub(crate) fn interactive(workspace: &Workspace, plan: &Plan) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let mut cluster = plan.start_private(workspace, &interrupt)?;
    print!("{}", welcome(&cluster)?);
    let mut follower = follower(&cluster);
    let mut restarts = Restarts::default();
    while !interrupt.is_set() {
        for line in follower.lines() {
            println!("{line}");
        }
        for (name, status) in cluster.ended()? {
            let said = restarts.ended(&name, status, Instant::now());
            println!("{said} (log: {})", cluster.nodes[cluster.index_of(&name)?].process.log().display());
        }
        for name in restarts.due(Instant::now()) {
            let index = cluster.index_of(&name)?;
            cluster.nodes[index].start()?;
            println!("restarted {name}");
        }
        thread::sleep(Duration::from_millis(100));
    }
    println!("\nstopping");
    let stopped = cluster.stop();
    for line in follower.lines() {
        println!("{line}");
    }
    print!("{}", stopped?);
    Ok(())
}

/// Describes the cluster: its leader, its nodes, and commands to try.
fn welcome(cluster: &Cluster) -> Result<String> {
    let status = cluster.client().status()?;
    let mut text = format!("\n{}\n{}\n", status.summary, cluster.service);
    for member in &status.members {
        let leads = status.leader.as_ref().is_some_and(|leader| leader.node == member.node);
        let _ =
            writeln!(text, "  {}  {}{}", member.node, member.address, if leads { "  leader" } else { "" });
    }
    let pages: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}/", node.http())).collect();
    let _ = writeln!(text, "\nWeb UI: {}", pages.join(" or "));
    let bin = cluster.program.parent().unwrap_or(Path::new("."));
    let _ = write!(
        text,
        "
Try these commands in another terminal:
  export PATH={}:\"$PATH\" TASKD_ADDR={} TASKD_URL={}
  taskd cluster status
  taskd task submit --wait -- sha256sum /etc/os-release
  taskd task list

Press Ctrl-C to stop the cluster.

",
        quote(&bin.display().to_string()),
        cluster.client().addresses.join(","),
        quote(&sdk_url(cluster)),
    );
    Ok(text)
}

/// Quotes a word for a POSIX shell.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Follows the logs of the keeper and of every node.
fn follower(cluster: &Cluster) -> Follower {
    // ZooKeeper talks a lot, and not about this cluster.
    let keeper = cluster.service.iter().filter(|_| cluster.service.kind() == Kind::Keeper);
    let keeper = keeper.map(|server| (server.name.clone(), server.process.log().to_owned()));
    let nodes = cluster.nodes.iter().map(|node| (node.id.clone(), node.process.log().to_owned()));
    Follower::new(keeper.chain(nodes), logs::colours())
}
