//! Programs that run commands: how each is told to run many of them, and to say when the last has ended.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;
use harness::process;
use nix::sys::signal::Signal;

use super::SLOTS;
use super::node::Node;
use super::work::{self, Work};

pub(crate) const XARGS: &str = "`xargs -P`";
pub(crate) const SPOOLER: &str = "task-spooler";

/// Submits each command by itself, which is the only way that `tsp` has, and waits for a last job that needs all slots.
const SPOOL: &str = "n=$1 slots=$2; shift 2
while [ \"$n\" -gt 0 ]; do tsp \"$@\" || exit; n=$((n - 1)); done
exec tsp -nf -N \"$slots\" true";

/// A program that only runs commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    /// `xargs -P`, which the others are compared with
    Xargs,
    /// GNU parallel
    Parallel,
    /// Debian's task-spooler
    Spooler,
}

/// Whoever runs the commands, [`SLOTS`] at a time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Contender<'a> {
    Taskd(&'a Node),
    Peer(Peer),
}

impl Peer {
    pub(crate) const ALL: [Self; 3] = [Self::Xargs, Self::Parallel, Self::Spooler];

    /// Debian's package, if its program is not there.
    pub(crate) fn missing(self) -> Option<&'static str> {
        let (program, package) = match self {
            Self::Xargs => ("xargs", "findutils"),
            Self::Parallel => ("parallel", "parallel"),
            Self::Spooler => ("tsp", "task-spooler"),
        };
        process::find(program).is_none().then_some(package)
    }
}

/// Files of one measurement.
#[derive(Debug)]
pub(crate) struct Files {
    dir: PathBuf,
    /// Standard input of a command that reads it.
    input: PathBuf,
    /// A line for each command: a task for taskd, a number for the others.
    lines: PathBuf,
    /// What the commands print, as far as it is not kept elsewhere.
    pub(crate) output: PathBuf,
}

impl Files {
    /// Writes what is needed to run `work` so many times into the new folder `dir`.
    pub(crate) fn write(dir: PathBuf, contender: Contender<'_>, work: Work, count: u32) -> Result<Self> {
        std::fs::create_dir(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let files =
            Self { input: dir.join("input"), lines: dir.join("lines"), output: dir.join("output"), dir };
        std::fs::write(&files.input, work::input())?;
        let mut lines = BufWriter::new(File::create(&files.lines)?);
        let task = work.task();
        for n in 0..count {
            match contender {
                Contender::Taskd(_) => writeln!(lines, "{task}")?,
                _ => writeln!(lines, "{n}")?,
            }
        }
        lines.flush()?;
        Ok(files)
    }

    pub(crate) fn remove(self) -> Result<()> {
        removal::remove(&self.dir).with_context(|| format!("failed to remove {}", self.dir.display()))
    }
}

impl Contender<'_> {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Taskd(node) => node.name(),
            Self::Peer(Peer::Xargs) => XARGS,
            Self::Peer(Peer::Parallel) => "GNU parallel",
            Self::Peer(Peer::Spooler) => SPOOLER,
        }
    }

    /// Returns the number of commands, given that of the others. GNU parallel is slow, so it runs fewer, but enough that its own
    /// startup does not dominate.
    pub(crate) fn count(&self, commands: u32) -> u32 {
        match self {
            Self::Peer(Peer::Parallel) => (commands / 8).max(200).min(commands.div_ceil(2)),
            _ => commands,
        }
    }

    /// Commands to run one after the other: when the last of them ends, all of `work` has.
    pub(crate) fn commands(&self, work: Work, count: u32, files: &Files) -> Vec<Command> {
        let start = |program: &str| {
            let mut command = process::tied_to_us(program, Signal::SIGTERM, None);
            // parallel starts each command with this shell, and leaves files at home.
            command.env("SHELL", "/bin/sh").env("HOME", &files.dir);
            command.env("TMPDIR", &files.dir).env("TS_SOCKET", files.dir.join("tsp"));
            command.env("TS_SLOTS", SLOTS.to_string());
            command
        };
        let slots = SLOTS.to_string();
        match self {
            Self::Taskd(node) => {
                let batch = format!("--batch={}", files.lines.display());
                let submit = node.command(&["task", "submit", &batch]);
                // It starts when all others have left their slots.
                let last = ["task", "submit", "--wait", "--kind", "noop", "--slots", &slots];
                vec![submit, node.command(&last)]
            }
            Self::Peer(Peer::Xargs) => {
                let mut xargs = start("xargs");
                // `-I`: a command for each line, which the line is no part of.
                xargs.arg("-a").arg(&files.lines).args(["-P", &slots, "-I", "{}"]);
                if work == Work::Bulk {
                    // In a file for each, as with the others: commands that fill the same file wait for each other.
                    let line = format!("exec {} >'{}'/$$", work.line(&files.input), files.dir.display());
                    xargs.args(["sh", "-c", &line]);
                } else {
                    xargs.args(work.words(&files.input));
                }
                vec![xargs]
            }
            Self::Peer(Peer::Parallel) => {
                let mut parallel = start("parallel");
                parallel.args(["--will-cite", "-N0", "-j", &slots, "-a"]).arg(&files.lines);
                parallel.arg(work.line(&files.input));
                vec![parallel]
            }
            Self::Peer(Peer::Spooler) => {
                let mut spool = start("sh");
                spool.args(["-c", SPOOL, "sh", &count.to_string(), &slots]).args(work.words(&files.input));
                vec![spool]
            }
        }
    }

    /// Ends what a measurement leaves behind.
    pub(crate) fn tidy(&self, files: &Files) -> Result<()> {
        if matches!(self, Self::Peer(Peer::Spooler)) {
            let mut end = Command::new("tsp");
            process::run(end.arg("-K").env("TS_SOCKET", files.dir.join("tsp")), "")?;
        }
        Ok(())
    }

    /// Process id of the node that runs the commands, if one does.
    pub(crate) fn node(&self) -> Option<i32> {
        if let Self::Taskd(node) = self { node.pid().ok() } else { None }
    }

    /// Returns whether each command has processes that supervise it.
    pub(crate) fn has_supervisors(&self) -> bool {
        matches!(self, Self::Taskd(_) | Self::Peer(Peer::Spooler))
    }

    /// Picks the processes that only one command needs from those above it, the nearest first: all but the runner itself.
    /// task-spooler's server stands above none.
    pub(crate) fn supervisors(&self, mut above: Vec<i32>) -> Vec<i32> {
        above.retain(|pid| Some(*pid) != self.node());
        above
    }
}
