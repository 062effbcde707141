//! A cluster on loopback, as `cargo xtask run`, the acceptance tests and the benchmarks start it.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use harness::Interrupt;
use harness::cluster::{Choice, Cluster, Host, Kind, Service};

use crate::install;
use crate::workspace::{Profile, Workspace};

const READY_WITHIN: Duration = Duration::from_secs(60);

/// Distance between the first node's port and that of its page: 10601 and 10680. More than the nodes that a cluster may have.
const PAGES_AFTER: u16 = 79;

/// The size of `sun_path`, without the terminator.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Command-line options of a local cluster.
#[derive(Args, Debug, Clone)]
pub struct ClusterArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub nodes: u16,
    /// Use an existing ZooKeeper (`host:port[,host:port…][/root]`) instead of the keeper, or pass `debian` to start Debian's
    /// ZooKeeper
    #[arg(long, value_name = "HOSTS")]
    pub zookeeper: Option<Choice>,
    /// Port of the first node; the other nodes use consecutive ports
    #[arg(long, value_name = "PORT", default_value_t = 10601)]
    base_port: u16,
}

impl ClusterArgs {
    /// Returns the plan that these options specify.
    pub fn plan(&self, profile: Profile) -> Plan {
        Plan {
            nodes: self.nodes,
            base_port: self.base_port,
            coordination: self.zookeeper.clone().unwrap_or(Choice::Own(Kind::Keeper)),
            profile,
            program: None,
            slots: 4,
            log_bytes_budget: None,
            is_encrypted: false,
        }
    }
}

/// Settings of a local cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes.
    pub nodes: u16,
    /// The first node's port; the others follow.
    pub base_port: u16,
    /// The coordination service.
    pub coordination: Choice,
    /// The profile that taskd is built with.
    pub profile: Profile,
    /// An existing binary to run instead of building one.
    pub program: Option<PathBuf>,
    /// Attempts that a node runs at a time.
    pub slots: u32,
    /// Bytes that the live task log may take, where the default is not enough.
    pub log_bytes_budget: Option<u64>,
    /// Whether the nodes encrypt the connections among each other, although they are on one machine.
    pub is_encrypted: bool,
}

impl Plan {
    /// Builds taskd, starts everything and waits until every node is a member and a leader serves.
    pub fn start(&self, workspace: &Workspace, interrupt: &Interrupt) -> Result<Cluster> {
        let mut cluster = self.prepare(workspace, interrupt)?;
        cluster.start(READY_WITHIN)?;
        Ok(cluster)
    }

    /// Like [`start`](Self::start), with the access rules of `taskd serve --embedded`: other local users have read-only access to
    /// the nodes, and none to the data in a coordination service that is started for the cluster. Like such a
    /// node, the cluster has an archive.
    pub fn start_private(&self, workspace: &Workspace, interrupt: &Interrupt) -> Result<Cluster> {
        let mut cluster = self.prepare_with(workspace, interrupt, Service::make_private)?;
        let auth_file = match &self.coordination {
            Choice::Own(Kind::Keeper) => None,
            Choice::Own(Kind::ZooKeeper) => Some(create_credentials(cluster.dir())?),
            // The data outlives this run, so temporary credentials would lock the next run out.
            Choice::Hosts(hosts) => {
                eprintln!(
                    "warning: every client that can write to ZooKeeper at {hosts} can run commands as you"
                );
                None
            }
        };
        let dir = cluster.dir().to_owned();
        for node in &mut cluster.nodes {
            let socket = socket(&dir, &node.id).unwrap_or_default();
            node.configure(|config| {
                config.set("access.open", "false");
                config.set_quoted("node.socket", &socket);
                config.set_quoted("archive.url", dir.join("archive"));
                if let Some(path) = &auth_file {
                    config.set_quoted("coordination.auth_file", path);
                }
            })?;
        }
        cluster.start(READY_WITHIN)?;
        Ok(cluster)
    }

    /// Builds taskd, starts the coordination service and configures the nodes without starting them.
    pub fn prepare(&self, workspace: &Workspace, interrupt: &Interrupt) -> Result<Cluster> {
        self.prepare_with(workspace, interrupt, |_| ())
    }

    fn prepare_with(
        &self,
        workspace: &Workspace,
        interrupt: &Interrupt,
        configure: fn(&mut Service),
    ) -> Result<Cluster> {
        let from = |first: u16| (0..self.nodes).map(move |n| first.saturating_add(n));
        let ports: Vec<u16> = from(self.base_port).collect();
        let pages: Vec<u16> = from(self.base_port.saturating_add(PAGES_AFTER)).collect();
        for port in ports.iter().chain(&pages) {
            if TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err() {
                bail!(
                    "port {port} on 127.0.0.1 is already in use, possibly by another cluster: stop \
                     that process or use --base-port"
                );
            }
        }
        if self.coordination == Choice::Own(Kind::ZooKeeper) {
            install::zookeeper()?;
        }
        let built = match &self.program {
            Some(program) => std::path::absolute(program).map_err(Into::into),
            None => workspace.build_taskd(self.profile),
        };
        // Ctrl-C ends cargo too, which is not what the person wants to read about.
        interrupt.check()?;
        let program = built?;
        let dir = workspace.run_dir()?;
        let mut service = Service::loopback(&self.coordination, &program, dir.path())?;
        configure(&mut service);
        let mut cluster = Cluster::new(program, service, dir, interrupt)?;
        for ((port, page), n) in ports.into_iter().zip(pages).zip(1..) {
            let mut config = cluster.config(&format!("n{n}"), &format!("127.0.0.1:{port}"));
            config.set_quoted("http.listen", format!("127.0.0.1:{page}"));
            config.set("node.slots", &self.slots.to_string());
            config.set("exec.allow", "true");
            config.set("exec.supplementary_groups", "true");
            if let Some(bytes) = self.log_bytes_budget {
                config.set("tasks.log_bytes_budget", &bytes.to_string());
            }
            if self.is_encrypted {
                config.set_quoted("tls.cert", cluster.certificate(&config.id)?);
            }
            cluster.add(config, Host::Loopback)?;
        }
        Ok(cluster)
    }
}

/// Returns the `TASKD_URL` of a [private](Plan::start_private) cluster. It prefers the Unix sockets, because
/// root needs a token on the HTTP ports.
pub fn sdk_url(cluster: &Cluster) -> String {
    let urls = cluster.nodes.iter().map(|node| match socket(cluster.dir(), &node.id) {
        Some(path) => format!("unix:{}", path.display()),
        None => format!("http://{}", node.http()),
    });
    urls.collect::<Vec<_>>().join(",")
}

/// Returns the path of a node's Unix socket, unless it would be too long.
fn socket(dir: &Path, id: &str) -> Option<PathBuf> {
    Some(dir.join(format!("{id}.sock"))).filter(|path| path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX)
}

/// Writes random ZooKeeper credentials to a file in `dir` that only this user can read, and returns its path.
fn create_credentials(dir: &Path) -> Result<PathBuf> {
    let (path, password) =
        (dir.join("coordination.auth"), fs::read_to_string("/proc/sys/kernel/random/uuid")?);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    write!(file, "digest:taskd:{password}")?;
    Ok(path)
}
