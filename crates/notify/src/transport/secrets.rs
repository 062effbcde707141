//! Reads credentials from the `notify` subdirectory of `exec.secrets`.
//!
//! Every submitter can pass any file of `exec.secrets` to a command, but the name of such a secret cannot contain a slash.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::OFlag;

use super::blocking;

const SUBDIRECTORY: &str = "notify";
/// The maximum size of a secret, in bytes, as for the secrets of commands.
const BYTES_MAX: usize = 64 * 1024;

/// Reads the secrets of one request, and retains them to keep them out of its errors.
pub(super) struct Secrets<'a> {
    directory: Option<&'a Path>,
    values: Vec<String>,
}

impl<'a> Secrets<'a> {
    pub(super) const fn new(directory: Option<&'a Path>) -> Self {
        Self { directory, values: Vec::new() }
    }

    pub(super) async fn read(&mut self, name: &str) -> Result<String, String> {
        let value = read(self.directory, name).await?;
        self.protect(&value);
        Ok(value)
    }

    /// Treats each word of `value` as a secret. A header can have the form `SCHEME KEY`.
    pub(super) fn protect(&mut self, value: &str) {
        self.values.extend(value.split_whitespace().map(str::to_owned));
    }

    /// Returns whether `text` contains a secret or is a part of one.
    pub(super) fn overlap(&self, text: &str) -> bool {
        self.values.iter().any(|value| value.contains(text) || text.contains(value.as_str()))
    }
}

/// Returns the content of a secret without its final line break.
pub(super) async fn read(directory: Option<&Path>, name: &str) -> Result<String, String> {
    let Some(directory) = directory else {
        return Err(format!("cannot read secret {name:?}: exec.secrets is not set on the leader"));
    };
    let path = directory.join(SUBDIRECTORY).join(name);
    blocking(move || {
        let invalid = |why: String| format!("cannot read secret {} on the leader: {why}", path.display());
        let bytes = read_file(&path, BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
        let text = String::from_utf8(bytes).unwrap_or_default();
        let line = text.trim_end_matches(['\r', '\n']);
        if line.is_empty() || line.contains(char::is_control) {
            return Err(invalid("expected one line of text".to_owned()));
        }
        Ok(line.to_owned())
    })
    .await
}

/// Reads a regular file of at most `bytes_max` bytes. Blocks.
pub(super) fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    // Opening a pipe would otherwise wait for a writer.
    let file = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::other(format!("the file is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}
