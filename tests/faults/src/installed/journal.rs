//! The timeline and the violations of a run. Both are written immediately, so that they survive a failure of the suite.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use harness::{Interrupted, lock};

/// The number of violations that are printed and returned. One cause can affect thousands of tasks.
const SHOWN_MAX: usize = 100;

/// Appends to the file `timeline`, from any thread.
#[derive(Debug)]
pub(crate) struct Journal {
    begun: Instant,
    file: File,
    violations: Mutex<(BTreeSet<String>, Vec<String>)>,
}

impl Journal {
    pub(crate) fn create(dir: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(dir.join("timeline"))?;
        Ok(Self { begun: Instant::now(), file, violations: Mutex::default() })
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Writes a line to the timeline only, with the time format of the nodes' logs.
    pub(crate) fn note(&self, text: &str) {
        let line = format!("{} {text}\n", humantime::format_rfc3339_millis(SystemTime::now()));
        // The run continues without its timeline.
        let _ = (&self.file).write_all(line.as_bytes());
    }

    /// Writes a line to the timeline and prints it.
    pub(crate) fn say(&self, text: &str) {
        self.note(text);
        let seconds = self.elapsed().as_secs();
        println!("{:>2}:{:02}  {text}", seconds / 60, seconds % 60);
    }

    /// Reports a violation, unless the same text has been reported before.
    pub(crate) fn violation(&self, text: String) {
        let (known, shown) = &mut *lock(&self.violations);
        if !known.insert(text.clone()) {
            return;
        }
        if shown.len() < SHOWN_MAX {
            self.say(&format!("VIOLATION: {text}"));
            shown.push(text);
        } else {
            self.note(&format!("VIOLATION: {text}"));
        }
    }

    /// Reports an error as a violation, so that the run can continue and check everything else.
    pub(crate) fn tolerate<T>(&self, what: &str, result: Result<T>) -> Option<T> {
        let report = |error: anyhow::Error| {
            if !error.is::<Interrupted>() {
                self.violation(format!("failed to {what}: {error:#}"));
            }
        };
        result.map_err(report).ok()
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.violations).0.len()
    }

    /// Returns the first violations. The timeline contains all of them.
    pub(crate) fn violations(&self) -> Vec<String> {
        lock(&self.violations).1.clone()
    }
}
