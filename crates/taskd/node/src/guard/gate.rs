//! The access rules in effect, and the user behind a connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use access::{
    AccessError, BadToken, Caller, Grants, Opener, Proxy, ProxyUser, Role, Rules, Secret, User, Webhooks,
};
use client::net::{Origin, Peer};
use clock::LogLimiter;
use lifecycle::Mutex;
use nix::unistd::geteuid;
use proto::status::AccessStatus;
use proto::token::TokenSecret;
use tokio::sync::watch;
use tokio::time::Instant;

use super::directory::Directory;
use super::metrics::Requests;
use crate::config::{Access, Config};

/// The timeout for looking up a user whose rights depend on its name and groups.
const RIGHTS_WITHIN: Duration = Duration::from_secs(2);

/// The timeout for looking up a user on an open node, which only records the name.
const NAME_WITHIN: Duration = Duration::from_millis(100);

/// The minimum interval between warnings that any user can trigger.
const WARNING_PERIOD: Duration = Duration::from_secs(10);

/// Kinds of access rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Every caller that reaches the node has full access.
    Open,
    /// Root and the node's own user have full access, and other local users have read-only access.
    Private,
    /// The rules of a file.
    File(PathBuf, Box<Rules>),
}

/// Access rules of this node, which a reload can replace. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    mode: watch::Sender<Arc<Mode>>,
    /// The node's own user. `None` if its ID also represents unmapped users.
    own_user: Option<u32>,
    /// Rules of [`Mode::Private`].
    private: Arc<Rules>,
    directory: Directory,
    log_limiter: Arc<Mutex<LogLimiter<Instant>>>,
    requests: Requests,
    /// The last use of each secret in the rules, by its hash, in Unix milliseconds.
    secrets_used: Arc<Mutex<BTreeMap<String, u64>>>,
    /// Whether processes on other machines need a certificate.
    certified: Arc<AtomicBool>,
    /// Values for the description in `cluster status`.
    facts: Facts,
}

#[derive(Clone, Debug)]
struct Facts {
    listen: SocketAddr,
    own_name: String,
    /// The default user of commands. `None` if the node runs no commands.
    runs_as: Option<String>,
}

impl Mode {
    /// Returns the configured mode. `task_secrets` is the directory whose files tasks can request.
    ///
    /// # Errors
    /// The access file is missing or invalid.
    pub(crate) fn of(access: &Access, task_secrets: Option<&Path>) -> Result<Self, AccessError> {
        match &access.file {
            Some(path) => {
                let mut rules = Rules::load(path)?;
                // One webhook's secret must not prevent a start, or the revocation of a token.
                for unusable in rules.webhooks_mut().read_secrets(task_secrets) {
                    tracing::error!("{unusable}");
                }
                Ok(Self::File(path.clone(), Box::new(rules)))
            }
            None if access.open == Some(false) => Ok(Self::Private),
            None => Ok(Self::Open),
        }
    }

    /// Returns the incoming webhooks, which only a file defines.
    pub(crate) fn webhooks(&self) -> &Webhooks {
        static NONE: Webhooks = Webhooks::NONE;
        match self {
            Self::Open | Self::Private => &NONE,
            Self::File(_, rules) => rules.webhooks(),
        }
    }
}

impl Gate {
    pub(crate) async fn new(mode: Mode, config: &Config) -> Self {
        let directory = Directory::new(User::look_up);
        let effective = geteuid().as_raw();
        let own_name = match directory.user(effective, NAME_WITHIN).await.name {
            Some(name) => name,
            None => effective.to_string(),
        };
        let runs_as = config.exec.user.clone().unwrap_or_else(|| own_name.clone());
        let runs_as = config.exec.allow.then_some(runs_as);
        let own_user = access::own_user();
        Self {
            mode: watch::Sender::new(Arc::new(mode)),
            own_user,
            private: Arc::new(Rules::private(own_user.unwrap_or(0))),
            directory,
            log_limiter: Arc::new(Mutex::new(LogLimiter::new(WARNING_PERIOD))),
            requests: Requests::default(),
            secrets_used: Arc::default(),
            certified: Arc::default(),
            facts: Facts { listen: config.node.listen, own_name, runs_as },
        }
    }

    /// Returns the counters of all calls that pass a guard with these rules.
    pub(crate) fn requests(&self) -> &Requests {
        &self.requests
    }

    pub(crate) fn mode(&self) -> Arc<Mode> {
        Arc::clone(&self.mode.borrow())
    }

    /// Replaces the rules. They apply to open connections from their next call.
    pub(crate) fn set(&self, mode: Mode) {
        if let Mode::File(_, rules) = &mode {
            let mut used = self.secrets_used.lock();
            let retained = rules.secrets().filter_map(|(_, secret)| used.remove_entry(secret.sha256()));
            *used = retained.collect();
        }
        self.mode.send_replace(Arc::new(mode));
    }

    /// Sets whether processes on other machines need a certificate, for the description.
    pub(crate) fn certify(&self, certified: bool) {
        self.certified.store(certified, Ordering::Relaxed);
    }

    fn is_certified(&self) -> bool {
        self.certified.load(Ordering::Relaxed)
    }

    /// Returns the caller's role under the present rules.
    pub(crate) fn role(&self, caller: &Caller) -> Role {
        match &*self.mode() {
            Mode::Open => Role::Operator,
            Mode::Private => self.private.role(caller),
            Mode::File(_, rules) => rules.role(caller),
        }
    }

    /// Returns the condition under which a user's HTTP requests count as forwarded.
    pub(super) fn proxy_user(&self, user: &User) -> ProxyUser {
        match &*self.mode() {
            Mode::Open => ProxyUser::Never,
            Mode::Private => ProxyUser::of(user, &self.private),
            Mode::File(_, rules) => ProxyUser::of(user, rules),
        }
    }

    pub(crate) fn grants(&self, caller: &Caller) -> Grants {
        match &*self.mode() {
            Mode::Open | Mode::Private => Grants::default(),
            Mode::File(_, rules) => rules.grants(caller),
        }
    }

    /// Returns the caller of a connection, with its name and groups. `opener` is the peer as reported by the kernel.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn caller(&self, opener: Opener, origin: Origin) -> Caller {
        match (opener, origin) {
            (Opener::User(user), _) => {
                let within = if *self.mode() == Mode::Open { NAME_WITHIN } else { RIGHTS_WITHIN };
                Caller::User(self.directory.user(user, within).await)
            }
            (Opener::Elsewhere, Origin::Tcp { remote, .. }) => Caller::Elsewhere(remote.ip().to_canonical()),
            _ => Caller::Unknown,
        }
    }

    /// Authenticates a bearer token. Returns `None` on an open node, which ignores tokens.
    ///
    /// # Errors
    /// The token is unknown or has expired.
    pub(crate) fn bearer(&self, token: &str, now_ms: u64) -> Result<Option<Caller>, BadToken> {
        match &*self.mode() {
            Mode::Open => Ok(None),
            Mode::Private => Err(BadToken::Unknown),
            Mode::File(_, rules) => {
                let (name, secret) = rules.find_secret(token).ok_or(BadToken::Unknown)?;
                self.secrets_used.lock().insert(secret.sha256().to_owned(), now_ms);
                secret.check(name, now_ms)?;
                Ok(Some(Caller::Token(name.to_owned())))
            }
        }
    }

    /// Returns the authenticating proxy if `bearer` has presented its token.
    pub(crate) fn proxy_of(&self, bearer: &Caller) -> Option<Proxy> {
        match &*self.mode() {
            Mode::Open | Mode::Private => None,
            Mode::File(_, rules) => rules.proxy_of(bearer).cloned(),
        }
    }

    /// Returns the secrets in the rules, each with its last use on this node.
    pub(crate) fn secrets(&self) -> Vec<TokenSecret> {
        let mode = self.mode();
        let Mode::File(_, rules) = &*mode else { return Vec::new() };
        let used = self.secrets_used.lock();
        let describe = |(name, secret): (&str, &Secret)| {
            let mut entry = TokenSecret::default();
            name.clone_into(&mut entry.token);
            secret.id().clone_into(&mut entry.id);
            entry.expires_ms = secret.expires_ms();
            entry.used_ms = used.get(secret.sha256()).copied();
            entry
        };
        rules.secrets().map(describe).collect()
    }

    /// Waits until the node is no longer open.
    pub(crate) async fn closed(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.mode.subscribe().wait_for(|mode| **mode != Mode::Open).await;
    }

    /// Returns true if the peer may make the calls that are reserved for nodes. A local process must run as root or as the node's
    /// own user. A remote process that claims to be a node is trusted, because it can connect only if `node.insecure` declares
    /// the network trusted.
    pub(crate) fn is_node(&self, opener: Opener, peer: &Peer) -> bool {
        match opener {
            Opener::User(user) => user == 0 || Some(user) == self.own_user,
            Opener::Elsewhere => peer.node.is_some(),
            Opener::Unknown => false,
        }
    }

    /// Limits the warnings that any user can cause. Returns the number of suppressed ones if a warning may be logged now.
    pub(crate) fn warning_due(&self) -> Option<u64> {
        self.log_limiter.lock().due(Instant::now())
    }

    /// Returns the user that commands run as by default, or `None` if the node runs no commands.
    pub(crate) fn default_user(&self) -> Option<&str> {
        self.facts.runs_as.as_deref()
    }

    /// Names the users that have full access without an access file. `conjunction` joins two of them.
    pub(crate) fn operators(&self, conjunction: &str) -> String {
        match self.own_user {
            None | Some(0) => "root".to_owned(),
            Some(_) => format!("root {conjunction} {}", self.facts.own_name),
        }
    }

    /// Describes the access to this node.
    pub(crate) fn status(&self) -> AccessStatus {
        let certified = self.is_certified();
        let Facts { listen, runs_as, .. } = &self.facts;
        let runs =
            runs_as.as_ref().map(|user| format!("; commands run as {user} by default")).unwrap_or_default();
        let operators = self.operators("and");
        let beyond = if certified || listen.ip().is_loopback() {
            ""
        } else {
            "; processes on other machines can impersonate nodes (node.insecure)"
        };
        let (rules, description) = match &*self.mode() {
            Mode::Open if listen.ip().is_loopback() => (
                "open".to_owned(),
                format!("OPEN: all local users have full access{runs}; to restrict access, set access.file"),
            ),
            Mode::Open if certified => (
                "open".to_owned(),
                format!(
                    "OPEN: all local users and all clients with a certificate have full access{runs}; \
                     to restrict access, set access.file"
                ),
            ),
            Mode::Open => (
                "open".to_owned(),
                format!(
                    "OPEN: any client that can reach {listen} has full access{runs}; to restrict \
                     access, set access.file"
                ),
            ),
            Mode::Private => (
                "private".to_owned(),
                format!("full access for {operators}, read-only access for other users{runs}{beyond}"),
            ),
            Mode::File(path, rules) => {
                let submitters = if rules.has_submitters() { runs } else { String::new() };
                (rules.fingerprint(), format!("rules from {}{submitters}{beyond}", path.display()))
            }
        };
        AccessStatus { rules, words: description }
    }
}

/// Queries the kernel for the process that opened a connection.
pub(crate) fn opener(origin: Origin) -> std::io::Result<Opener> {
    match origin {
        Origin::Unix { user, .. } => Ok(Opener::User(user)),
        Origin::Tcp { local, remote, inode } => access::opener(local, remote, inode),
        Origin::Other => Ok(Opener::Unknown),
    }
}
