//! Debian's nginx in front of the nodes of a test.

use std::process::Command;

use harness::{Daemon, until};
use tempfile::TempDir;
use tooling::install::{Program, Unavailable};
use tooling::workspace::Workspace;

use super::{SOON, free_addresses};

/// A running nginx. Dropping it kills the process.
pub(crate) struct Nginx {
    pub(crate) address: String,
    _process: Daemon,
    _dir: TempDir,
}

impl Nginx {
    /// Starts nginx with these directives in its `http` block and in its only `server` block. Returns `None`,
    /// and skips the test, if nginx cannot be installed.
    pub(crate) async fn start(http: &str, server: &str) -> Option<Self> {
        let program = match Program::ensure(&Workspace::load().unwrap(), "nginx", "nginx", "usr/sbin") {
            Err(error) if error.is::<Unavailable>() => {
                harness::skip(&error.to_string());
                return None;
            }
            program => program.unwrap(),
        };
        let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
        // The default paths are outside of the test's directory.
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|module| format!("{module}_temp_path {module};"))
            .join(" ");
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}\n\
             http {{ {paths} access_log off; {http}\nserver {{ listen {address}; {server} }} }}\n"
        );
        std::fs::write(dir.path().join("nginx.conf"), config).unwrap();
        let mut command = Command::new(program.path);
        command.envs(program.library_path.map(|path| ("LD_LIBRARY_PATH", path)));
        command.arg("-p").arg(dir.path()).args(["-c", "nginx.conf", "-e", "stderr"]);
        let mut process = Daemon::new("nginx", dir.path().join("nginx.log"));
        process.start(&mut command).unwrap();
        until("nginx listens", SOON, async || {
            assert!(process.ended().unwrap().is_none(), "nginx exited: {}", process.last_words());
            tokio::net::TcpStream::connect(&address).await.ok().map(drop)
        })
        .await;
        Some(Self { address, _process: process, _dir: dir })
    }
}
