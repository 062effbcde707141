//! Booted Debian machines on this one: containers with a systemd, mounts, processes and a network of their own.
//!
//! [`Debian`] is the system that all of them begin as, made once below the target folder. [`Machines`] boots some, each on a
//! copy that is gone afterwards, and joined by a bridge inside a network namespace: nothing of them reaches another network.
//! Packages come from a folder that was filled while the system was made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::namespace::Space;
use harness::process::{self, Output};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tooling::install;
use tooling::shell;
use tooling::workspace::Workspace;

/// The system's release if this machine runs no Debian itself. Otherwise the two are the same: a program that was built here needs
/// the C library of here, or a newer one.
const SUITE: &str = "trixie";
/// What a fresh server has beyond the smallest Debian, and Java, which is slow to install on every machine.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,procps,iproute2,sudo,ca-certificates,curl,less,\
    openssh-server,openssh-client,default-jre-headless";
/// Lets root of each machine reach the others by ssh, without a question: all have the same keys, and know them.
const SSH: &str = "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && \
    cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys && \
    cut -d ' ' -f 1,2 /etc/ssh/ssh_host_ed25519_key.pub | sed 's/^/* /' >/root/.ssh/known_hosts";
/// What the machines may install.
const OFFERED: &str = "zookeeperd prometheus jq python3-venv cron rpm";
/// The APT settings that the system inherits from this machine.
const DATE_SETTINGS: [&str; 2] = ["Acquire::Check-Valid-Until", "Acquire::Check-Date"];
/// The folder of the offered packages, inside.
const OFFERS: &str = "var/local/debian";
/// Longest that making the system may take; from a mirror nearby it takes two minutes.
const MADE_WITHIN: Duration = Duration::from_secs(900);
/// Longest that a boot may take; it takes a second on an idle machine.
const BOOTED_WITHIN: Duration = Duration::from_secs(90);
/// Longest that a shutdown may take: more than the units' own deadlines.
const OFF_WITHIN: Duration = Duration::from_secs(40);
/// The environment that a login of root has.
const ENVIRONMENT: [&str; 4] = [
    "HOME=/root",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG=C.UTF-8",
    "TERM=dumb",
];

/// The system that machines begin as.
#[derive(Clone, Debug)]
pub(super) struct Debian {
    root: PathBuf,
}

impl Debian {
    /// Finds the system below the target folder, or makes it.
    pub(super) fn make(workspace: &Workspace) -> Result<Self> {
        install::containers()?;
        let dir = workspace.target.join("machines");
        let _lock = install::lock_directory(&dir)?;
        let (root, made) = (dir.join("debian"), dir.join("made"));
        // One that was made otherwise is made anew.
        let recipe = format!("{}\n{PACKAGES}\n{OFFERED}\n{SSH}", suite());
        if fs::read_to_string(&made).is_ok_and(|made| made == recipe) {
            return Ok(Self { root });
        }
        fs::write(&made, "")?;
        if root.exists() {
            removal::remove(&root).with_context(|| format!("failed to remove {}", root.display()))?;
        }
        println!("making a Debian below {}", dir.display());
        fs::create_dir_all(&root)?;
        let offer = format!(
            "chroot \"$1\" apt-get install --quiet --quiet --yes --download-only {OFFERED} && \
             mkdir -p \"$1/{OFFERS}\" && mv \"$1\"/var/cache/apt/archives/*.deb \"$1/{OFFERS}\""
        );
        let mut command = Command::new("mmdebstrap");
        command.args(["--quiet", "--variant=minbase", "--format=directory", "--include", PACKAGES]);
        // A host that installs from a snapshot of the archive has APT settings for the snapshot's old dates.
        let dates = process::run(Command::new("apt-config").arg("dump").args(DATE_SETTINGS), "")?;
        command.args(dates.lines().map(|setting| format!("--aptopt={setting}")));
        command.arg(format!("--customize-hook={offer}"));
        command.arg(format!("--customize-hook=chroot \"$1\" sh -c \"mkdir -p -m 700 /root/.ssh && {SSH}\""));
        command.arg(suite()).arg(&root);
        let output = process::output(&mut command, MADE_WITHIN)?;
        ensure!(output.status.success(), "mmdebstrap failed: {}", output.stderr.trim());
        let packages = fs::File::create(root.join(OFFERS).join("Packages"))?;
        let mut index = Command::new("dpkg-scanpackages");
        index.args(["--multiversion", "."]).current_dir(root.join(OFFERS));
        shell::run("dpkg-scanpackages", index.stdout(packages).stderr(Stdio::null()))?;
        fs::write(root.join("etc/apt/sources.list"), format!("deb [trusted=yes] file:/{OFFERS} ./\n"))?;
        // Like a server in use, a machine has package lists.
        process::run(Command::new("chroot").arg(&root).args(["apt-get", "update"]), "")?;
        // Each machine gets an id of its own at its first start.
        fs::write(root.join("etc/machine-id"), "")?;
        fs::write(made, recipe)?;
        Ok(Self { root })
    }
}

/// The release of this machine's own Debian, or [`SUITE`].
fn suite() -> String {
    let about = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let value = |key: &str| {
        about.lines().find_map(|line| line.strip_prefix(key)).map(|value| value.trim_matches('"'))
    };
    match (value("ID="), value("VERSION_CODENAME=")) {
        (Some("debian"), Some(name)) => name.to_owned(),
        _ => SUITE.to_owned(),
    }
}

/// Booted machines. They are called n1, n2 and so on, and have the addresses 10.0.0.1, 10.0.0.2 and so on. Dropping them ends
/// everything that runs there, and removes their files.
#[derive(Debug)]
pub(super) struct Machines {
    running: Vec<Machine>,
    // Removed after the machines that use it.
    network: Space,
    debian: Debian,
    count: u8,
}

/// The state of a machine's files after a reboot.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disk {
    Kept,
    Wiped,
}

#[derive(Debug)]
struct Machine {
    /// `systemd-nspawn`.
    container: Child,
    /// Its first process, seen from outside.
    init: u32,
    files: PathBuf,
}

impl Machines {
    /// Boots `count` machines.
    pub(super) fn boot(debian: &Debian, count: u8) -> Result<Self> {
        let network = Space::add("machines")?;
        network.batch("link set lo up\nlink add bridge type bridge\nlink set bridge up\n")?;
        let mut machines = Self { running: Vec::new(), network, debian: debian.clone(), count };
        for number in 1..=count {
            let files = debian.root.with_file_name(format!("{}-n{number}", machines.network.name));
            let container = machines.start(number, &files)?;
            machines.running.push(Machine { container, init: 0, files });
        }
        for number in 1..=count {
            machines.booted(number)?;
        }
        Ok(machines)
    }

    fn booted(&mut self, number: u8) -> Result<()> {
        let until = Instant::now() + BOOTED_WITHIN;
        let machine = &mut self.running[usize::from(number) - 1];
        machine.init = loop {
            if let Some(init) = machine.first_process() {
                break init;
            }
            if let Some(status) = machine.container.try_wait()? {
                bail!("machine n{number} did not start ({status}): {}", process::tail(&machine.log(), 5));
            }
            ensure!(
                Instant::now() < until,
                "machine n{number} did not start: {}",
                process::tail(&machine.log(), 5)
            );
            thread::sleep(Duration::from_millis(20));
        };
        let ready = "until systemctl is-system-running --wait 2>/dev/null | grep -E 'running|degraded'; do sleep 0.1; done";
        self.done(number, ready, BOOTED_WITHIN).map(drop)
    }

    /// Shuts the machine `number` down, unless it is off, and boots it again.
    pub(super) fn reboot(&mut self, number: u8, disk: Disk) -> Result<()> {
        let index = usize::from(number) - 1;
        self.running[index].power_off()?;
        let files = &self.running[index].files;
        if let Disk::Wiped = disk {
            removal::remove(files)?;
        }
        self.running[index].container = self.start(number, files)?;
        self.booted(number)
    }

    /// Runs lines of a shell on the machine `number`, the first of which is 1, as root.
    pub(super) fn run(&self, number: u8, lines: &str, within: Duration) -> Result<Output> {
        let init = self.running[usize::from(number) - 1].first_process();
        let mut command = Command::new("nsenter");
        command.arg("--target").arg(init.with_context(|| format!("n{number} is off"))?.to_string());
        command.args(["--all", "env", "--ignore-environment", "--chdir=/root"]).args(ENVIRONMENT);
        // Killing nsenter would leave the shell running, with its output pipes open.
        command.args(["timeout", "--signal=KILL"]).arg(within.as_secs().to_string());
        process::output(command.args(["bash", "-c", lines]), within + OFF_WITHIN)
    }

    /// Runs lines as [`run`](Self::run) does, and returns their output. If they fail, that is an error.
    pub(super) fn done(&self, number: u8, lines: &str, within: Duration) -> Result<String> {
        let Output { status, stdout, stderr } = self.run(number, lines, within)?;
        ensure!(status.success(), "on n{number}, `{lines}` failed ({status}): {stdout}{}", stderr.trim());
        Ok(stdout)
    }

    /// Kills every process of the machine `number`, as a power failure would.
    pub(super) fn cut_power(&self, number: u8) -> Result<()> {
        let init = Pid::from_raw(self.running[usize::from(number) - 1].init.try_into()?);
        kill(init, Signal::SIGKILL).with_context(|| format!("failed to kill n{number}"))
    }

    /// The path, on this machine, of the file `path` on the machine `number`.
    pub(super) fn file(&self, number: u8, path: &str) -> PathBuf {
        let init = self.running[usize::from(number) - 1].init.to_string();
        Path::new("/proc").join(init).join("root").join(path.trim_start_matches('/'))
    }

    /// Starts the container of the machine `number`, whose changes are stored in `files`.
    fn start(&self, number: u8, files: &Path) -> Result<Child> {
        let Self { debian, network, count, .. } = self;
        let name = format!("n{number}");
        let (upper, root) = (files.join("upper"), files.join("root"));
        let units = upper.join("etc/systemd/system");
        let target = units.join("sysinit.target.d");
        for dir in [&target, &root, &files.join("work"), &files.join("groups")] {
            fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        }
        let others: String = (1..=*count).map(|n| format!("10.0.0.{n} n{n}\n")).collect();
        fs::write(upper.join("etc/hosts"), format!("127.0.0.1 localhost\n{others}"))?;
        fs::write(upper.join("etc/hostname"), format!("{name}\n"))?;
        let address = format!(
            "[Unit]\nDefaultDependencies=no\nBefore=sysinit.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\n\
             ExecStart=ip addr add 10.0.0.{number}/24 dev host0\nExecStart=ip link set host0 up\n"
        );
        fs::write(units.join("address.service"), address)?;
        fs::write(target.join("address.conf"), "[Unit]\nWants=address.service\n")?;
        // The copy is mounted where nobody else sees it, and so is gone with the last process there.
        // Without a control group of its own, its systemd would share one with those of other machines, and end their services.
        let boot = "mount -t overlay overlay -o \"lowerdir=$1,upperdir=$2/upper,workdir=$2/work\" \"$2/root\" && \
            mount -t cgroup2 cgroup2 \"$2/groups\" && mkdir \"$2/groups/$3\" && echo $$ >\"$2/groups/$3/cgroup.procs\" && \
            exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=pipe --network-bridge=bridge \
            --directory=\"$2/root\" --machine=\"$3\" --hostname=\"$4\"";
        let mut command = process::tied_to_us("nsenter", Signal::SIGKILL, None);
        command
            .arg(format!("--net=/run/netns/{}", network.name))
            .args(["unshare", "--mount", "sh", "-c", boot, "sh"]);
        command.arg(&debian.root).arg(files).arg(format!("{}-{name}", network.name)).arg(&name);
        let log = fs::File::create(files.join("console.txt"))?;
        // Also where this machine's own control groups are of version 1.
        command.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1").stdout(log.try_clone()?).stderr(log);
        command.spawn().context("failed to start systemd-nspawn")
    }
}

impl Machine {
    fn log(&self) -> PathBuf {
        self.files.join("console.txt")
    }

    /// The container's systemd, once it runs.
    fn first_process(&self) -> Option<u32> {
        let id = self.container.id();
        let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
        let mut children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
        children.find(|pid| {
            fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "systemd")
        })
    }

    /// Shuts the machine down, and removes its control groups.
    fn power_off(&mut self) -> Result<()> {
        // systemd-nspawn translates the signal into a shutdown.
        process::stop(&mut self.container, Signal::SIGTERM, OFF_WITHIN)?;
        let groups = "mount -t cgroup2 cgroup2 \"$1/groups\" && find \"$1/groups/$2\" -depth -type d -delete";
        let name = self.files.file_name().unwrap_or_default();
        let mut remove = Command::new("unshare");
        remove.args(["--mount", "sh", "-c", groups, "sh"]).arg(&self.files).arg(name);
        ensure!(process::succeeds(&mut remove), "failed to remove the control groups of {}", name.display());
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.power_off() {
            eprintln!("warning: {error:#}");
        }
        if let Err(error) = removal::remove(&self.files) {
            eprintln!("warning: failed to remove {}: {error}", self.files.display());
        }
    }
}
