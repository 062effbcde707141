//! Loads the client certificate with which commands authenticate to nodes on other machines.

use std::env::var_os;
use std::path::{Path, PathBuf};

use client::Addresses;
use client::Client;
use client::net::{Dialing, Encrypted, Tcp, is_loopback};
use tls::{Files, NODE_NAME, Tls};

use super::failure::Failure;
use crate::exit::Exit;

/// The environment variable with the bundle's path. The following ones specify separate key and CA files, and the name that all
/// node certificates share.
const CERT: &str = "TASKD_CERT";
const KEY: &str = "TASKD_KEY";
const CA: &str = "TASKD_CA";
const NAME: &str = "TASKD_TLS_NAME";

/// The default path of a user's bundle, relative to the home directory.
pub(crate) const OWN: &str = ".config/taskd/client.pem";

/// Returns a client that encrypts its connections to other machines, if the user has a certificate.
pub(crate) fn client(addresses: Addresses) -> Result<Client, Failure> {
    let stays_here = |address: &str| address.starts_with("unix:") || is_loopback(address);
    if addresses.to_string().split(',').all(stays_here) {
        return Ok(Client::new(addresses));
    }
    let home = var_os("HOME").map(PathBuf::from);
    let Some(files) = files(|name| var_os(name), home.as_deref()) else {
        return Ok(Client::new(addresses));
    };
    let name = std::env::var(NAME).ok().filter(|name| !name.is_empty());
    let credentials = files
        .load(name.as_deref().unwrap_or(NODE_NAME))
        .map_err(|error| Failure::new(Exit::Usage, format!("cannot load the client certificate: {error}")))?;
    let network = Encrypted::new(Tcp::shared(), Tls::new(credentials), Dialing::Elsewhere);
    Ok(Client::over(std::sync::Arc::new(network), addresses))
}

/// Returns the files that the environment specifies, or else the user's default bundle. Returns `None` if there is none, or if
/// `TASKD_CERT` is empty.
fn files(variable: impl Fn(&str) -> Option<std::ffi::OsString>, home: Option<&Path>) -> Option<Files> {
    let path = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cert = match variable(CERT) {
        Some(_) => path(CERT),
        None => home.map(|home| home.join(OWN)).filter(|own| own.exists()),
    };
    Some(Files { cert: cert?, key: path(KEY), ca: path(CA) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_wins_over_the_users_own_certificate() {
        let home = tempfile::tempdir().unwrap();
        let found = |variables: &[(&str, &str)]| {
            let known =
                |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into());
            files(known, Some(home.path()))
        };
        assert_eq!(found(&[]), None);
        let own = home.path().join(OWN);
        std::fs::create_dir_all(own.parent().unwrap()).unwrap();
        std::fs::write(&own, "").unwrap();
        assert_eq!(found(&[]), Some(Files::bundle(&own)));
        assert_eq!(found(&[(CERT, "")]), None, "it switches the user's own one off");
        let all = found(&[(CERT, "/c"), (KEY, "/k"), (CA, "/a")]).unwrap();
        assert_eq!(all, Files { cert: "/c".into(), key: Some("/k".into()), ca: Some("/a".into()) });
    }
}
