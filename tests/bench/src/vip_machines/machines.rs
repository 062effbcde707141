//! Three machines and a client on one switch, and the faults of a machine.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use harness::Network;
use harness::cluster::Host;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::client::Client;

pub(super) const COUNT: usize = 3;
pub(super) const ADDRESSES: [Ipv4Addr; COUNT] =
    [Ipv4Addr::new(10, 99, 0, 1), Ipv4Addr::new(10, 99, 0, 2), Ipv4Addr::new(10, 99, 0, 3)];
pub(super) const NAMES: [&str; COUNT] = ["n1", "n2", "n3"];
pub(super) const VIP: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 200);
const CLIENT: (&str, Ipv4Addr) = ("client", Ipv4Addr::new(10, 99, 0, 100));
/// The host of [`Network`] that has the switch ports, which are named after the machines.
const SWITCH: &str = "net";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The machine is disconnected, and then its processes are killed, so that its peers receive no reset.
    PowerLoss,
    /// The services stop gracefully, and then the machine is disconnected.
    Reboot,
    /// The machine's switch port is disabled.
    CarrierLoss,
}

/// The role of the machine that fails.
#[derive(Clone, Copy, Debug)]
pub(super) struct Role {
    /// Whether the machine holds the virtual IP.
    pub(super) holds: bool,
    /// Whether the machine runs ZooKeeper's leader.
    pub(super) leads: bool,
}

/// The software that keeps the virtual IP on the machines.
pub(super) trait Group {
    /// Returns a machine that has `role`, after moving the address if necessary.
    fn select(&mut self, role: Role, client: &Client) -> Result<usize>;

    /// Stops a machine's services gracefully, in the same order as systemd.
    fn shut_down(&mut self, machine: usize) -> Result<()>;

    /// Returns the time after a fault by which an affected holder has lost the address.
    fn detection_time(&self) -> Duration;

    /// Restarts the processes that `fault` killed, and waits until the machine has rejoined.
    fn recover(&mut self, machine: usize, fault: Fault) -> Result<()>;
}

#[derive(Clone, Debug)]
pub(super) struct Machines(Arc<Network>);

impl Machines {
    /// Creates the machines. `number` distinguishes them from others of this process.
    pub(super) fn create(number: usize) -> Result<Self> {
        let hosts = NAMES.into_iter().zip(ADDRESSES).chain([CLIENT]);
        let hosts: Vec<_> = hosts.map(|(name, address)| (name.to_owned(), address)).collect();
        Ok(Self(Arc::new(Network::create(number, &hosts)?)))
    }

    pub(super) fn host(&self, machine: usize) -> Host {
        Host::on(&self.0, NAMES[machine])
    }

    pub(super) fn client(&self) -> Host {
        Host::on(&self.0, CLIENT.0)
    }

    pub(super) fn fail(&self, machine: usize, fault: Fault) -> Result<()> {
        let name = NAMES[machine];
        if fault == Fault::CarrierLoss {
            return self.0.ip(SWITCH, &format!("link set {name} down\n"));
        }
        self.0.ip(SWITCH, &format!("link set {name} nomaster\n"))?;
        for pid in self.0.pids(name) {
            // The process may have exited with its parent.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        Ok(())
    }

    pub(super) fn repair(&self, machine: usize, fault: Fault) -> Result<()> {
        let name = NAMES[machine];
        if fault == Fault::CarrierLoss {
            return self.0.ip(SWITCH, &format!("link set {name} up\n"));
        }
        // A machine boots without the virtual IP.
        let address = ADDRESSES[machine];
        self.0.ip(name, &format!("address flush dev eth0\naddress add {address}/24 dev eth0\n"))?;
        self.0.ip(SWITCH, &format!("link set {name} master br0\n"))
    }
}
