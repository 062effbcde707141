//! Chooses how the processes of a task are contained, based on the configuration and on what the machine supports.

use nix::unistd::geteuid;
use rustix::thread::{CapabilitySet, capabilities};

use crate::cgroup::Parent;
use crate::options::PidNamespace;

/// The mechanisms that contain the processes of a task, so that none of them can outlive the attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Isolation {
    pub(crate) pid_namespace: bool,
    /// Control group below which every attempt gets a group, if control groups are used.
    pub(crate) groups: Option<Parent>,
    /// Message for the log if the mechanism is weaker than the requested one.
    pub(crate) fallback: Option<String>,
}

/// Chooses the strongest containment for a task's processes that is permitted and supported.
///
/// `namespaces` contains the reason if PID namespaces cannot be created.
pub(crate) fn choose(
    wanted: PidNamespace,
    namespaces: Result<(), &str>,
    groups: Result<Parent, String>,
) -> Isolation {
    let pid_namespace = wanted == PidNamespace::Auto && namespaces.is_ok();
    let mut messages = Vec::new();
    if let (PidNamespace::Auto, Err(why)) = (wanted, namespaces) {
        messages.push(format!("PID namespaces are unavailable for tasks because {why}"));
    }
    match &groups {
        _ if pid_namespace => {}
        Ok(_) => {
            messages.extend((!messages.is_empty()).then(|| "using one cgroup per task instead".to_owned()))
        }
        Err(why) => messages.push(format!(
            "cgroups are unavailable for tasks ({why}): do not kill a task's shim, because nothing \
             else tracks the task's processes"
        )),
    }
    let fallback = (!messages.is_empty()).then(|| messages.join("; "));
    // Control groups are kept as a fallback, since the kernel may still deny a namespace.
    Isolation { pid_namespace, groups: groups.ok(), fallback }
}

/// Checks that this process can create PID namespaces. The error is a message with the reason.
pub(crate) fn namespaces() -> Result<(), &'static str> {
    if !geteuid().is_root() {
        return Err("taskd is not running as root");
    }
    match capabilities(None) {
        Ok(own) if !own.effective.contains(CapabilitySet::SYS_ADMIN) => {
            Err("taskd is running as root without CAP_SYS_ADMIN (see CapabilityBoundingSet= in its unit)")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weaker_means_is_said_with_its_reason() {
        let (yes, no) = (|| Ok(Parent::default()), || Err("it is read-only".to_owned()));
        // Inputs: setting, root, cgroups. Expected: a namespace, a cgroup, a fallback message.
        let rows = [
            (PidNamespace::Auto, true, yes(), true, true, false),
            (PidNamespace::Auto, true, no(), true, false, false),
            (PidNamespace::Auto, false, yes(), false, true, true),
            (PidNamespace::Auto, false, no(), false, false, true),
            (PidNamespace::Never, true, yes(), false, true, false),
            (PidNamespace::Never, true, no(), false, false, true),
            (PidNamespace::Never, false, yes(), false, true, false),
        ];
        for (wanted, root, groups, namespace, group, said) in rows {
            let why = groups.clone().err();
            let got = choose(wanted, if root { Ok(()) } else { Err("it may not") }, groups);
            let outcome = (got.pid_namespace, got.groups.is_some(), got.fallback.is_some());
            assert_eq!(outcome, (namespace, group, said), "{wanted:?}, root {root}: {got:?}");
            if let (Some(said), Some(why)) = (got.fallback, why) {
                assert!(said.contains(&why), "{said}");
            }
        }
    }
}
