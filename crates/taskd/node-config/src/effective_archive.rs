//! The archive that a node uses, which depends on several sections and on its data directory.

use std::path::Path;

use crate::Config;

/// Name of the default archive in the data directory.
const DEFAULT_DIRECTORY: &str = "archive";

/// Default size limit of a configured archive, in bytes.
const RETENTION_BYTES: u64 = 10 << 30;

/// Default size limit of the default archive, which shares a disk with the keeper, in bytes.
const DEFAULT_DIRECTORY_BYTES: u64 = 1 << 30;

/// The archive that a node uses, with the defaults and caps applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveArchive {
    /// The location. It is never empty.
    pub url: String,
    /// Whether the location is the default directory inside the data directory.
    pub is_default: bool,
    /// The size limit, in bytes.
    pub retention_bytes: u64,
    /// The bound on the leader's backlog, in bytes.
    pub backlog_bytes: u64,
}

impl EffectiveArchive {
    /// Returns the archive of a node, or `None` if it has none. `is_eligible` is the result of [`is_eligible_for_default_archive`].
    pub fn of(config: &Config, is_eligible: bool) -> Option<Self> {
        let archive = &config.archive;
        let (url, retention_bytes) = match archive.url.as_deref() {
            Some("") => return None,
            Some(url) => (url.to_owned(), RETENTION_BYTES),
            None if config.coordination.embedded && is_eligible => {
                let directory = std::path::absolute(config.node.data_dir.join(DEFAULT_DIRECTORY)).ok()?;
                (directory.into_os_string().into_string().ok()?, DEFAULT_DIRECTORY_BYTES)
            }
            None => return None,
        };
        Some(Self {
            url,
            is_default: archive.url.is_none(),
            retention_bytes: archive.retention_bytes.unwrap_or(retention_bytes),
            backlog_bytes: archive.backlog_bytes.min(config.tasks.log_bytes_budget / 4),
        })
    }

    /// Returns the directory, or `None` if the archive is in S3.
    pub fn directory(&self) -> Option<&Path> {
        let path = self.url.strip_prefix("file://").unwrap_or(&self.url);
        path.starts_with('/').then(|| Path::new(path))
    }
}

/// Returns true if `data_dir` has no keeper data yet, or already contains the default archive.
///
/// A node must call this, and create the default archive's directory, before it starts the keeper. Otherwise its next start would
/// mistake the directory for an existing installation without an archive.
pub fn is_eligible_for_default_archive(data_dir: &Path) -> bool {
    let is_new = match std::fs::read_dir(data_dir.join("keeper")) {
        // The directory may be a mount point.
        Ok(entries) => entries.flatten().all(|entry| entry.file_name() == "lost+found"),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    is_new || data_dir.join(DEFAULT_DIRECTORY).symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_embedded_nodes_get_the_default_archive() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        config.node.data_dir = dir.path().to_owned();
        let effective = |config: &Config| {
            let archive = EffectiveArchive::of(config, is_eligible_for_default_archive(dir.path()))?;
            Some((archive.directory().map(Path::to_owned), archive.retention_bytes >> 30))
        };
        let default = Some((Some(dir.path().join("archive")), 1));
        assert_eq!(effective(&config), default);
        std::fs::create_dir(dir.path().join("keeper")).unwrap();
        std::fs::write(dir.path().join("keeper/log"), "").unwrap();
        assert_eq!(effective(&config), None, "an existing installation stays as it is");
        std::fs::create_dir(dir.path().join("archive")).unwrap();
        assert_eq!(effective(&config), default);

        for (url, expected) in
            [("", None), ("file:///a", Some((Some("/a".into()), 10))), ("s3://b/p", Some((None, 10)))]
        {
            config.archive.url = Some(url.to_owned());
            assert_eq!(effective(&config), expected, "{url}");
        }
        (config.archive.retention_bytes, config.tasks.log_bytes_budget) = (Some(7), 400);
        let archive = EffectiveArchive::of(&config, false).unwrap();
        assert_eq!((archive.retention_bytes, archive.backlog_bytes), (7, 100));
        (config.archive.url, config.coordination.embedded) = (None, false);
        assert_eq!(effective(&config), None);
    }
}
