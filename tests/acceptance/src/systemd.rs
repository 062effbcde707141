//! `cargo xtask acceptance systemd`: the unit of `etc/` under a real systemd, on a kernel with control groups of version 2.
//!
//! A Debian is made from its packages into a folder of the target directory, packed as the initial RAM disk of an emulated
//! machine without network or disks, and runs `guest.sh`. That prints a line for each check to the serial console. The emulator
//! needs no rights and no help of the processor, and is ended after [`BOOT_TO_OFF`].

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::process;
use nix::sys::signal::Signal;
use tooling::install;
use tooling::shell;
use tooling::workspace::{Profile, Workspace};

/// Has a systemd that knows `DelegateSubgroup=` (254).
const SUITE: &str = "trixie";
const PACKAGES: &str = "systemd,systemd-sysv,dbus,sudo,procps,linux-image-cloud-amd64";
/// Half of what is installed, and nothing that a test needs.
const LEFT_OUT: [&str; 7] = [
    "./boot",
    "./usr/lib/modules",
    "./usr/share/doc",
    "./usr/share/locale",
    "./usr/share/man",
    "./var/lib/apt",
    "./var/cache",
];
/// Longest that making the Debian may take; from a mirror nearby it takes a minute.
const MADE_WITHIN: Duration = Duration::from_secs(900);
/// Longest that the machine may run; all checks took four minutes on two busy cores.
const BOOT_TO_OFF: Duration = Duration::from_secs(1_200);
/// Begins a line with the end of a check.
const RESULT: &str = "RESULT ";
/// The last of the checks, made here: what the unit says while the machine goes down.
const GOING_DOWN: &str = "GOING DOWN";

pub(super) fn run(workspace: &Workspace, profile: Profile) -> Result<()> {
    install::emulator()?;
    let taskd = workspace.build_taskd(profile)?;
    // The Debian is kept for the next run.
    let dir = workspace.target.join("emulated-debian");
    let _lock = install::lock_directory(&dir)?;
    let root = dir.join("root");
    if !dir.join("made").exists() {
        make(&root)?;
        File::create(dir.join("made"))?;
    }
    furnish(&root, &workspace.root, &taskd)?;
    let scratch = workspace.run_dir()?;
    let disk = scratch.path().join("disk.cpio");
    pack(&root, &disk)?;
    let start = Instant::now();
    let console = emulate(&root, &disk, &dir.join("console.txt"))?;
    let (passed, failed) = judge(&console);
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), passed + failed.len(), failed.join("; "));
    }
    println!("{passed} checks of the unit under systemd passed in {} s", start.elapsed().as_secs());
    Ok(())
}

fn make(root: &Path) -> Result<()> {
    println!("making a Debian below {}", root.display());
    if root.exists() {
        removal::remove(root).with_context(|| format!("failed to remove {}", root.display()))?;
    }
    fs::create_dir_all(root)?;
    let mut command = Command::new("mmdebstrap");
    command
        .args(["--quiet", "--variant=minbase", "--format=directory", "--include", PACKAGES, SUITE])
        .arg(root);
    let made = process::output(&mut command, MADE_WITHIN)?;
    ensure!(made.status.success(), "mmdebstrap failed: {}", made.stderr.trim());
    for (file, line) in [
        ("passwd", "taskd:x:990:990::/var/lib/taskd:/usr/sbin/nologin\n"),
        ("group", "taskd:x:990:\n"),
        ("shadow", "taskd:!:20000::::::\n"),
    ] {
        let path = root.join("etc").join(file);
        let text = fs::read_to_string(&path)? + line;
        fs::write(&path, text)?;
    }
    Ok(())
}

/// Puts in what may have changed since the Debian was made.
fn furnish(root: &Path, tree: &Path, taskd: &Path) -> Result<()> {
    const GUEST: &str = "[Unit]\nAfter=dbus.service\n[Service]\nExecStart=/bin/sh /guest.sh\nStandardOutput=tty\n\
        StandardError=tty\nTTYPath=/dev/ttyS0\n";
    const CONFIG: &str = "[node]\nid = \"n1\"\n[coordination]\nembedded = true\n[exec]\nallow = true\n";
    let units = root.join("etc/systemd/system");
    let wanted = units.join("multi-user.target.wants");
    fs::create_dir_all(&wanted)?;
    fs::create_dir_all(root.join("etc/taskd"))?;
    fs::copy(tree.join("etc/taskd.service"), units.join("taskd.service"))?;
    fs::write(root.join("guest.sh"), concat!(include_str!("checks.sh"), include_str!("systemd/guest.sh")))?;
    fs::write(units.join("guest.service"), GUEST)?;
    fs::write(root.join("etc/taskd/taskd.toml"), CONFIG)?;
    // Or sudo looks for the machine's own name in vain.
    fs::write(root.join("etc/hostname"), "vm\n")?;
    fs::write(root.join("etc/hosts"), "127.0.0.1 localhost vm\n")?;
    let sudoers = root.join("etc/sudoers.d/taskd");
    fs::write(&sudoers, "taskd ALL=(ALL) NOPASSWD: ALL\n")?;
    fs::set_permissions(&sudoers, fs::Permissions::from_mode(0o440))?;
    for (target, link) in
        [("/sbin/init", root.join("init")), ("../guest.service", wanted.join("guest.service"))]
    {
        if fs::symlink_metadata(&link).is_err() {
            symlink(target, &link)?;
        }
    }
    let mut strip = Command::new("strip");
    strip.arg("--strip-debug").arg("-o").arg(root.join("usr/bin/taskd")).arg(taskd);
    shell::run("strip", &mut strip)
}

/// Packs the Debian as the kernel unpacks it.
fn pack(root: &Path, disk: &Path) -> Result<()> {
    let mut find = Command::new("find");
    find.current_dir(root).args([".", "("]);
    for (n, path) in LEFT_OUT.iter().enumerate() {
        find.args(&["-o", "-path", path][usize::from(n == 0)..]);
    }
    find.args([")", "-prune", "-o", "-print0"]).stdout(Stdio::piped());
    let mut found = find.spawn().context("failed to start find")?;
    let names = found.stdout.take().context("find has no output")?;
    let mut cpio = Command::new("cpio");
    cpio.current_dir(root).args(["--null", "--create", "--format=newc", "--quiet"]);
    cpio.stdin(names).stdout(File::create(disk)?);
    let packed = shell::run("cpio", &mut cpio);
    let listed = found.wait()?;
    packed?;
    ensure!(listed.success(), "find failed ({listed})");
    Ok(())
}

/// Runs the machine until it is off; what came over its console, which `log` keeps.
fn emulate(root: &Path, disk: &Path, log: &Path) -> Result<Vec<String>> {
    let kernel = fs::read_dir(root.join("boot"))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"vmlinuz-")))
        .context("the Debian has no kernel")?;
    let mut command = process::tied_to_us("qemu-system-x86_64", Signal::SIGKILL, None);
    command.args([
        "-accel",
        "tcg,thread=multi",
        "-smp",
        "2",
        "-m",
        "2048",
        "-nodefaults",
        "-display",
        "none",
    ]);
    command.args(["-no-reboot", "-serial", "stdio", "-net", "none", "-kernel"]).arg(kernel);
    command.arg("-initrd").arg(disk);
    command.args([
        "-append",
        "console=ttyS0 panic=-1 systemd.show_status=0 systemd.mask=serial-getty@ttyS0.service no_timer_check quiet",
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut machine = Machine(command.spawn().context("failed to start qemu-system-x86_64")?);
    let console = machine.0.stdout.take().context("the emulator has no output")?;
    let (sender, lines) = mpsc::channel();
    let reader = thread::spawn(move || {
        for line in BufReader::new(console).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let until = Instant::now() + BOOT_TO_OFF;
    let mut said = Vec::new();
    let in_time = loop {
        match lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                if line.contains(RESULT) {
                    println!("{line}");
                }
                said.push(line);
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break true,
            Err(mpsc::RecvTimeoutError::Timeout) => break false,
        }
    };
    drop(machine);
    let _ = reader.join();
    fs::write(log, said.join("\n"))?;
    let last = said.iter().rev().take(20).rev().cloned().collect::<Vec<_>>().join("\n");
    ensure!(in_time, "the machine was not off after {BOOT_TO_OFF:?}; it said last:\n{last}");
    Ok(said)
}

/// Ended with this process's interest in it.
#[derive(Debug)]
struct Machine(Child);

impl Drop for Machine {
    fn drop(&mut self) {
        // It may be off already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Counts the checks that passed, and lists the others.
fn judge(console: &[String]) -> (usize, Vec<String>) {
    let results = console.iter().filter_map(|line| Some(line.split_once(RESULT)?.1));
    let (passed, failed): (Vec<_>, Vec<_>) = results.partition(|result| result.starts_with("ok "));
    let mut failed: Vec<String> = failed.into_iter().map(str::to_owned).collect();
    let down = console.iter().position(|line| line.contains(GOING_DOWN));
    let after: Vec<_> = console.iter().skip(down.unwrap_or(console.len())).collect();
    let said = |text: &str| after.iter().any(|line| line.contains(text));
    if !said(ENDED) || said(LEFT) {
        failed.push(format!("a machine that goes down ends its tasks: {after:?}"));
        return (passed.len(), failed);
    }
    (passed.len() + 1, failed)
}

/// Messages of a daemon that ends its tasks, and of one that leaves them to its successor.
const ENDED: &str = "stopping signal=\"SIGINT\"";
const LEFT: &str = "leaving tasks running";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_failed_or_never_came_is_seen() {
        let lines = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
        let good = ["[ 1.0] noise", "RESULT ok one: x", GOING_DOWN, ENDED];
        assert_eq!(judge(&lines(&good)), (2, vec![]));
        assert_eq!(judge(&lines(&["RESULT FAILED (without x) one: y", GOING_DOWN, ENDED])).1.len(), 1);
        assert_eq!(judge(&lines(&good[..2])).1.len(), 1, "it never went down");
        assert_eq!(judge(&lines(&[GOING_DOWN, ENDED, LEFT])).1.len(), 1);
    }
}
