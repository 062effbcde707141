//! Three ZooKeeper servers with the release, the JVM options and the settings of `taskd-zookeeper`.
//!
//! Like the peers' servers, they do not use TLS.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use ensemble::{Members, Paths, Plan, Ports};
use harness::{Interrupt, free_ports, process};
use nix::sys::signal::Signal;
use tooling::install::ZooKeeperJars;
use tooling::workspace::Workspace;

use crate::owned::Owned;

const ADDRESSES: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
/// The default of `tasks.log_bytes_budget`.
const LOG_BYTES_BUDGET: u64 = 256 << 20;
/// The default of `coordination.tick`.
const TICK: Duration = Duration::from_secs(2);
const READY_WITHIN: Duration = Duration::from_secs(180);

/// A serving ensemble. Dropping it kills its servers.
#[derive(Debug)]
pub(super) struct Ensemble {
    pub(super) servers: Vec<Owned>,
    /// The connect string.
    pub(super) hosts: String,
}

impl Ensemble {
    pub(super) fn start(workspace: &Workspace, run: &Path, interrupt: &Interrupt) -> Result<Self> {
        let jars = ZooKeeperJars::ensure(workspace)?.lib();
        let class_path = format!("{}:{}/*", workspace.root.join("etc/zookeeper").display(), jars.display());
        let members = Members::parse(&ADDRESSES.join(","))?;
        let client = free_ports(Ipv4Addr::LOCALHOST, 3)?;
        let mut servers = Vec::new();
        for id in 1..=u8::try_from(ADDRESSES.len())? {
            let dir = run.join(format!("zookeeper-{id}"));
            let plan = Plan {
                members: members.clone(),
                id,
                ports: Ports { client, quorum: client + 1, election: client + 2 },
                paths: Paths { conf: dir.clone(), data: dir.clone(), log: dir },
                log_bytes_budget: LOG_BYTES_BUDGET,
                tick: TICK,
            };
            servers.push(start_server(&plan, &class_path)?);
        }
        interrupt.poll("a complete ZooKeeper ensemble", READY_WITHIN, || {
            servers.iter_mut().try_for_each(Owned::check)?;
            let serves = |address: &str| harness::zookeeper::srvr((address, client)).is_ok();
            Ok(ADDRESSES.into_iter().all(serves).then_some(()))
        })?;
        Ok(Self { servers, hosts: members.connect_string(client) })
    }
}

fn start_server(plan: &Plan, class_path: &str) -> Result<Owned> {
    let mut config = plan.zoo_cfg(None);
    // These settings of an installation affect writes, and do not require TLS.
    for (_, name, value) in plan.secure_zoo_cfg(None).settings() {
        if ["serverCnxnFactory", "preAllocSize", "txnLogSizeLimitInKb"].contains(&name) {
            config.set(name, value);
        }
    }
    let dir = &plan.paths.data;
    fs::create_dir(dir)?;
    fs::write(dir.join("myid"), plan.myid())?;
    fs::write(dir.join("zoo.cfg"), config.to_string())?;
    let mut java = process::tied_to_us("java", Signal::SIGKILL, None);
    java.args(["-XX:+ExitOnOutOfMemoryError", "-XX:-UsePerfData"])
        .arg(format!("-Xmx{}m", Plan::heap_mib(plan.log_bytes_budget)))
        .args(["-cp", class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain"])
        .arg(dir.join("zoo.cfg"))
        .env_remove("JAVA_TOOL_OPTIONS");
    Owned::start("ZooKeeper", java, &dir.with_extension("log"), Signal::SIGKILL)
}
