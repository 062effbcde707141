//! Sends one message over a new connection.

mod connect;
mod http;
mod proxy;
mod secrets;
mod smtp;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use self::http::Body;
use crate::message::Message;
use crate::outbox::Cause;
use crate::target::{Method, Target};

/// The timeout of a whole delivery, including secrets and name resolution. It is shorter than that of `taskd notify test`.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The [summary](Failure::summary) of a problem with some or all recipients of a mail.
pub(crate) const RECIPIENTS_REJECTED: &str = "the mail server rejected or deferred a recipient";

/// The result of a delivery that the receiver accepted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// A description of the response.
    pub(crate) response: String,
    /// A description of the recipients that the mail server rejected or deferred, if any.
    pub(crate) warning: Option<String>,
    /// The IDs of the recipients that the mail server may accept later.
    pub(crate) deferred: Vec<u32>,
    /// A description of the recipients that the mail server rejected permanently, if any.
    pub(crate) rejection: Option<String>,
}

/// The result of a failed delivery.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    /// A description that contains no credentials.
    pub(crate) error: String,
    /// The reason for callers that may not see the target's settings. The type excludes names and addresses.
    pub(crate) summary: &'static str,
}

impl Failure {
    fn unavailable(summary: &'static str) -> impl Fn(String) -> Self {
        move |error| Self { cause: Cause::Unavailable(None), error, summary }
    }

    fn unconnected(error: String) -> Self {
        Self::unavailable("cannot establish a connection")(error)
    }

    fn mail(error: String) -> Self {
        Self::unavailable("the mail server did not accept the mail")(error)
    }
}

impl From<String> for Failure {
    fn from(error: String) -> Self {
        Self::unavailable("cannot prepare the message; check the target's settings and secrets")(error)
    }
}

/// Sends a message to a target. `secrets` is the node's `exec.secrets` directory.
///
/// # Cancel safety
/// Dropping the future closes the connection. The receiver may have accepted the message.
pub(crate) async fn deliver(
    target: &Target,
    secrets: Option<&Path>,
    message: &Message<'_>,
) -> Result<Receipt, Failure> {
    let ca = target.ca.as_deref();
    let delivery = async {
        let (endpoint, body) = match &target.method {
            Method::Email(mail) => return smtp::send(mail, secrets, ca, message).await,
            Method::Webhook(endpoint) => match &endpoint.body {
                Some(template) => (endpoint, Body::Template(template, message.values())),
                None => (endpoint, Body::Json(message.json())),
            },
            Method::Slack(endpoint) => (endpoint, Body::Json(message.slack())),
            Method::Ping(endpoint) if target.route.output => (endpoint, Body::Text(message.plain())),
            Method::Ping(endpoint) => (endpoint, Body::None),
        };
        http::send(endpoint, secrets, ca, body, message.now_ms).await
    };
    let timed_out = |_| {
        Err(Failure::unavailable("timed out")(format!("timed out after {} s", DELIVERY_TIMEOUT.as_secs())))
    };
    tokio::time::timeout(DELIVERY_TIMEOUT, Box::pin(delivery)).await.unwrap_or_else(timed_out)
}

/// Describes an HTTP status without the server's own text, which could quote the request.
fn status_text(status: hyper::StatusCode) -> String {
    let mut text = format!("HTTP {}", status.as_u16());
    text.extend(status.canonical_reason().map(|reason| format!(" {reason}")));
    if status == hyper::StatusCode::PROXY_AUTHENTICATION_REQUIRED {
        text.push_str("; check proxy_user and proxy_password");
    }
    text
}

/// Runs file I/O on a thread for blocking work.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    lifecycle::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
