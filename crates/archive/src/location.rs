//! The directory or bucket that holds an archive.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use hyper::Uri;

/// The settings for S3-compatible storage. A directory uses none of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Settings {
    /// The `http` or `https` URL of the server. Defaults to Amazon S3.
    pub endpoint: Option<String>,
    /// The region. Defaults to `AWS_REGION`, `AWS_DEFAULT_REGION` or `us-east-1`.
    pub region: Option<String>,
    /// The file that contains the access key. Defaults to the environment variables.
    pub credentials_file: Option<PathBuf>,
    /// Whether credentials may be requested from the instance metadata service or with a web identity.
    pub instance_credentials: bool,
    /// The PEM file with the certificate authorities to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
}

/// The location of an archive. It is displayed as a URL or path without credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location(pub(crate) Place);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Directory(PathBuf),
    Bucket(Bucket),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) name: String,
    /// The common prefix of all objects. It is empty or ends with a slash.
    pub(crate) prefix: String,
    pub(crate) settings: S3Settings,
}

/// The error returned for an invalid URL or setting. It never repeats a URL, which might contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid archive.{key}: {rule}")]
pub struct InvalidLocation {
    key: &'static str,
    rule: &'static str,
}

fn require(is_met: bool, key: &'static str, rule: &'static str) -> Result<(), InvalidLocation> {
    if is_met { Ok(()) } else { Err(InvalidLocation { key, rule }) }
}

impl Location {
    /// Parses `/directory`, `file:///directory` or `s3://bucket/prefix`, without accessing the storage.
    ///
    /// # Errors
    /// Returns an error if the URL has another form, or if a bucket's endpoint or region is malformed.
    pub fn parse(url: &str, settings: S3Settings) -> Result<Self, InvalidLocation> {
        if let Some(rest) = url.strip_prefix("s3://") {
            return Bucket::parse(rest, settings).map(|bucket| Self(Place::Bucket(bucket)));
        }
        let path = Path::new(url.strip_prefix("file://").unwrap_or(url));
        let forms = "expected an absolute path, file:///DIRECTORY or s3://BUCKET/PREFIX";
        require(path.is_absolute() && !url.contains('\0'), "url", forms)?;
        require(path.parent().is_some(), "url", "the root directory cannot be an archive")?;
        Ok(Self::directory(path))
    }

    /// Returns the location for a directory, whose path may be relative and need not be UTF-8.
    pub fn directory(path: &Path) -> Self {
        Self(Place::Directory(path.components().collect()))
    }

    /// Returns the URL and the endpoint, because buckets on different servers can have the same name.
    pub(crate) fn with_endpoint(&self) -> String {
        match &self.0 {
            Place::Bucket(Bucket { settings: S3Settings { endpoint: Some(endpoint), .. }, .. }) => {
                format!("{self} at {}", endpoint.trim_end_matches('/'))
            }
            _ => self.to_string(),
        }
    }

    /// Returns `true` if the archive is a directory inside `directory`.
    pub(crate) fn is_inside(&self, directory: &Path) -> bool {
        let Place::Directory(path) = &self.0 else { return false };
        path.strip_prefix(directory)
            .is_ok_and(|rest| rest.components().all(|part| part != Component::ParentDir))
    }
}

impl Bucket {
    fn parse(text: &str, settings: S3Settings) -> Result<Self, InvalidLocation> {
        let is_name = |text: &str, others: &[u8]| {
            !matches!(text, "" | "." | "..")
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
        };
        let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
        let rule = "a bucket name consists of letters, digits, '.', '-' and '_'; put credentials in archive.credentials_file";
        require(is_name(name, b".-_") && name.len() <= 255, "url", rule)?;
        let prefix = prefix.trim_end_matches('/');
        let is_prefix = prefix.is_empty() || prefix.split('/').all(|part| is_name(part, b".-_="));
        let rule = "a prefix has up to 512 letters, digits, '.', '-', '_' and '=', with single slashes between its parts";
        require(is_prefix && prefix.len() <= 512, "url", rule)?;
        let is_region = settings.region.as_deref().is_none_or(|region| is_name(region, b"-_"));
        require(is_region, "region", "expected a name such as eu-west-1")?;
        let rule = "expected http://HOST[:PORT] or https://HOST[:PORT], without credentials or a query";
        require(settings.endpoint.as_deref().is_none_or(is_endpoint), "endpoint", rule)?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Self { name: name.to_owned(), prefix, settings })
    }
}

/// Returns `true` if `text` is an HTTP URL that the S3 client accepts. The client panics on some others.
fn is_endpoint(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let (Some(authority), Some(host)) = (uri.authority(), uri.host()) else { return false };
    let is_plain =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_/".contains(&byte));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            // A URL parser takes a host whose last label is a number for an IPv4 address.
            let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
            let is_number = last.bytes().all(|byte| byte.is_ascii_digit()) || last.starts_with("0x");
            is_plain(host) && (!is_number || host.parse::<std::net::Ipv4Addr>().is_ok())
        }
    };
    (text.starts_with("http://") || text.starts_with("https://"))
        && !text.contains(['@', '?', '#'])
        && is_host
        && (authority.as_str() == host || authority.port_u16().is_some())
        && is_plain(uri.path())
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Directory(path) => write!(f, "{}", path.display()),
            Place::Bucket(Bucket { name, prefix, .. }) if prefix.is_empty() => write!(f, "s3://{name}"),
            Place::Bucket(Bucket { name, prefix, .. }) => {
                write!(f, "s3://{name}/{}", prefix.trim_end_matches('/'))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_or_rejected() {
        let rows = [
            ("/srv/archive/", Some("/srv/archive")),
            ("file:///srv/my archive", Some("/srv/my archive")),
            ("s3://logs", Some("s3://logs")),
            ("s3://logs/a/b=c/", Some("s3://logs/a/b=c")),
            ("", None),
            ("/", None),
            ("archive", None),
            ("file://host/srv", None),
            ("https://logs", None),
            ("s3://", None),
            ("s3://key:hunter2@logs", None),
            ("s3://logs/a//b", None),
            ("s3://logs/../b", None),
            ("s3://logs/a?b", None),
        ];
        for (url, expected) in rows {
            let parsed = Location::parse(url, S3Settings::default());
            assert_eq!(parsed.as_ref().ok().map(Location::to_string).as_deref(), expected, "{url}");
            assert!(!format!("{parsed:?}").contains("hunter2"));
        }
    }

    #[test]
    fn endpoints_are_plain_http_urls() {
        for good in ["http://127.0.0.1:9000", "https://s3.example.com/", "http://[::1]:1/base"] {
            assert!(is_endpoint(good), "{good}");
        }
        for bad in
            ["", "host:9000", "ftp://h", "http://u:p@h", "http://h?x", "http://h:99999", "http://1.2.3.999"]
        {
            assert!(!is_endpoint(bad), "{bad}");
        }
    }
}
