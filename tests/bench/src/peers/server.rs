//! Redis and PostgreSQL as child processes, on a free loopback port and in a new directory.

use std::fs::{self, DirBuilder};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{DirBuilderExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::{Interrupt, process};
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};

use crate::owned::Owned;

const READY_WITHIN: Duration = Duration::from_secs(60);

/// A server that answers. Dropping it ends it.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) process: Owned,
    pub(super) url: String,
}

impl Server {
    /// Starts Redis with its defaults. If `is_durable`, it also syncs an append-only file before each response.
    pub(super) fn redis(run: &Path, is_durable: bool, interrupt: &Interrupt) -> Result<Self> {
        let port = free_port()?;
        let dir = &run.join(format!("redis-{port}"));
        fs::create_dir(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let mut command = process::tied_to_us("redis-server", Signal::SIGKILL, None);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--daemonize", "no", "--dir"]);
        command.arg(dir);
        if is_durable {
            command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        }
        // Its data are thrown away: no last snapshot.
        let mut process = Owned::start("redis-server", command, &dir.join("redis.log"), Signal::SIGKILL)?;
        interrupt.poll("an answer from redis-server", READY_WITHIN, || {
            process.check()?;
            Ok(pong(port).ok().filter(|pong| *pong).map(drop))
        })?;
        Ok(Self { process, url: format!("redis://127.0.0.1:{port}/0") })
    }

    /// Starts PostgreSQL with its defaults (`fsync` and `synchronous_commit` are on), apart from `options`.
    pub(super) fn postgres(dir: &Path, options: &[&str], interrupt: &Interrupt) -> Result<Self> {
        let args = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"];
        Self::start_postgres(dir, "initdb", &args, options, interrupt)
    }

    /// Starts a standby of this PostgreSQL server, which streams from a new replication slot.
    pub(super) fn standby(&self, dir: &Path, slot: &str, interrupt: &Interrupt) -> Result<Self> {
        let args =
            ["--write-recovery-conf", "--checkpoint=fast", "--create-slot", "--slot", slot, "-d", &self.url];
        Self::start_postgres(dir, "pg_basebackup", &args, &[], interrupt)
    }

    /// Fills a new data directory with `tool`, and starts a server with `options` on it.
    fn start_postgres(
        dir: &Path,
        tool: &str,
        tool_args: &[&str],
        options: &[&str],
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let programs = postgres_programs().context("PostgreSQL is not installed")?;
        let port = free_port()?.to_string();
        let data = dir.join(format!("postgres-{port}"));
        DirBuilder::new()
            .mode(0o700)
            .create(&data)
            .with_context(|| format!("failed to create {}", data.display()))?;
        let user = unprivileged()?;
        if let Some(user) = &user {
            chown(&data, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                .with_context(|| format!("failed to give {} to {}", data.display(), user.name))?;
        }
        let as_user = user.as_ref().map(|user| user.name.as_str());
        let log = data.with_extension("log");
        let mut init = process::tied_to_us(programs.join(tool), Signal::SIGKILL, as_user);
        init.args(tool_args).arg("-D").arg(&data);
        init.current_dir("/");
        Owned::start(tool, init, &log, Signal::SIGTERM)?.succeed(READY_WITHIN, interrupt).with_context(
            || {
                let who = as_user.unwrap_or("this user");
                format!(
                    "{who} must be able to reach {}; CARGO_TARGET_DIR selects another directory",
                    data.display()
                )
            },
        )?;
        let mut command = process::tied_to_us(programs.join("postgres"), Signal::SIGINT, as_user);
        command.arg("-D").arg(&data).args(["-p", &port, "-h", "127.0.0.1", "-k", ""]).current_dir("/");
        command.args(options);
        // SIGINT ends it without waiting for its clients.
        let mut process = Owned::start("postgres", command, &log, Signal::SIGINT)?;
        interrupt.poll("an answer from postgres", READY_WITHIN, || {
            process.check()?;
            let mut ready = Command::new(programs.join("pg_isready"));
            ready.args(["-q", "-t", "2", "-h", "127.0.0.1", "-p", &port]).stdin(Stdio::null());
            Ok(ready.status().context("failed to start pg_isready")?.success().then_some(()))
        })?;
        Ok(Self { process, url: format!("postgres://postgres@127.0.0.1:{port}/postgres") })
    }
}

/// Returns the directory of `initdb` and `postgres`. Debian has one for each version, and puts only the clients on the path.
pub(super) fn postgres_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest = versions
        .filter_map(|entry| {
            Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path().join("bin")))
        })
        .filter(|(_, bin)| bin.join("initdb").is_file())
        .max();
    newest.map(|(_, bin)| bin).or_else(|| Some(process::find("initdb")?.parent()?.to_owned()))
}

/// Finds the user that PostgreSQL runs as when this process is root's.
fn unprivileged() -> Result<Option<User>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    for name in ["postgres", "nobody"] {
        if let Some(user) = User::from_name(name).with_context(|| format!("failed to look up {name}"))? {
            return Ok(Some(user));
        }
    }
    bail!("PostgreSQL refuses to run as root, and there is neither a user postgres nor a user nobody")
}

/// Returns whether Redis answers a ping.
fn pong(port: u16) -> Result<bool> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"PING\r\n")?;
    let mut answer = [0; 7];
    stream.read_exact(&mut answer)?;
    Ok(&answer == b"+PONG\r\n")
}

/// A port on loopback that nobody listens on just now.
fn free_port() -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("found no free port on 127.0.0.1")?;
    Ok(listener.local_addr()?.port())
}
