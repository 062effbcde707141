//! Settings of the HTTP listener.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Problem;

/// Port on which a node that was started by flags alone serves HTTP.
pub const HTTP_PORT: u16 = 10680;

/// Settings of health checks, metrics, the API as JSON, and the page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http {
    /// Address on which the node serves HTTP, `IP:PORT`. `None` or empty: no port, only the Unix socket if the node has one.
    pub listen: Option<String>,
    /// File with the server's certificate and those between it and the CA. With it, connections are encrypted, but for those from
    /// loopback addresses. Clients need no certificate.
    pub cert: Option<PathBuf>,
    /// File with the private key. `None`: it is in `cert`.
    pub key: Option<PathBuf>,
    /// Names by which browsers may reach the node, besides its addresses and `localhost`.
    pub names: Vec<String>,
    /// Does without the listener if its address is taken, instead of refusing to start. No key of the file.
    #[serde(skip)]
    pub optional: bool,
}

impl Http {
    /// Returns the address to listen on.
    ///
    /// # Errors
    /// The text is no address.
    pub fn address(&self) -> Result<Option<SocketAddr>, Problem> {
        let text = self.listen.as_deref().map(str::trim).filter(|text| !text.is_empty());
        let address = text.map(|text| {
            text.parse().map_err(|_| {
                let message = format!(
                    "{text:?} is not an address to listen on: use IP:PORT, for example 127.0.0.1:{HTTP_PORT}"
                );
                Problem::at("http.listen", message)
            })
        });
        address.transpose()
    }
}

/// Reads the HTTP server's certificate. `None` if there is none.
///
/// # Errors
/// A file cannot be used.
pub fn http_certificate(http: &Http) -> Result<Option<tls::Site>, Problem> {
    let Some(cert) = &http.cert else {
        let message = "it has no effect without http.cert";
        return if http.key.is_some() { Err(Problem::at("http.key", message)) } else { Ok(None) };
    };
    let loaded = tls::Site::load(cert, http.key.as_deref());
    loaded.map(Some).map_err(|error| Problem::at("http.cert", error.to_string()))
}
