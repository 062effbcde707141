//! Raises the daemon's limit on open files, which is commonly 1,024, so that it can serve thousands of workers.

use std::path::PathBuf;

use runner::ShimProgram;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit that the daemon wants. It covers all connection limits, and equals `LimitNOFILE` of the systemd units.
const OPEN_FILES: u64 = 65_536;

/// Raises the soft limit on open files of this process as far as the hard limit allows. Returns the shim command for the taskd
/// binary `program`, which restores the previous limit for tasks: programs that use `select(2)` fail with higher descriptors.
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
