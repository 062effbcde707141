//! Settings of the HTTP listener.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Problem;

/// Default HTTP port of a node started without a configuration file.
pub const HTTP_PORT: u16 = 10680;

/// HTTP settings for health checks, metrics, the JSON API and the web UI.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http {
    /// Address to serve HTTP on, as `IP:PORT`. If `None` or empty, HTTP is served only on the Unix socket, if there is one.
    pub listen: Option<String>,
    /// File that contains the server certificate and any intermediate certificates. If set, connections are encrypted, except
    /// those from loopback addresses. Client certificates are not required.
    pub cert: Option<PathBuf>,
    /// Private key file. If `None`, the key is read from `cert`.
    pub key: Option<PathBuf>,
    /// Host names that clients may use to reach the node, in addition to its addresses, `localhost`, its ID, its advertised host
    /// name and the names in its certificate.
    pub names: Vec<String>,
    /// Whether to start without the listener if its address is in use, instead of failing. Cannot be set in the file.
    #[serde(skip)]
    pub optional: bool,
}

impl Http {
    /// Returns the address to listen on.
    ///
    /// # Errors
    /// Fails if `listen` is not a valid address.
    pub fn address(&self) -> Result<Option<SocketAddr>, Problem> {
        let text = self.listen.as_deref().map(str::trim).filter(|text| !text.is_empty());
        let address = text.map(|text| {
            text.parse().map_err(|_| {
                let message = format!(
                    "invalid listen address {text:?}: use IP:PORT, for example 127.0.0.1:{HTTP_PORT}"
                );
                Problem::at("http.listen", message)
            })
        });
        address.transpose()
    }
}

/// Reads the HTTP server's certificate. Returns `None` if none is configured.
///
/// # Errors
/// Fails if a file is unreadable or invalid.
pub fn http_certificate(http: &Http) -> Result<Option<tls::Site>, Problem> {
    let Some(cert) = &http.cert else {
        let message = "requires http.cert";
        return if http.key.is_some() { Err(Problem::at("http.key", message)) } else { Ok(None) };
    };
    let loaded = tls::Site::load(cert, http.key.as_deref());
    loaded.map(Some).map_err(|error| Problem::at("http.cert", error.to_string()))
}
