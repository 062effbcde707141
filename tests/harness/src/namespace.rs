//! Network namespaces: a machine of its own for each test.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::run;

/// Start of every namespace's name; this process's id and the caller's words follow.
const PREFIX: &str = "taskdtest";
const SPACES: &str = "/run/netns";

/// A network namespace. Dropping it kills what runs there and removes it.
#[derive(Debug)]
pub struct Space {
    /// Its name, for `ip netns`.
    pub name: String,
}

impl Space {
    /// Adds an empty namespace, which `words` tell from others of this process.
    ///
    /// # Errors
    /// This process may not add one.
    pub fn add(words: &str) -> Result<Self> {
        sweep();
        let space = Self { name: format!("{PREFIX}-{}-{words}", std::process::id()) };
        run(Command::new("ip").args(["netns", "add", &space.name]), "")?;
        Ok(space)
    }

    /// Adds a namespace and carries out these lines of `ip -batch` there; `None` with a printed reason where there can be
    /// none.
    ///
    /// # Panics
    /// There can be none and `TASKD_REQUIRE_ALL=1`, or a line fails.
    #[cfg(feature = "servers")]
    pub fn create(lines: &str) -> Option<Self> {
        use std::sync::atomic::{AtomicU32, Ordering};
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        crate::program_or_skip("ip")?;
        match Self::add(&NUMBER.fetch_add(1, Ordering::Relaxed).to_string()) {
            Ok(space) => {
                space.ip(lines);
                Some(space)
            }
            Err(error) => {
                eprintln!("{error:#}");
                crate::skip("a network namespace needs root");
                None
            }
        }
    }

    /// Carries out lines of `ip -batch`.
    ///
    /// # Errors
    /// A line fails.
    pub fn batch(&self, lines: &str) -> Result<()> {
        run(Command::new("ip").args(["-n", &self.name, "-batch", "-"]), lines).map(drop)
    }

    /// Carries out lines as [`batch`](Self::batch) does.
    ///
    /// # Panics
    /// A line fails.
    pub fn ip(&self, lines: &str) {
        self.batch(lines).expect("ip");
    }

    /// Output of one command of `ip`.
    ///
    /// # Panics
    /// The command fails.
    pub fn show(&self, words: &str) -> String {
        run(Command::new("ip").args(["-n", &self.name]).args(words.split(' ')), "").expect("ip")
    }

    /// Calls `what` on a thread of its own inside the namespace, as are the threads that `what` starts.
    ///
    /// # Errors
    /// The namespace cannot be entered.
    pub fn on<T: Send>(&self, what: impl FnOnce() -> T + Send) -> Result<T> {
        let path = Path::new(SPACES).join(&self.name);
        let space = File::open(&path).with_context(|| format!("failed to open {}", path.display()))?;
        thread::scope(|scope| {
            let inside = scope.spawn(|| -> Result<T> {
                setns(&space, CloneFlags::CLONE_NEWNET).context("failed to enter a network namespace")?;
                Ok(what())
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Runs a future inside the namespace, on a thread and a runtime of its own.
    ///
    /// # Panics
    /// The namespace cannot be entered, or the future panics.
    #[cfg(feature = "servers")]
    pub fn enter<T: Send>(&self, what: impl AsyncFnOnce() -> T + Send) -> T {
        self.on(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(what())
        })
        .expect("entering the namespace")
    }

    /// Ids of the processes that run there.
    pub fn pids(&self) -> Vec<i32> {
        let listed = run(Command::new("ip").args(["netns", "pids", &self.name]), "").unwrap_or_default();
        listed.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    }
}

impl Drop for Space {
    fn drop(&mut self) {
        for pid in self.pids() {
            // A process that has just ended by itself is as good.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        // The namespace may never have been added; nothing else keeps it from going.
        let _ = run(Command::new("ip").args(["netns", "del", &self.name]), "");
    }
}

/// Removes the namespaces of processes that were killed before they could.
fn sweep() {
    for entry in std::fs::read_dir(SPACES).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let mut parts = name.split('-');
        let (Some(PREFIX), Some(pid)) = (parts.next(), parts.next()) else { continue };
        if pid.parse::<u32>().is_ok() && !Path::new("/proc").join(pid).exists() {
            drop(Space { name });
        }
    }
}
