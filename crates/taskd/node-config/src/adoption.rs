//! The hint for a data directory of another machine, which the node and `taskd doctor` both print.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The lowest user ID of a login account. Lower ones belong to root and to services.
const LOGIN_UID_MIN: u32 = 1_000;

/// Explains how to adopt a data directory, and ends with the command. `file` contains the other machine's ID.
///
/// The command does not use the `taskd` binary, which a checkout or an embedding application lacks on `PATH`.
pub fn adoption_hint(file: &Path) -> String {
    let is_service = file.metadata().is_ok_and(|it| it.uid() < LOGIN_UID_MIN);
    let sudo = if is_service && Path::new("/usr/bin/sudo").exists() { "sudo " } else { "" };
    format!(
        "if the other machine still uses its own copy, give this node a separate data directory and a \
         unique ID; if its node has stopped permanently, adopt the directory and its data for the next \
         start with: {sudo}rm {}",
        text::shell_word(&file.to_string_lossy())
    )
}
