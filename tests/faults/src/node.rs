//! A node, on a host of its own, which can be started again and again.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use checkers::history::{End, Life, Timing};
use harness::cluster::{self, Host, NodeConfig};
use harness::{Interrupt, forget_clock, process, usage};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lab::ZOOKEEPER_PORT;
use crate::machine::Machine;
use crate::time::boot_ns;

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
pub(crate) const NOBODY: u32 = 65_534;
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
    /// Number of finished tasks, failed tasks and outputs that it retains; none for more than a run has.
    pub(crate) retention: Option<usize>,
    /// `true`: the node manages real addresses. It runs as nobody, with rights over its network only, and records no history.
    pub(crate) holds_addresses: bool,
}

/// A node with the histories of its incarnations. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    address: Ipv4Addr,
    dir: PathBuf,
    /// Ends of all earlier incarnations.
    ends: Vec<End>,
    /// Only a build with failpoints can record a history.
    records_history: bool,
    node: cluster::Node,
    /// Its own disk and program, unless it holds addresses. After the process.
    machine: Option<Machine>,
}

impl Node {
    /// Writes its configuration; starts nothing.
    pub(crate) fn prepare(
        dir: &Path,
        program: &Program,
        (name, address): &(String, Ipv4Addr),
        host: Host,
        hosts: &str,
        timing: Timing,
    ) -> Result<Self> {
        let data = dir.join(name);
        let mut config = NodeConfig::new(name, &format!("{address}:{PORT}"), hosts, &data);
        config.set("node.insecure", "true");
        for (key, time) in
            [("session_timeout", timing.timeout), ("tick", timing.tick), ("margin", timing.margin)]
        {
            config.set_quoted(&format!("coordination.{key}"), format!("{}ms", time.as_millis()));
        }
        config.set_quoted("tasks.fence_after", "10s");
        config.set_quoted("tasks.heartbeat", "500ms");
        config.set_quoted("tasks.kill_grace", "500ms");
        config.set("tasks.retention_count", &program.retention.unwrap_or(60_000).to_string());
        if let Some(count) = program.retention {
            config.set("tasks.failed_retention_count", &count.to_string());
            config.set("tasks.output_retention_count", &count.to_string());
        }
        let (mut node, machine) = if program.holds_addresses {
            config.set_quoted("vip.backend", "netlink");
            fs::create_dir_all(&data)?;
            std::os::unix::fs::chown(&data, Some(NOBODY), Some(NOBODY))?;
            let mut node = cluster::Node::new(config, dir, Path::new("setpriv"), host)?;
            // `--pdeathsig` again, because changing the user clears it.
            let options = format!(
                "--reuid {NOBODY} --regid {NOBODY} --clear-groups --inh-caps {RIGHTS} --ambient-caps {RIGHTS} \
                 --bounding-set {RIGHTS} --pdeathsig KILL --"
            );
            node.arguments.splice(
                ..0,
                options.split(' ').map(str::to_owned).chain([program.taskd.display().to_string()]),
            );
            (node, None)
        } else {
            config.unset("vip.backend");
            let machine = Machine::prepare(&data, &dir.join("programs").join(name), &program.taskd)?;
            (cluster::Node::new(config, dir, &machine.program, host)?, Some(machine))
        };
        node.environment.insert(failpoints::SPEC_VAR.to_owned(), program.failpoints.clone());
        if let Some(faketime) = &program.faketime {
            node.use_clock(faketime)?;
        }
        Ok(Self {
            name: name.clone(),
            address: *address,
            dir: dir.to_owned(),
            ends: Vec::new(),
            records_history: machine.is_some(),
            node,
            machine,
        })
    }

    /// Changes the configuration of its next start.
    pub(crate) fn configure(&mut self, change: &dyn Fn(&mut NodeConfig)) -> Result<()> {
        self.node.configure(change)
    }

    /// Mounts `source` at `target` for every start. Only the node sees it, because `ip netns exec` creates a mount namespace.
    pub(crate) fn bind(&mut self, source: &Path, target: &Path) {
        let script = Path::new(r#"mount -n --bind "$0" "$1" && shift && exec "$@""#);
        let program = std::mem::replace(&mut self.node.program, "sh".into());
        let prefix = [Path::new("-c"), script, source, target, &program];
        self.node.arguments.splice(..0, prefix.map(|argument| argument.display().to_string()));
    }

    /// Gives the node a boot ID of its own from its next start on.
    pub(crate) fn use_boot_id(&mut self) -> Result<()> {
        self.bind(&self.boot_id_path(), Path::new("/proc/sys/kernel/random/boot_id"));
        self.change_boot_id()
    }

    /// Replaces the ID from [`use_boot_id`](Self::use_boot_id), as a reboot does.
    pub(crate) fn change_boot_id(&self) -> Result<()> {
        Ok(fs::write(self.boot_id_path(), fs::read("/proc/sys/kernel/random/uuid")?)?)
    }

    fn boot_id_path(&self) -> PathBuf {
        self.dir.join(format!("{}.boot", self.name))
    }

    /// Sets an environment variable for every start. The node's commands inherit it.
    pub(crate) fn set_variable(&mut self, name: &str, value: String) {
        self.node.environment.insert(name.to_owned(), value);
    }

    /// Removes the variables that a production build rejects.
    pub(crate) fn disable_failpoints(&mut self) {
        self.records_history = false;
        self.node.environment.remove(failpoints::SPEC_VAR);
    }

    /// Starts its next life.
    pub(crate) fn start(&mut self) -> Result<()> {
        let history =
            self.records_history.then(|| (failpoints::HISTORY_VAR, self.history_path(self.ends.len())));
        self.node.start_with(|mut command| {
            command.envs(history);
            command
        })
    }

    /// Returns its `IP:PORT`.
    pub(crate) fn listen(&self) -> &str {
        &self.node.address
    }

    /// Returns the path of its log.
    pub(crate) fn log(&self) -> &Path {
        self.node.process.log()
    }

    /// Its disk and its program.
    pub(crate) fn machine(&self) -> Result<&Machine> {
        self.machine.as_ref().with_context(|| format!("{} has no disk of its own", self.name))
    }

    /// Replaces its program. A running daemon is not restarted.
    pub(crate) fn upgrade(&mut self, program: &Path) -> Result<()> {
        self.machine.as_mut().context("the node has no program of its own")?.upgrade(program)
    }

    /// Returns the process ID of the daemon, if it is running.
    pub(crate) fn pid(&self) -> Option<i32> {
        self.node.process.pid().ok()
    }

    /// Starts one more node on the same host from a copy of its data directory, as whoever clones a disk does. That must be
    /// refused while this one runs; what is wrong if it is not.
    pub(crate) fn start_copy(&self, interrupt: &Interrupt) -> Result<Option<String>> {
        let id = format!("{}-copy", self.name);
        let copy = self.dir.join(&id);
        // What ends meanwhile is missed, and makes no difference.
        let _ = process::run(Command::new("cp").arg("-a").arg(&self.node.data_dir).arg(&copy), "");
        let mut config = self.node.config().renamed(&id, &format!("{}:{}", self.address, PORT + 1), &copy);
        config.set_quoted("node.socket", "");
        let mut twin = cluster::Node::new(config, &self.dir, &self.node.program, self.node.host.clone())?;
        twin.environment.clone_from(&self.node.environment);
        // The copy has the same mounts.
        let wrapper = &self.node.arguments[..self.node.arguments.len() - twin.arguments.len()];
        twin.arguments.splice(..0, wrapper.iter().cloned());
        twin.start()?;
        let pid = twin.process.pid()?;
        let ended = interrupt.until(REFUSED, || twin.process.ended());
        drop(twin);
        forget_clock(pid);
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
        let running = self.node.process.runs().then_some(End::Running);
        let life = |(life, end)| {
            let text = fs::read_to_string(self.history_path(life)).unwrap_or_default();
            Life::new(&*self.name, text, end)
        };
        self.ends.iter().copied().chain(running).enumerate().map(life).collect()
    }

    /// The epoch and the instant of the last effect that it had in its present life.
    pub(crate) fn last_effect(&self) -> Option<(u64, u64)> {
        if !self.node.process.runs() {
            return None;
        }
        let text = fs::read_to_string(self.history_path(self.ends.len())).ok()?;
        let line = text.lines().rfind(|line| line.contains(" effect epoch="))?;
        let (at_ns, rest) = line.split_once(" effect epoch=")?;
        Some((rest.split(' ').next()?.parse().ok()?, at_ns.parse().ok()?))
    }

    pub(crate) fn runs(&self) -> bool {
        self.node.process.runs()
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.node.process.signal(signal)
    }

    /// `kill -9`; its tasks' supervisors live on, as they should.
    pub(crate) fn kill(&mut self) -> Result<()> {
        if self.node.process.runs() {
            self.ends.push(End::Killed);
        }
        self.node.process.kill()
    }

    /// Kills every process on its host. All are paused first, so that none sees the end of another.
    pub(crate) fn kill_all(&mut self) -> Result<()> {
        self.signal_all(Signal::SIGSTOP);
        self.signal_all(Signal::SIGKILL);
        self.kill()
    }

    /// Sends a signal to every process on its host.
    pub(crate) fn signal_all(&self, signal: Signal) {
        for pid in self.node.host.pids() {
            // The process may have just exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// Returns the exit status, if the node has ended by itself.
    pub(crate) fn ended(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.node.process.ended()?;
        if let Some(status) = status {
            self.ends.push(if status.success() { End::Stopped } else { End::GaveUp });
        }
        Ok(status)
    }

    /// SIGTERM, and waits for the end.
    pub(crate) fn stop(&mut self) -> Result<Stopped> {
        let (at_ns, begun) = (boot_ns(), Instant::now());
        self.signal(Signal::SIGTERM)?;
        self.wait(at_ns, begun)
    }

    /// Waits for the end of one that was told at `at_ns`.
    pub(crate) fn wait(&mut self, at_ns: u64, begun: Instant) -> Result<Stopped> {
        self.wait_beside(&[], at_ns, begun)
    }

    /// Like [`wait`](Self::wait), on a host where the processes `others` keep running.
    pub(crate) fn wait_beside(&mut self, others: &[i32], at_ns: u64, begun: Instant) -> Result<Stopped> {
        self.node.process.pid()?;
        let status = self.node.process.wait(STOP_MAX.saturating_sub(begun.elapsed()))?;
        let took = begun.elapsed();
        self.ends.push(match status {
            None => End::Killed,
            Some(status) if status.success() => End::Stopped,
            Some(_) => End::GaveUp,
        });
        self.node.process.kill()?;
        let begun = Instant::now();
        let is_own = |pid: &i32| !others.contains(pid);
        let own = || Vec::from_iter(self.node.host.pids().into_iter().filter(is_own));
        let mut left = own();
        while !left.is_empty() && begun.elapsed() < GONE {
            std::thread::sleep(Duration::from_millis(10));
            left = own();
        }
        Ok(Stopped { took, at_ns, status, left: left.into_iter().map(name_of).collect() })
    }

    /// Sets its wall clock off by so many seconds.
    pub(crate) fn step_wall(&self, by_s: i64) -> Result<()> {
        self.node.clock()?.set(by_s)
    }

    /// Seconds of processor time that it has used.
    pub(crate) fn cpu_s(&self) -> Result<f64> {
        Ok(usage::cpu_time(self.node.process.pid()?)?.as_secs_f64())
    }

    /// The ZooKeeper servers that it has a connection to.
    pub(crate) fn servers(&self) -> Result<BTreeSet<Ipv4Addr>> {
        // Its own network's table.
        let table = fs::read_to_string(format!("/proc/{}/net/tcp", self.node.process.pid()?))?;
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
    if *state != "01" || u16::from_str_radix(port, 16).ok()? != ZOOKEEPER_PORT {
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
