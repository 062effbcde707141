//! Resource limits of whole tasks: whether this node can enforce them, and in which control groups.
//!
//! ```text
//! taskd.service        delegated, without processes of its own; its controllers are on while they are needed
//! ├─ supervisor        the daemon and the shims          (DelegateSubgroup= of the unit)
//! │  └─ taskd-…        a task without limits
//! └─ taskd-…           a task with limits
//! ```
//!
//! The kernel distributes memory only below a group that has no processes, so the daemon must be started in a subgroup of its
//! unit. If it moved itself there, systemd could not restart it while tasks run.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use ordered::CollectMap as _;
use proto::AttemptId;
use proto::task::Capability;

use crate::cgroup::{self, Group, Parent};

/// Extended attribute that systemd sets on the control group of a unit with `Delegate=`.
const DELEGATED: &str = "user.delegate";
/// Upper bound on the rounds of moving shims out of the systemd unit's own control group. Several rounds can be needed, because
/// shims can start new processes meanwhile.
const MOVES_MAX: usize = 10;

/// Resource limits for all processes of a task together: those that the node can enforce, and the control group for tasks with
/// such limits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Limits {
    parent: Option<Parent>,
    lacking: BTreeMap<Capability, String>,
}

/// The capability for each limit, with the cgroup controller that it requires.
const CONTROLLERS: [(Capability, &str); 3] =
    [(Capability::Memory, "memory"), (Capability::Cpu, "cpu"), (Capability::Processes, "pids")];

impl Limits {
    /// Returns a value for a node that cannot enforce any limit, for the reason `why`.
    pub(crate) fn none(why: &str) -> Self {
        let lacking = CONTROLLERS.map(|(capability, _)| (capability, why.to_owned()));
        Self { parent: None, lacking: lacking.into() }
    }

    /// Determines which limits this process can enforce, without changing anything. For `dir` see [`Parent::find`]. Blocking.
    pub(crate) fn find(dir: &Path) -> Self {
        match cgroup::own().and_then(|own| above(&own, dir)) {
            Ok((parent, lacking)) => Self { parent: Some(parent), lacking },
            Err(why) => Self::none(&why),
        }
    }

    /// Returns the reason why the node cannot enforce the limit behind `capability`; none if it can.
    pub(crate) fn lacks(&self, capability: Capability) -> Option<&str> {
        self.lacking.get(&capability).map(String::as_str)
    }

    /// Returns the control group for an attempt with limits. Turns on the kernel's controllers that enforce limits. Blocking.
    pub(crate) fn group(&self, attempt: AttemptId, dir: &Path) -> io::Result<Group> {
        let parent = self.parent.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let on = clear(parent.path()).and_then(|()| self.switch(parent, '+'));
        on.map_err(|error| {
            let what = format!("cannot enable cgroup controllers in {}: {error}", parent.path().display());
            io::Error::new(error.kind(), what)
        })?;
        parent.group(attempt, dir)
    }

    /// Turns off the kernel's controllers for limits, unless a task with limits is running. While they are on, systemd cannot start a unit
    /// without `DelegateSubgroup=`, such as that of an older release. Blocking.
    pub(crate) fn release(&self) {
        let Some(parent) = &self.parent else { return };
        if parent.is_unused()
            && let Err(error) = self.switch(parent, '-')
        {
            tracing::debug!(%error, "cannot disable the cgroup controllers for task limits");
        }
    }

    fn switch(&self, parent: &Parent, sign: char) -> io::Result<()> {
        let there = CONTROLLERS.iter().filter(|(capability, _)| self.lacks(*capability).is_none());
        let list: Vec<_> = there.map(|(_, controller)| format!("{sign}{controller}")).collect();
        cgroup::write(&parent.path().join("cgroup.subtree_control"), &list.join(" "))
    }
}

/// Returns the control group above `own`, if it is delegated to taskd, and the limits that cannot be enforced in it, with the
/// reasons.
fn above(own: &Path, dir: &Path) -> Result<(Parent, BTreeMap<Capability, String>), String> {
    let unit = own.parent().filter(|unit| is_delegated(unit)).ok_or(
        "taskd is not in a subgroup of a delegated cgroup: set Delegate=yes and \
         DelegateSubgroup=supervisor in its unit (requires systemd 254)",
    )?;
    let controllers =
        fs::read_to_string(unit.join("cgroup.controllers")).map_err(|error| error.to_string())?;
    let lacks = |controller: &str| controllers.split_whitespace().all(|there| there != controller);
    let lacking = CONTROLLERS.iter().filter(|(_, controller)| lacks(controller));
    let why = |controller| format!("the {controller} controller is not available in {}", unit.display());
    let lacking = lacking.map(|(capability, controller)| (*capability, why(controller))).collect_map();
    Ok((Parent::at(unit.to_owned(), dir)?, lacking))
}

fn is_delegated(group: &Path) -> bool {
    let mut value = [0; 8];
    rustix::fs::getxattr(group, DELEGATED, &mut value)
        .is_ok_and(|length| value.starts_with(b"1") && length == 1)
}

/// Moves shims out of the systemd unit's own control group into the group of this process. Shims are in the unit's group if an
/// older unit, without `DelegateSubgroup=`, has started them.
fn clear(unit: &Path) -> io::Result<()> {
    for _ in 0..MOVES_MAX {
        let there = fs::read_to_string(unit.join("cgroup.procs"))?;
        if there.is_empty() {
            return Ok(());
        }
        let own = cgroup::own().map_err(io::Error::other)?;
        for pid in there.lines() {
            // An error usually means that the process has exited meanwhile.
            let _ = cgroup::write(&own.join("cgroup.procs"), pid);
        }
    }
    Err(io::Error::other("new processes keep appearing in the cgroup"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_is_not_delegated_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (unit, own) = (dir.path().join("unit"), dir.path().join("unit/supervisor"));
        fs::create_dir_all(&own).unwrap();
        let why = above(&own, dir.path()).unwrap_err();
        assert!(why.contains("DelegateSubgroup="), "{why}");
        assert_eq!(fs::read_dir(&unit).unwrap().count(), 1, "nothing was made there");
        let limits = Limits::none(&why);
        assert_eq!(limits.lacks(Capability::Memory), Some(why.as_str()));
        assert_eq!(limits.lacks(Capability::MachineProcesses), None, "that is no limit");
    }
}
