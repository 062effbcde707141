//! The cluster's archive, which also stores large values: its settings and files, and what a migration loses.

use std::path::{Path, PathBuf};

use client::ArchiveCalls as _;
use node_config::Config;
use proto::level::Feature;
use serde::{Deserialize, Serialize};

use super::action::Action;
use super::node;
use super::settings::{self, Settings};
use crate::{Error, files};

/// The paths at which every machine has the S3 credentials and the CA certificates of the endpoint.
const CREDENTIALS: &str = "/etc/taskd/archive.credentials";
const CA: &str = "/etc/taskd/archive-ca.pem";

/// The location that an unfinished `init` has put into its join files, but not yet into the node's settings.
const PENDING: &str = "/etc/taskd/archive-location.toml";

const GUIDES: &str = "/usr/share/doc/taskd-node/guides";

/// The location of an archive. The fields are keys of `[archive]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// A shared directory, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The URL of an S3-compatible server.
    pub endpoint: Option<String>,
    /// The region of the bucket.
    pub region: Option<String>,
    /// The file with the S3 credentials, which is copied to every machine.
    pub credentials_file: Option<PathBuf>,
    /// Whether the machines obtain S3 credentials from their cloud provider.
    pub instance_credentials: bool,
    /// The file with the CA certificates of the endpoint, which is copied to every machine.
    pub ca_file: Option<PathBuf>,
}

impl Location {
    /// Returns the location that an earlier run of `init` was given.
    pub(super) fn pending() -> Result<Option<Self>, Error> {
        files::read(Path::new(PENDING))?.map(|text| toml::from_str(&text).map_err(Error::of)).transpose()
    }

    /// Forgets the [`pending`](Self::pending) location.
    pub(super) fn clear_pending() -> Result<(), Error> {
        files::remove(Path::new(PENDING))
    }

    /// Copies the location's files to their standard paths, and records it for a repeated `init`.
    pub(super) fn install(&self) -> Result<(), Error> {
        self.read_files()?.write(|_| true)?;
        files::write_secret(Path::new(PENDING), &toml::to_string(&self.installed()).map_err(Error::of)?, None)
    }

    /// Returns the location with the standard paths of its files.
    fn installed(&self) -> Self {
        Self {
            credentials_file: self.credentials_file.as_ref().map(|_| CREDENTIALS.into()),
            ca_file: self.ca_file.as_ref().map(|_| CA.into()),
            ..self.clone()
        }
    }

    fn read_files(&self) -> Result<Files, Error> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(files::read_existing).transpose();
        Ok(Files { credentials: read(&self.credentials_file)?, ca: read(&self.ca_file)? })
    }

    /// Replaces the location in `settings`, and preserves the archive's limits.
    pub(super) fn apply(&self, settings: &mut Settings) -> Result<(), Error> {
        let text = |key, text: Option<&str>| (key, text.map(toml_edit::value));
        settings.replace_keys(
            "archive",
            [
                text("url", Some(&self.url)),
                text("endpoint", self.endpoint.as_deref()),
                text("region", self.region.as_deref()),
                text("credentials_file", self.credentials_file.as_ref().map(|_| CREDENTIALS)),
                text("ca_file", self.ca_file.as_ref().map(|_| CA)),
                ("instance_credentials", self.instance_credentials.then(|| toml_edit::value(true))),
            ],
        )
    }

    /// Checks what can be checked without contacting the storage.
    pub(super) fn check(&self) -> Result<(), Error> {
        let mut settings = Settings::read()?;
        self.apply(&mut settings)?;
        let config = settings.validate()?;
        self.read_files()?;
        if let Some(directory) = settings::archive_directory(&config).filter(|path| !path.is_dir()) {
            return Err(Error::Usage(format!(
                "the archive {} is not a directory: mount the shared volume, and create the directory on it",
                directory.display()
            )));
        }
        if self.url.starts_with("s3://") && self.credentials_file.is_none() && !self.instance_credentials {
            let message = "a bucket requires --archive-credentials FILE or --archive-instance-credentials";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(())
    }

    /// Fails unless the machines that have joined already use this location.
    pub(super) fn require_unchanged(&self, pending: Option<&Self>, current: &Config) -> Result<(), Error> {
        let archive = &current.archive;
        let configured = Self {
            url: archive.url.clone().unwrap_or_default(),
            endpoint: archive.endpoint.clone(),
            region: archive.region.clone(),
            credentials_file: archive.credentials_file.clone(),
            instance_credentials: archive.instance_credentials,
            ca_file: archive.ca_file.clone(),
        };
        if self.installed() == *pending.unwrap_or(&configured) {
            return Ok(());
        }
        Err(Error::Usage(format!(
            "other machines have already joined with other archive settings: repeat this command without \
             --archive, and then change [archive] on every node; see {GUIDES}/history.md"
        )))
    }
}

/// The contents of the archive's files, for a join file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Files {
    #[serde(rename = "archive_credentials")]
    pub(super) credentials: Option<String>,
    #[serde(rename = "archive_ca")]
    pub(super) ca: Option<String>,
}

impl Files {
    /// Reads the files that `config` names at their standard paths. The operator copies any others.
    pub(super) fn of(config: &Config) -> Result<Self, Error> {
        let read = |path: &Option<PathBuf>, standard| match path {
            Some(path) if path == Path::new(standard) => files::read(path),
            _ => Ok(None),
        };
        let archive = &config.archive;
        Ok(Self {
            credentials: read(&archive.credentials_file, CREDENTIALS)?,
            ca: read(&archive.ca_file, CA)?,
        })
    }

    /// Returns the action that installs the files, if there are any.
    pub(super) fn install_action(&self) -> Option<Action> {
        (*self != Self::default()).then(|| Action::InstallArchiveFiles(self.clone()))
    }

    /// Writes the files that this machine lacks. It may have credentials of its own.
    pub(super) fn install(&self) -> Result<(), Error> {
        self.write(|path| !path.exists())
    }

    fn write(&self, is_wanted: impl Fn(&Path) -> bool) -> Result<(), Error> {
        for (path, text) in [(Path::new(CREDENTIALS), &self.credentials), (Path::new(CA), &self.ca)] {
            if let Some(text) = text.as_ref().filter(|_| is_wanted(path)) {
                files::write_secret(path, text, None)?;
            }
        }
        Ok(())
    }
}

/// Returns true if a node of a cluster with these settings has an archive.
pub(super) fn is_configured(config: &Config) -> bool {
    config.archive.url.as_ref().is_some_and(|url| !url.is_empty())
}

/// Returns the warning for a cluster that has no archive.
pub(super) fn missing_instruction(config: &Config) -> Option<String> {
    (!is_configured(config)).then(|| {
        format!(
            "the cluster has no archive, so it rejects payloads and results above 256 KiB; to store them, \
             set archive.url on every node; see {GUIDES}/history.md"
        )
    })
}

/// Returns the URL of a single node's archive, in a form that can be compared.
fn effective_url(config: &Config) -> Option<PathBuf> {
    match config.archive.url.as_deref() {
        Some(url) => Some(url.trim_start_matches("file://").into()),
        None => config.coordination.embedded.then(|| config.node.data_dir.join("archive")),
    }
}

/// Returns true if a migration from `current` to `target` leaves the large values behind.
pub(super) fn is_left_behind(current: &Config, target: &Config) -> bool {
    effective_url(current) != effective_url(target) || current.archive.endpoint != target.archive.endpoint
}

/// Returns the number of large values that the tasks of the running node refer to.
pub(super) async fn count_live_values(current: &Config) -> Result<u64, Error> {
    node::call(current, async |client| {
        let status = client.status().await?;
        let predates_values = status.level.is_some_and(|level| !Feature::LargeValues.is_available_at(level));
        if status.archive.is_none() || predates_values {
            return Ok(0);
        }
        // The figures in the status can be some seconds old.
        Ok(client.missing_values(None).await?.checked)
    })
    .await
}

/// Fails if a migration would leave any of these values behind.
pub(super) fn require_no_live_values(count: u64) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "nothing was migrated, because retained tasks would lose {} in this node's archive, which the \
         cluster would not use. To keep the values, first move the archive to shared storage; see \
         {GUIDES}/grow-a-cluster.md. To give them up, add --abandon-values",
        text::counted(count, "large value"),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_left_behind_unless_the_storage_stays_the_same() {
        let config = |embedded, url: Option<&str>| {
            let mut config = Config::embedded("n1".parse().unwrap());
            config.node.data_dir = "/data".into();
            config.coordination.embedded = embedded;
            config.archive.url = url.map(str::to_owned);
            config
        };
        let rows = [
            (None, None, true),
            (None, Some("/mnt/shared"), true),
            (None, Some("/data/archive/"), false),
            (Some("/mnt/shared"), Some("file:///mnt/shared"), false),
            (Some("s3://a"), Some("s3://b"), true),
        ];
        for (old, new, expected) in rows {
            assert_eq!(is_left_behind(&config(true, old), &config(false, new)), expected, "{old:?} {new:?}");
            assert_eq!(missing_instruction(&config(false, new)).is_some(), new.is_none());
        }
    }
}
