//! TLS for connections with other machines: the current certificates, and the policy for unencrypted peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use access::{Caller, Opener};
use client::net::{Dialing, Duplex, Encrypted, Origin, SharedNetwork, encrypted_like};
use clock::{LogLimiter, SharedClock};
use listener::{Applicant, Door, first_byte};
use node_config::{exposed_ports, http_certificate, tls_credentials, tls_name};
use ordered::OrderByKey as _;
use proto::NodeId;
use proto::status::EncryptionStatus;
use quorum::TlsState;
use tls::{Certificate, Credentials, Site};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client_certificates::{ClientCertificates, InUse};
use crate::config::{self, Config, Problem, TlsPeers};
use crate::guard::{Mode, opener};
use crate::tls_state;

/// The interval at which the certificate files are reread.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The minimum interval between attempts to upgrade the connections to a node that did not support TLS.
const TRY_EVERY: Duration = Duration::from_secs(10);

/// The error message for a remote process that connects without encryption.
const ENCRYPTED_ONLY: &str = "the node requires TLS for remote connections: configure a node certificate (taskd cert node, then \
     set tls.cert) or a client certificate (taskd cert client, then set TASKD_CERT), or run the command \
     on one of the nodes";

/// The interval between log warnings about an expiring or expired certificate.
const WARN_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// The time within which an HTTP client must send its first byte and complete any TLS handshake.
const HTTPS_WITHIN: Duration = Duration::from_secs(5);

/// The response to a remote HTTP client that does not use TLS.
const HTTPS_ONLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: \
    text/plain\r\nContent-Length: 46\r\n\r\nthis port requires HTTPS: use an https:// URL\n";

/// Encryption of a node's connections. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Encryption {
    tls: tls::Tls,
    network: Encrypted,
    settings: watch::Sender<Settings>,
    /// Certificate for HTTP.
    site: watch::Sender<Option<Site>>,
    /// The TLS state that is published to the other members.
    state: watch::Sender<Arc<TlsState>>,
    clients: ClientCertificates,
}

/// Settings in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Settings {
    /// `None` until the first configuration is in effect.
    node: Option<NodeId>,
    tls: config::Tls,
    http: config::Http,
    step: Option<TlsPeers>,
    /// Whether the network is trusted, [`config::Node::insecure`].
    insecure: bool,
}

/// The results of reading the node certificate and the HTTP certificate.
type Read = (Result<Option<Credentials>, Problem>, Result<Option<Site>, Problem>);

impl Settings {
    fn read(&self) -> Read {
        let credentials = self.node.as_ref().map_or(Ok(None), |node| tls_credentials(&self.tls, node));
        (credentials, http_certificate(&self.http))
    }
}

impl Encryption {
    /// Creates the encryption for connections over `network`, according to the configuration.
    ///
    /// # Errors
    /// The certificate cannot be used.
    pub(crate) fn new(network: SharedNetwork, config: &Config) -> Result<Self, Problem> {
        let tls = tls::Tls::default();
        let network = Encrypted::new(network, tls.clone(), Dialing::Plain);
        let (settings, site, state) = Default::default();
        let this = Self { tls, network, settings, site, state, clients: ClientCertificates::default() };
        this.apply(config)?;
        Ok(this)
    }

    /// Applies the configured certificates and `tls.peers` stage. Open connections stay open unless their peer is no longer
    /// accepted.
    ///
    /// # Errors
    /// A certificate cannot be used, or a port would be exposed to other machines without encryption. Nothing is changed in that
    /// case.
    pub(crate) fn apply(&self, config: &Config) -> Result<(), Problem> {
        if let Some(problem) = exposed_ports(config).into_iter().next() {
            return Err(problem);
        }
        let settings = Settings {
            node: Some(config.node.id.clone()),
            tls: config.tls.clone(),
            http: config.http.clone(),
            step: config.tls.step(&config.node),
            insecure: config.node.insecure,
        };
        let (credentials, site) = settings.read();
        let (credentials, site) = (self.unless_worse(credentials?)?, site?);
        let dialing = match settings.step {
            None | Some(TlsPeers::Accept) => Dialing::Plain,
            Some(TlsPeers::Dial) => Dialing::Preferred,
            Some(TlsPeers::Require) => Dialing::Required,
        };
        self.settings.send_if_modified(|present| {
            if self.tls.set(credentials) && present.node.is_some() {
                tracing::info!("loaded a new certificate or CA list");
            }
            self.set_site(site);
            let is_other = *present != settings;
            *present = settings;
            is_other
        });
        if let Some(Err(why)) = self.tls.credentials().map(|credentials| credentials.check_dates()) {
            tracing::error!("peers will reject connections with this node: tls.cert: {why}");
        }
        self.network.set(dialing);
        self.publish();
        Ok(())
    }

    /// Rejects a certificate that has expired or is not yet valid, if the one in use is valid.
    fn unless_worse(&self, new: Option<Credentials>) -> Result<Option<Credentials>, Problem> {
        let is_valid = || self.tls.credentials().is_some_and(|present| present.check_dates().is_ok());
        match new.as_ref().map(Credentials::check_dates) {
            Some(Err(why)) if is_valid() => Err(Problem::at("tls.cert", why.to_string())),
            _ => Ok(new),
        }
    }

    /// Passes the present TLS state to the quorum, which treats each call as a reload.
    fn publish(&self) {
        self.state.send_modify(|state| *state = Arc::new(self.present_state()));
    }

    fn present_state(&self) -> TlsState {
        let step = self.settings.borrow().step;
        tls_state::of(step, &self.tls)
    }

    /// Subscribes to this node's TLS state.
    pub(crate) fn state(&self) -> watch::Receiver<Arc<TlsState>> {
        self.state.subscribe()
    }

    /// Replaces the certificate for HTTP. Returns whether anything has changed.
    fn set_site(&self, site: Option<Site>) -> bool {
        self.site.send_if_modified(|known| {
            let is_other = *known != site;
            *known = site;
            is_other
        })
    }

    /// Installs certificates that were read with `settings`. Each usable one is installed even if the other is not usable.
    /// Returns whether anything changed, and the problems.
    fn take_up(&self, settings: &Settings, (credentials, site): Read) -> (bool, Vec<Problem>) {
        let (mut is_new, mut problems) = (false, Vec::new());
        self.settings.send_if_modified(|present| {
            // A reload may have changed the settings while the files were being read.
            if present == settings {
                match credentials.and_then(|credentials| self.unless_worse(credentials)) {
                    Ok(credentials) => is_new |= self.tls.set(credentials),
                    Err(problem) => problems.push(problem),
                }
                match site {
                    Ok(site) => is_new |= self.set_site(site),
                    Err(problem) => problems.push(problem),
                }
            }
            false
        });
        if is_new && **self.state.borrow() != self.present_state() {
            self.publish();
        }
        (is_new, problems)
    }

    /// Rejects the certificates that the access rules deny.
    pub(crate) fn deny(&self, rules: &Mode) {
        let denied = match rules {
            Mode::File(_, rules) => rules.denied_certificates(),
            Mode::Open | Mode::Private => Default::default(),
        };
        self.tls.deny(denied);
        self.publish();
    }

    /// Returns the network over which this node reaches others.
    pub(crate) fn network(&self) -> SharedNetwork {
        Arc::new(self.network.clone())
    }

    /// Returns `network` with the encryption of this node.
    pub(crate) fn over(&self, network: SharedNetwork) -> SharedNetwork {
        encrypted_like(&self.network, network)
    }

    pub(crate) fn tls(&self) -> tls::Tls {
        self.tls.clone()
    }

    /// Returns the admission check for incoming connections.
    pub(crate) fn door(&self) -> Door {
        let this = self.clone();
        Door { tls: self.tls.clone(), admits: Arc::new(move |applicant| this.admit(applicant)) }
    }

    fn admit(&self, applicant: &Applicant<'_>) -> Result<(), String> {
        let Some(certificate) = applicant.certificate else {
            let is_far = || is_far(applicant.origin, opener);
            return if self.is_required() && is_far() { Err(ENCRYPTED_ONLY.to_owned()) } else { Ok(()) };
        };
        match applicant.node {
            Some(node) if !self.is_node(certificate) => Err(format!(
                "the certificate of {} is a client certificate, but {node} connected as a node",
                self.caller(certificate)
            )),
            Some(node) if !certificate.is_of(node.as_str()) => Err(format!(
                "the certificate was issued to {}, not {node}; create one with taskd cert node {node}",
                self.caller(certificate)
            )),
            _ => Ok(()),
        }
    }

    /// Waits until a connection is no longer acceptable, and returns the reason. An unencrypted connection is closed once
    /// `tls.peers` requires TLS.
    pub(crate) async fn wait_for_rejection(&self, applicant: Applicant<'_>) -> String {
        let mut settings = self.settings.subscribe();
        loop {
            if let Err(why) = self.admit(&applicant) {
                return why;
            }
            // This cannot fail, because `self` holds the sender.
            let _ = settings.changed().await;
        }
    }

    /// Returns true if a certificate is that of a node of this cluster.
    pub(crate) fn is_node(&self, certificate: &Certificate) -> bool {
        let settings = self.settings.borrow();
        certificate.names().iter().any(|name| name.eq_ignore_ascii_case(tls_name(&settings.tls)))
    }

    /// Records the certificate of a connection, unless it is that of a node.
    pub(crate) fn observe_client(&self, certificate: &Certificate, now_ms: u64) -> Option<InUse> {
        let name = certificate.names().first().filter(|_| !self.is_node(certificate))?;
        Some(self.clients.observe(name, certificate.expires_ms(), now_ms))
    }

    /// Returns the caller that a certificate identifies.
    pub(crate) fn caller(&self, certificate: &Certificate) -> Caller {
        let settings = self.settings.borrow();
        let mut names = certificate.names().to_vec();
        // Sort the name that all nodes share last, because it does not identify the caller.
        names.order_by_key(|name| name.eq_ignore_ascii_case(tls_name(&settings.tls)));
        Caller::Certificate(names)
    }

    /// Describes the certificates that expire soon or have expired.
    fn ending(&self, now_ms: u64) -> Vec<String> {
        let both = [("tls.cert", self.expires_ms()), ("http.cert", self.http_expires_ms())];
        let soon = now_ms.saturating_add(proto::notify::EXPIRY_WARNING_MS);
        let ending = both.into_iter().filter_map(|(key, at)| Some((key, at.filter(|at| *at < soon)?)));
        ending.map(|(key, at)| format!("{key} expires on {}", certificates::day(at))).collect()
    }

    /// Loads renewed certificates and warns about expiring ones, until the node stops.
    pub(crate) async fn keep(self, clock: SharedClock, ending: CancellationToken) {
        let mut known = Vec::new();
        let mut log_limiter = LogLimiter::new(WARN_EVERY);
        while ending.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
            let settings = self.settings.borrow().clone();
            let read_as = settings.clone();
            // Read on a blocking thread, because the disk may hang.
            let reading = lifecycle::spawn_blocking(move || read_as.read());
            let Some(Ok(read)) = ending.run_until_cancelled(reading).await else { continue };
            let (is_new, problems) = self.take_up(&settings, read);
            if is_new {
                tracing::info!("loaded a renewed certificate");
            }
            for problem in problems.iter().filter(|problem| !known.contains(*problem)) {
                tracing::error!("cannot use the new certificate; keeping the current one: {problem}");
            }
            known = problems;
            let ends = self.ending(clock.wall().0);
            if !ends.is_empty() && log_limiter.due(Instant::now()).is_some() {
                tracing::warn!("{}; expired certificates are rejected, so renew them", text::and(&ends));
            }
        }
    }

    /// Returns whether HTTP callers without a token get the full access of an open node. With HTTPS, remote callers can reach the
    /// port without presenting a certificate.
    pub(crate) fn trusts_http_callers(&self) -> bool {
        let settings = self.settings.borrow();
        settings.insecure || settings.http.cert.is_none()
    }

    /// Performs the TLS handshake of an HTTP connection if the node has an HTTP certificate. Returns the stream and whether it is
    /// encrypted.
    ///
    /// Returns `None` if the connection was closed, or if it is unencrypted and does not come from a loopback address.
    pub(crate) async fn receive_http(
        &self,
        stream: Box<dyn Duplex>,
        origin: Origin,
    ) -> Option<(Box<dyn Duplex>, bool)> {
        let site = self.site.borrow().clone();
        let (Some(site), Origin::Tcp { remote, .. }) = (site, origin) else { return Some((stream, false)) };
        let received = async {
            let (first, mut stream) = first_byte(stream).await.ok()?;
            if first? == tls::FIRST_BYTE {
                return Some((Box::new(site.accept(stream).await.ok()?) as Box<dyn Duplex>, true));
            }
            if remote.ip().to_canonical().is_loopback() {
                return Some((stream, false));
            }
            // Writing fails if the client has disconnected, which is harmless.
            let _ = stream.write_all(HTTPS_ONLY).await;
            let _ = stream.shutdown().await;
            None
        };
        tokio::time::timeout(HTTPS_WITHIN, received).await.ok().flatten()
    }

    /// Returns true if processes on other machines need a certificate.
    pub(crate) fn is_required(&self) -> bool {
        self.settings.borrow().step == Some(TlsPeers::Require)
    }

    /// Returns the time at which this node's certificate expires, in milliseconds since 1970.
    pub(crate) fn expires_ms(&self) -> Option<u64> {
        self.tls.credentials().map(|credentials| credentials.own().expires_ms())
    }

    /// Returns the DNS names in the current certificates: the one for HTTP and the node's own.
    pub(crate) fn http_names(&self) -> Vec<String> {
        let mut names = self.site.borrow().as_ref().map(|site| site.names().to_vec()).unwrap_or_default();
        if let Some(credentials) = self.tls.credentials() {
            names.extend_from_slice(credentials.own().names());
        }
        names
    }

    /// Returns the time at which the certificate for HTTP expires, in milliseconds since 1970.
    pub(crate) fn http_expires_ms(&self) -> Option<u64> {
        self.site.borrow().as_ref().map(Site::expires_ms)
    }

    /// Returns the addresses of unencrypted peers that are due for another TLS attempt.
    pub(crate) fn due_for_tls_retry(&self) -> Vec<String> {
        self.network.unencrypted_since(TRY_EVERY)
    }

    /// Describes the encryption for `taskd cluster status`.
    pub(crate) fn status(&self, now_ms: u64) -> EncryptionStatus {
        let step = self.settings.borrow().step;
        EncryptionStatus {
            step: step.map(|step| step.name().to_owned()),
            expires_ms: self.expires_ms(),
            unencrypted: self.network.unencrypted(),
            http_expires_ms: self.http_expires_ms(),
            expiring_clients: self.clients.expiring(now_ms),
        }
    }
}

/// Returns whether a connection comes from another machine. `opener` queries the kernel, which identifies local processes. If the
/// query fails, only loopback addresses count as local.
fn is_far(origin: Origin, opener: impl Fn(Origin) -> io::Result<Opener>) -> bool {
    match (opener(origin), origin) {
        (Ok(opener), _) => opener == Opener::Elsewhere,
        (Err(_), Origin::Tcp { remote, .. }) => !remote.ip().to_canonical().is_loopback(),
        (Err(_), Origin::Unix { .. } | Origin::Other) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_does_not_answer_lets_nobody_in() {
        let from = |remote: &str| Origin::Tcp {
            local: "10.0.0.1:10601".parse().unwrap(),
            remote: remote.parse().unwrap(),
            inode: 1,
        };
        let silent = |_| Err(io::ErrorKind::Unsupported.into());
        for (remote, expected) in [("10.0.0.2:4000", true), ("127.0.0.1:4000", false), ("[::1]:4000", false)]
        {
            assert_eq!(is_far(from(remote), silent), expected, "{remote}");
        }
        assert!(is_far(from("10.0.0.2:4000"), |_| Ok(Opener::Elsewhere)));
        assert!(!is_far(from("10.0.0.1:4000"), |_| Ok(Opener::User(0))));
    }

    #[tokio::test]
    async fn an_expired_certificate_allows_a_start_but_never_replaces_a_valid_one() {
        let dir = tempfile::tempdir().unwrap();
        let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
        let (ca, path) = (certificates::Authority::new(now_ms).unwrap(), dir.path().join("node.pem"));
        let issue = |at_ms| {
            let n1 = certificates::Participant::Node("n1".parse().unwrap());
            std::fs::write(&path, ca.issue(&n1, 1, at_ms).unwrap().bundle).unwrap();
        };
        let (past, future) = (now_ms - 2 * 86_400_000, now_ms + 86_400_000);
        let mut config = Config::new("n1".parse().unwrap(), "zk:2181");
        config.tls.cert = Some(path.clone());
        issue(past);
        let encryption = Encryption::new(client::net::Tcp::shared(), &config).unwrap();
        encryption.apply(&config).unwrap();
        issue(now_ms);
        encryption.apply(&config).unwrap();
        let (valid, settings) = (encryption.expires_ms(), encryption.settings.borrow().clone());
        assert!(valid > Some(now_ms));
        for (at_ms, expected) in [(past, "expired at"), (future, "not valid before")] {
            issue(at_ms);
            let problem = encryption.apply(&config).unwrap_err();
            assert!(problem.message.contains(expected), "{problem}");
            assert_eq!(encryption.take_up(&settings, settings.read()), (false, vec![problem]));
            assert_eq!(encryption.expires_ms(), valid);
        }
    }

    #[tokio::test]
    async fn each_certificate_is_renewed_whatever_is_wrong_with_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
        let ca = certificates::Authority::new(now_ms).unwrap();
        let write = |name: &str, days| {
            let n1 = certificates::Participant::Node("n1".parse().unwrap());
            let path = dir.path().join(name);
            std::fs::write(&path, ca.issue(&n1, days, now_ms).unwrap().bundle).unwrap();
            path
        };
        let mut config = Config::new("n1".parse().unwrap(), "zk:2181");
        config.tls.cert = Some(write("node.pem", 10));
        config.http.cert = Some(write("http.pem", 10));
        let encryption = Encryption::new(client::net::Tcp::shared(), &config).unwrap();
        let settings = encryption.settings.borrow().clone();
        let before = encryption.expires_ms();
        let day = certificates::day(before.unwrap());
        assert_eq!(
            encryption.ending(now_ms),
            [format!("tls.cert expires on {day}"), format!("http.cert expires on {day}")]
        );

        write("node.pem", 20);
        std::fs::write(dir.path().join("http.pem"), "half").unwrap();
        let (is_new, problems) = encryption.take_up(&settings, settings.read());
        assert!(is_new && encryption.expires_ms() > before);
        assert!(matches!(&*problems, [problem] if problem.key == "http.cert"), "{problems:?}");
        assert_eq!(encryption.http_expires_ms(), before, "the one in use stays");

        // Files that were read before a reload are not installed after it.
        let read = settings.read();
        config.tls.cert = Some(write("other.pem", 30));
        config.http.cert = None;
        encryption.apply(&config).unwrap();
        let after = encryption.expires_ms();
        assert_eq!((encryption.take_up(&settings, read).0, encryption.expires_ms()), (false, after));
        assert!(encryption.ending(now_ms).is_empty());
    }
}
