//! A virtual IP, as the kernels of the nodes know it.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Daemon;

use super::lab::{Lab, NODES, succeed};

/// The address, and the node that is to hold it.
const VIP: &str = "10.99.0.201";
const HOLDER: &str = NODES[1];
/// Time for the address to come to its node.
const HELD: Duration = Duration::from_secs(30);

/// Has a node hold the address.
pub(super) fn hold(lab: &Lab) -> Result<()> {
    let file = lab.path("vips.toml");
    let vips = format!("vips = [{{ address = \"{VIP}/24\", interface = \"eth0\" }}]");
    fs::write(&file, format!("[service.storage]\n{vips}\npreferred = [\"{HOLDER}\"]\n"))?;
    lab.order(NODES[0], &["config", "apply", &file.to_string_lossy()])?;
    lab.wait(&format!("{VIP} on {HOLDER}"), HELD, |lab| has(lab, HOLDER))
}

/// Returns whether a node's kernel lists the address.
fn has(lab: &Lab, node: &str) -> Result<bool> {
    Ok(succeed(lab.net.command(node, "ip").args(["address", "show", "to", VIP]))?.contains(VIP))
}

/// What every node's kernel says of its addresses as soon as they change. Dropping it ends that.
pub(super) struct Address(Vec<(&'static str, Daemon)>);

impl Address {
    pub(super) fn watch(lab: &Lab) -> Result<Self> {
        let watch = |node| {
            let mut monitor = Daemon::new("ip monitor", lab.path(&format!("addresses-{node}")));
            monitor.start(lab.net.command(node, "ip").args(["-oneline", "monitor", "address"]))?;
            Ok((node, monitor))
        };
        Ok(Self(NODES.into_iter().map(watch).collect::<Result<_>>()?))
    }

    /// Checks that the address is on its node, has never been removed there, and has come to no other.
    pub(super) fn has_stayed(&self, lab: &Lab) -> Result<()> {
        for (node, monitor) in &self.0 {
            let is_holder = *node == HOLDER;
            ensure!(has(lab, node)? == is_holder, "{VIP} has moved: it should be on {HOLDER} alone");
            // While it stays, its lifetime is extended all the time.
            let heard = fs::read_to_string(monitor.log())?;
            let moved =
                heard.lines().find(|line| line.contains(VIP) && (!is_holder || line.contains("Deleted")));
            ensure!(moved.is_none(), "{VIP} should have stayed on {HOLDER}, and {node} says: {moved:?}");
        }
        Ok(())
    }
}
