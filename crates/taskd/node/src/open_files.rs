//! Raises the daemon's limit on open files, which is commonly 1,024, so that it can serve thousands of workers.

use std::path::PathBuf;

use runner::ShimProgram;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The target soft limit. It covers all connection limits, and equals `LimitNOFILE` in the systemd units.
const OPEN_FILES: u64 = 65_536;

/// Raises this process's soft limit on open files, up to the hard limit. Returns the shim command for the taskd binary `program`,
/// which restores the previous limit for tasks, because `select(2)` fails with higher descriptors.
pub fn raise_open_files(program: PathBuf) -> ShimProgram {
    let mut args = vec!["shim".to_owned()];
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(u64::MAX).min(OPEN_FILES);
    if let Some(previous) = current.filter(|current| *current < wanted)
        && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok()
    {
        args.push(format!("--open-files={previous}"));
    }
    ShimProgram { program, args }
}
