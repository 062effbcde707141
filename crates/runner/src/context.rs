//! The context of a command that belongs to a run or a schedule: its variables, and the files for its inputs and its result.
//!
//! The daemon creates the inputs, and the shim reads the result once the process tree has exited. The result is part of the
//! recorded outcome, so it is as durable as the exit code.
//!
//! **Invariant** the files are in a directory that only the task's user can enter. The task can put anything into that directory,
//! but a task that runs as a different user than the daemon cannot replace the directory itself.

mod result;

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, fcntl};
use proto::job::Capture;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

pub(crate) use self::result::{RAW_RESULT_BYTES_MAX, ResultError};
use crate::store;
use crate::workspaces::WorkspaceDir;

/// Environment variable with the path of the file that contains the results of the preceding steps.
const INPUTS_VARIABLE: &str = "TASKD_INPUTS_FILE";
/// Environment variable with the path of the file to which the task writes its result.
const RESULT_VARIABLE: &str = "TASKD_RESULT_FILE";
/// Environment variable with the path of the run's workspace.
const WORKSPACE_VARIABLE: &str = "TASKD_WORKSPACE";
/// Environment variable with the path of the file that contains the body of a webhook's delivery.
const WEBHOOK_VARIABLE: &str = "TASKD_WEBHOOK_FILE";
/// Variables that only the runner sets.
const RESERVED: [&str; 11] = [
    "TASKD_TASK_ID",
    "TASKD_ATTEMPT",
    "TASKD_ATTEMPT_DIR",
    "TASKD_NODE",
    "TASKD_TOKEN",
    "TASKD_PROGRESS_FD",
    "TASKD_CHECKPOINT",
    INPUTS_VARIABLE,
    RESULT_VARIABLE,
    WORKSPACE_VARIABLE,
    WEBHOOK_VARIABLE,
];

const INPUTS_FILE: &str = "inputs.json";
const RESULT_FILE: &str = "result";
const WEBHOOK_FILE: &str = "webhook";

/// The lowest descriptor that shell scripts do not use for their own redirections.
const UNUSED_DESCRIPTOR_MIN: i32 = 10;

/// Removes the variables that a leader may not set.
///
/// # Errors
/// Returns a message if a remaining value cannot be passed to a program.
pub(crate) fn filter_variables(variables: &mut BTreeMap<String, String>) -> Result<(), String> {
    variables.retain(|name, _| {
        name.starts_with("TASKD_") && !name.contains(['=', '\0']) && !RESERVED.contains(&name.as_str())
    });
    match variables.iter().find(|(_, value)| value.contains('\0')) {
        Some((name, _)) => Err(format!("cannot set {name}: the value contains a NUL character")),
        None => Ok(()),
    }
}

/// The files through which a command receives its inputs and returns its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContextFiles {
    /// The directory that contains the files. It is removed with the attempt's working directory.
    pub(crate) dir: PathBuf,
    pub(crate) has_inputs: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_webhook_body: bool,
    pub(crate) wants_result: bool,
    /// The format of the standard output, if that is the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capture: Option<Capture>,
    /// The directory that the task shares with the other steps of its run. For a cleanup, it may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) workspace: Option<WorkspaceDir>,
}

/// The directories of a context, opened with the daemon's privileges. The task's user may be unable to reach them by path.
#[derive(Debug)]
pub(crate) struct Opened {
    dir: Option<File>,
    workspace: Option<File>,
}

impl ContextFiles {
    /// Creates the directory and the inputs. The task creates the result file, so that an empty list differs from no result.
    /// `owner` has the task's user and group IDs if they are not the daemon's. Blocking.
    pub(crate) fn create(
        &self,
        inputs: Option<&str>,
        webhook_body: Option<&[u8]>,
        owner: Option<(u32, u32)>,
    ) -> io::Result<()> {
        let (user, group) = owner.unzip();
        DirBuilder::new().mode(0o700).create(&self.dir)?;
        for (name, content) in [(INPUTS_FILE, inputs.map(str::as_bytes)), (WEBHOOK_FILE, webhook_body)] {
            let Some(content) = content else { continue };
            let mut file = store::create(&self.dir.join(name))?;
            file.write_all(content)?;
            file.set_permissions(Permissions::from_mode(0o400))?;
            fchown(&file, user, group)?;
        }
        // The owner changes last, so that the task's user cannot interfere with the steps above.
        chown(&self.dir, user, group)
    }

    /// Opens the directories. Must be called before the task's process switches users.
    pub(crate) fn open(&self) -> Opened {
        let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits().cast_signed();
        let open = |path: &Path| File::options().read(true).custom_flags(flags).open(path).ok();
        Opened { dir: open(&self.dir), workspace: self.workspace.as_ref().and_then(|it| open(&it.path)) }
    }

    /// Returns the environment variables with the paths of the files. Must be called in the task's own process, after it has
    /// switched users.
    pub(crate) fn variables(&self, opened: &Opened) -> Vec<(&'static str, PathBuf)> {
        let reachable = |path: &Path, opened: &Option<File>| {
            opened
                .as_ref()
                .filter(|_| path.metadata().is_err())
                .and_then(inherited_path)
                .unwrap_or_else(|| path.to_owned())
        };
        let dir = reachable(&self.dir, &opened.dir);
        let workspace =
            self.workspace.as_ref().map(|it| (WORKSPACE_VARIABLE, reachable(&it.path, &opened.workspace)));
        let files = [
            (self.has_inputs, INPUTS_VARIABLE, INPUTS_FILE),
            (self.has_webhook_body, WEBHOOK_VARIABLE, WEBHOOK_FILE),
            (self.wants_result && self.capture.is_none(), RESULT_VARIABLE, RESULT_FILE),
        ];
        let files = files.into_iter().filter(|(exists, ..)| *exists);
        files.map(|(_, variable, name)| (variable, dir.join(name))).chain(workspace).collect()
    }

    /// Returns the task's result as JSON, or `None` if there is none. `user` is the task's user ID if it is not the daemon's.
    /// `stdout` is the standard output if that is captured. Blocking.
    pub(crate) fn result(&self, user: Option<u32>, stdout: &[u8]) -> Result<Option<Box<str>>, ResultError> {
        match self.capture {
            _ if !self.wants_result => Ok(None),
            Some(_) => result::encode(stdout, self.capture),
            None => result::read(&self.dir.join(RESULT_FILE), user),
        }
    }
}

/// Lets the task's program inherit `dir`, and returns a path to it that does not pass through the data directory. The path names
/// this process rather than `self`, so that it also works in children that close their descriptors.
fn inherited_path(dir: &File) -> Option<PathBuf> {
    let pid = Path::new("/proc/self").read_link().ok()?;
    let descriptor = fcntl(dir, FcntlArg::F_DUPFD(UNUSED_DESCRIPTOR_MIN)).ok()?;
    Some(Path::new("/proc").join(pid).join("fd").join(descriptor.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_sets_only_its_own_variables() {
        let names = ["TASKD_JOB", "PATH", "LD_PRELOAD", "TASKD_TOKEN", "TASKD_RESULT_FILE", "TASKD_NODE=x"];
        let mut variables = BTreeMap::from(names.map(|name| (name.to_owned(), "x".to_owned())));
        assert_eq!(filter_variables(&mut variables), Ok(()));
        assert_eq!(variables.keys().collect::<Vec<_>>(), ["TASKD_JOB"]);
        variables.insert("TASKD_ITEM".to_owned(), "a\0b".to_owned());
        assert!(filter_variables(&mut variables).unwrap_err().contains("TASKD_ITEM"));
    }
}
