//! The identifiers that distinguish a machine from a clone of its disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The `addr_assign_type` of an address that the kernel generates at every boot.
const RANDOM: &str = "1";

/// Returns the MAC addresses of the machine's network adapters. Unlike the DMI UUID, they are readable without root.
///
/// A container has no adapters. It is identified by the MAC addresses of its virtual interfaces, and by random ones only if it
/// has no others.
pub(crate) fn identifiers() -> BTreeSet<String> {
    identifiers_in(Path::new("/sys/class/net"))
}

fn identifiers_in(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let interfaces: Vec<_> = entries.map(|entry| entry.path()).collect();
    let is_stable = |it: &Path| read(it, "addr_assign_type").as_deref() != Some(RANDOM);
    let is_adapter = |it: &Path| it.join("device").exists() && is_stable(it);
    let preferences: [&dyn Fn(&Path) -> bool; 3] = [&is_adapter, &is_stable, &|_| true];
    let mut candidates = preferences.into_iter().map(|is_selected| -> BTreeSet<_> {
        interfaces.iter().filter(|it| is_selected(it)).filter_map(|it| mac(it)).collect()
    });
    candidates.find(|addresses| !addresses.is_empty()).unwrap_or_default()
}

fn mac(interface: &Path) -> Option<String> {
    // A bond gives its members the address of whichever one came up first.
    let address = read(interface, "bonding_slave/perm_hwaddr").or_else(|| read(interface, "address"));
    address.filter(|address| address.contains(|c| !matches!(c, '0' | ':')))
}

fn read(interface: &Path, attribute: &str) -> Option<String> {
    Some(fs::read_to_string(interface.join(attribute)).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identifiers_that_survive_a_reboot_are_used_if_there_are_any() {
        let dir = tempfile::tempdir().unwrap();
        let add = |files: &[(&str, &str)]| {
            for (path, content) in files {
                let path = dir.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{content}\n")).unwrap();
            }
        };
        let found = || Vec::from_iter(identifiers_in(dir.path()));
        add(&[("lo/address", "00:00"), ("br0/address", "02:03"), ("br0/addr_assign_type", RANDOM)]);
        assert_eq!(found(), ["02:03"]);
        add(&[("veth/address", "02:01")]);
        assert_eq!(found(), ["02:01"]);
        add(&[("usb0/address", "02:02"), ("usb0/device", ""), ("usb0/addr_assign_type", RANDOM)]);
        add(&[("eth0/address", "0a:01"), ("eth0/device", "")]);
        add(&[("eth1/address", "0a:01"), ("eth1/device", ""), ("eth1/bonding_slave/perm_hwaddr", "0a:02")]);
        assert_eq!(found(), ["0a:01", "0a:02"]);
    }
}
