//! The rustls configurations built from a key, a certificate and the trusted CAs.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use certificates::{Bundle, Facts, NODE_NAME};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore, ServerConfig};

use crate::alert::reason;
use crate::ensemble::ServerOrNode;

/// The error for a local certificate that peers would reject now, because its chain has expired or is not yet valid.
#[derive(Debug, thiserror::Error)]
#[error("{}", reason(.0))]
pub struct InvalidDates(rustls::Error);

/// The local key and certificate, and the trusted CAs.
pub struct Credentials {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    /// The configuration for connections to ZooKeeper servers.
    pub(crate) to_ensemble: Arc<ClientConfig>,
    pub(crate) name: ServerName<'static>,
    callers: Arc<dyn ClientCertVerifier>,
    nodes: Arc<WebPkiServerVerifier>,
    own: Certificate,
    /// All loaded certificates, for detecting a change.
    source: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("own", &self.own).finish_non_exhaustive()
    }
}

/// Compares the certificates, the CAs and the node name. The certificate determines the key.
impl PartialEq for Credentials {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source && self.name == other.name
    }
}

/// A peer's certificate, or the local one.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    names: Vec<String>,
    expires_ms: u64,
    /// The leaf certificate, followed by the intermediates.
    chain: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificate").field(&self.names).finish()
    }
}

/// The role of the peer in a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    /// The peer accepted the connection, so it must be a node.
    Node,
    /// The peer opened the connection.
    Caller,
}

/// An error in building credentials from a key, a certificate and CAs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("{}{}", reason(.0), hint(.0))]
    Rejected(#[from] rustls::Error),
    #[error("invalid node certificate name {0:?}: expected a DNS name")]
    Name(String),
}

/// Returns a hint that applies to the local files, but not to the certificate of a peer.
fn hint(error: &rustls::Error) -> &'static str {
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "; add the issuing CA and any intermediate certificates, or create a new certificate",
        _ => "",
    }
}

/// Returns true if verification failed only because of the time at which it was done.
fn is_temporal(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }
        )
    )
}

impl Certificate {
    fn new(chain: Vec<CertificateDer<'static>>) -> Self {
        let own = chain.first().and_then(|own| Facts::of(own));
        let (names, expires_ms) = own.map(|own| (own.names, own.not_after_ms)).unwrap_or_default();
        let intermediates =
            chain.iter().skip(1).filter_map(|ca| Facts::of(ca)).filter(|ca| !ca.is_self_signed);
        let expires_ms = intermediates.map(|ca| ca.not_after_ms).fold(expires_ms, u64::min);
        Self { names, expires_ms, chain }
    }

    #[cfg(test)]
    pub(crate) fn named(names: &[&str]) -> Self {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Self { names, expires_ms: 0, chain: Vec::new() }
    }

    /// Returns the DNS names, in lower case.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns true if the certificate names the node `id`, either exactly or as the first label of a name such as
    /// `n1.example.org`. The name that all nodes share is ignored.
    pub fn is_of(&self, id: &str) -> bool {
        let names = self.names.iter().filter(|name| *name != NODE_NAME);
        names.filter_map(|name| name.split('.').next()).any(|label| label.eq_ignore_ascii_case(id))
    }

    /// Returns the first of the certificate's names that `denied` covers.
    pub(crate) fn denied_by(&self, denied: &BTreeSet<String>) -> Option<&str> {
        let is_denied = |name: &&String| spellings(name).any(|spelling| denied.contains(spelling));
        self.names.iter().find(is_denied).map(String::as_str)
    }

    /// Returns the time at which the certificate or one of its intermediates expires, in milliseconds since
    /// 1970. For [`Credentials::own`], this includes the CA.
    pub fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

impl Credentials {
    /// Creates credentials from the key and chain of `bundle`, and the accepted CAs.
    pub(crate) fn new(bundle: Bundle, trusted: &[Facts], name: &str) -> Result<Self, Unusable> {
        let expires_ms = bundle.path_to(trusted).map_or(0, |path| path.expires_ms());
        let Bundle { key, chain, .. } = bundle;
        let start = |one: &Facts| UnixTime::since_unix_epoch(Duration::from_millis(one.not_before_ms));
        let starts: Vec<_> = chain.iter().map(start).collect();
        let provider = provider();
        let name = ServerName::try_from(name.to_owned()).map_err(|_| Unusable::Name(name.to_owned()))?;
        let mut roots = RootCertStore::empty();
        for ca in trusted {
            roots.add(ca.der.clone())?;
        }
        let roots = Arc::new(roots);
        let unverifiable = |error| rustls::Error::General(format!("{error}"));
        let callers = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let callers = callers.build().map_err(unverifiable)?;
        let nodes = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let nodes = nodes.build().map_err(unverifiable)?;

        let chain: Vec<_> = chain.into_iter().map(|certificate| certificate.der).collect();
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&callers))
            .with_single_cert(chain.clone(), key.clone_key())?;
        // Disable resumption, because a resumed session does not present its certificate again.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let server_or_node = ServerOrNode { trusted: Arc::clone(&nodes), node: name.clone() };
        let to_ensemble = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13, &TLS12])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(server_or_node))
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        // A server chooses P-384 whenever it is offered, and that takes most of the CPU time of a handshake. Nodes of every release
        // support X25519, which is as strong as the P-256 keys of their certificates.
        let to_nodes = CryptoProvider { kx_groups: vec![ring::kx_group::X25519], ..(*provider).clone() };
        let client = ClientConfig::builder_with_provider(Arc::new(to_nodes))
            .with_protocol_versions(&[&TLS13])?
            .with_webpki_verifier(Arc::clone(&nodes))
            .with_client_auth_cert(chain.clone(), key)?;

        let source = chain.iter().chain(trusted.iter().map(|ca| &ca.der)).cloned().collect();
        let own = Certificate { expires_ms, ..Certificate::new(chain) };
        let credentials = Self {
            server: Arc::new(server),
            client: Arc::new(client),
            to_ensemble: Arc::new(to_ensemble),
            name,
            callers,
            nodes,
            own,
            source,
        };
        // The verifier checks dates first, so an expired chain is verified at a time at which it was valid.
        let mut times = std::iter::once(UnixTime::now()).chain(starts);
        let verdict = times.find_map(|at| match credentials.verify_own(at) {
            Err(error) if is_temporal(&error) => None,
            verdict => Some(verdict),
        });
        verdict.unwrap_or_else(|| credentials.verify_own(UnixTime::now()))?;
        Ok(credentials)
    }

    /// Verifies the local certificate with the verifiers that peers use: as a client and, for a node, as a server.
    fn verify_own(&self, at: UnixTime) -> Result<(), rustls::Error> {
        self.accepts(&self.own, Part::Caller, at)?;
        if self.is_node() { self.accepts(&self.own, Part::Node, at) } else { Ok(()) }
    }

    /// Checks that peers would accept the local certificate now. Loading checks everything except the dates, so that a node can
    /// start with an expired certificate or a wrong clock, and recover without a restart.
    ///
    /// # Errors
    /// A certificate of the chain has expired or is not yet valid.
    pub fn check_dates(&self) -> Result<(), InvalidDates> {
        self.verify_own(UnixTime::now()).map_err(InvalidDates)
    }

    /// Returns the local certificate.
    pub fn own(&self) -> &Certificate {
        &self.own
    }

    /// Returns whether the local certificate is a node certificate, which peers require of a server.
    pub fn is_node(&self) -> bool {
        let name = self.name.to_str();
        self.own.names.iter().any(|own| own.eq_ignore_ascii_case(&name))
    }

    /// Verifies that a certificate has a trusted CA, permits the use `part`, and was valid at the time `at`.
    pub(crate) fn accepts(&self, other: &Certificate, part: Part, at: UnixTime) -> Result<(), rustls::Error> {
        let Some((own, between)) = other.chain.split_first() else {
            return Err(rustls::Error::NoCertificatesPresented);
        };
        match part {
            Part::Caller => self.callers.verify_client_cert(own, between, at).map(drop),
            Part::Node => self.nodes.verify_server_cert(own, between, &self.name, &[], at).map(drop),
        }
    }
}

/// Returns the entries that deny a certificate's name. `n3` also denies `n3.example.org`, but the name that all nodes share
/// requires an exact match.
pub(crate) fn spellings(name: &str) -> impl Iterator<Item = &str> {
    std::iter::once(name).chain(name.split('.').next().filter(|_| name != NODE_NAME))
}

/// Returns the certificate that the peer presented.
pub(crate) fn shown(connection: &rustls::CommonState) -> Certificate {
    let chain = connection.peer_certificates().unwrap_or_default();
    Certificate::new(chain.iter().map(|certificate| certificate.clone().into_owned()).collect())
}

/// Returns the crypto provider for all connections.
#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange; the library that has needs minutes to compile"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
