//! The files of the package, laid out as on the machine that will have them.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::process;

use super::{NAME, Release};
use crate::shell;
use crate::workspace::Workspace;

/// Longest time that the program may take to write its pages or a script.
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);

/// Entries of `docs/` that the package omits: pages for contributors, and mdBook's input and output.
const NOT_SHIPPED: [&str; 4] = ["internals", "SUMMARY.md", "book.toml", "book"];

/// Fields of the package that are the same for each release. `cargo deb` finds out which libraries the program needs.
const FIELDS: &str = r#"
changelog = "changelog"
section = "admin"
depends = "$auto, systemd | systemd-standalone-sysusers | systemd-sysusers"
conflicts = "taskd"
suggests = "taskd-zookeeper"
maintainer-scripts = "scripts"
extended-description = """
taskd runs on every node of a cluster. It runs each task on a node with a free
slot, reschedules the task if that node is lost, and keeps each virtual IP
address on one healthy node. A single machine needs only this package; a
cluster of several machines also needs ZooKeeper (taskd-zookeeper).

The package taskd is an unrelated program, the Taskwarrior server."""
"#;

/// The package's files, in a folder of their own.
#[derive(Debug)]
pub(super) struct Contents {
    stage: PathBuf,
    /// Paths without the leading slash.
    files: Vec<String>,
}

impl Contents {
    /// Lays out everything that the release has. Only an earlier release may lack manual pages or a default configuration.
    pub(super) fn lay_out(workspace: &Workspace, release: &Release, stage: &Path) -> Result<Self> {
        let mut contents = Self { stage: stage.to_owned(), files: Vec::new() };
        let program = contents.place("usr/bin/taskd")?;
        let mut strip = Command::new("strip");
        shell::run("strip", strip.arg("--strip-unneeded").arg("-o").arg(&program).arg(&release.program))?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let unit = fs::read_to_string(&release.unit)
            .with_context(|| format!("failed to read {}", release.unit.display()))?;
        contents.write(&format!("usr/lib/systemd/system/{NAME}.service"), &unit)?;
        contents.write(&format!("usr/lib/sysusers.d/{NAME}.conf"), &users(&unit))?;
        contents
            .copy(&workspace.root.join("etc/debian/keep-owners"), &format!("usr/lib/{NAME}/keep-owners"))?;
        contents.documents(workspace, release)?;
        contents.defaults(workspace, release, &program)?;
        contents.made_by(release, &program)?;
        contents.scripts(&workspace.root.join("etc/debian"))?;
        fs::write(stage.join("changelog"), changelog(&release.version)?)?;
        Ok(contents)
    }

    /// The path at which a file of the package is to be written.
    fn place(&mut self, path: &str) -> Result<PathBuf> {
        let place = self.stage.join("root").join(path);
        fs::create_dir_all(place.parent().context("a file of the package has no folder")?)?;
        self.files.push(path.to_owned());
        Ok(place)
    }

    fn write(&mut self, path: &str, text: &str) -> Result<()> {
        let place = self.place(path)?;
        fs::write(&place, text).with_context(|| format!("failed to write {}", place.display()))
    }

    fn copy(&mut self, from: &Path, path: &str) -> Result<()> {
        let place = self.place(path)?;
        fs::copy(from, place).map(drop).with_context(|| format!("failed to copy {}", from.display()))
    }

    /// What people read, and copy.
    fn documents(&mut self, workspace: &Workspace, release: &Release) -> Result<()> {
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
    fn defaults(&mut self, workspace: &Workspace, release: &Release, program: &Path) -> Result<()> {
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
    fn made_by(&mut self, release: &Release, program: &Path) -> Result<()> {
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
        for (shell, path) in [
            ("bash", "usr/share/bash-completion/completions/taskd"),
            ("zsh", "usr/share/zsh/vendor-completions/_taskd"),
            ("fish", "usr/share/fish/vendor_completions.d/taskd.fish"),
        ] {
            self.write(path, &process::run(Command::new(program).args(["completions", shell]), "")?)?;
        }
        Ok(())
    }

    /// What is run when the package is installed and removed.
    fn scripts(&self, from: &Path) -> Result<()> {
        let to = self.stage.join("scripts");
        fs::create_dir_all(&to)?;
        for script in ["postinst", "prerm", "postrm"] {
            fs::copy(from.join(script), to.join(script))
                .with_context(|| format!("failed to copy {}", from.join(script).display()))?;
        }
        Ok(())
    }

    /// The description that `cargo deb` reads.
    pub(super) fn manifest(&self, release: &Release) -> String {
        let mut text = format!(
            "[package]\nname = \"{NAME}\"\nversion = \"{}\"\nedition = \"2024\"\nlicense = \"MIT OR Apache-2.0\"\n\
             description = \"durable tasks and virtual IPs for a cluster\"\n\n[lib]\npath = \"lib.rs\"\n\n[workspace]\n\n\
             [package.metadata.deb]{FIELDS}maintainer = {:?}\nassets = [\n",
            release.version,
            maintainer(),
        );
        for file in &self.files {
            let runs = ["usr/bin/", "usr/lib/taskd-node/"].iter().any(|folder| file.starts_with(folder));
            let mode = if runs { "755" } else { "644" };
            let _ = writeln!(text, "  [\"root/{file}\", \"{file}\", \"{mode}\"],");
        }
        text + "]\n"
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

/// Who has made the package, by the variables that Debian's tools use.
pub(super) fn maintainer() -> String {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    format!("{} <{}>", variable("DEBFULLNAME", "taskd"), variable("DEBEMAIL", "taskd@packages.invalid"))
}

/// Debian's form of the changes. What a release changes stands in the project's history.
fn changelog(version: &str) -> Result<String> {
    let mut date = Command::new("date");
    date.args(["--utc", "--rfc-email"]);
    // So that a package can be made again, byte for byte.
    if let Ok(seconds) = std::env::var("SOURCE_DATE_EPOCH") {
        date.arg(format!("--date=@{seconds}"));
    }
    let date = process::run(&mut date, "")?;
    Ok(format!(
        "{NAME} ({version}-1) unstable; urgency=medium\n\n  * Release {version}.\n\n -- {}  {}\n",
        maintainer(),
        date.trim()
    ))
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
