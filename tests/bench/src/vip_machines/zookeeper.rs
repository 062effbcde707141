//! The packaged ZooKeeper on each machine, with the settings that taskd generates.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use certificates::{Bundle, NODE_NAME, ZooKeeperStores, read_credentials};
use ensemble::{Members, Mode, Paths, Plan, Ports, Srvr, Word};
use harness::cluster::Host;
use harness::{Daemon, Interrupt, process};
use tls::Tls;

use super::machines::{ADDRESSES, COUNT, Machines, NAMES};
use super::{Contender, Lab, TICK};

/// Timeout for all servers to serve, and for a command.
const WITHIN: Duration = Duration::from_secs(120);
const QUERY_WITHIN: Duration = Duration::from_secs(2);
/// Delay between queries, whose TLS handshakes would otherwise slow the servers.
const QUERY_PAUSE: Duration = Duration::from_millis(250);
/// Default of `tasks.log_bytes_budget`.
const LOG_BYTES_BUDGET: u64 = 256 << 20;

#[derive(Debug)]
pub(super) struct Server {
    pub(super) process: Daemon,
    command: Command,
}

/// ZooKeeper's leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leader {
    pub(super) machine: usize,
    pub(super) epoch: u64,
}

#[derive(Debug)]
pub(super) struct ZooKeeper {
    pub(super) servers: Vec<Server>,
    pub(super) port: u16,
    tls: Option<Tls>,
    client: Host,
    interrupt: Interrupt,
}

impl ZooKeeper {
    /// Configures the servers below `dir`, which contains the nodes' bundles. Does not start them.
    pub(super) fn prepare(
        lab: &Lab<'_>,
        contender: Contender,
        machines: &Machines,
        dir: &Path,
    ) -> Result<Self> {
        let is_secure = contender == Contender::Taskd;
        let bundle = |machine: usize| dir.join(NAMES[machine]).with_extension("pem");
        let mut servers = Vec::new();
        for (machine, name) in NAMES.into_iter().enumerate() {
            let dir = dir.join(format!("zookeeper-{name}"));
            let host = machines.host(machine);
            let mut config = if is_secure {
                install(machine, &bundle(machine), &dir)?
            } else {
                set_up(host.command(lab.program), &dir)?
            };
            if contender == Contender::Untuned {
                config += "tickTime=2000\nsyncLimit=5\n";
            }
            fs::write(dir.join("zoo.cfg"), config + &lab.options.zoo_cfg.join("\n"))?;
            let mut command = host.command("java");
            command
                .arg(format!("-Xmx{}m", Plan::heap_mib(LOG_BYTES_BUDGET)))
                .args(["-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.showDateTime=true"])
                .args(["-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-cp", &lab.class_path])
                .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
                .arg(dir.join("zoo.cfg"));
            let process = Daemon::new(&format!("ZooKeeper on {name}"), dir.with_extension("log"));
            servers.push(Server { process, command });
        }
        let credentials = is_secure.then(|| tls::Files::bundle(bundle(0)).load(NODE_NAME)).transpose()?;
        Ok(Self {
            servers,
            port: contender.client_port(),
            tls: credentials.map(Tls::new),
            client: machines.client(),
            interrupt: lab.interrupt.clone(),
        })
    }

    /// Starts the servers that are not running, without waiting.
    pub(super) fn spawn(&mut self) -> Result<()> {
        let mut stopped = self.servers.iter_mut().filter(|server| !server.process.runs());
        stopped.try_for_each(|server| server.process.start(&mut server.command))
    }

    /// Waits until all servers serve, and returns their leader.
    pub(super) fn leader(&mut self) -> Result<Leader> {
        self.interrupt.clone().poll("a complete ZooKeeper ensemble", WITHIN, || {
            for Server { process, .. } in &mut self.servers {
                if let Some(status) = process.ended()? {
                    bail!("{} exited ({status}):\n{}", process.name(), process.last_words());
                }
            }
            let mut leader = None;
            for machine in 0..COUNT {
                let Srvr::Serves { mode, zxid, .. } = Srvr::parse(&self.srvr(machine)?) else {
                    self.interrupt.sleep(QUERY_PAUSE)?;
                    return Ok(None);
                };
                if mode == Mode::Leader {
                    leader = Some(Leader { machine, epoch: zxid >> 32 });
                }
            }
            Ok(leader)
        })
    }

    /// Returns a server's response to `srvr`, which is empty if the query fails.
    fn srvr(&self, machine: usize) -> Result<String> {
        let host = ADDRESSES[machine].to_string();
        let query = async {
            match &self.tls {
                Some(tls) => ensemble::query_tls(tls, &host, self.port, Word::Srvr, QUERY_WITHIN).await,
                None => ensemble::query(&host, self.port, Word::Srvr, QUERY_WITHIN).await,
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        self.client.enter(|| runtime.block_on(query).unwrap_or_default())
    }
}

fn members() -> String {
    ADDRESSES.map(|address| address.to_string()).join(",")
}

/// Writes a server's key stores and ID like `taskd cluster init`, and returns its `zoo.cfg`.
fn install(machine: usize, bundle: &Path, dir: &Path) -> Result<String> {
    let plan = Plan {
        members: Members::parse(&members())?,
        id: u8::try_from(machine + 1)?,
        ports: Ports { client: Contender::Taskd.client_port(), ..Ports::default() },
        paths: Paths { conf: dir.into(), data: dir.into(), log: dir.into() },
        log_bytes_budget: LOG_BYTES_BUDGET,
        tick: TICK,
    };
    let bundle = fs::read(bundle)?;
    let credentials = read_credentials(&bundle).context("the bundle has no ZooKeeper credentials")?;
    let stores = ZooKeeperStores::derive(&Bundle::read(&bundle)?, &credentials)?;
    fs::create_dir(dir)?;
    for (name, content) in [
        ("server.pem", stores.server),
        ("ca.pem", stores.trusted),
        ("quorum.pem", stores.quorum),
        ("myid", plan.id.to_string()),
        ("initialize", String::new()),
    ] {
        fs::write(dir.join(name), content)?;
    }
    Ok(plan.secure_zoo_cfg(None).to_string())
}

/// Runs `taskd coordination setup`, and returns the generated `zoo.cfg`.
fn set_up(mut taskd: Command, dir: &Path) -> Result<String> {
    taskd.args(["coordination", "setup", "--members", &members(), "--dir"]).arg(dir);
    let output = process::output(&mut taskd, WITHIN)?;
    ensure!(output.status.success(), "taskd coordination setup failed: {}", output.stderr);
    Ok(fs::read_to_string(dir.join("zoo.cfg"))?)
}
