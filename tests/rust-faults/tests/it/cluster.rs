//! The processes of one test, with a proxy on each path between them.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use harness::cluster::{NodeConfig, RunDir};
use harness::{Daemon, Keeper, Proxy, process, until};
use nix::sys::signal::Signal;
use rust_faults::journal::{self, Run};
use rust_faults::{Behavior, Settings};
use taskd::client::Client;

/// The timeout of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the coordination service in a [`Link`].
pub(crate) const KEEPER: &str = "keeper";

/// The connections that one process opens to another.
pub(crate) struct Link {
    pub(crate) from: &'static str,
    pub(crate) to: &'static str,
    pub(crate) proxy: Proxy,
}

/// Dropping the cluster kills its processes.
pub(crate) struct Cluster {
    pub(crate) processes: BTreeMap<&'static str, Daemon>,
    pub(crate) links: Vec<Link>,
    nodes: BTreeMap<&'static str, String>,
    exits_on_hang: bool,
    keeper: Keeper,
    dir: RunDir,
}

impl Cluster {
    pub(crate) async fn new(exits_on_hang: bool) -> Result<Self> {
        let dir = RunDir::create(&std::env::temp_dir().join("taskd-rust-faults"))?;
        fs::write(dir.path().join(journal::FILE), "")?;
        let keeper = harness::keeper().await;
        // Two nodes start late. On 127.0.0.1, another test could take their ports in the meantime.
        let [.., high, low] = std::process::id().to_be_bytes();
        let ip = Ipv4Addr::new(127, 96, high, low);
        let addresses = (harness::free_ports(ip, 3)?..).map(|port| format!("{ip}:{port}"));
        let nodes = ["n1", "n2", "n3"].into_iter().zip(addresses).collect();
        Ok(Self { processes: BTreeMap::new(), links: Vec::new(), nodes, exits_on_hang, keeper, dir })
    }

    /// Starts a node, or a worker if no node has this name, and waits until it has joined.
    pub(crate) async fn start(&mut self, name: &'static str, leader: Behavior) -> Result<()> {
        let mut routes = BTreeMap::new();
        for (node, address) in self.nodes.clone().into_iter().filter(|(node, _)| *node != name) {
            routes.insert(address.clone(), self.link(name, node, address).await);
        }
        let mut settings = Settings {
            name: name.to_owned(),
            exits_on_hang: self.exits_on_hang,
            routes,
            config: None,
            leader,
        };
        let path = self.dir.path().join(name);
        if let Some(listen) = self.nodes.get(name).cloned() {
            let hosts = self.link(name, KEEPER, self.keeper.hosts()).await;
            let mut config = NodeConfig::new(name, &listen, &hosts, &path);
            config.unset("exec.allow");
            config.set("node.labels", r#"{ role = "node" }"#);
            config.set_quoted("coordination.session_timeout", "4s");
            // The fence must outlast a stop, so that blocked code is still running when `stop` returns.
            config.set_quoted("tasks.fence_after", "8s");
            config.set_quoted("stop.deadline", "8s");
            config.set_quoted("tasks.kill_grace", "1s");
            fs::write(settings.config.insert(path.with_extension("toml")), config.to_string())?;
        }
        let mut command = process::tied_to_us(env!("CARGO_BIN_EXE_rust-faults-app"), Signal::SIGKILL, None);
        command.arg(serde_json::to_string(&settings)?).current_dir(self.dir.path());
        let mut daemon = Daemon::new(name, path.with_extension("log"));
        daemon.start(process::without_settings(&mut command))?;
        self.processes.insert(name, daemon);
        self.wait_for_log(name, "application ready", 1).await;
        Ok(())
    }

    async fn link(&mut self, from: &'static str, to: &'static str, target: String) -> String {
        let proxy = Proxy::start(target).await;
        let address = proxy.hosts();
        self.links.push(Link { from, to, proxy });
        address
    }

    pub(crate) fn address(&self, node: &str) -> &str {
        &self.nodes[node]
    }

    pub(crate) fn client(&self, node: &str) -> Result<Client> {
        Ok(Client::new(self.address(node).parse()?))
    }

    pub(crate) fn process(&mut self, name: &str) -> &mut Daemon {
        self.processes.get_mut(name).expect("the process was started")
    }

    pub(crate) fn create(&self, file: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(file), "")?)
    }

    pub(crate) fn runs(&self) -> Vec<Run> {
        journal::runs(&fs::read_to_string(self.dir.path().join(journal::FILE)).expect("the journal exists"))
    }

    /// Waits for a run of `resource` that meets the condition.
    pub(crate) async fn wait_for_run(
        &self,
        resource: &str,
        what: &str,
        condition: impl Fn(&Run) -> bool,
    ) -> Run {
        let find = async || {
            let found = self.runs().into_iter().find(|run| run.resource == resource && condition(run));
            if found.is_none() {
                // Parsing the journal more often would take CPU time from the nodes.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            found
        };
        until(&format!("{resource} {what}"), TIMEOUT, find).await
    }

    /// Waits for a new record of each run.
    pub(crate) async fn assert_running(&self, runs: &[Run]) {
        let end = self.runs().iter().map(|run| run.last).max();
        for run in runs {
            let has_advanced = |now: &Run| now.first == run.first && Some(now.last) > end;
            self.wait_for_run(&run.resource, "is still running", has_advanced).await;
        }
    }

    pub(crate) async fn wait_for_log(&self, name: &str, text: &str, count: usize) {
        let find = async || {
            let log = fs::read_to_string(self.processes[name].log()).ok()?;
            (log.matches(text).count() >= count).then_some(())
        };
        until(&format!("{name} logs {text:?}"), TIMEOUT, find).await;
    }
}

impl Drop for Cluster {
    /// Prints the evidence, which the test runner shows after a failure.
    fn drop(&mut self) {
        for (name, daemon) in &self.processes {
            eprintln!("--- {name}\n{}", process::tail(daemon.log(), 60));
        }
        self.runs().iter().for_each(|run| eprintln!("{run:?}"));
    }
}
