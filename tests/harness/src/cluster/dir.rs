//! The directory of one run.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::process;

/// A folder of this run's own. Dropping it removes it.
#[derive(Debug)]
pub struct RunDir {
    path: PathBuf,
    keep: bool,
}

impl RunDir {
    /// Creates `BASE/PID-N`.
    pub fn create(base: &Path) -> Result<Self> {
        fs::create_dir_all(base).with_context(|| format!("failed to create {}", base.display()))?;
        for n in 0..1_000 {
            let path = base.join(format!("{}-{n}", std::process::id()));
            match fs::create_dir(&path) {
                Ok(()) => return Ok(Self { path, keep: false }),
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("failed to create {}", path.display()));
                }
            }
        }
        bail!("{} is full of folders of earlier runs: remove it", base.display())
    }

    /// Removes what earlier runs left in `base`, which must contain nothing else, and creates a directory there.
    pub fn fresh(base: &Path) -> Result<Self> {
        sweep(base);
        Self::create(base)
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the folder there when this is dropped.
    pub fn keep(&mut self) {
        self.keep = true;
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if self.keep {
            eprintln!("kept until the next run: {}", self.path.display());
        } else if let Err(error) = removal::remove(&self.path) {
            eprintln!("warning: failed to remove {}: {error}", self.path.display());
        }
    }
}

/// Removes what runs left that are over: those that failed, and those that were killed before they could clean up.
fn sweep(runs: &Path) {
    for entry in fs::read_dir(runs).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.split('-').next()).unwrap_or_default();
        if !pid.is_empty() && !Path::new("/proc").join(pid).exists() {
            process::kill_below(&entry.path());
            // It is in nobody's way, and the next run tries again.
            let _ = removal::remove(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nix::sys::signal::Signal;

    use super::*;
    use crate::Interrupt;

    #[test]
    fn processes_of_a_run_are_found_and_the_folder_goes() {
        let dir = RunDir::create(&std::env::temp_dir()).unwrap();
        let mut child = process::tied_to_us("sleep", Signal::SIGKILL, None)
            .arg("60")
            .current_dir(dir.path())
            .spawn()
            .unwrap();
        let pid = child.id().cast_signed();
        // setpriv becomes sleep in the same process.
        let found = Interrupt::default().poll("the process", Duration::from_secs(10), || {
            Ok(process::processes_below(dir.path()).into_iter().find(|process| process.command == "sleep 60"))
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found.unwrap().pid, pid);
        assert!(process::processes_below(dir.path()).is_empty());
        let path = dir.path().to_owned();
        drop(dir);
        assert!(!path.exists());
    }
}
