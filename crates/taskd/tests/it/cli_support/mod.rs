//! Runs the command line against a fake node.

mod api;
mod responses;

use std::process::Output;
use std::time::Duration;

use proto::NodeId;
use taskd::net::{Identity, Limits, Listener, Tcp, serve};
use tokio::task::JoinSet;

use self::api::Fake;
pub(crate) use self::api::UNREADABLE;
pub(crate) use crate::support::node::taskd;

/// Runs the binary, and returns its exit code, stdout and stderr.
pub(crate) fn run(args: &[&str]) -> (i32, String, String) {
    let Output { status, stdout, stderr } = taskd(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let (stdout, stderr) = (text(stdout), text(stderr));
    assert!(!stderr.contains("panicked"), "{args:?}: {stderr}");
    (status.code().expect("not ended by a signal"), stdout, stderr)
}

/// A fake node on loopback, which stops when dropped.
pub(crate) struct FakeNode {
    pub(crate) address: String,
    runtime: Option<tokio::runtime::Runtime>,
}

impl FakeNode {
    pub(crate) fn start() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let identity = Identity::node(node());
        let listen = "127.0.0.1:0".parse().unwrap();
        let network = Tcp::shared();
        let listener = Listener::bind(&network, listen, identity, Limits::default());
        let mut listener = runtime.block_on(listener).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let fake = Fake::default();
        runtime.handle().spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let incoming = listener.accept().await;
                connections.spawn(serve(incoming, fake.clone()));
            }
        });
        Self { address, runtime: Some(runtime) }
    }

    /// Runs the binary against this node.
    pub(crate) fn run(&self, args: &[&str]) -> (i32, String, String) {
        run(&[args, &["--addr", &self.address]].concat())
    }

    /// Submits a command and returns its ID.
    pub(crate) fn submit(&self, command: &[&str]) -> String {
        let args = [&["task", "submit", "--addr", &self.address, "--"], command].concat();
        let (code, stdout, stderr) = run(&args);
        assert_eq!((code, stderr.as_str()), (0, ""), "{args:?}");
        stdout.trim_end().to_owned()
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
    }
}

fn node() -> NodeId {
    "n1".parse().unwrap()
}
