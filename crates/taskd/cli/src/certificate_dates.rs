//! Checks the validity periods of a node's certificates, for `taskd config check`.
//!
//! Loading a configuration ignores the dates, because a node must be able to start with a wrong clock or an expired certificate,
//! and recover when either is fixed.

use node::config::Config;
use tls::{Files, NODE_NAME, Site};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::now_ms;

/// Fails if peers or HTTPS clients would reject a certificate because of its dates.
pub(super) fn check(config: &Config) -> Result<(), Failure> {
    let Config { tls, http, .. } = config;
    let invalid = |key: &str, why: String| Failure::new(Exit::Usage, format!("{key}: {why}"));
    if let Some(cert) = &tls.cert {
        let files = Files { cert: cert.clone(), key: tls.key.clone(), ca: tls.ca.clone() };
        let credentials = files.load(tls.name.as_deref().unwrap_or(NODE_NAME));
        let credentials = credentials.map_err(|error| invalid("tls.cert", error.to_string()))?;
        credentials.check_dates().map_err(|why| invalid("tls.cert", format!("{}: {why}", cert.display())))?;
    }
    if let Some(cert) = &http.cert {
        let site = Site::load(cert, http.key.as_deref());
        let expires_ms = site.map_err(|error| invalid("http.cert", error.to_string()))?.expires_ms();
        if expires_ms < now_ms() {
            let (path, at) = (cert.display(), certificates::timestamp(expires_ms));
            return Err(invalid("http.cert", format!("{path}: the certificate chain expired at {at}")));
        }
    }
    Ok(())
}
