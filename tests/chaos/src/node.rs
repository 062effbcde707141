//! A node, on a host of its own, which can be started again and again.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::{Daemon, Interrupt, Network, WallClock, process, usage};
use nix::sys::signal::Signal;

use crate::history::{End, Life, Timing};
use crate::machine::Machine;
use crate::time::boot_ns;
use crate::zookeeper;

pub(crate) const PORT: u16 = 10601;
/// A node's own promise is 5 s. After this it is killed, and that is a violation, too.
const STOP_MAX: Duration = Duration::from_secs(15);
/// Time for a copy of a node's data directory to be refused, which takes a fraction of a second on a quiet machine.
const REFUSED: Duration = Duration::from_secs(15);
/// Exit code of a daemon that its unit is to start again: sysexits' EX_UNAVAILABLE.
const UNAVAILABLE: i32 = 69;
/// Time for the kernel to be done with the processes of a daemon that has ended, on a busy machine. What is left on purpose
/// stays for longer.
const GONE: Duration = Duration::from_secs(2);

/// A user without rights, and what it is given.
const NOBODY: u32 = 65_534;
const NOBODY_TEXT: &str = "65534";
const RIGHTS: &str = "-all,+net_admin,+net_raw";

/// End of a node that was told to stop.
#[derive(Clone, Debug)]
pub(crate) struct Stopped {
    pub(crate) took: Duration,
    /// Time of the signal, on the boot-time clock.
    pub(crate) at_ns: u64,
    /// `None`: it had to be killed.
    pub(crate) status: Option<ExitStatus>,
    /// Processes that it left.
    pub(crate) left: Vec<String>,
}

/// Program and settings that all nodes share.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) taskd: PathBuf,
    /// Failpoints that are enabled, as in [`failpoints::SPEC_VAR`].
    pub(crate) failpoints: String,
    /// The library that sets its wall clock off, if anybody is to.
    pub(crate) faketime: Option<PathBuf>,
    /// More sections of its configuration.
    pub(crate) config: String,
    /// Number of finished tasks, failed tasks and outputs that it retains; none for more than a run has.
    pub(crate) retention: Option<usize>,
    /// `true`: the node runs as nobody, with no rights but those over its own network, and without a history.
    pub(crate) unprivileged: bool,
}

/// A node. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    program: Program,
    dir: PathBuf,
    wall: WallClock,
    /// Ends of all earlier incarnations.
    ends: Vec<End>,
    process: Daemon,
    /// Its own disk and program, unless it is unprivileged. After the process.
    machine: Option<Machine>,
}

impl Node {
    /// Writes its configuration; starts nothing.
    pub(crate) fn prepare(
        dir: &Path,
        program: &Program,
        name: &str,
        address: Ipv4Addr,
        hosts: &str,
        timing: Timing,
    ) -> Result<Self> {
        let retention = match program.retention {
            Some(count) => format!(
                "retention_count = {count}\nfailed_retention_count = {count}\noutput_retention_count = {count}\n"
            ),
            None => "retention_count = 60000\n".to_owned(),
        };
        // Its host has a network of its own, but this machine's /run: there it must not have the default socket.
        let config = format!(
            "[node]\nid = \"{name}\"\nlisten = \"{address}:{PORT}\"\nsocket = \"\"\ninsecure = true\n\
             data_dir = {data:?}\nslots = 8\n\
             [coordination]\nhosts = \"{hosts}\"\nroot = \"/taskd\"\nsession_timeout = \"{timeout}ms\"\n\
             tick = \"{tick}ms\"\nmargin = \"{margin}ms\"\n\
             [election]\nhold_down = \"1s\"\n\
             [exec]\nallow = true\n\
             [tasks]\nfence_after = \"10s\"\nheartbeat = \"500ms\"\nkill_grace = \"500ms\"\n{retention}\
             [log]\nlevel = \"info\"\n{more}",
            more = program.config,
            data = dir.join(name),
            timeout = timing.timeout.as_millis(),
            tick = timing.tick.as_millis(),
            margin = timing.margin.as_millis(),
        );
        fs::write(dir.join(format!("{name}.toml")), config)?;
        let wall = WallClock::create(dir.join(format!("{name}.wall")))?;
        if program.unprivileged {
            let data = dir.join(name);
            fs::create_dir_all(&data)?;
            std::os::unix::fs::chown(&data, Some(NOBODY), Some(NOBODY))?;
        }
        let (mut program, mut machine) = (program.clone(), None);
        if !program.unprivileged {
            let own = Machine::prepare(&dir.join(name), &dir.join("programs").join(name), &program.taskd)?;
            program.taskd.clone_from(&own.program);
            machine = Some(own);
        }
        let process = Daemon::new(name, dir.join(format!("{name}.log")));
        let (name, dir) = (name.to_owned(), dir.to_owned());
        Ok(Self { name, address, program, dir, wall, ends: Vec::new(), process, machine })
    }

    /// Starts its next life.
    pub(crate) fn start(&mut self, net: &Network) -> Result<()> {
        let mut command = self.command(net, &self.name);
        if !self.program.unprivileged {
            command.env(failpoints::HISTORY_VAR, self.history_path(self.ends.len()));
        }
        self.process.start(&mut command)?;
        self.wall.started(self.process.pid()?);
        Ok(())
    }

    /// The daemon with the configuration file of that name, on this node's host.
    fn command(&self, net: &Network, file: &str) -> Command {
        let mut command = if self.program.unprivileged {
            let mut command = net.command(&self.name, "setpriv");
            command.args([
                "--reuid",
                NOBODY_TEXT,
                "--regid",
                NOBODY_TEXT,
                "--clear-groups",
                "--inh-caps",
                RIGHTS,
            ]);
            // Once more, since a change of the user takes it away.
            command.args(["--ambient-caps", RIGHTS, "--bounding-set", RIGHTS, "--pdeathsig", "KILL", "--"]);
            command.arg(&self.program.taskd);
            command
        } else {
            net.command(&self.name, &self.program.taskd)
        };
        command
            .args(["serve", "--config"])
            .arg(self.dir.join(format!("{file}.toml")))
            .env(failpoints::SPEC_VAR, &self.program.failpoints)
            .env("NO_COLOR", "1")
            .stdin(Stdio::null());
        if let Some(faketime) = &self.program.faketime {
            command.envs(self.wall.environment(faketime));
        }
        command
    }

    /// Its disk and its program.
    pub(crate) fn machine(&self) -> Result<&Machine> {
        self.machine.as_ref().with_context(|| format!("{} has no disk of its own", self.name))
    }

    /// Starts one more node on the same host from a copy of its data directory, as whoever clones a disk does. That must be
    /// refused while this one runs; what is wrong if it is not.
    pub(crate) fn start_copy(&mut self, net: &Network, interrupt: &Interrupt) -> Result<Option<String>> {
        let (data, file) = (self.dir.join(&self.name), format!("{}-copy", self.name));
        let copy = self.dir.join(&file);
        // What ends meanwhile is missed, and makes no difference.
        let _ = process::run(Command::new("cp").arg("-a").arg(&data).arg(&copy), "");
        let config = fs::read_to_string(self.dir.join(format!("{}.toml", self.name)))?
            .replace(&format!("id = \"{}\"", self.name), &format!("id = \"{file}\""))
            .replace(&format!("{}:{PORT}", self.address), &format!("{}:{}", self.address, PORT + 1))
            .replace(&format!("data_dir = {data:?}"), &format!("data_dir = {copy:?}"));
        fs::write(self.dir.join(format!("{file}.toml")), config)?;
        let mut process = Daemon::new(&file, self.dir.join(format!("{file}.log")));
        process.start(&mut self.command(net, &file))?;
        self.wall.started(process.pid()?);
        let ended = interrupt.until(REFUSED, || process.ended());
        process.kill()?;
        let _ = removal::remove(&copy);
        Ok(match ended? {
            Some(status) if status.code() == Some(UNAVAILABLE) => None,
            Some(status) => Some(format!("a copy of {}'s data directory ended with {status}", self.name)),
            None => {
                Some(format!("a copy of {}'s data directory was not refused within {REFUSED:?}", self.name))
            }
        })
    }

    fn history_path(&self, life: usize) -> PathBuf {
        self.dir.join(format!("{}.{life}.history", self.name))
    }

    /// Returns the histories of all its incarnations.
    pub(crate) fn histories(&self) -> Vec<Life> {
        let running = self.process.runs().then_some(End::Running);
        let life = |(life, end)| {
            let text = fs::read_to_string(self.history_path(life)).unwrap_or_default();
            Life::new(&*self.name, text, end)
        };
        self.ends.iter().copied().chain(running).enumerate().map(life).collect()
    }

    /// The epoch and the instant of the last effect that it had in its present life.
    pub(crate) fn last_effect(&self) -> Option<(u64, u64)> {
        if !self.process.runs() {
            return None;
        }
        let text = fs::read_to_string(self.history_path(self.ends.len())).ok()?;
        let line = text.lines().rfind(|line| line.contains(" effect epoch="))?;
        let (at_ns, rest) = line.split_once(" effect epoch=")?;
        Some((rest.split(' ').next()?.parse().ok()?, at_ns.parse().ok()?))
    }

    pub(crate) fn runs(&self) -> bool {
        self.process.runs()
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.process.signal(signal)
    }

    /// `kill -9`; its tasks' supervisors live on, as they should.
    pub(crate) fn kill(&mut self) -> Result<()> {
        if self.process.runs() {
            self.ends.push(End::Killed);
        }
        self.process.kill()
    }

    /// Returns the exit status, if the node has ended by itself.
    pub(crate) fn ended(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.process.ended()?;
        if let Some(status) = status {
            self.ends.push(if status.success() { End::Stopped } else { End::GaveUp });
        }
        Ok(status)
    }

    /// SIGTERM, and waits for the end.
    pub(crate) fn stop(&mut self, net: &Network) -> Result<Stopped> {
        let (at_ns, begun) = (boot_ns(), Instant::now());
        self.signal(Signal::SIGTERM)?;
        self.wait(net, at_ns, begun)
    }

    /// Waits for the end of one that was told at `at_ns`.
    pub(crate) fn wait(&mut self, net: &Network, at_ns: u64, begun: Instant) -> Result<Stopped> {
        self.process.pid()?;
        let status = self.process.wait(STOP_MAX.saturating_sub(begun.elapsed()))?;
        let took = begun.elapsed();
        self.ends.push(match status {
            None => End::Killed,
            Some(status) if status.success() => End::Stopped,
            Some(_) => End::GaveUp,
        });
        self.process.kill()?;
        let begun = Instant::now();
        let mut left = net.pids(&self.name);
        while !left.is_empty() && begun.elapsed() < GONE {
            std::thread::sleep(Duration::from_millis(10));
            left = net.pids(&self.name);
        }
        Ok(Stopped { took, at_ns, status, left: left.into_iter().map(name_of).collect() })
    }

    /// Sets its wall clock off by so many seconds.
    pub(crate) fn step_wall(&self, by_s: i64) -> Result<()> {
        self.wall.set(by_s)
    }

    /// Seconds of processor time that it has used.
    pub(crate) fn cpu_s(&self) -> Result<f64> {
        Ok(usage::cpu_time(self.process.pid()?)?.as_secs_f64())
    }

    /// The ZooKeeper servers that it has a connection to.
    pub(crate) fn servers(&self) -> Result<BTreeSet<Ipv4Addr>> {
        // Its own network's table.
        let table = fs::read_to_string(format!("/proc/{}/net/tcp", self.process.pid()?))?;
        Ok(table.lines().filter_map(established).collect())
    }

    /// Waits until all of its connections to ZooKeeper are to this server.
    pub(crate) fn settles_on(
        &self,
        server: Ipv4Addr,
        within: Duration,
        interrupt: &Interrupt,
    ) -> Result<bool> {
        let settled =
            interrupt.until(within, || Ok((self.servers()? == BTreeSet::from([server])).then_some(())))?;
        Ok(settled.is_some())
    }
}

/// The remote address of a line of `/proc/net/tcp`, if it is an established connection to a ZooKeeper server.
fn established(line: &str) -> Option<Ipv4Addr> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (remote, state) = (fields.get(2)?, fields.get(3)?);
    let (address, port) = remote.split_once(':')?;
    if *state != "01" || u16::from_str_radix(port, 16).ok()? != zookeeper::PORT {
        return None;
    }
    // In the machine's own byte order.
    Some(Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes()))
}

fn name_of(pid: i32) -> String {
    format!("{pid} ({})", process::command_line(pid).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn established_connections_to_zookeeper_are_found() {
        // 0x08e9 is 2281; 0b 00 63 0a backwards is 10.99.0.11 on a little-endian machine.
        let address = format!("{:08X}", u32::from_ne_bytes([10, 99, 0, 11]));
        let line = |port: &str, state: &str| {
            format!("   0: 0100007F:9C40 {address}:{port} {state} 00000000:00000000")
        };
        assert_eq!(established(&line("08E9", "01")), Some(Ipv4Addr::new(10, 99, 0, 11)));
        assert_eq!(established(&line("08E9", "02")), None, "it is connecting");
        assert_eq!(established(&line("2969", "01")), None, "that is a node");
        assert_eq!(established("  sl  local_address rem_address   st tx_queue rx_queue"), None);
    }
}
