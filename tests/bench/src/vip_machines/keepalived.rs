//! keepalived on each machine, without preemption, which matches taskd's default of no failback.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use harness::cluster::RunDir;
use harness::{Daemon, Interrupt};

use super::client::Client;
use super::machines::{COUNT, Fault, Group, Machines, NAMES, Role, VIP};

/// Time after which a backup has missed three advertisements and taken over, or has joined the group.
const SETTLED: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Keepalived {
    daemons: Vec<Daemon>,
    machines: Machines,
    interrupt: Interrupt,
    dir: RunDir,
}

impl Keepalived {
    pub(super) fn start(machines: &Machines, dir: RunDir, interrupt: &Interrupt) -> Result<Self> {
        let daemons = NAMES.map(|name| Daemon::new(name, dir.path().join(format!("{name}.log")))).into();
        let mut group = Self { daemons, machines: machines.clone(), interrupt: interrupt.clone(), dir };
        (0..COUNT).try_for_each(|machine| group.launch(machine))?;
        interrupt.sleep(SETTLED)?;
        Ok(group)
    }

    fn launch(&mut self, machine: usize) -> Result<()> {
        let file = |extension| self.dir.path().join(NAMES[machine]).with_extension(extension);
        let config = format!(
            "vrrp_instance one {{\n  state BACKUP\n  nopreempt\n  interface eth0\n  virtual_router_id 51\n  \
             priority {}\n  advert_int 1\n  virtual_ipaddress {{\n    {VIP}/24 dev eth0\n  }}\n}}\n",
            150 - 10 * machine
        );
        fs::write(file("conf"), config)?;
        let mut command = self.machines.host(machine).command("keepalived");
        command.args(["--dont-fork", "--vrrp", "--log-console", "--use-file"]).arg(file("conf"));
        for (option, extension) in [("--pid", "pid"), ("--vrrp_pid", "vrrp")] {
            // The file of a killed process would prevent the start. At the first start, it does not exist.
            let _ = fs::remove_file(file(extension));
            command.arg(option).arg(file(extension));
        }
        self.daemons[machine].kill()?;
        self.daemons[machine].start(&mut command)
    }
}

impl Group for Keepalived {
    fn select(&mut self, role: Role, client: &Client) -> Result<usize> {
        let holder = client.holder(|_| true)?;
        // There is no ZooKeeper, so `leads` only chooses between the two backups.
        Ok(if role.holds { holder } else { (holder + 1 + usize::from(role.leads)) % COUNT })
    }

    fn shut_down(&mut self, machine: usize) -> Result<()> {
        self.daemons[machine].stop(SETTLED).map(drop)
    }

    fn detection_time(&self) -> Duration {
        SETTLED
    }

    fn recover(&mut self, machine: usize, fault: Fault) -> Result<()> {
        if fault != Fault::CarrierLoss {
            self.launch(machine)?;
        }
        self.interrupt.sleep(SETTLED)
    }
}
