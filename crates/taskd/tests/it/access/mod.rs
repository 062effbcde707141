//! Access control. The callers are real users of this machine: each is a thread that has dropped root, or a command that runs as
//! that user.
//!
//! | Module | Subject |
//! |---|---|
//! | `calls` | every API call, with every role and every transport |
//! | `execution` | every request that causes execution applies the current role and grants |
//! | `rights` | error messages, the visibility of other users' tasks, and permissions on one's own |
//! | `rotation` | a token with two secrets |
//! | `local` | the cluster of `cargo xtask run` is private |
//! | `modes` | the options at startup and reload determine who may use a node |

mod calls;
mod connection_file;
mod execution;
mod local;
mod modes;
mod rights;
mod rotation;

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use client::net::{Acceptor, Dispatch, Duplex, Identity, Network, Rpc, SharedNetwork, Tcp, Wire, connect};
use futures::future::BoxFuture;
use harness::until;
use proto::api::{ApiRequest, ApiResponse};
use proto::hello::Service;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use tarpc::RequestName as _;
use tarpc::client::{Channel, Config, NewClient};
use tempfile::TempDir;
use tokio::net::UnixStream;
use tokio::task::JoinSet;

use super::support::node::TASKD;
use super::support::{Node, NodeConfig, Ran, SOON, free_addresses};

/// The rules of these tests. The users exist on every Debian: daemon is 1, bin 2, sys 3, games 5, nobody 65534.
const RULES: &str = "\
operator = [\"user:root\"]
submitter = [\"user:daemon\", \"group:sys\"]
reader = [\"user:*\"]
denied = [\"user:bin\"]
";

const ROOT: u32 = 0;
const DAEMON: u32 = 1;
const BIN: u32 = 2;
const SYS: u32 = 3;
const GAMES: u32 = 5;
const NOBODY: u32 = 65_534;

/// A client that sends raw requests, including those for which no typed client exists.
#[derive(Clone, Debug)]
struct Raw(Channel<ApiRequest, ApiResponse>);

impl Rpc for Raw {
    const SERVICE: Service = Service::Api;

    fn start(wire: Wire) -> (Self, Dispatch) {
        let NewClient { client, dispatch } = tarpc::client::new(Config::default(), wire.transport());
        (Self(client), Box::pin(async move { drop(dispatch.await) }))
    }
}

/// A network that also connects to `unix:PATH`.
#[derive(Debug)]
struct AndSockets;

impl Network for AndSockets {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let Some(path) = address.strip_prefix("unix:").map(PathBuf::from) else {
            return Tcp.connect(address);
        };
        Box::pin(async move {
            loop {
                match UnixStream::connect(&path).await {
                    // The socket's backlog is full. The caller's deadline bounds the retries.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    done => return Ok(Box::new(done?) as Box<dyn Duplex>),
                }
            }
        })
    }
}

/// Sends calls to `address` as `user`, whose primary group has the same ID. Returns the names of the denied calls.
fn refused(user: u32, address: &str, calls: Vec<ApiRequest>) -> BTreeSet<String> {
    let ask = || {
        become_user(user);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let network: SharedNetwork = Arc::new(AndSockets);
        runtime.block_on(async {
            let connection =
                connect::<Raw>(&network, address, &Identity::client(), Duration::from_secs(5)).await;
            let connection = connection.unwrap();
            let mut driver = JoinSet::new();
            driver.spawn(connection.dispatch);
            let mut refused = BTreeSet::new();
            for call in calls {
                let name = call.name().to_owned();
                let mut context = tarpc::context::current();
                context.deadline = Instant::now() + Duration::from_secs(10);
                let answer = connection.client.0.call(context, call).await.unwrap();
                if format!("{answer:?}").contains("code: Some(Forbidden)") {
                    refused.insert(name);
                }
            }
            drop(connection.client);
            driver.join_next().await.unwrap().unwrap();
            refused
        })
    };
    thread::scope(|scope| scope.spawn(ask).join().unwrap())
}

/// Switches only this thread to `user`.
fn become_user(user: u32) {
    set_thread_groups(&[]).unwrap();
    set_thread_gid(Gid::from_raw(user)).unwrap();
    set_thread_uid(Uid::from_raw(user)).unwrap();
}

/// A copy of the binary for other users, who may not have access to the build directory.
struct Program(PathBuf);

impl Program {
    /// Copies the binary into `dir`, and makes that directory accessible to all users.
    fn copied_to(dir: &Path) -> Self {
        Self::copied(Path::new(TASKD), dir)
    }

    fn copied(program: &Path, dir: &Path) -> Self {
        std::fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
        let copy = dir.join(program.file_name().unwrap());
        std::fs::copy(program, &copy).unwrap();
        Self(copy)
    }

    fn run(&self, user: u32, address: &str, args: &[&str]) -> Ran {
        let user = user.to_string();
        self.run_by(&["setpriv", "--reuid", &user, "--regid", &user, "--clear-groups"], address, args)
    }

    /// Runs the binary through the wrapper command `by`.
    fn run_by(&self, by: &[&str], address: &str, args: &[&str]) -> Ran {
        let mut command = Command::new(by[0]);
        harness::process::without_settings(&mut command);
        command.args(&by[1..]).arg(&self.0).args(args).env("TASKD_ADDR", address).env("NO_COLOR", "1");
        let began = Instant::now();
        let done = command.output().unwrap();
        Ran {
            code: done.status.code().unwrap(),
            stdout: String::from_utf8(done.stdout).unwrap(),
            stderr: String::from_utf8(done.stderr).unwrap(),
            took: began.elapsed(),
        }
    }
}

/// Prepares a node with `RULES`, which is killed when the test finishes.
fn guarded(dir: &Path, address: &str, change: impl FnOnce(&mut NodeConfig)) -> Node {
    let rules = dir.join("access.toml");
    std::fs::write(&rules, RULES).unwrap();
    let mut config = NodeConfig::embedded("n1", address, &dir.join("n1"));
    config.set("access.file", &format!("{:?}", rules.display().to_string()));
    config.set("exec.user", "\"games\"");
    change(&mut config);
    Node::new(config, dir)
}

/// Starts such a node in a new directory, with a copy of the binary for other users, and waits until it leads.
async fn started(change: impl FnOnce(&mut NodeConfig)) -> (TempDir, String, Program, Node) {
    let address = free_addresses(1).remove(0);
    let dir = tempfile::tempdir().unwrap();
    let taskd = Program::copied_to(dir.path());
    let mut node = guarded(dir.path(), &address, change);
    node.spawn();
    healthy(&node).await;
    (dir, address, taskd, node)
}

async fn healthy(node: &Node) {
    until("the node leads", SOON, async || {
        node.status().await.filter(|status| status["health"] == "healthy").map(drop)
    })
    .await;
}
