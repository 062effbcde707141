//! `taskd serve` as PID 1 of a container.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use harness::{Daemon, until};
use nix::fcntl::{OFlag, open};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, geteuid, mkfifo};

use crate::support::{SOON, run};

/// A node in a PID namespace of its own.
struct Container {
    /// `unshare`, which exits with the status of PID 1.
    runtime: Daemon,
    address: String,
    dir: tempfile::TempDir,
}

impl Container {
    /// Starts a node with additional `flags`. `None` without root.
    fn start(flags: &[&str]) -> Option<Self> {
        Self::start_with(|command, _| {
            command.args(flags);
        })
    }

    /// Like `start`. `prepare` receives the command and the configuration file.
    fn start_with(prepare: impl FnOnce(&mut Command, &Path)) -> Option<Self> {
        if !geteuid().is_root() {
            harness::skip("a PID namespace requires root");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let (socket, config) = (dir.path().join("socket"), dir.path().join("taskd.toml"));
        let text = format!(
            "node = {{ id = 'n1', listen = '127.0.0.1:0', socket = {socket:?}, data_dir = {:?} }}\n\
             coordination = {{ embedded = true, embedded_listen = '127.0.0.1:0' }}\n\
             vip.backend = 'off'\nexec.allow = true\n",
            dir.path().join("data")
        );
        fs::write(&config, text).unwrap();
        let mut command = Command::new("unshare");
        command.args([
            "--pid",
            "--mount-proc",
            "--kill-child",
            env!("CARGO_BIN_EXE_taskd"),
            "serve",
            "--config",
        ]);
        let mut runtime = Daemon::new("the container", dir.path().join("log"));
        prepare(harness::process::without_settings(command.arg(&config)), &config);
        runtime.start(&mut command).unwrap();
        Some(Self { runtime, address: format!("unix:{}", socket.display()), dir })
    }

    /// Waits until the node responds, and returns PID 1.
    async fn init(&self) -> Pid {
        until("the node leads", SOON, async || {
            (run(&["task", "list", "--addr", &self.address]).await.code == 0).then_some(())
        })
        .await;
        children(Pid::from_raw(self.runtime.pid().unwrap()))[0]
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.runtime.wait(SOON).unwrap().unwrap().code()
    }
}

/// Returns the children of a process, including zombies.
fn children(parent: Pid) -> Vec<Pid> {
    let is_child = |pid: &Pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status"));
        status.is_ok_and(|status| status.contains(&format!("\nPPid:\t{parent}\n")))
    };
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.map(Pid::from_raw).filter(is_child).collect()
}

#[tokio::test]
async fn orphans_are_reaped_and_tasks_keep_their_exit_codes() {
    let Some(mut container) = Container::start(&[]) else { return };
    let init = container.init().await;
    let before = children(init);
    let mut exec = Command::new("nsenter");
    exec.args(["--pid", "--target", &init.to_string(), "sh", "-c", "sleep 1000 &"]);
    assert!(exec.status().unwrap().success());
    let orphan = children(init).into_iter().find(|pid| !before.contains(pid)).unwrap();
    kill(orphan, Signal::SIGKILL).unwrap();
    until("the orphan is reaped", SOON, async || (!children(init).contains(&orphan)).then_some(())).await;

    let ran =
        run(&["task", "submit", "--addr", &container.address, "--wait", "--", "sh", "-c", "exit 7"]).await;
    assert_eq!(ran.code, 7, "{ran:?}");

    kill(init, Signal::SIGHUP).unwrap();
    let log = container.runtime.log().to_owned();
    until("the reload", SOON, async || fs::read_to_string(&log).unwrap().contains("SIGHUP").then_some(()))
        .await;
    kill(init, Signal::SIGTERM).unwrap();
    assert_eq!(container.exit_code(), Some(0));
}

#[tokio::test]
async fn the_container_exits_with_the_status_of_the_daemon() {
    let Some(mut invalid) = Container::start(&["--node-id", "not an ID"]) else { return };
    assert_eq!(invalid.exit_code(), Some(78));
    let mut container = Container::start(&[]).unwrap();
    kill(container.init().await, Signal::SIGUSR1).unwrap();
    assert_eq!(container.exit_code(), Some(128 + Signal::SIGUSR1 as i32));
}

/// With `PrivatePIDs=`, the node itself remains PID 1.
#[tokio::test]
async fn a_stop_during_the_start_is_not_lost_under_systemd() {
    let started = Container::start_with(|command, config| {
        command.env("SYSTEMD_EXEC_PID", "1").env("NOTIFY_SOCKET", config.with_file_name("notify"));
        fs::rename(config, config.with_extension("saved")).unwrap();
        mkfifo(config, Mode::S_IRWXU).unwrap();
    });
    let Some(mut container) = started else { return };
    let config = container.dir.path().join("taskd.toml");
    let connect = async || open(&config, OFlag::O_WRONLY | OFlag::O_NONBLOCK, Mode::empty()).ok();
    let mut pipe = File::from(until("the node reads its configuration", SOON, connect).await);
    kill(children(Pid::from_raw(container.runtime.pid().unwrap()))[0], Signal::SIGTERM).unwrap();
    fs::rename(config.with_extension("saved"), &config).unwrap();
    pipe.write_all(&fs::read(&config).unwrap()).unwrap();
    drop(pipe);
    assert_eq!(container.exit_code(), Some(0));
}
