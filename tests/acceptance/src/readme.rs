//! `cargo xtask acceptance readme`: runs the README's examples on a booted Debian [machine](super::machines), which has no source
//! tree and no Rust toolchain. This module extracts the examples, and `readme/guest.sh` runs them and checks their results.

mod glibc;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use harness::process;
use tooling::workspace::{Profile, Workspace, prebuilt};
use tooling::{checkout, portable, sdk};

use crate::machines::{Debian, Machines};
use crate::{guide, package};

/// The machine's directory for the examples and the files to install.
const INPUTS: &str = "/srv/readme";
/// The number of checks in `guest.sh`.
const CHECKS: usize = 8;
/// The time limit for installing Debian's packages on a busy machine.
const INSTALLED_WITHIN: Duration = Duration::from_secs(600);

/// The files that `guest.sh` needs. Each is the first code block that follows a phrase of the README.
const BLOCKS: [(&str, &str); 6] = [
    ("pipeline.toml", "**A [scheduled pipeline]"),
    ("shop.py", "**A [Python task]"),
    ("python", "Install the SDK"),
    ("vip.toml", "**A [virtual IP]"),
    ("installation", "## Installation"),
    ("usage", "## Usage"),
];
/// The commands that `guest.sh` needs. Each is the first code span that starts with a prefix.
const SPANS: [(&str, &str); 4] = [
    ("apply", "taskd config apply"),
    ("run", "taskd job run"),
    ("dev", "taskd-worker dev"),
    ("vips", "taskd vip list"),
];

#[derive(Args, Debug)]
pub(super) struct Options {
    /// How to install taskd
    method: Method,
    /// With `cargo`: test DIR/bin/taskd from an earlier `cargo install --root DIR` instead of building it
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// With `deb`: build without optimization
    #[arg(long, conflicts_with = "root")]
    dev: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Method {
    /// Install the Debian package as the installation guide describes, and run the examples as root
    Deb,
    /// The same, with a binary that is built for the oldest supported C library and runs on it
    Glibc,
    /// Run the README's `cargo install --git` on the current commit, and run the examples as an unprivileged user
    Cargo,
}

pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let dir = workspace.run_dir()?;
    let examples = examples(&fs::read_to_string(workspace.root.join("README.md"))?)?;
    let (method, artifact) = match (options.method, &options.root) {
        (Method::Deb, _) => {
            ("deb", package::build(workspace, Profile::from_dev_flag(options.dev), dir.path())?)
        }
        (Method::Glibc, _) => {
            let build = || portable::build(workspace, workspace.cargo(&[]), "release");
            ("deb", package::around(workspace, &prebuilt()?.map_or_else(build, Ok)?, dir.path())?)
        }
        (Method::Cargo, Some(root)) => ("cargo", root.join("bin/taskd")),
        (Method::Cargo, None) => ("cargo", checkout::install(workspace)?),
    };
    // The wheel `taskd-node` is omitted, because `taskd-worker dev` would prefer its binary to the installed one.
    let wheel = sdk::build_wheel(workspace, dir.path())?;

    let machines = Machines::boot(&Debian::make(workspace)?, 1)?;
    let (start, inputs) = (Instant::now(), machines.file(1, INPUTS));
    fs::create_dir_all(&inputs)?;
    for (name, text) in examples {
        fs::write(inputs.join(name), text)?;
    }
    let name = artifact.file_name().context("an artifact has no file name")?;
    fs::copy(&artifact, inputs.join(name))
        .with_context(|| format!("failed to copy {}", artifact.display()))?;
    // cron provides the /etc/crontab that an example imports.
    let mut setup = format!(
        "set -e; cd {INPUTS}; chmod -R a+rX .; apt-get update; apt-get install -y --no-install-recommends python3-venv cron jq\n"
    );
    if options.method != Method::Cargo {
        let page = fs::read_to_string(workspace.root.join("docs/guides/install.md"))?;
        setup += &guide::steps(&page, "One machine", &[1])?[0].script;
    }
    machines.done(1, &setup, INSTALLED_WITHIN)?;
    provide_sdk(&machines, &wheel)?;
    if options.method == Method::Glibc {
        glibc::switch(workspace, &machines, dir.path())?;
    }
    package::check(&machines, include_str!("readme/guest.sh"), &format!("{method} {INPUTS}"), CHECKS)?;
    if options.method == Method::Glibc {
        glibc::verify(&machines)?;
    }
    println!("{CHECKS} checks of the README's examples passed in {} s", start.elapsed().as_secs());
    Ok(())
}

/// Copies the SDK's wheel and the dependencies of the README's example to the machine, which has no network.
fn provide_sdk(machines: &Machines, wheel: &Path) -> Result<()> {
    let version = machines.done(1, "python3 --version | cut -d ' ' -f 2", INSTALLED_WITHIN)?;
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "download", "--only-binary", ":all:", "--python-version", version.trim()]);
    // pip resolves links, and would not follow the one that leads into the machine.
    let wheels = wheel.with_file_name("wheels");
    process::run(pip.arg("--dest").arg(&wheels).arg(format!("{}[pydantic]", wheel.display())), "")?;
    let mut copy = Command::new("install");
    copy.args(["--mode=644", "--target-directory"]).arg(machines.file(1, INPUTS));
    for entry in fs::read_dir(wheels)? {
        copy.arg(entry?.path());
    }
    process::run(&mut copy, "").map(drop)
}

/// Returns the name and the text of each example.
fn examples(readme: &str) -> Result<Vec<(&'static str, String)>> {
    let block = |phrase: &str| {
        let (_, fenced) = readme.split_once(phrase)?.1.split_once("\n```")?;
        Some(fenced.split_once('\n')?.1.split_once("```")?.0.to_owned())
    };
    let span = |prefix: &str| {
        let (rest, _) = readme.split_once(&format!("`{prefix}"))?.1.split_once('`')?;
        Some(format!("{prefix}{rest}\n"))
    };
    let blocks = BLOCKS.map(|(name, phrase)| (name, phrase, block(phrase)));
    let spans = SPANS.map(|(name, prefix)| (name, prefix, span(prefix)));
    let found = blocks.into_iter().chain(spans).map(|(name, key, text)| {
        Ok((name, text.with_context(|| format!("README.md has no example for {key:?}"))?))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds a reworded or removed example without booting a machine.
    #[test]
    fn every_example_can_be_extracted() {
        let readme = include_str!("../../../README.md");
        let found = examples(readme).unwrap();
        let text = |name: &str| &found.iter().find(|example| example.0 == name).unwrap().1;
        assert!(text("pipeline.toml").starts_with("[job.") && text("vip.toml").starts_with("[service."));
        assert!(
            text("installation").starts_with("$ cargo install --git ")
                && text("installation").ends_with("\nhello\n")
        );
        assert_eq!(text("apply"), "taskd config apply cluster.toml\n");
        assert!(examples(&readme.replace("## Usage", "## Use")).is_err());
    }
}
