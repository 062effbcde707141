//! The certificate with which a client authenticates to nodes.

use std::env::var_os;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tls::{Files, FilesError, NODE_NAME, Tls};

use crate::net::{Acceptor, Dialing, Duplex, Encrypted, Network, SharedNetwork, Tcp, is_loopback};
use crate::{Addresses, Client};

/// The environment variable with the bundle's path. The following ones specify separate key and CA files, and the name that all
/// node certificates share.
const CERT: &str = "TASKD_CERT";
const KEY: &str = "TASKD_KEY";
const CA: &str = "TASKD_CA";
const NAME: &str = "TASKD_TLS_NAME";

/// The default path of a user's bundle, relative to the home directory.
pub const OWN: &str = ".config/taskd/client.pem";

/// The error returned when a client certificate cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[error("cannot load the client certificate: {0}")]
pub struct LoadError(FilesError);

/// Returns a client that requires TLS for connections to other machines, if the user has a certificate.
///
/// # Errors
/// The certificate is needed and cannot be loaded.
pub fn client(addresses: Addresses) -> Result<Client, LoadError> {
    Ok(Client::over(user_network(&addresses, Dialing::Elsewhere)?, addresses))
}

/// Returns a client that requires TLS for all TCP connections.
///
/// # Errors
/// The bundle cannot be loaded.
pub(crate) fn client_with_bundle(addresses: Addresses, bundle: &Path) -> Result<Client, LoadError> {
    Ok(Client::over(Certified::load(Files::bundle(bundle), Dialing::Required)?, addresses))
}

/// Returns a network that uses the user's certificate where possible. Released clients had no TLS, so their
/// programs must still reach a node without it, whatever certificate the user has.
pub(crate) fn optional(addresses: &Addresses) -> SharedNetwork {
    user_network(addresses, Dialing::Preferred).unwrap_or_else(|error| {
        tracing::warn!("connecting without TLS: {error}");
        Tcp::shared()
    })
}

fn user_network(addresses: &Addresses, dialing: Dialing) -> Result<SharedNetwork, LoadError> {
    if addresses.0.iter().all(|address| address.starts_with("unix:") || is_loopback(address)) {
        return Ok(Tcp::shared());
    }
    let home = var_os("HOME").map(PathBuf::from);
    files(|name| var_os(name), home.as_deref())
        .map_or(Ok(Tcp::shared()), |files| Certified::load(files, dialing))
}

/// A network that reads the certificate again for each connection, so that a renewal needs no restart.
#[derive(Clone, Debug)]
struct Certified {
    files: Files,
    /// The name that all node certificates share.
    name: String,
    tls: Tls,
    dialing: Dialing,
}

impl Certified {
    fn load(files: Files, dialing: Dialing) -> Result<SharedNetwork, LoadError> {
        let name = std::env::var(NAME).ok().filter(|name| !name.is_empty()).unwrap_or(NODE_NAME.to_owned());
        let tls = Tls::new(files.load(&name).map_err(LoadError)?);
        Ok(Arc::new(Self { files, name, tls, dialing }))
    }

    async fn open(self, address: String) -> io::Result<Box<dyn Duplex>> {
        let Self { files, name, tls, dialing } = self;
        if dialing != Dialing::Required && is_loopback(&address) {
            return Tcp.connect(&address).await;
        }
        // A pipe can be read only once.
        let reload = move || {
            let mut paths = files.key.iter().chain(&files.ca).chain([&files.cert]);
            paths.all(|path| path.is_file()).then(|| files.load(&name))
        };
        match lifecycle::spawn_blocking(reload).await? {
            Some(Ok(credentials)) => _ = tls.set(Some(credentials)),
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot reload the client certificate; using the previous one")
            }
            None => {}
        }
        let network = Encrypted::new(Tcp::shared(), tls, dialing);
        let stream = network.connect(&address).await?;
        if let Some(reason) = network.unencrypted().get(&address) {
            tracing::warn!(address, "connecting without TLS: {reason}");
        }
        Ok(stream)
    }
}

impl Network for Certified {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp.bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(self.clone().open(address.to_owned()))
    }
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
