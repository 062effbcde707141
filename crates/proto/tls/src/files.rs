//! Loads the key, certificate and CA files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use certificates::{Bundle, ReadError, read, read_key};

use crate::Credentials;

/// Upper bound on the size of a file, in bytes. A bundle has about 3 KiB.
const BYTES_MAX: usize = 1 << 20;

/// The paths of a certificate, its private key and the CAs, in PEM format. A single file that contains all three is a *bundle*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The file with the certificate and its intermediates.
    pub cert: PathBuf,
    /// The file with the private key. `None` if the key is in `cert`.
    pub key: Option<PathBuf>,
    /// The file with the certificates of all trusted CAs. If `None`, the self-signed certificates in `cert` are trusted.
    pub ca: Option<PathBuf>,
}

/// An error in loading a certificate, key or CA file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {what}", path.display())]
pub struct FilesError {
    /// The path of the file.
    pub path: PathBuf,
    /// The error message, including a hint.
    pub what: String,
}

impl Files {
    /// Returns the paths for a bundle, which is a single file.
    pub fn bundle(path: impl Into<PathBuf>) -> Self {
        Self { cert: path.into(), key: None, ca: None }
    }

    /// Reads the files. `name` is the name that all node certificates share, usually [`NODE_NAME`](crate::NODE_NAME).
    ///
    /// # Errors
    /// A file cannot be read or is incomplete, or the key, certificate and CAs do not match.
    pub fn load(&self, name: &str) -> Result<Credentials, FilesError> {
        let bundle = own(&self.cert, self.key.as_deref())?;
        let (ca_path, mut trusted) = match &self.ca {
            Some(path) => (path, read(&content(path)?).map_err(|error| unusable(path, &error))?),
            None => (&self.cert, bundle.trusted.clone()),
        };
        // Trusting a leaf certificate as a CA would let its owner issue certificates. Old root CAs lack the CA flag.
        trusted.retain(|one| one.is_ca || one.is_self_signed);
        if trusted.is_empty() {
            let what = "no trusted CA certificate found; append the root CA certificate to this file, or specify a CA file \
                 (tls.ca or TASKD_CA)";
            return Err(FilesError::new(ca_path, what));
        }
        Credentials::new(bundle, &trusted, name)
            .map_err(|error| FilesError::new(&self.cert, error.to_string()))
    }
}

impl FilesError {
    pub(crate) fn new(path: &Path, what: impl Into<String>) -> Self {
        Self { path: path.to_owned(), what: what.into() }
    }
}

/// Reads all certificates in `cert`, and the private key from `key` or else from the same file.
pub(crate) fn own(cert: &Path, key: Option<&Path>) -> Result<Bundle, FilesError> {
    let bytes = content(cert)?;
    let certificates = read(&bytes).map_err(|error| unusable(cert, &error))?;
    let key_path = key.unwrap_or(cert);
    let key = match key {
        Some(path) => read_key(&content(path)?),
        None => read_key(&bytes),
    };
    let bundle = key.and_then(|key| Bundle::of(key, certificates));
    bundle.map_err(|error| unusable(key_path, &error))
}

fn unusable(path: &Path, error: &ReadError) -> FilesError {
    FilesError::new(path, error.to_string())
}

fn content(path: &Path) -> Result<Vec<u8>, FilesError> {
    let read = |path: &Path| {
        let mut bytes = Vec::new();
        File::open(path)?.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        io::Result::Ok(bytes)
    };
    match read(path) {
        Ok(bytes) if bytes.len() > BYTES_MAX => {
            Err(FilesError::new(path, format!("the file exceeds the limit of {BYTES_MAX} bytes")))
        }
        Ok(bytes) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let what = "permission denied; change the file's owner to the user that runs taskd";
            Err(FilesError::new(path, what))
        }
        Err(error) => Err(FilesError::new(path, error.to_string())),
    }
}
