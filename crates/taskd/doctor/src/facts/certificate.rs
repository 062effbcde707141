//! The node's certificate: its validity and its CA.

use std::fs;
use std::path::{Path, PathBuf};

use certificates::{Bundle, Facts};
use node_config::Tls;

/// A node's certificate, with its path and its CAs.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) path: PathBuf,
    pub(crate) own: Facts,
    /// The trusted root CA of the chain.
    pub(crate) ca: Option<Facts>,
    /// The intermediate CA that expires first.
    pub(crate) intermediate: Option<Facts>,
    /// Expiry of the whole chain, in milliseconds since 1970.
    pub(crate) expires_ms: u64,
}

/// Reads the configured certificate. Returns `None` if there is none.
///
/// # Errors
/// A file cannot be read. The message includes its path.
pub(crate) fn read(tls: &Tls) -> Result<Option<Certificate>, String> {
    let Some(path) = tls.cert.clone() else { return Ok(None) };
    let contents = |path: &Path| fs::read(path).map_err(|error| describe_error(path, &error));
    let file = contents(&path)?;
    let key = tls.key.clone().unwrap_or_else(|| path.clone());
    let private = certificates::read_key(&contents(&key)?).map_err(|error| describe_error(&key, &error))?;
    let certificates = certificates::read(&file).map_err(|error| describe_error(&path, &error))?;
    let bundle = Bundle::of(private, certificates).map_err(|error| describe_error(&path, &error))?;
    let trusted = match &tls.ca {
        Some(ca) => certificates::read(&contents(ca)?).map_err(|error| describe_error(ca, &error))?,
        None => bundle.trusted.clone(),
    };
    let (Some(own), Some(chain)) = (bundle.own().cloned(), bundle.path_to(&trusted)) else { return Ok(None) };
    Ok(Some(Certificate {
        path,
        own,
        ca: chain.root().cloned(),
        intermediate: chain.first_expiring_intermediate().cloned(),
        expires_ms: chain.expires_ms(),
    }))
}

fn describe_error(path: &Path, error: &dyn std::error::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}
