//! Submits one mail to an SMTP server.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail as MailFrom, Rcpt};
use lettre::transport::smtp::extension::ClientId;

use super::{Failure, Receipt, connect, secrets};
use crate::message::{Message, one_line};
use crate::outbox::Cause;
use crate::target::{Mail, recipient_id};

/// The maximum length of a quoted server response, in bytes.
const RESPONSE_BYTES_MAX: usize = 300;
/// The time to wait for the response to QUIT. The server has accepted the mail by then.
const QUIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The time to wait for the verification of one of several recipients. It leaves time to deliver the mail to the others.
const RECIPIENT_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum number of recipients whose errors are quoted.
const QUOTED_MAX: usize = 3;
/// The maximum number of recipients for which a rejected mail is retried separately.
const SEPARATE_MAX: usize = 3;
/// The deadline of these retries, from the start of a delivery. It leaves time to report the rejection instead of a timeout.
const SEPARATE_WITHIN: Duration = Duration::from_secs(18);

/// A recipient that the server has not accepted.
struct RejectedRecipient {
    recipient: u32,
    is_permanent: bool,
    error: String,
}

/// Sends the mail. Some servers accept every recipient and then reject the whole message because of one. If a single recipient then
/// accepts it, the others are deferred, so that their retries isolate the cause.
pub(super) async fn send(
    mail: &Mail,
    directory: Option<&Path>,
    ca: Option<&Path>,
    message: &Message<'_>,
) -> Result<Receipt, Failure> {
    let deadline = tokio::time::Instant::now() + SEPARATE_WITHIN;
    let failure = match submit(mail, directory, ca, message).await {
        Err(failure) if failure.cause == Cause::Rejected && mail.to.len() > 1 => failure,
        result => return result,
    };
    for to in mail.to.iter().take(SEPARATE_MAX) {
        let single = Mail { to: vec![to.clone()], ..mail.clone() };
        if let Ok(Ok(receipt)) =
            tokio::time::timeout_at(deadline, submit(&single, directory, ca, message)).await
        {
            let deferred = mail.to.iter().map(recipient_id).filter(|id| *id != recipient_id(to)).collect();
            let warning = Some(format!("only some recipients were accepted: {}", failure.error));
            return Ok(Receipt { warning, deferred, ..receipt });
        }
    }
    Err(failure)
}

async fn submit(
    mail: &Mail,
    directory: Option<&Path>,
    ca: Option<&Path>,
    message: &Message<'_>,
) -> Result<Receipt, Failure> {
    let content = message.mail(mail).map_err(|error| format!("cannot compose the mail: {error}"))?;
    let credentials = match &mail.login {
        Some((user, name)) => Some(Credentials::new(user.clone(), secrets::read(directory, name).await?)),
        None => None,
    };
    let mut rejections = Vec::new();
    let mut connection = loop {
        let mut connection = open(mail, ca).await.map_err(Failure::unconnected)?;
        if let Some(credentials) = &credentials {
            let result = connection.auth(&[Mechanism::Plain, Mechanism::Login], credentials).await;
            // The text of the response could quote the credentials.
            let result = result.map_err(|error| match error.status() {
                Some(code) => format!("SMTP authentication failed with code {code}; check user and password"),
                None if error.is_client() => {
                    "the mail server offers neither AUTH PLAIN nor AUTH LOGIN".to_owned()
                }
                None => "SMTP authentication failed: no valid response".to_owned(),
            });
            result.map_err(Failure::unavailable("SMTP authentication failed"))?;
        }
        let from = MailFrom::new(Some(mail.from.email.clone()), Vec::new());
        connection.command(from).await.map_err(|error| Failure::mail(describe("MAIL FROM", &error)))?;
        if add_recipients(&mut connection, mail, &mut rejections)
            .await
            .map_err(Failure::unavailable(super::RECIPIENTS_REJECTED))?
        {
            break connection;
        }
    };
    let warn = |rejections: &[RejectedRecipient]| {
        (!rejections.is_empty())
            .then(|| format!("only some recipients were accepted: {}", summarize(rejections)))
    };
    let warning = warn(&rejections);
    let deferred = rejections.extract_if(.., |it| !it.is_permanent).map(|it| it.recipient).collect();
    let rejection = warn(&rejections);
    connection.command(Data).await.map_err(|error| Failure::mail(describe("DATA", &error)))?;
    let response = connection.message(&content).await.map_err(|error| Failure {
        cause: if error.is_permanent() { Cause::Rejected } else { Cause::Unavailable(None) },
        ..Failure::mail(describe("message", &error))
    })?;
    drop(tokio::time::timeout(QUIT_TIMEOUT, connection.quit()).await);
    let text = quote(response.first_line().unwrap_or_default());
    Ok(Receipt { response: format!("SMTP {} {text}", response.code()), warning, deferred, rejection })
}

async fn open(mail: &Mail, ca: Option<&Path>) -> Result<AsyncSmtpConnection, String> {
    let (stream, local) = connect::open(&mail.server, ca).await?;
    let client = match local.ip() {
        IpAddr::V4(address) => ClientId::Ipv4(address),
        IpAddr::V6(address) => ClientId::Ipv6(address),
    };
    let connected = AsyncSmtpConnection::connect_with_transport(Box::new(stream), &client).await;
    let mut connection = connected.map_err(|error| describe("greeting", &error))?;
    if !mail.starttls {
        return Ok(connection);
    }
    if !connection.can_starttls() {
        return Err(
            "the mail server does not offer STARTTLS; set starttls = false to send in plain text".to_owned()
        );
    }
    let failed = |error: Error| describe("STARTTLS", &error);
    let trust = connect::trust(ca).await?;
    // lettre accepts no custom verifier. It still checks that the server has the certificate's key, and sends only EHLO before
    // the certificate is verified here.
    let tls = TlsParameters::builder(mail.server.host.clone())
        .certificate_store(CertificateStore::None)
        .dangerous_accept_invalid_certs(true)
        .dangerous_accept_invalid_hostnames(true);
    connection.starttls(tls.build_rustls().map_err(failed)?, &client).await.map_err(failed)?;
    let chain = connection.certificate_chain().map_err(failed)?;
    trust.verify(&mail.server.host, chain).map_err(|error| error.to_string())?;
    Ok(connection)
}

/// Sends RCPT TO for the recipients that are not among the `rejections`, and adds those that the server does not accept. Returns
/// false if one of them has left the connection unusable, so that the others need a new one. Fails if no recipient remains.
async fn add_recipients(
    connection: &mut AsyncSmtpConnection,
    mail: &Mail,
    rejections: &mut Vec<RejectedRecipient>,
) -> Result<bool, String> {
    let remaining: Vec<_> =
        mail.to.iter().filter(|to| rejections.iter().all(|it| it.recipient != recipient_id(to))).collect();
    let mut left = remaining.len();
    for to in remaining {
        let step = format!("RCPT TO {}", to.email);
        let timeout = if left > 1 { RECIPIENT_TIMEOUT } else { super::DELIVERY_TIMEOUT };
        let command = connection.command(Rcpt::new(to.email.clone(), Vec::new()));
        let (error, is_permanent, is_usable) = match tokio::time::timeout(timeout, command).await {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => {
                // The server closes the connection after code 421.
                let is_usable = error.status().is_some_and(|code| u16::from(code) != 421);
                (describe(&step, &error), error.is_permanent(), is_usable)
            }
            Err(_) => (format!("SMTP {step} timed out"), false, false),
        };
        rejections.push(RejectedRecipient { recipient: recipient_id(to), is_permanent, error });
        left -= 1;
        if !is_usable && left > 0 {
            return Ok(false);
        }
    }
    if left == 0 { Err(summarize(rejections)) } else { Ok(true) }
}

fn summarize(rejections: &[RejectedRecipient]) -> String {
    let mut errors: Vec<_> = rejections.iter().take(QUOTED_MAX).map(|it| it.error.clone()).collect();
    if rejections.len() > QUOTED_MAX {
        errors.push(format!("and {} more", rejections.len() - QUOTED_MAX));
    }
    errors.join("; ")
}

fn describe(step: &str, error: &Error) -> String {
    format!("SMTP {step} failed: {}", quote(&error.to_string()))
}

fn quote(response: &str) -> String {
    text::excerpt(&one_line(response), RESPONSE_BYTES_MAX)
}
