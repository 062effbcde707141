//! Reboots of nodes on which a step relies on a setup.

use std::time::Duration;

use anyhow::Result;

use super::Maintenance;
use crate::lab::Lab;
use crate::tasks::STUCK;

/// The innermost step of each job.
const STEPS: [&str; 3] = ["dump", "restart", "switch"];
/// The deadline for the start of such a step. It is exceeded only while the cluster recovers from another fault.
const STARTED_WITHIN: Duration = Duration::from_secs(15);

/// The way in which a machine goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tasks::pipelines) enum Shutdown {
    Graceful,
    PowerCut,
}

impl Maintenance {
    /// Reboots the next node that starts one of [`STEPS`], and returns its name. Returns `None` if no node does so in time.
    pub(in crate::tasks::pipelines) fn reboot(
        &self,
        lab: &mut Lab,
        shutdown: Shutdown,
    ) -> Result<Option<String>> {
        let known = self.history()?.lines().count();
        let victim = lab.interrupt.until(STARTED_WITHIN, || {
            Ok(self.history()?.lines().skip(known).find_map(|line| {
                let words: Vec<_> = line.split(' ').collect();
                let [_, _, step, name, _, "start"] = words[..] else { return None };
                lab.nodes.iter().position(|node| node.name == name && STEPS.contains(&step))
            }))
        })?;
        let Some(victim) = victim else { return Ok(None) };
        let node = &mut lab.nodes[victim];
        if shutdown == Shutdown::Graceful {
            node.stop()?;
        }
        // No process of the previous boot may write a record after that of the reboot.
        lab.interrupt.poll("the end of a node's processes", STUCK, || {
            node.kill_all()?;
            Ok(lab.net.pids(&node.name).is_empty().then_some(()))
        })?;
        self.record(&format!("- - ! reboot {}", node.name))?;
        node.change_boot_id()?;
        node.start()?;
        Ok(Some(node.name.clone()))
    }
}
