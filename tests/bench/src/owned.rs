//! Processes that end with their owner.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::{Interrupt, POLL, process};
use nix::sys::signal::{Signal, killpg};

/// Time that a process has for an orderly end.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// A process of ours. Dropping it ends it and whatever is left of its group.
#[derive(Debug)]
pub(crate) struct Owned {
    name: String,
    child: Child,
    log: PathBuf,
    stop_with: Signal,
    ended: bool,
}

impl Owned {
    /// Starts a command from [`process::tied_to_us`]; its output is appended to `log`. `stop_with` asks it for an orderly end.
    pub(crate) fn start(name: &str, mut command: Command, log: &Path, stop_with: Signal) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.with_context(|| format!("failed to open {}", log.display()))?;
        let child = command.stdout(file.try_clone()?).stderr(file).spawn();
        let child = child.with_context(|| format!("failed to start {name}: {command:?}"))?;
        Ok(Self { name: name.to_owned(), child, log: log.to_owned(), stop_with, ended: false })
    }

    pub(crate) fn pid(&self) -> i32 {
        process::pid(&self.child).as_raw()
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        process::signal(&self.child, signal)
    }

    /// Fails, with the last lines of its log, when it has ended although nobody told it to.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self.child.try_wait().context("failed to wait for a child")? {
            None => Ok(()),
            Some(status) => {
                self.ended = true;
                bail!("{} ended ({status}):\n{}", self.name, process::tail(&self.log, 15))
            }
        }
    }

    /// Waits until it has ended by itself, and well.
    pub(crate) fn succeed(mut self, within: Duration, interrupt: &Interrupt) -> Result<()> {
        let begun = Instant::now();
        let status: ExitStatus = loop {
            interrupt.check()?;
            // Looked for more often than the interrupt: this wait is what is measured.
            if let Some(status) = process::wait(&mut self.child, POLL)? {
                break status;
            }
            if begun.elapsed() > within {
                bail!("{} did not end within {within:?}:\n{}", self.name, process::tail(&self.log, 15));
            }
        };
        self.ended = true;
        if !status.success() {
            bail!(
                "{} failed ({status}); its log {} ends:\n{}",
                self.name,
                self.log.display(),
                process::tail(&self.log, 15)
            );
        }
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        if !self.ended {
            process::stop(&mut self.child, self.stop_with, STOP_WITHIN)
                .with_context(|| format!("failed to stop {}", self.name))?;
            self.ended = true;
        }
        // What it started and did not wait for; mostly there is nobody left.
        let _ = killpg(process::pid(&self.child), Signal::SIGKILL);
        Ok(())
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("warning: {error:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use harness::Interrupted;

    use super::*;

    #[test]
    fn what_was_started_ends_with_its_owner_children_included() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut command = process::tied_to_us("sh", Signal::SIGKILL, None);
        command.args(["-c", "sleep 300 & echo $!; exec sleep 300"]);
        let owned = Owned::start("a sleeper", command, &log, Signal::SIGTERM).unwrap();
        let within = Duration::from_secs(30);
        let never = Interrupt::default();
        let inner = never
            .poll("its child's number", within, || {
                let text = fs::read_to_string(&log)?;
                Ok(text.strip_suffix('\n').map(|line| line.parse::<i32>().unwrap()))
            })
            .unwrap();
        let outer = owned.pid();
        drop(owned);
        for pid in [inner, outer] {
            let gone = || {
                let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
                // Nobody may have waited for it yet.
                Ok((stat.is_empty() || stat.contains(") Z ")).then_some(()))
            };
            never.poll("its end", within, gone).unwrap();
        }
    }

    #[test]
    fn a_failure_brings_the_last_words_and_an_interrupt_ends_the_wait() {
        let dir = tempfile::tempdir().unwrap();
        let start = |script: &str| {
            let mut command = process::tied_to_us("sh", Signal::SIGKILL, None);
            command.args(["-c", script]);
            Owned::start("it", command, &dir.path().join("log"), Signal::SIGTERM).unwrap()
        };
        let within = Duration::from_secs(30);
        let failed = start("echo no such thing; exit 3").succeed(within, &Interrupt::default());
        let failed = format!("{:#}", failed.unwrap_err());
        assert!(failed.contains("no such thing") && failed.contains('3'), "{failed}");
        let interrupt = Interrupt::default();
        interrupt.set();
        let interrupted = start("sleep 300").succeed(within, &interrupt).unwrap_err();
        assert!(interrupted.is::<Interrupted>(), "{interrupted:#}");
    }
}
