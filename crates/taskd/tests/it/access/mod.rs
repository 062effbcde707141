//! Who may do what. The callers are real users of this machine: each is a thread that has given up root, or a command that runs as
//! that user.
//!
//! | module | proves |
//! |---|---|
//! | `calls` | every call of the API, by every role, through every way in |
//! | `execution` | every request that causes execution applies the current role and grants |
//! | `rights` | what people are told, what they see of others' tasks, and what they may do with their own |
//! | `local` | the cluster of `cargo xtask run` is private |
//! | `modes` | how a node was started, and reloaded, decides who may use it |

mod calls;
mod execution;
mod local;
mod modes;
mod rights;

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

/// A client that sends requests as they are, also those for which no typed client exists.
#[derive(Clone, Debug)]
struct Raw(Channel<ApiRequest, ApiResponse>);

impl Rpc for Raw {
    const SERVICE: Service = Service::Api;

    fn start(wire: Wire) -> (Self, Dispatch) {
        let NewClient { client, dispatch } = tarpc::client::new(Config::default(), wire.transport());
        (Self(client), Box::pin(async move { drop(dispatch.await) }))
    }
}

/// Network that reaches `unix:PATH` as well.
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
                    // More connections wait than the socket takes. The caller's deadline ends this.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    done => return Ok(Box::new(done?) as Box<dyn Duplex>),
                }
            }
        })
    }
}

/// Sends calls to `address` as `user`, whose own group has the same number. Returns the names of those that were refused, or none
/// if there was no connection.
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

/// Makes this thread, and only it, one of `user`.
fn become_user(user: u32) {
    set_thread_groups(&[]).unwrap();
    set_thread_gid(Gid::from_raw(user)).unwrap();
    set_thread_uid(Uid::from_raw(user)).unwrap();
}

/// The program as other users run it, who may not be able to reach the directory in which it was built.
struct Program(PathBuf);

impl Program {
    /// Puts a copy into `dir`, which everybody may enter from now on.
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

    /// Runs the program by way of another one.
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

/// A node with these rules that ends with the test.
fn guarded(dir: &Path, address: &str, change: impl FnOnce(&mut NodeConfig)) -> Node {
    let rules = dir.join("access.toml");
    std::fs::write(&rules, RULES).unwrap();
    let mut config = NodeConfig::embedded("n1", address, &dir.join("n1"));
    config.set("access.file", &format!("{:?}", rules.display().to_string()));
    config.set("exec.user", "\"games\"");
    change(&mut config);
    Node::new(config, dir)
}

/// Starts such a node in a new directory, with a copy of the program for other users, and waits until it leads.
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
