//! A machine on which no node runs yet: the check before the first start, and the output during installation.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use certificates::{Authority, Participant};
use clock::{BootClock, Clock as _};
use harness::Disk;

use super::{Machine, finds, on_disk};
use crate::support::node::TASKD;

/// A typical custom systemd unit, written without the packaged one.
const UNIT: &str =
    "[Service]\nExecStart=/usr/bin/taskd serve --config /etc/taskd/taskd.toml --on-stop leave\n";

/// Writes a configuration file with the required settings and the lines `more`.
fn config(dir: &Path, data: &Path, more: &str) -> String {
    let file = dir.join("taskd.toml");
    let text = format!(
        "[node]\nid = \"n1\"\ndata_dir = {data:?}\n[coordination]\nembedded = true\n[access]\nopen = false\n{more}"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn what_is_wrong_with_a_machine_is_found_before_the_first_start() {
    let Some(machine) = Machine::new() else { return };
    let disk = on_disk();
    let data = disk.path().join("data");
    let (machine, dir) = (&machine, disk.path());
    let doctor = |more: &str| {
        let config = config(dir, &data, more);
        move || machine_only(machine, &[], &config)
    };
    finds(&[], doctor("[exec]\nallow = true\n"));

    let interface = "[vip]\nbackend = \"netlink\"\n[vip.interfaces]\nstorage = \"eth77\"\n";
    finds(&[("vip-interface-missing", "vip.interfaces.storage")], doctor(interface));
    finds(&[("config-invalid", "taskd config check")], doctor("[tasks]\nkill_grace = \"1h\"\n"));

    // A replaced binary has lost the capabilities that `setcap` gave it.
    let program = disk.path().join("taskd");
    fs::copy(TASKD, &program).unwrap();
    let capable = config(disk.path(), &data, "[vip]\nbackend = \"netlink\"\n");
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(disk.path(), open).unwrap();
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    finds(&[("vip-not-permitted", "setcap cap_net_admin,cap_net_raw+ep")], || {
        machine_only(machine, &nobody, &capable)
    });

    let abroad = Machine::new().unwrap();
    abroad.replace("/usr/share/zoneinfo");
    if fs::canonicalize("/etc/localtime").is_ok_and(|zone| zone.starts_with("/usr/share/zoneinfo")) {
        let plain = config(dir, &data, "");
        finds(&[("zone-missing", "apt install tzdata")], || machine_only(&abroad, &[], &plain));
    }

    machine.write("/etc/systemd/system/storage-tasks.service", UNIT);
    machine.write("/var/lib/dpkg/info/taskd.list", "/.\n/usr/bin/taskd\n");
    finds(
        &[
            ("debian-taskd", "apt remove taskd"),
            ("unit-kills-tasks", "KillMode=process"),
            ("unit-stays-down", "Restart=on-failure"),
            ("unit-not-delegated", "Delegate=yes"),
        ],
        doctor("[exec]\nallow = true\n[tasks]\non_stop = \"leave\"\n"),
    );
}

#[test]
fn a_certificate_that_others_refuse_or_soon_will_is_found() {
    let Some(machine) = Machine::new() else { return };
    let disk = on_disk();
    let data = disk.path().join("data");
    let now = BootClock.wall().0;
    let [ca, other] = [(); 2].map(|()| Authority::new(now).unwrap());
    let of = |ca: &Authority, to: &Participant, ago_days: u64| {
        ca.issue(to, 365, now - ago_days * 86_400_000).unwrap().bundle
    };
    let node = |id: &str| Participant::Node(id.parse().unwrap());
    let bundle = disk.path().join("node.pem");
    let doctor = |text: &str, mode: u32| {
        fs::write(&bundle, text).unwrap();
        fs::set_permissions(&bundle, PermissionsExt::from_mode(mode)).unwrap();
        let config = config(disk.path(), &data, &format!("[tls]\ncert = {bundle:?}\n"));
        let machine = &machine;
        move || machine_only(machine, &[], &config)
    };
    let good = of(&ca, &node("n1"), 0);
    finds(&[], doctor(&good, 0o600));
    finds(&[("certificate-readable", "chmod 600")], doctor(&good, 0o644));
    finds(&[("certificate-expires", "taskd cert node n1")], doctor(&of(&ca, &node("n1"), 340), 0o600));
    finds(&[("certificate-expired", "taskd cert node n1")], doctor(&of(&ca, &node("n1"), 366), 0o600));

    // The node would not start with these bundles.
    let strangers = of(&other, &node("n1"), 0);
    let parts = |text: &str| text.split_inclusive("-----END").map(str::to_owned).collect::<Vec<_>>();
    let with_part = |at: usize| {
        let mut mixed = parts(&good);
        mixed[at] = parts(&strangers)[at].clone();
        mixed.concat()
    };
    let rows = [
        (with_part(0), "the private key does not match"),
        (with_part(2), "CA"),
        (of(&ca, &node("n2"), 0), "n2"),
        (of(&ca, &Participant::Client("ada".parse().unwrap()), 0), "node.taskd"),
    ];
    for (text, says) in rows {
        let found = finds(&[("config-invalid", "taskd config check")], doctor(&text, 0o600));
        let problem = found.report["findings"][0]["problem"].as_str().unwrap();
        assert!(problem.contains("tls.cert") && problem.contains(says), "{problem}");
    }

    // Other users cannot read the key, which is not a finding.
    fs::set_permissions(disk.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let closed = config(disk.path(), &data, &format!("[tls]\ncert = {bundle:?}\n"));
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    let found = finds(&[], || machine_only(&machine, &nobody, &closed));
    assert!(found.report["unchecked"].to_string().contains("as root or as the node's user"), "{found:?}");
}

#[test]
fn a_disk_that_is_small_slow_or_in_memory_is_found() {
    let Some(machine) = Machine::new() else { return };
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let Some(_disk) = Disk::mount_or_skip(&data, 100 * 1024) else { return };
    let in_memory = config(dir.path(), &data, "");
    let expected = [("data-in-memory", "node.data_dir"), ("data-full", "df -h")];
    finds(&expected, || machine_only(&machine, &[], &in_memory));

    if !harness::process::succeeds(std::process::Command::new("strace").args(["-qq", "true"])) {
        return harness::skip("strace makes the disk slow: apt-get install strace");
    }
    let disk = on_disk();
    let slow = config(disk.path(), disk.path(), "");
    let delay = [
        "strace",
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fdatasync",
        "-e",
        "inject=fdatasync:delay_enter=200000",
    ];
    finds(&[("disk-slow", "node.data_dir")], || machine_only(&machine, &delay, &slow));
}

/// Checks only the machine, as the installation does. The exit code is 0 regardless of the findings.
fn machine_only(machine: &Machine, by: &[&str], config: &str) -> super::Diagnosis {
    let found = machine.doctor_by(by, &["--machine", "--config", config]);
    assert_eq!(found.code, 0);
    found
}
