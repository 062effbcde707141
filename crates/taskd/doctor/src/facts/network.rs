//! The prerequisites for virtual IPs: interfaces, and the capabilities to change addresses.

use std::fs;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, getxattr, statvfs};
use rustix::process::geteuid;

/// The extended attribute in which `setcap` stores the capabilities of a binary.
const FILE_CAPABILITIES: &str = "security.capability";

/// Bits of the two capabilities, from `capability.h`.
const NET_ADMIN: u32 = 1 << 12;
const NET_RAW: u32 = 1 << 13;

/// Facts about this machine's network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Network {
    /// Names of all interfaces.
    pub(crate) interfaces: Vec<String>,
    /// Interfaces without `promote_secondaries`, on which removing a subnet's primary address also removes its other addresses.
    pub(crate) demoting: Vec<String>,
    /// True if the kernel's network settings are read-only, as in a container.
    pub(crate) settings_are_fixed: bool,
    /// True if this user is root.
    pub(crate) is_root: bool,
}

/// Reads the facts about the calling thread's network namespace.
pub(crate) fn read() -> Network {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
    let interfaces = names(&devices);
    let keeps = |interface: &str| {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/promote_secondaries");
        // An unreadable setting is not reported as a problem.
        fs::read_to_string(path).map_or(true, |value| value.trim() != "0")
    };
    let demoting = if keeps("all") {
        Vec::new()
    } else {
        interfaces.iter().filter(|interface| !keeps(interface)).cloned().collect()
    };
    let settings = statvfs("/proc/sys/net");
    Network {
        interfaces,
        demoting,
        settings_are_fixed: settings.is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY)),
        is_root: geteuid().is_root(),
    }
}

/// Returns the names in `/proc/net/dev`, which has two lines of headings.
fn names(devices: &str) -> Vec<String> {
    let lines = devices.lines().skip(2);
    lines.filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned())).collect()
}

/// Returns whether `setcap` has given the binary both capabilities that virtual IPs need, or `None` if the binary is missing.
pub(crate) fn has_file_capabilities(program: &Path) -> Option<bool> {
    program.try_exists().ok().filter(|exists| *exists)?;
    let mut value = [0_u8; 24];
    let length = getxattr(program, FILE_CAPABILITIES, &mut value[..]).unwrap_or(0);
    Some(permits(value.get(..length).unwrap_or_default()))
}

/// Returns true if the attribute permits both capabilities. Its layout is `struct vfs_cap_data` in the kernel's `capability.h`: a
/// magic number, then the lower half of the permitted set, both little-endian.
fn permits(value: &[u8]) -> bool {
    let permitted = value.get(4..8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_le_bytes);
    [NET_ADMIN, NET_RAW].iter().all(|bit| permitted & bit != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_as_the_kernel_lists_them() {
        let devices = "Inter-|   Receive\n face |bytes\n    lo: 10 20\neth0.7:1 2\n";
        assert_eq!(names(devices), ["lo", "eth0.7"]);
        assert!(read().interfaces.contains(&"lo".to_owned()));
    }

    #[test]
    fn capabilities_of_a_file() {
        // The values that `setcap cap_net_admin,cap_net_raw+ep` and `setcap cap_net_raw+ep` write.
        let both = [1, 0, 0, 2, 0, 0x30, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let raw = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert!(permits(&both) && !permits(&raw) && !permits(&[]));
        assert_eq!(has_file_capabilities(Path::new("/nonexistent/taskd")), None);
    }
}
