//! Runs the demo, and a failover between two daemons in separate processes.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use taskd::{Config, Node};
use tokio::runtime::Runtime;

const BINARY: &str = env!("CARGO_BIN_EXE_storage-maintenance");

#[test]
fn demo_shows_a_failover() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut demo = Process::spawn(&mut Command::new(BINARY), dir.path().join("demo.log"))?;
    assert!(demo.wait()?.success());
    for expected in ["n1 leads", "n2 resumed the copy", "the copy matches its source", "n2 leads"] {
        assert!(demo.output().contains(expected), "missing {expected:?}");
    }
    assert!(!demo.output().contains("at byte 0 "));
    Ok(())
}

#[test]
fn copy_and_collector_move_after_a_stop() -> Result<()> {
    fail_over(Signal::SIGTERM)
}

#[test]
#[ignore = "long: waits for the lease of a killed node"]
fn copy_and_collector_move_after_a_crash() -> Result<()> {
    fail_over(Signal::SIGKILL)
}

fn fail_over(signal: Signal) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut config = Config::embedded("keeper".parse()?);
    config.coordination.embedded_listen = address;
    config.node.listen.set_port(0);
    config.node.data_dir = dir.join("keeper");
    config.node.eligible = false;
    let runtime = Runtime::new()?;
    let keeper = runtime.block_on(Node::builder(config).start())?;

    let data: Vec<u8> = (0..10_000_000).map(|offset| (offset % 251) as u8).collect();
    fs::create_dir(dir.join("volumes"))?;
    fs::create_dir(dir.join("staging"))?;
    fs::write(dir.join("volumes/base"), &data)?;
    let expect_collector = |node: &Process, name: &str| {
        File::create(dir.join("staging").join(name))?.set_modified(UNIX_EPOCH)?;
        poll("the collector", || Ok(node.output().contains(&format!("collected {name}"))))?;
        ensure!(!dir.join("staging").join(name).exists());
        Ok(())
    };
    let expect_staged = |bytes| {
        poll("the copy", || {
            let mut files = fs::read_dir(dir.join("staging"))?.flatten();
            Ok(files.any(|file| file.metadata().is_ok_and(|metadata| metadata.len() >= bytes)))
        })
    };

    let mut n1 = Process::serve(dir, "n1", address, "400")?;
    let mut copy = Process::spawn(
        Command::new(BINARY).args(["copy", "base", "clone"]).env("TASKD_ADDR", keeper.address()),
        dir.join("copy.log"),
    )?;
    expect_staged(1)?;
    let mut n2 = Process::serve(dir, "n2", address, "0")?;
    expect_staged(800_000)?;
    expect_collector(&n1, "first")?;
    assert!(!n2.output().contains("leader service started"));
    assert!(!dir.join("volumes/clone").exists());

    assert_eq!(n1.stop(signal)?.success(), signal == Signal::SIGTERM);
    assert!(copy.wait()?.success());
    let copied: serde_json::Value = serde_json::from_str(&copy.output())?;
    // A stop reports the latest checkpoint, whereas a crash can lose it.
    let earliest = if signal == Signal::SIGTERM { 800_000 } else { 1 };
    assert!(copied["resumed_at"].as_u64().is_some_and(|at| (earliest..data.len() as u64).contains(&at)));
    assert!(fs::read(dir.join("volumes/clone"))? == data, "the copy differs from its source");
    expect_collector(&n2, "second")?;
    assert!(n2.output().contains("leader service started"));

    assert!(n2.stop(Signal::SIGINT)?.success());
    runtime.block_on(keeper.stop());
    Ok(())
}

fn poll(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(130);
    while !is_done()? {
        ensure!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// A child process. Dropping it kills the process, and adds its output to the test's.
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn spawn(command: &mut Command, log: PathBuf) -> Result<Self> {
        let file = File::create(&log)?;
        Ok(Self { child: command.env("NO_COLOR", "1").stdout(file.try_clone()?).stderr(file).spawn()?, log })
    }

    fn serve(dir: &Path, name: &str, keeper: SocketAddr, throttle_ms: &str) -> Result<Self> {
        let data_dir = dir.join(name);
        let config = data_dir.with_extension("toml");
        let settings = format!(
            "node = {{ id = '{name}', listen = '127.0.0.1:0', socket = '', data_dir = {data_dir:?} }}\n\
             http.listen = ''\n\
             coordination.hosts = '{keeper}'\n"
        );
        fs::write(&config, settings)?;
        Self::spawn(
            Command::new(BINARY).arg("serve").args([&config, dir]).args(["--throttle-ms", throttle_ms]),
            data_dir.with_extension("log"),
        )
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn wait(&mut self) -> Result<ExitStatus> {
        poll("a process to exit", || Ok(self.child.try_wait()?.is_some()))?;
        Ok(self.child.wait()?)
    }

    fn stop(&mut self, signal: Signal) -> Result<ExitStatus> {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal)?;
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        println!("{}:\n{}", self.log.display(), self.output());
    }
}
