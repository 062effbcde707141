//! The client for a bucket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lifecycle::Mutex;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, PutMode, RetryConfig, StaticCredentialProvider};

use super::http::Connector;
use super::{Error, credentials};
use crate::blocking::Blocking;
use crate::location::Bucket;

/// The variables with which a container platform or a web identity supplies credentials.
const INSTANCE_VARIABLES: [(&str, AmazonS3ConfigKey); 6] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

#[derive(Debug)]
pub(super) struct S3 {
    bucket: Bucket,
    client: Mutex<Option<Arc<dyn ObjectStore>>>,
    sends_checksums: AtomicBool,
    blocking: Blocking,
}

impl S3 {
    pub(super) fn new(bucket: Bucket) -> Self {
        Self {
            bucket,
            client: Mutex::default(),
            sends_checksums: AtomicBool::new(true),
            blocking: Blocking::new(1),
        }
    }

    /// Returns the client. Creating it reads the credentials and the certificate authorities.
    pub(super) async fn connect(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        if let Some(client) = self.client.lock().clone() {
            return Ok(client);
        }
        let (bucket, sends_checksums) = (self.bucket.clone(), self.sends_checksums.load(Ordering::Relaxed));
        let client = self.blocking.run(move || build(&bucket, sends_checksums)).await?;
        Ok(Arc::clone(self.client.lock().get_or_insert(client)))
    }

    /// Uploads an object with the opposite setting for checksums, and keeps that setting if the upload succeeds.
    pub(super) async fn put_toggling_checksums(
        &self,
        key: &Path,
        bytes: Bytes,
        mode: PutMode,
    ) -> Result<(), Error> {
        let (bucket, sends_checksums) = (self.bucket.clone(), !self.sends_checksums.load(Ordering::Relaxed));
        let client = self.blocking.run(move || build(&bucket, sends_checksums)).await?;
        client.put_opts(key, bytes.into(), mode.into()).await?;
        self.sends_checksums.store(sends_checksums, Ordering::Relaxed);
        *self.client.lock() = Some(client);
        Ok(())
    }

    /// Discards the client, so that the next operation reads the credentials again.
    pub(super) fn disconnect(&self) {
        *self.client.lock() = None;
    }

    /// Returns the key of the object at `path` in the archive.
    pub(super) fn key(&self, path: &str) -> Result<Path, Error> {
        super::key(&format!("{}{path}", self.bucket.prefix))
    }

    /// Returns the path in the archive of the object with this key.
    pub(super) fn path<'k>(&self, key: &'k Path) -> Option<&'k str> {
        key.as_ref().strip_prefix(self.bucket.prefix.as_str())
    }
}

/// Returns the configured region, or else the one from the environment.
pub(super) fn region(
    configured: Option<&str>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<String, Error> {
    if let Some(region) = configured {
        return Ok(region.to_owned());
    }
    for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
        if let Some(region) = variable(name).filter(|region| !region.is_empty()) {
            // The region becomes a part of the host name.
            let is_valid = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            let invalid = || Error::other(format!("invalid {name}: expected a name such as eu-west-1"));
            return is_valid.then_some(region).ok_or_else(invalid);
        }
    }
    Ok("us-east-1".to_owned())
}

fn build(
    Bucket { name, settings, .. }: &Bucket,
    sends_checksums: bool,
) -> Result<Arc<dyn ObjectStore>, Error> {
    // The callers repeat failed operations. These retries only hide a stale connection or a brief overload.
    let retry =
        RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(3), ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(name)
        .with_region(region(settings.region.as_deref(), |name| std::env::var(name).ok())?)
        .with_retry(retry)
        // Not every server implements the deletion of several objects.
        .with_disable_bulk_delete(true);
    if sends_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    match credentials::load(settings.credentials_file.as_deref())? {
        Some(key) => builder = builder.with_credentials(Arc::new(StaticCredentialProvider::new(key))),
        None if settings.instance_credentials => {
            for (variable, key) in INSTANCE_VARIABLES {
                if let Ok(value) = std::env::var(variable) {
                    builder = builder.with_config(key, value);
                }
            }
        }
        // Without this error, the client would contact the instance metadata service.
        None => {
            return Err(Error::other(
                "no credentials: set archive.credentials_file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 archive.instance_credentials",
            ));
        }
    }
    let is_plain = settings.endpoint.as_deref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    builder = match &settings.endpoint {
        Some(endpoint) => builder.with_endpoint(endpoint).with_allow_http(is_plain),
        // Amazon's certificate covers only names that are a single DNS label.
        None => builder.with_virtual_hosted_style_request(
            !name.contains(|c: char| c == '.' || c == '_' || c.is_ascii_uppercase()),
        ),
    };
    let connector = Connector::new(settings.ca_file.as_deref(), !is_plain || settings.instance_credentials)?;
    Ok(Arc::new(builder.with_http_connector(connector).build()?))
}
