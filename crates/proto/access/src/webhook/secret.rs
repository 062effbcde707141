//! Reads the secret of a webhook from its file.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use text::Unreadable;

use super::Scheme;

/// Lower bound on the size of a secret, in bytes. Senders can guess without a limit.
const BYTES_MIN: usize = 16;

/// Upper bound on the size of a secret's file, in bytes.
const BYTES_MAX: usize = 4 << 10;

/// Upper bound on the entries of `exec.secrets` that are compared. Runners scan no more than these.
const ENTRIES_MAX: usize = 4_096;

/// Upper bound on a file of `exec.secrets` that is searched, in bytes. Runners reject larger ones.
const TASK_SECRET_BYTES_MAX: usize = 64 << 10;

/// The bytes of a secret.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key(pub(super) Vec<u8>);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// A secret that a webhook cannot use. The message never quotes the secret.
#[derive(Debug, thiserror::Error)]
#[error("webhook {webhook} cannot use the secret in {}: {fault}", path.display())]
pub struct UnusableSecret {
    webhook: String,
    path: PathBuf,
    fault: Fault,
}

impl UnusableSecret {
    pub(super) fn new(webhook: &str, path: &Path, fault: Fault) -> Self {
        Self { webhook: webhook.to_owned(), path: path.to_owned(), fault }
    }

    /// Returns true if this process lacks the permission to read the file.
    pub fn is_permission_denied(&self) -> bool {
        matches!(&self.fault, Fault::Io(error) if error.kind() == io::ErrorKind::PermissionDenied)
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("{0}")]
    Io(io::Error),
    #[error("expected a regular file with one line of UTF-8 text, of up to {BYTES_MAX} bytes")]
    NotText,
    #[error("the scheme standard needs a secret in Base64, such as whsec_…")]
    NotBase64,
    #[error("the secret is shorter than {BYTES_MIN} bytes; create one with openssl rand -base64 32")]
    Short,
    #[error("every task can request it as {}; remove it from exec.secrets, and replace it", .0.display())]
    Requestable(PathBuf),
}

impl Key {
    pub(super) fn read(path: &Path, scheme: Scheme, task_secrets: Option<&Path>) -> Result<Self, Fault> {
        let secret = read_line(path)?;
        let (text, bytes) = match scheme {
            Scheme::Github | Scheme::Gitlab => (secret.as_str(), secret.as_bytes().to_vec()),
            Scheme::Standard => {
                let encoded = secret.strip_prefix("whsec_").unwrap_or(&secret).trim_end_matches('=');
                (encoded, STANDARD_NO_PAD.decode(encoded).map_err(|_| Fault::NotBase64)?)
            }
        };
        if bytes.len() < BYTES_MIN {
            return Err(Fault::Short);
        }
        // Searching the content finds the file itself, links in either direction, copies and `env_file`s.
        let entries = task_secrets.and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten();
        let mut files = entries.take(ENTRIES_MAX).flatten().map(|entry| entry.path());
        match files.find(|file| read_text(file, TASK_SECRET_BYTES_MAX).is_ok_and(|it| it.contains(text))) {
            Some(file) => Err(Fault::Requestable(file)),
            None => Ok(Self(bytes)),
        }
    }
}

/// Returns the only line of a file, without a byte order mark and surrounding white space.
fn read_line(path: &Path) -> Result<String, Fault> {
    let text = read_text(path, BYTES_MAX)?;
    let line = text.trim_start_matches('\u{feff}').trim();
    if line.contains(char::is_control) { Err(Fault::NotText) } else { Ok(line.to_owned()) }
}

fn read_text(path: &Path, bytes_max: usize) -> Result<String, Fault> {
    // Opening a FIFO would block.
    if !fs::metadata(path).map_err(Fault::Io)?.is_file() {
        return Err(Fault::NotText);
    }
    text::read_utf8(path, bytes_max).map_err(|error| match error {
        Unreadable::Io(error) => Fault::Io(error),
        _ => Fault::NotText,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    #[test]
    fn secrets_are_read_as_editors_save_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (scheme, content, expected) in [
            (Scheme::Github, "0123456789abcdef\n", Ok(())),
            (Scheme::Gitlab, "\u{feff}0123456789abcdef \r\n", Ok(())),
            (Scheme::Standard, "whsec_MDEyMzQ1Njc4OWFiY2RlZg==\n", Ok(())),
            (Scheme::Standard, "MDEyMzQ1Njc4OWFiY2RlZg", Ok(())),
            (Scheme::Standard, "whsec_", Err("shorter")),
            (Scheme::Standard, "this is not Base64 at all", Err("in Base64")),
            (Scheme::Github, "\n", Err("shorter")),
            (Scheme::Github, "0123456789abcdef\nsecond", Err("one line")),
        ] {
            fs::write(&file, content).unwrap();
            match (Key::read(file.path(), scheme, None), expected) {
                (Ok(key), Ok(())) => assert_eq!(key.0, SECRET.as_bytes(), "{content:?}"),
                (Err(fault), Err(expected)) => assert!(fault.to_string().contains(expected), "{fault}"),
                (read, _) => panic!("{content:?}: {read:?}"),
            }
        }
    }

    #[test]
    fn a_secret_that_tasks_can_request_is_unusable() {
        let (tasks, file) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        fs::write(&file, SECRET).unwrap();
        fs::write(tasks.path().join("other"), "another secret of a task").unwrap();
        let read = |path: &Path| Key::read(path, Scheme::Github, Some(tasks.path()));
        read(file.path()).unwrap();
        assert!(matches!(read(&tasks.path().join("other")), Err(Fault::Requestable(_))));
        fs::write(tasks.path().join("app.env"), format!("A=1\nHOOK='{SECRET}'\n")).unwrap();
        assert!(matches!(read(file.path()), Err(Fault::Requestable(_))));
        fs::remove_file(tasks.path().join("app.env")).unwrap();
        std::os::unix::fs::symlink(&file, tasks.path().join("link")).unwrap();
        assert!(matches!(read(file.path()), Err(Fault::Requestable(_))));
    }
}
