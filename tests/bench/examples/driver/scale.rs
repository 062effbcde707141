//! `scale HOSTS[/ROOT] DIR NODES` for `cargo xtask bench scale`: so many nodes in this one process.
//!
//! It prints `ready` when all have joined and one leads. To `handover` it answers with how long it took until another node
//! led, and until every node knew that it serves, in milliseconds. It ends with its standard input.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use taskd::{Node, NodeHandle};
use tokio::time::timeout;

use crate::common::{config, connect, orders};

const START_WITHIN: Duration = Duration::from_secs(240);
const HANDOVER_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(hosts: &str, dir: &Path, count: usize) -> Result<()> {
    let mut nodes = Vec::new();
    for n in 1..=count {
        let mut config = config(&format!("s{n}"), hosts, data_dir(dir, n))?;
        config.node.slots = Some(1);
        nodes.push(Node::builder(config).start().await?);
    }
    timeout(START_WITHIN, all_ready(&mut nodes)).await.context("not every node got ready")?;
    let mut orders = orders();
    println!("ready");
    while let Some(order) = orders.recv().await {
        match order.as_str() {
            "handover" => {
                let [led, known] = handover(&mut nodes).await?.map(|took| took.as_secs_f64() * 1e3);
                println!("{led:.1} {known:.1}");
            }
            other => bail!("what is {other:?}?"),
        }
    }
    let mut stopping = tokio::task::JoinSet::new();
    for node in nodes {
        stopping.spawn(node.stop());
    }
    while let Some(stopped) = stopping.join_next().await {
        stopped?;
    }
    Ok(())
}

fn data_dir(dir: &Path, n: usize) -> PathBuf {
    dir.join(format!("s{n}"))
}

async fn all_ready(nodes: &mut [NodeHandle]) {
    for node in nodes {
        node.ready().await;
    }
}

/// Returns when another node led, and when the last node had seen that it serves. Each node is asked for what it knows: a status would ask all the others
/// and the coordination service, whose requests are counted meanwhile.
async fn handover(nodes: &mut [NodeHandle]) -> Result<[Duration; 2]> {
    let client = connect(nodes[0].address()).await?;
    let before = nodes[0].leader().map(|leader| leader.epoch);
    let begun = Instant::now();
    let leader = client.handover(None).await?;
    let led = begun.elapsed();
    for node in nodes {
        // On a busy machine that one may have lost it again.
        let serves = |node: &NodeHandle| {
            node.leader().is_some_and(|known| known.serving && Some(known.epoch) > before)
        };
        let told = async {
            while !serves(node) {
                node.changed().await;
            }
        };
        if timeout(HANDOVER_WITHIN.saturating_sub(begun.elapsed()), told).await.is_err() {
            bail!("{} does not know after {HANDOVER_WITHIN:?} that {leader} leads", node.address());
        }
    }
    let known = begun.elapsed();
    client.close().await;
    Ok([led, known])
}
