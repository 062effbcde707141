//! A notification target: the events that it receives and how they are delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use lettre::message::Mailbox;
use proto::notify::{Event, Route};

use crate::template::Template;
use crate::url::Url;

/// A `[notify.NAME]` section of the cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The events that the leader records for this target.
    pub route: Route,
    /// The events that are delivered. The route of a ping also includes `failed`, which cancels an undelivered success.
    pub(crate) events: BTreeSet<Event>,
    /// Whether the configuration names the event `approval`.
    pub(crate) lists_approvals: bool,
    pub(crate) method: Method,
    /// The minimum time between two messages.
    pub(crate) interval: Duration,
    /// The base URL of the web UI, without a final slash.
    pub(crate) link: Option<String>,
    /// A PEM file whose certificates replace the system's root certificates.
    pub(crate) ca: Option<PathBuf>,
}

/// The delivery method of a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Webhook(Endpoint),
    Slack(Endpoint),
    Ping(Endpoint),
    Email(Mail),
}

impl Method {
    /// Returns the configuration key that selects the method.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Slack(_) => "slack",
            Self::Ping(_) => "ping",
            Self::Email(_) => "email",
        }
    }
}

/// An HTTP receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) url: Location,
    /// The secret that contains a bearer token.
    pub(crate) token: Option<String>,
    /// The user for Basic authentication, and the secret that contains the password.
    pub(crate) login: Option<(String, String)>,
    /// The custom headers by lowercase name.
    pub(crate) headers: BTreeMap<String, Header>,
    pub(crate) proxy: Option<Proxy>,
    /// The template that replaces the format of a webhook.
    pub(crate) body: Option<Box<Template>>,
}

impl Endpoint {
    /// Describes the settings that release 0.3.0 rejects, for the checksum.
    fn extensions(&self) -> Vec<String> {
        let mut parts = Vec::new();
        parts.extend(self.login.iter().map(|(user, file)| format!("user {user}:{file}")));
        parts.extend(self.headers.iter().map(|(name, value)| match value {
            Header::Inline(value) => format!("header {name} {value}"),
            Header::Secret(file) => format!("secret header {name} {file}"),
        }));
        if let Some(Proxy { url, login }) = &self.proxy {
            parts.push(format!("proxy {} {}", url.tls, url.authority));
            parts.extend(login.iter().map(|(user, file)| format!("proxy user {user}:{file}")));
        }
        parts.extend(self.body.iter().map(|body| format!("body {}", body.source)));
        parts
    }
}

/// The source of a header's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    Inline(String),
    /// The name of the secret that contains the value.
    Secret(String),
}

/// An HTTP proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proxy {
    pub(crate) url: Url,
    /// The user, and the secret that contains the password.
    pub(crate) login: Option<(String, String)>,
}

/// The source of an HTTP receiver's URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Inline(Url),
    /// The name of the secret that contains the URL.
    Secret(String),
}

/// The addresses of a mail and the server that accepts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mail {
    pub(crate) to: Vec<Mailbox>,
    pub(crate) from: Mailbox,
    pub(crate) server: Url,
    /// Whether the connection must be upgraded with STARTTLS.
    pub(crate) starttls: bool,
    /// The user, and the secret that contains the password.
    pub(crate) login: Option<(String, String)>,
}

/// Returns the checksum by which a notice names a deferred recipient.
pub(crate) fn recipient_id(recipient: &Mailbox) -> u32 {
    crc32fast::hash(recipient.email.to_string().as_bytes())
}

impl Target {
    /// Returns true if the configuration names the event `approval`, which releases before 0.4.0 reject.
    pub const fn lists_approvals(&self) -> bool {
        self.lists_approvals
    }

    /// Returns the target with only the `deferred` recipients, if any are given. Returns `None` if all of them were removed.
    pub(crate) fn restricted_to(&self, deferred: &[u32]) -> Option<Self> {
        let mut target = self.clone();
        if !deferred.is_empty() {
            let Method::Email(mail) = &mut target.method else { return None };
            mail.to.retain(|to| deferred.contains(&recipient_id(to)));
            mail.to.first()?;
        }
        Some(target)
    }

    /// Returns whether the target has HTTP settings that require feature level 4.
    pub fn has_http_extensions(&self) -> bool {
        match &self.method {
            Method::Webhook(it) | Method::Slack(it) | Method::Ping(it) => !it.extensions().is_empty(),
            Method::Email(_) => false,
        }
    }

    /// Returns the body template of a webhook.
    pub(crate) fn template(&self) -> Option<&Template> {
        if let Method::Webhook(endpoint) = &self.method { endpoint.body.as_deref() } else { None }
    }

    /// Returns a checksum of all settings that the route does not contain. It must not change between releases, or `config diff`
    /// would report a change after an upgrade.
    pub(crate) fn delivery_checksum(&self) -> u32 {
        let url = |url: &Url| format!("{} {} {}", url.tls, url.authority, url.path);
        let mut parts = vec![self.method.name().to_owned(), self.interval.as_millis().to_string()];
        parts.push(self.link.clone().unwrap_or_default());
        parts.push(self.ca.as_ref().map(|path| path.display().to_string()).unwrap_or_default());
        parts.push(self.route.events.difference(&self.events).map(|event| event.as_str()).collect());
        match &self.method {
            Method::Webhook(endpoint) | Method::Slack(endpoint) | Method::Ping(endpoint) => {
                parts.push(match &endpoint.url {
                    Location::Inline(inline) => url(inline),
                    Location::Secret(name) => name.clone(),
                });
                parts.extend(endpoint.token.clone());
                parts.extend(endpoint.extensions());
            }
            Method::Email(mail) => {
                parts.extend([url(&mail.server), mail.starttls.to_string()]);
                parts.extend(<[String; 2]>::from(mail.login.clone().unwrap_or_default()));
                for mailbox in std::iter::once(&mail.from).chain(&mail.to) {
                    parts.extend([mailbox.name.clone().unwrap_or_default(), mailbox.email.to_string()]);
                }
            }
        }
        crc32fast::hash(parts.join("\n").as_bytes())
    }
}
