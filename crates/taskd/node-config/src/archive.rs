//! `[archive]`: where finished tasks, their output and the audit log are stored, and for how long.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Upper bound on `retention_age`, which keeps arithmetic on times from overflowing.
const RETENTION_AGE_MAX: Duration = Duration::from_secs(36_525 * 24 * 60 * 60);

/// Lower bound on `values_bytes`. A smaller number is probably meant in another unit.
const VALUES_BYTES_MIN: u64 = 1 << 20;

/// Settings of the archive, which stores finished tasks, their output and the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Archive {
    /// Location of the archive: `/DIRECTORY`, `file:///DIRECTORY` or `s3://BUCKET/PREFIX`. An empty string disables the archive.
    /// If `None`, a new node with an embedded coordination service uses `archive` in its data directory, and other nodes have no
    /// archive.
    pub url: Option<String>,
    /// URL of an S3-compatible server. Defaults to Amazon S3.
    pub endpoint: Option<String>,
    /// Region of the S3 bucket.
    pub region: Option<String>,
    /// File that contains the S3 credentials. If `None`, they are read from `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    pub credentials_file: Option<PathBuf>,
    /// Whether to obtain S3 credentials from the cloud provider's metadata service or with a web identity token.
    pub instance_credentials: bool,
    /// File that contains the CA certificates for `endpoint`. Defaults to the system's certificates.
    pub ca_file: Option<PathBuf>,
    /// How long archived data is retained.
    #[serde(with = "crate::duration")]
    pub retention_age: Duration,
    /// Maximum size of the cluster's files in the archive, in bytes. Defaults to 10 GiB, or to 1 GiB if `url` is `None`.
    pub retention_bytes: Option<u64>,
    /// Maximum size of the finished tasks that stay in the task log until they are archived, in bytes. Capped at a quarter of
    /// `tasks.log_bytes_budget`.
    pub backlog_bytes: u64,
    /// Maximum size of the large payloads and results in the archive's storage, in bytes. They do not count
    /// toward `retention_bytes`.
    pub values_bytes: u64,
    /// Maximum time that a node collects data before writing it to the archive.
    #[serde(with = "crate::duration")]
    pub flush_interval: Duration,
}

impl Default for Archive {
    fn default() -> Self {
        Self {
            url: None,
            endpoint: None,
            region: None,
            credentials_file: None,
            instance_credentials: false,
            ca_file: None,
            retention_age: Duration::from_secs(30 * 24 * 60 * 60),
            retention_bytes: None,
            backlog_bytes: 64 << 20,
            values_bytes: 10 << 30,
            flush_interval: Duration::from_secs(30),
        }
    }
}

/// Checks the section. Files are not read, because an archive that cannot be opened must not prevent a node from starting.
pub(crate) fn check(archive: &Archive, unless: &mut impl FnMut(bool, &str, String)) {
    let url = archive.url.as_deref();
    if let Some(Err(message)) = url.map(check_url) {
        unless(false, "archive.url", message);
    } else if url.is_none_or(|url| !url.is_empty() && !url.starts_with("s3://")) {
        for (key, is_set) in [
            ("archive.endpoint", archive.endpoint.is_some()),
            ("archive.region", archive.region.is_some()),
            ("archive.credentials_file", archive.credentials_file.is_some()),
            ("archive.instance_credentials", archive.instance_credentials),
            ("archive.ca_file", archive.ca_file.is_some()),
        ] {
            let message = "applies only to S3: set archive.url to s3://BUCKET/PREFIX, or remove this key";
            unless(!is_set, key, message.to_owned());
        }
    }
    if let Some(Err(message)) = archive.endpoint.as_deref().map(check_endpoint) {
        unless(false, "archive.endpoint", message);
    }
    if let Some(region) = &archive.region {
        unless(
            is_name(region, "-_"),
            "archive.region",
            format!("invalid region {region:?}: use a name such as \"us-east-1\""),
        );
    }
    unless(
        !(archive.instance_credentials && archive.credentials_file.is_some()),
        "archive.instance_credentials",
        "cannot be combined with archive.credentials_file: remove one of them".to_owned(),
    );
    unless(
        (Duration::from_secs(1)..=RETENTION_AGE_MAX).contains(&archive.retention_age),
        "archive.retention_age",
        format!("{:?} is out of range: use 1s to 100years", archive.retention_age),
    );
    unless(
        archive.retention_bytes != Some(0),
        "archive.retention_bytes",
        "must be at least 1: to disable the archive, set archive.url = \"\"".to_owned(),
    );
    unless(
        archive.values_bytes >= VALUES_BYTES_MIN,
        "archive.values_bytes",
        format!("must be at least {VALUES_BYTES_MIN} (1 MiB)"),
    );
    unless(
        (Duration::from_millis(10)..=Duration::from_secs(3_600)).contains(&archive.flush_interval),
        "archive.flush_interval",
        format!("{:?} is out of range: use 10ms to 1h", archive.flush_interval),
    );
}

fn check_url(url: &str) -> Result<(), String> {
    check_no_credentials(url)?;
    let invalid = |hint: &str| Err(format!("invalid URL {url:?}: {hint}"));
    if url.contains(char::is_control) {
        return invalid("remove the control characters");
    }
    match url.split_once("://") {
        _ if Path::new(url.strip_prefix("file://").unwrap_or(url)) == Path::new("/") => {
            invalid("the root directory cannot be an archive")
        }
        _ if url.is_empty() || url.starts_with('/') => Ok(()),
        Some(("file", path)) if path.contains(['%', '?', '#']) => {
            invalid("specify a directory whose name contains %, ? or # as a plain path, without file://")
        }
        Some(("file", path)) if path.starts_with('/') => Ok(()),
        Some(("file", _)) => invalid("use an absolute path, as in file:///var/lib/taskd-archive"),
        Some(("s3", rest)) => {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if !is_name(bucket, ".-_") || bucket.len() > 255 {
                invalid("use s3://BUCKET/PREFIX, and specify the server in archive.endpoint")
            } else if prefix.len() > 512 || !prefix.split_terminator('/').all(|part| is_name(part, ".-_=")) {
                invalid(
                    "a prefix has up to 512 letters, digits, '.', '-', '_' and '=', with single slashes between its parts",
                )
            } else {
                Ok(())
            }
        }
        Some(("http" | "https", _)) => {
            invalid("use s3://BUCKET/PREFIX, and specify the server in archive.endpoint")
        }
        _ => invalid("use an absolute path, file:///DIRECTORY or s3://BUCKET/PREFIX"),
    }
}

fn check_endpoint(endpoint: &str) -> Result<(), String> {
    check_no_credentials(endpoint)?;
    let is_valid = |rest: &str| {
        !rest.is_empty()
            && !rest.starts_with(['/', ':'])
            && rest
                .split('/')
                .next()
                .and_then(|host| host.rsplit_once(':'))
                .is_none_or(|(_, port)| port.ends_with(']') || port.parse::<u16>().is_ok())
            && rest.chars().all(|c| c.is_ascii_alphanumeric() || ".-_/:[]".contains(c))
    };
    match endpoint.split_once("://") {
        Some(("http" | "https", rest)) if is_valid(rest) => Ok(()),
        _ => Err(format!("invalid endpoint {endpoint:?}: use https://HOST or https://HOST:PORT")),
    }
}

/// Rejects a URL that contains `USER:PASSWORD@`, without quoting it. The password may contain slashes.
fn check_no_credentials(url: &str) -> Result<(), String> {
    let before = url.split_once("://").and_then(|(_, rest)| rest.split_once('@')).map(|(before, _)| before);
    match before {
        Some(user) if !user.starts_with('/') && (user.contains(':') || !user.contains('/')) => {
            Err("must not contain credentials: put them in archive.credentials_file".to_owned())
        }
        _ => Ok(()),
    }
}

/// Returns true if `name` consists of letters, digits and `others`, and is not a relative directory.
fn is_name(name: &str, others: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_explained() {
        let rows = [
            ("", ""),
            ("url = '/mnt/a b@c:d'", ""),
            ("url = 'file:///mnt/a'", ""),
            ("url = 's3://b'\nregion = 'auto'", ""),
            ("url = 's3://b/team=x/'\nendpoint = 'http://127.0.0.1:8333'", ""),
            ("url = ''\nendpoint = 'https://s3.example.org'", ""),
            ("url = 'archive'", "archive.url: invalid URL \"archive\": use an absolute path"),
            ("url = 'gs://b'", "archive.url: invalid URL \"gs://b\": use an absolute path"),
            ("url = 'file://mnt/a'", "as in file:///"),
            ("url = 'file:///a%20b'", "as a plain path"),
            ("url = 'file:///'", "the root directory"),
            ("url = 's3://'", "use s3://BUCKET/PREFIX"),
            ("url = 's3://host:9000/b'", "archive.endpoint"),
            ("url = 'https://host/b'", "archive.endpoint"),
            ("url = 's3://b/a/../c'", "a prefix has"),
            ("url = 's3://key:hunter2/x@b'", "archive.url: must not contain credentials"),
            ("url = 's3://b'\nendpoint = 'https://k:hunter2@h'", "archive.endpoint: must not contain"),
            ("url = 's3://b'\nendpoint = 'host:9000'", "archive.endpoint: invalid endpoint"),
            ("url = 's3://b'\nendpoint = 'https://host:port'", "archive.endpoint: invalid endpoint"),
            ("url = 's3://b'\nendpoint = 'http://[::1]'", ""),
            ("url = 's3://b'\nregion = 'a/b'", "archive.region: invalid region"),
            ("url = 's3://b'\ncredentials_file = '/c'\ninstance_credentials = true", "cannot be combined"),
            ("ca_file = '/ca.pem'", "archive.ca_file: applies only to S3"),
            ("retention_age = '0s'", "archive.retention_age"),
            ("retention_age = '100years'", ""),
            ("retention_age = '101years'", "archive.retention_age"),
            ("retention_bytes = 0", "archive.retention_bytes"),
            ("values_bytes = 10", "archive.values_bytes: must be at least"),
            ("flush_interval = '2h'", "archive.flush_interval"),
        ];
        for (text, expected) in rows {
            let mut problems = Vec::new();
            check(&toml::from_str(text).unwrap(), &mut |is_valid: bool, key: &str, message: String| {
                problems.extend((!is_valid).then(|| format!("{key}: {message}")));
            });
            assert_eq!(problems.len(), usize::from(!expected.is_empty()), "{text}: {problems:?}");
            assert!(
                problems.iter().all(|it| it.contains(expected) && !it.contains("hunter2")),
                "{problems:?}"
            );
        }
    }
}
