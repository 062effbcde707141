//! A daemon in a separate process, which tests can kill or stop.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::common::{Link, MODES, Mode, Node, Sleeper, attempt, options, sh};

/// The duration of a grant in every hosted daemon.
pub(crate) const FENCE_AFTER: Duration = Duration::from_millis(2_500);

const DIR: &str = "RUNNER_TEST_DIR";
const SCRIPT: &str = "RUNNER_TEST_SCRIPT";
const ISOLATION: &str = "RUNNER_TEST_ISOLATION";

/// The daemon's process, which is killed on drop.
pub(crate) struct Host(Child);

impl Host {
    /// Starts a daemon, and waits until it runs attempt 1, which ignores SIGTERM.
    pub(crate) async fn start(dir: &Path, sleeper: &Sleeper, mode: Mode) -> Self {
        let host = Self::spawn(dir, sleeper, mode);
        sleeper.runs(2).await;
        host
    }

    /// Starts the daemon without waiting for its attempt.
    pub(crate) fn spawn(dir: &Path, sleeper: &Sleeper, mode: Mode) -> Self {
        let host = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "host::hosted", "--ignored"])
            .env(DIR, dir)
            .env(SCRIPT, format!("trap '' TERM; setsid {} & {}", sleeper.command(), sleeper.command()))
            .env(ISOLATION, format!("{mode:?}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        Self(host)
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        crate::common::signal(self.0.id().cast_signed(), signal);
    }

    pub(crate) fn kill(mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
#[ignore = "not a test: the body of the processes that other tests kill"]
async fn hosted() {
    let dir = std::env::var_os(DIR).expect("started by another test");
    let script = std::env::var(SCRIPT).unwrap();
    let link = Link::new();
    link.with(|leader| leader.fence_after = FENCE_AFTER);
    let mut options = options(Path::new(&dir), &link, 1);
    let wanted = std::env::var(ISOLATION).unwrap();
    let mode = MODES.into_iter().find(|mode| format!("{mode:?}") == wanted).unwrap();
    mode.set(&mut options);
    let node = Node::boot(options, &link).await;
    node.start(attempt(1), sh(&script)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    node.stop().await;
}
