//! The user of a cluster: submits tasks and requests the status through the product's client library.
//!
//! The command line uses the same client, but starting it several times a second in twenty labs would saturate the machine.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use client::net::{Dialing, Encrypted, SharedNetwork, Tcp};
use client::{Addresses, Client, Command, Task};
use harness::lock;
use proto::api::ListFilter;
use proto::status::ClusterStatus;
use proto::task::TaskView;
use tls::{Files, NODE_NAME, Tls};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::case::Peer;
use super::lab::Lab;
use crate::time::boot_ns;

/// Size of the environment variable of a large task: several packets.
const LARGE_BYTES: usize = 6_000;
/// Timeout of a submission, which outlasts any fault.
const SUBMIT_WITHIN: Duration = Duration::from_secs(300);

/// A variant of [`checkers::tasks::SCRIPT`] that forks nothing while it runs. Arguments: the history, the job, and optionally a file
/// for whose creation it waits.
pub(crate) const SCRIPT: &str = r#"history=$1 job=$2 release=$3
say() { read -r up _ </proc/uptime; printf '\t%s\n' "$1 $TASKD_TASK_ID $TASKD_ATTEMPT $job $up $TASKD_NODE $2" >>"$history" || exit 9; }
say S
if [ -n "$release" ]; then
    exec 9<>"$history.fifo"
    until [ -e "$release" ]; do read -rt 0.2 -u 9; say P; done
fi
say E 0
"#;

/// The kinds of tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Runs until it is released.
    Long,
    Small,
    Large,
    /// Can run only on its node.
    Pinned,
}

/// A submitted task.
#[derive(Clone, Debug)]
pub(super) struct Submission {
    pub(super) name: String,
    pub(super) work: Work,
    /// The node that the task prefers or requires.
    pub(super) node: Peer,
    /// The node whose address the client was given first.
    pub(super) via: Peer,
    pub(super) at_ns: u64,
    /// The time of the acknowledgement, or the client's error; `None` while the client waits.
    pub(super) result: Option<Result<u64, String>>,
}

/// A node's response to a status request.
#[derive(Clone, Debug)]
pub(super) struct Response {
    pub(super) requested_ns: u64,
    pub(super) received_ns: u64,
    pub(super) status: ClusterStatus,
}

/// The requests of one case. Dropping it cancels those in progress.
#[derive(Debug)]
pub(super) struct User {
    requests: JoinSet<()>,
    network: SharedNetwork,
    addresses: Vec<String>,
    /// A client of each node's Unix socket, which no fault affects.
    local: Vec<Arc<Client>>,
    history: PathBuf,
    submissions: Arc<Mutex<Vec<Submission>>>,
    responses: Arc<Mutex<Vec<Response>>>,
    runtime: Runtime,
}

impl User {
    /// Creates a user in the network namespace of the calling thread.
    pub(super) fn new(lab: &Lab) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut network = Tcp::shared();
        if let Some(path) = lab.certificate() {
            let tls = Tls::new(Files::bundle(path).load(NODE_NAME)?);
            network = Arc::new(Encrypted::new(network, tls, Dialing::Preferred));
        }
        let local = Peer::NODES.iter().map(|&node| {
            let address = format!("unix:{}", lab.socket(node).display()).parse()?;
            Ok(Arc::new(runtime.block_on(async { Client::new(address) })))
        });
        let local = local.collect::<Result<_>>()?;
        let history = lab.cluster.dir().join("tasks");
        fs::write(&history, "")?;
        fs::write(history.with_extension("sh"), SCRIPT)?;
        nix::unistd::mkfifo(&history.with_extension("fifo"), nix::sys::stat::Mode::S_IRWXU)?;
        Ok(Self {
            requests: JoinSet::new(),
            network,
            addresses: lab.cluster.nodes.iter().map(|node| node.address.clone()).collect(),
            local,
            history,
            submissions: Arc::default(),
            responses: Arc::default(),
            runtime,
        })
    }

    /// Submits a task in the background with a new client, as the command line does, which has the addresses of all nodes.
    pub(super) fn submit(&mut self, work: Work, node: Peer, via: Peer) -> Result<()> {
        let index = lock(&self.submissions).len();
        let name = format!("{work:?}-{index}").to_lowercase();
        let file = |extension| self.history.with_extension(extension).display().to_string();
        let release = if work == Work::Long { file("release") } else { String::new() };
        let command = Command::new(["/bin/bash", &file("sh"), &file(""), &name, &release]);
        let padding = "x".repeat(if work == Work::Large { LARGE_BYTES } else { 1 });
        let task = Task::from(command.env("PADDING", padding)).name(&name).submit_within(SUBMIT_WITHIN);
        let term = format!("node={}", node.name()).parse()?;
        let task = if work == Work::Pinned { task.require(term) } else { task.prefer(term) };
        let mut addresses = self.addresses.clone();
        addresses.rotate_left(via as usize);
        let addresses: Addresses = addresses.join(",").parse()?;
        let mut history = File::options().append(true).open(&self.history)?;
        let (network, submissions) = (Arc::clone(&self.network), Arc::clone(&self.submissions));
        lock(&submissions).push(Submission {
            name: name.clone(),
            work,
            node,
            via,
            at_ns: boot_ns(),
            result: None,
        });
        self.spawn(async move {
            let client = Client::over(network, addresses);
            let id = client.submit(task).await.map(|task| task.id()).map_err(|error| error.to_string());
            let noted = id.and_then(|id| {
                history.write_all(format!("\tA {name} {id}\n").as_bytes()).map_err(|error| error.to_string())
            });
            lock(&submissions)[index].result = Some(noted.map(|()| boot_ns()));
            client.close().await;
        });
        Ok(())
    }

    /// Requests a node's status in the background.
    pub(super) fn poll(&mut self, node: Peer) {
        let (client, responses) = (Arc::clone(&self.local[node as usize]), Arc::clone(&self.responses));
        self.spawn(async move {
            let requested_ns = boot_ns();
            // A node that does not respond claims nothing.
            if let Ok(status) = client.status().await {
                lock(&responses).push(Response { requested_ns, received_ns: boot_ns(), status });
            }
        });
    }

    /// Requests a handover to `node` in the background.
    pub(super) fn hand_over(&mut self, node: Peer) -> Result<()> {
        let (client, to) = (Arc::clone(&self.local[node as usize]), node.name().parse()?);
        // The nodes' histories show whether it took place.
        self.spawn(async move { drop(client.handover(Some(to)).await) });
        Ok(())
    }

    fn spawn(&mut self, request: impl Future<Output = ()> + Send + 'static) {
        while self.requests.try_join_next().is_some() {}
        self.requests.spawn_on(request, self.runtime.handle());
    }

    /// Returns a node's present status.
    pub(super) fn status(&self, node: Peer) -> Result<ClusterStatus, String> {
        let status = self.runtime.block_on(self.local[node as usize].status());
        status.map_err(|error| format!("{} does not respond: {error}", node.name()))
    }

    /// Lists all tasks through the first node that can.
    pub(super) fn tasks(&self) -> Result<Vec<TaskView>, String> {
        let mut result = Err(String::new());
        for client in &self.local {
            let page = self
                .runtime
                .block_on(client.list(ListFilter { limit: Some(1_000), ..ListFilter::default() }));
            result = page.map(|page| page.tasks).map_err(|error| format!("failed to list tasks: {error}"));
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Lets the long tasks finish.
    pub(super) fn release(&self) -> Result<()> {
        fs::write(self.history.with_extension("release"), "").context("failed to release the long tasks")
    }

    /// Returns the lines that the tasks and the acknowledgements have written.
    pub(super) fn history(&self) -> Result<String> {
        fs::read_to_string(&self.history).context("failed to read the tasks' history")
    }

    pub(super) fn submissions(&self) -> Vec<Submission> {
        lock(&self.submissions).clone()
    }

    pub(super) fn responses(&self) -> Vec<Response> {
        lock(&self.responses).clone()
    }
}
