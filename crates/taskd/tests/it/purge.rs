//! The purge of Debian's package deletes nothing on a mount or behind a link.

use std::fs;
use std::process::Command;

use nix::unistd::geteuid;

const POSTRM: &str = include_str!("../../../../etc/debian/postrm");

/// Creates the files of an installed package, and stubs of the commands that would change this machine.
const INSTALL: &str = r#"
mkdir -p bin volume etc/taskd run/taskd var/lib/taskd/runner/trash var/lib/taskd/keeper
touch volume/precious etc/taskd/taskd.toml var/lib/taskd/.hidden var/lib/taskd/keeper/log
for command in systemctl userdel groupdel getent; do ln -s /bin/true bin/$command; done
state=var/lib/taskd
"#;

/// Runs `script` and then a purge in a temporary directory and a mount namespace of their own. Returns the remaining files and
/// links, and the messages.
fn purge(script: &str) -> (Vec<String>, String) {
    let dir = tempfile::tempdir().unwrap();
    let mut postrm = POSTRM.to_owned();
    for top in ["etc", "var", "run"] {
        postrm = postrm.replace(&format!(" /{top}/"), &format!(" {}/{top}/", dir.path().display()));
    }
    for line in postrm.lines().filter(|line| line.starts_with("delete ") || line.starts_with("rm ")) {
        assert!(line.contains(dir.path().to_str().unwrap()), "this would change the machine: {line}");
    }
    fs::write(dir.path().join("postrm"), postrm).unwrap();
    let list = "find etc run var volume ! -type d -print0";
    let script = format!("{INSTALL}{script}\nPATH=$PWD/bin:$PATH sh postrm purge\n{list}");
    let mut shell = Command::new("unshare");
    let output = shell.args(["--mount", "sh", "-ec", &script]).current_dir(dir.path()).output().unwrap();
    let messages = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{script}: {messages}");
    let files = String::from_utf8(output.stdout).unwrap();
    let mut files: Vec<_> = files.split_terminator('\0').map(str::to_owned).collect();
    files.sort();
    assert_eq!(files.pop().as_deref(), Some("volume/precious"), "{script}");
    (files, messages)
}

#[test]
fn a_purge_crosses_no_mount_and_follows_no_link() {
    if !geteuid().is_root() {
        return harness::skip("only root can mount");
    }
    let rows: [(&str, &[&str], &str); 8] = [
        ("ln -s $PWD/volume $state/link; mkdir -p $state/a/b; chmod 0 $state/a", &[], ""),
        (
            "mkdir $state/orgs; touch $state/orgs/a $state/ca.pem etc/taskd/config",
            &["etc/taskd/config", "var/lib/taskd/ca.pem", "var/lib/taskd/orgs/a"],
            "",
        ),
        (
            "cd $state/runner; mkdir trash/m trash/mm; touch trash/mm/a ..b; ln -s $OLDPWD/volume link; cd $OLDPWD
             mount --bind volume $state/runner/trash/m",
            &["var/lib/taskd/runner/trash/m/precious"],
            "trash/m is a mount point",
        ),
        (
            "odd=$state/$(printf '%s\\n\\tc' '-a *[\\040'); mkdir -p \"$odd/m\"; mount --bind volume \"$odd/m\"",
            &["var/lib/taskd/-a *[\\040\n\tc/m/precious"],
            "is a mount point",
        ),
        ("mount --bind volume/precious $state/keeper/log", &["var/lib/taskd/keeper/log"], "log is a mount point"),
        ("mount --bind volume $state", &["var/lib/taskd/precious"], "lib/taskd is a mount point"),
        ("mv $state moved; ln -s $PWD/volume $state", &["var/lib/taskd"], "lib/taskd is a symbolic link"),
        (
            "mv var/lib var/real; ln -s real var/lib; mount --bind volume $state/keeper",
            &["var/lib", "var/real/taskd/keeper/precious"],
            "keeper is a mount point",
        ),
    ];
    for (script, remaining, message) in rows {
        let (files, messages) = purge(script);
        assert_eq!(files, remaining, "{script}: {messages}");
        assert!(
            messages.contains(message) && messages.is_empty() == message.is_empty(),
            "{script}: {messages}"
        );
    }
}
