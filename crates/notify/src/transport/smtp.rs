//! Submits one mail to an SMTP server.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail as MailFrom, Rcpt};
use lettre::transport::smtp::extension::ClientId;

use super::{Failure, Receipt, connect, secrets};
use crate::message::{Message, one_line};
use crate::outbox::Cause;
use crate::target::Mail;

/// The maximum length of a quoted server response, in bytes.
const RESPONSE_BYTES_MAX: usize = 300;
/// The time to wait for the response to QUIT. The server has accepted the mail by then.
const QUIT_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn send(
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
    let mut connection = open(mail, ca).await?;
    if let Some(credentials) = credentials {
        let result = connection.auth(&[Mechanism::Plain, Mechanism::Login], &credentials).await;
        // The text of the response could quote the credentials.
        result.map_err(|error| match error.status() {
            Some(code) => format!("SMTP authentication failed with code {code}; check user and password"),
            None if error.is_client() => {
                "the mail server offers neither AUTH PLAIN nor AUTH LOGIN".to_owned()
            }
            None => "SMTP authentication failed: no valid response".to_owned(),
        })?;
    }
    let from = MailFrom::new(Some(mail.from.email.clone()), Vec::new());
    connection.command(from).await.map_err(|error| describe("MAIL FROM", &error))?;
    let warning = add_recipients(&mut connection, mail).await?;
    connection.command(Data).await.map_err(|error| describe("DATA", &error))?;
    let response = connection.message(&content).await.map_err(|error| Failure {
        cause: if error.is_permanent() { Cause::Rejected } else { Cause::Unavailable(None) },
        error: describe("message", &error),
    })?;
    drop(tokio::time::timeout(QUIT_TIMEOUT, connection.quit()).await);
    let text = quote(response.first_line().unwrap_or_default());
    Ok(Receipt { response: format!("SMTP {} {text}", response.code()), warning })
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
    let mut tls = TlsParameters::builder(mail.server.host.clone()).certificate_store(CertificateStore::None);
    for root in connect::trust(ca).await?.roots.iter() {
        tls = tls.add_root_certificate(Certificate::from_der(root.to_vec()).map_err(failed)?);
    }
    connection.starttls(tls.build_rustls().map_err(failed)?, &client).await.map_err(failed)?;
    Ok(connection)
}

/// Names the recipients, and describes the first one that is permanently rejected. An invalid address does not keep the mail from
/// the other recipients.
async fn add_recipients(connection: &mut AsyncSmtpConnection, mail: &Mail) -> Result<Option<String>, String> {
    let (mut is_accepted, mut rejection) = (false, None);
    for to in &mail.to {
        let Err(error) = connection.command(Rcpt::new(to.email.clone(), Vec::new())).await else {
            is_accepted = true;
            continue;
        };
        let text = describe(&format!("RCPT TO {}", to.email), &error);
        if !error.is_permanent() {
            return Err(text);
        }
        rejection.get_or_insert(text);
    }
    match rejection {
        Some(text) if !is_accepted => Err(text),
        rejection => Ok(rejection.map(|text| format!("only some recipients were accepted: {text}"))),
    }
}

fn describe(step: &str, error: &Error) -> String {
    format!("SMTP {step} failed: {}", quote(&error.to_string()))
}

fn quote(response: &str) -> String {
    text::excerpt(&one_line(response), RESPONSE_BYTES_MAX)
}
