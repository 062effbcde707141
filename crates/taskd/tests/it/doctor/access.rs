//! A machine that is installed like the package, with TLS, has no findings. Each wrong owner, mode or user has one.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use certificates::{Authority, Participant};
use clock::{BootClock, Clock as _};

use super::{Machine, finds, on_disk};

const UNIT: &str = include_str!("../../../../../etc/taskd-node.service");
const CONFIG: &str = include_str!("../../../../../etc/debian/taskd.toml");
const RULES: &str = include_str!("../../../../../etc/access.toml");

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn everything_that_grants_access_is_checked() {
    let Some(machine) = Machine::new() else { return };
    let (top, disk) = (tempfile::tempdir().unwrap(), on_disk());
    let (etc, data) = (top.path().join("etc"), disk.path().join("data"));
    let ca_dir = machine.files.path().join(".config/taskd/ca");
    for (dir, mode) in
        [(top.path(), 0o755), (&etc, 0o755), (&etc.join("secrets"), 0o755), (&data, 0o711), (&ca_dir, 0o700)]
    {
        fs::create_dir_all(dir).unwrap();
        chmod(dir, mode);
    }
    let write = |path: &Path, text: &str, mode| {
        fs::write(path, text).unwrap();
        chmod(path, mode);
    };
    let now = BootClock.wall().0;
    let ca = Authority::new(now).unwrap();
    let bundle = ca.issue(&Participant::Node("n1".parse().unwrap()), 365, now).unwrap().bundle;
    let [file, rules, key, auth, secret] =
        ["taskd.toml", "access.toml", "node.pem", "auth", "secrets/db"].map(|name| etc.join(name));
    let ca_key = ca_dir.join("ca.pem");
    write(&rules, RULES, 0o644);
    write(&key, &bundle, 0o600);
    write(&auth, "digest:taskd:secret", 0o600);
    write(&secret, "password", 0o600);
    write(&ca_key, &ca.to_pem(), 0o600);
    let etc_name = etc.to_str().unwrap();
    let configure = |user: &str| {
        let text = CONFIG
            .replace("[node]", &format!("[node]\nid = 'n1'\ndata_dir = {data:?}"))
            .replace("[coordination]", "[coordination]\nauth_file = '/etc/taskd/auth'")
            .replace("[exec]", "[tls]\ncert = '/etc/taskd/node.pem'\n[exec]\nsecrets = '/etc/taskd/secrets'")
            .replace("taskd-task", user);
        write(&file, &text.replace("/etc/taskd", etc_name), 0o644);
    };
    configure("nobody");
    machine.write("/usr/lib/systemd/system/taskd-node.service", &UNIT.replace("/etc/taskd", etc_name));
    let unit = machine.files.path().join("usr/lib/systemd/system/taskd-node.service");
    let doctor = || machine.doctor(&["--machine", "--config", file.to_str().unwrap()]);
    let sound = finds(&[], doctor);
    assert!(!sound.report["unchecked"].to_string().contains("permissions"), "{sound:?}");

    // Faults with different findings are injected together, to save runs.
    let rounds: [&[(&Path, u32, &str)]; 3] = [
        &[
            (&file, 0o666, "file-writable"),
            (&key, 0o644, "certificate-readable"),
            (&auth, 0o644, "auth-file-readable"),
            (&secret, 0o644, "secret-readable"),
            (&ca_key, 0o644, "ca-key-readable"),
            (&data, 0o777, "data-writable-by-all"),
        ],
        &[(&rules, 0o666, "file-writable"), (top.path(), 0o777, "directory-writable")],
        &[(&unit, 0o666, "file-writable")],
    ];
    for faults in rounds {
        let before: Vec<_> =
            faults.iter().map(|(path, ..)| fs::metadata(path).unwrap().permissions()).collect();
        faults.iter().for_each(|(path, mode, _)| chmod(path, *mode));
        let expected: Vec<_> =
            faults.iter().map(|(path, _, id)| (*id, path.file_name().unwrap().to_str().unwrap())).collect();
        finds(&expected, doctor);
        faults.iter().zip(before).for_each(|((path, ..), mode)| chmod(path, mode.mode()));
    }

    configure("no-such-user");
    write(&auth, "no colon", 0o600);
    chown(&rules, Some(1), None).unwrap();
    let expected =
        [("exec-user-unknown", "exec.user"), ("auth-file-invalid", "digest:"), ("file-owner", "chown root")];
    finds(&expected, doctor);

    configure("root");
    write(&auth, "digest:taskd:secret", 0o600);
    chown(&rules, Some(0), None).unwrap();
    write(&rules, &format!("submitter = 'user:daemon'\n{RULES}"), 0o644);
    finds(&[("exec-user-privileged", "exec.user")], doctor);

    let push = etc.join("push");
    write(&push, "the secret of a webhook", 0o600);
    write(
        &rules,
        &format!("{RULES}\n[webhook.push]\njob = 'a'\nscheme = 'github'\nsecret_file = {push:?}"),
        0o644,
    );
    finds(&[("webhook-secret-exposed", "root")], doctor);
    configure("nobody");
    finds(&[], doctor);
    chmod(&push, 0o644);
    write(&secret, "the secret of a webhook", 0o600);
    finds(&[("secret-readable", "push"), ("webhook-secret-unusable", "reload")], doctor);
}
