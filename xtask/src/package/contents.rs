//! The package `taskd-node`: its files, laid out as they are installed, and its metadata.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::system::Package;
use super::{NAME, Release};
use crate::shell;
use crate::workspace::Workspace;

/// Longest time that the program may take to write its pages or a script.
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);

/// Entries of `docs/` that the package omits: pages for contributors, and mdBook's input and output.
const NOT_SHIPPED: [&str; 4] = ["internals", "SUMMARY.md", "book.toml", "book"];

/// The RPMs with the commands that the scripts in `etc/debian/` run.
const SCRIPT_TOOLS: &str = "coreutils, findutils, grep, sed, systemd";

const DESCRIPTION: &str = "\
taskd runs on every node of a cluster. It runs each task on a node with a free
slot, reschedules the task if that node is lost, and keeps each virtual IP
address on one healthy node. A single machine needs only this package; a
cluster of several machines also needs ZooKeeper (taskd-zookeeper).

The package taskd is an unrelated program, the Taskwarrior server.";

/// Stages the files in `stage/root`, and returns the package.
pub(super) fn stage(workspace: &Workspace, release: &Release, stage: &Path) -> Result<Package> {
    Contents { stage: stage.to_owned() }.lay_out(workspace, release)?;
    let glibc = release.glibc;
    Ok(Package {
        name: NAME,
        version: release.version.clone(),
        summary: "durable tasks and virtual IPs for a cluster".to_owned(),
        description: DESCRIPTION,
        license: "MIT OR Apache-2.0",
        is_native: true,
        root: stage.join("root"),
        scripts: workspace.root.join("etc/debian"),
        deb_relations: format!(
            "Depends: libc6 (>= {glibc}), systemd | systemd-standalone-sysusers | systemd-sysusers\n\
             Conflicts: taskd\n\
             Suggests: taskd-zookeeper"
        ),
        rpm_relations: format!(
            "Requires: glibc >= {glibc}, {SCRIPT_TOOLS}\n\
             Requires(post,preun): {SCRIPT_TOOLS}\n\
             Conflicts: taskd\n\
             Suggests: taskd-zookeeper"
        ),
    })
}

/// The package's files, in a folder of their own.
#[derive(Debug)]
struct Contents {
    stage: PathBuf,
}

impl Contents {
    /// Lays out everything that the release has. Only an earlier release may lack manual pages or a default configuration.
    fn lay_out(&self, workspace: &Workspace, release: &Release) -> Result<()> {
        let program = self.place("usr/bin/taskd")?;
        let mut strip = Command::new("strip");
        shell::run("strip", strip.arg("--strip-unneeded").arg("-o").arg(&program).arg(&release.program))?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let unit = fs::read_to_string(&release.unit)
            .with_context(|| format!("failed to read {}", release.unit.display()))?;
        self.write(&format!("usr/lib/systemd/system/{NAME}.service"), &unit)?;
        self.write(&format!("usr/lib/sysusers.d/{NAME}.conf"), &users(&unit))?;
        self.copy(&workspace.root.join("etc/debian/keep-owners"), &format!("usr/lib/{NAME}/keep-owners"))?;
        self.documents(workspace, release)?;
        self.defaults(workspace, release, &program)?;
        self.made_by(release, &program)
    }

    /// The path at which a file of the package is to be written.
    fn place(&self, path: &str) -> Result<PathBuf> {
        let place = self.stage.join("root").join(path);
        fs::create_dir_all(place.parent().context("a file of the package has no folder")?)?;
        Ok(place)
    }

    fn write(&self, path: &str, text: &str) -> Result<()> {
        let place = self.place(path)?;
        fs::write(&place, text).with_context(|| format!("failed to write {}", place.display()))
    }

    fn copy(&self, from: &Path, path: &str) -> Result<()> {
        let place = self.place(path)?;
        fs::copy(from, place).map(drop).with_context(|| format!("failed to copy {}", from.display()))
    }

    /// What people read, and copy.
    fn documents(&self, workspace: &Workspace, release: &Release) -> Result<()> {
        let (root, doc) = (&workspace.root, format!("usr/share/doc/{NAME}"));
        self.copy(&root.join("etc/debian/copyright"), &format!("{doc}/copyright"))?;
        if let Some(origins) = &release.origins {
            if let Some(list) = &origins.list {
                self.copy(list, &format!("{doc}/taskd.cdx.json"))?;
            }
            self.copy(&origins.licences, &format!("{doc}/third-party-licences"))?;
        }
        if !release.is_current {
            return Ok(());
        }
        for (source, name) in manual(root)? {
            self.copy(&source, &format!("{doc}/{name}"))?;
        }
        for example in [
            "taskd.toml",
            "access.toml",
            "taskd-node.service.d/no-exec.conf.example",
            "prometheus/taskd.rules.yml",
            "grafana/taskd.json",
        ] {
            self.copy(&root.join("etc").join(example), &format!("{doc}/examples/{example}"))?;
        }
        Ok(())
    }

    /// The configuration of a first installation, which `postinst` copies. An older program that does not know its keys comes
    /// without one.
    fn defaults(&self, workspace: &Workspace, release: &Release, program: &Path) -> Result<()> {
        const OPERATORS: &str = "operator = [\"user:root\"]";
        let etc = workspace.root.join("etc");
        let access = fs::read_to_string(etc.join("access.toml"))?;
        ensure!(access.contains(OPERATORS), "etc/access.toml has no line {OPERATORS}");
        let access = access.replacen(OPERATORS, "operator = [\"user:root\", \"group:taskd\"]", 1);
        let config = etc.join("debian/taskd.toml");
        let mut print = Command::new(program);
        print.args(["serve", "--print-config", "--config"]).arg(&config);
        // The file that it names need not be on this machine.
        process::without_settings(&mut print).env("TASKD_ACCESS__FILE", etc.join("access.toml"));
        let known = process::output(&mut print, WRITTEN_WITHIN)?;
        if !known.status.success() {
            ensure!(!release.is_current, "the binary rejects etc/debian/taskd.toml: {}", known.stderr.trim());
            println!("omitting the default configuration: this binary rejects etc/debian/taskd.toml");
            return Ok(());
        }
        self.copy(&config, &format!("usr/share/{NAME}/taskd.toml"))?;
        self.write(&format!("usr/share/{NAME}/access.toml"), &access)
    }

    /// What the program writes itself: a page for each command, and completions.
    fn made_by(&self, release: &Release, program: &Path) -> Result<()> {
        let pages = self.stage.join("man1");
        let written = process::output(Command::new(program).arg("man").arg(&pages), WRITTEN_WITHIN)?;
        if !written.status.success() {
            ensure!(!release.is_current, "`taskd man` failed: {}", written.stderr.trim());
            println!("omitting manual pages and completions: this binary does not generate them");
            return Ok(());
        }
        for entry in fs::read_dir(&pages)? {
            let page = entry?.path();
            let name = page.file_name().unwrap_or_default().to_string_lossy();
            self.copy(&page, &format!("usr/share/man/man1/{name}"))?;
        }
        shell::run("gzip", Command::new("gzip").arg("-9nr").arg(self.stage.join("root/usr/share/man")))?;
        for (shell, path) in [
            ("bash", "usr/share/bash-completion/completions/taskd"),
            ("zsh", "usr/share/zsh/vendor-completions/_taskd"),
            ("fish", "usr/share/fish/vendor_completions.d/taskd.fish"),
        ] {
            self.write(path, &process::run(Command::new(program).args(["completions", shell]), "")?)?;
        }
        Ok(())
    }
}

/// Returns the files of the manual, each with its path below the package's documentation directory. The layout is that of `docs/`, so
/// that links between pages work.
fn manual(root: &Path) -> Result<Vec<(PathBuf, String)>> {
    let docs = root.join("docs");
    let mut files = Vec::from(["CHANGELOG.md", "SECURITY.md"].map(|name| (root.join(name), name.to_owned())));
    let mut open = vec![docs.clone()];
    while let Some(directory) = open.pop() {
        for entry in
            fs::read_dir(&directory).with_context(|| format!("failed to read {}", directory.display()))?
        {
            let path = entry?.path();
            let name = path.strip_prefix(&docs)?.to_string_lossy().into_owned();
            match path.is_dir() {
                _ if NOT_SHIPPED.contains(&name.as_str()) => {}
                true => open.push(path),
                false => files.push((path, name)),
            }
        }
    }
    files.sort();
    Ok(files)
}

/// The users that a unit needs: those of the tasks, and the daemon's own in units of older releases.
fn users(unit: &str) -> String {
    let mut users =
        "# Members of this group are operators of the local node: see /etc/taskd/access.toml.\ng taskd -\n\
        u taskd-task - \"taskd tasks\" /nonexistent /usr/sbin/nologin\n"
            .to_owned();
    if let Some(user) = unit.lines().find_map(|line| line.strip_prefix("User=")) {
        let _ = writeln!(users, "u {user} - \"taskd\" /var/lib/taskd /usr/sbin/nologin");
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_its_subdirectories_but_no_internals() {
        let files = manual(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..")).unwrap();
        let names: Vec<_> = files.iter().map(|(_, name)| name.as_str()).collect();
        for name in
            ["CHANGELOG.md", "SECURITY.md", "concepts/tasks.md", "guides/install.md", "reference/http.md"]
        {
            assert!(names.contains(&name), "{name} is missing from {names:?}");
        }
        assert!(!names.iter().any(|name| name.starts_with("internals")), "{names:?}");
    }
}
